"""Calls between members: named handlers, who may call them, and the errors that a caller gets.

RULE: only a member is answered. An edge node, a joiner and a node that has left or was evicted are not. The
exception is the call for enrolment, which the holder of an invitation can make, and nobody else.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TYPE_CHECKING, Self

from crdtsync.errors import (
    CallFailed,
    CrdtsyncError,
    DeadlineExceeded,
    Denied,
    MembershipMisuse,
    Misuse,
    NotOffered,
    ServerBusy,
    Unreachable,
    ValueTooLarge,
)
from crdtsync.membership.records import MEMBER
from crdtsync.membership.workers import parent_of
from crdtsync.rows import keys

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica
    from crdtsync.node.machine import Machine, Pool
    from crdtsync.transport.base import Call, CallTransport, Reply

log = logging.getLogger("crdtsync.node")

Handler = Callable[[str, bytes], bytes]  # (the caller's name, the request) -> the answer

LAST_WRITES = "crdtsync.last-writes"  # the call of a superseded node, whose successor may have joined again
BODY_BYTES_MAX = 16 * 2**20
THREADS = 32  # handlers that run at once
PENDING_MAX = 256  # calls that run or wait for a thread
PENDING_BYTES_MAX = 256 * 2**20  # their requests
MESSAGE_MAX = 500  # characters of a handler's exception that its caller gets
MAY_HAVE_RUN = "The handler may have run."
# How a caller describes each error: what the member did, and the hint.
_OUTCOMES: dict[type[CrdtsyncError], tuple[str, str]] = {
    Unreachable: ("cannot be reached", "Check that it is running, with `crdtsync status`."),
    DeadlineExceeded: ("has not answered in time", "Try again, or raise timeout."),
    Denied: ("has refused", "Check with `crdtsync members` on both nodes that this one is a member."),
    NotOffered: ("has no such handler", "Try again if it is starting, or check that it runs the same program."),
    ServerBusy: ("is busy", "Try again in a moment."),
    CallFailed: ("has failed", CallFailed.hint),
}
_BY_NAME = {kind.__name__: kind for kind in _OUTCOMES}


class Answering:
    """A registered handler. As a context manager it closes itself on exit."""

    def __init__(self, handlers: dict[str, Answering], name: str, handler: Handler) -> None:
        self._handlers, self._name, self.handler = handlers, name, handler

    def close(self) -> None:
        """Take no more calls. Those that are running continue."""
        if self._handlers.get(self._name) is self:
            self._handlers.pop(self._name, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class Calls:
    """Both ends of one node's calls. Thread-safe."""

    def __init__(self, local: LocalReplica, transport: object | None, machine: Machine) -> None:
        """`transport` is None on a node without a network."""
        self._local, self._store = local, local.store
        self._bytes_max = min(BODY_BYTES_MAX, local.config.message_bytes_max)
        self._handlers: dict[str, Answering] = {}
        self._lock = threading.Lock()
        self._pending = self._pending_bytes = 0
        self._pool: Pool | None = None
        self._transport: CallTransport | None = None
        if transport is not None and not local.config.is_edge:
            self._attach(transport, machine)

    def _attach(self, transport: object, machine: Machine) -> None:
        from crdtsync.transport.base import CallTransport

        if isinstance(transport, CallTransport):
            self._pool, self._transport = machine.pool(THREADS, "crdtsync-call"), transport
            transport.answerer = self._start_answer

    def close(self) -> None:
        """Take no more calls. Handlers that are running are not awaited, because one may be closing the node."""
        self._handlers.clear()
        if self._transport is not None and self._pool is not None:
            self._transport.answerer = None
            self._pool.shutdown(wait=False)

    # -- calling

    def call(self, member: str, name: str, request: bytes, timeout: float) -> bytes:
        """See `Node.call`."""
        try:
            self._check(name, request, timeout)
            if member == self._store.node:
                return self._call_here(name, request)
            return self._call_other(member, name, request, timeout)
        except CrdtsyncError as error:
            raise self._local.refused(error) from error.__cause__

    def _check(self, name: str, request: bytes, timeout: float) -> None:
        keys.check_name(name, "A handler's name", keys.BUCKET_MAX)
        if not isinstance(request, bytes):
            raise Misuse(f"The request of the call {name!r} is a {type(request).__name__}; it must be bytes.")
        if not isinstance(timeout, int | float) or not 0 < timeout <= threading.TIMEOUT_MAX:
            raise Misuse(f"The timeout of the call {name!r} is {timeout!r}; it must be a positive number of seconds.")
        if len(request) > self._bytes_max:
            text = f"The request of the call {name!r} has {len(request):,} bytes, and the limit is {self._bytes_max:,}."
            raise ValueTooLarge(text, hint="Split it into several calls.")

    def _call_here(self, name: str, request: bytes) -> bytes:
        try:
            return self._run(self._store.node, name, request)
        except (NotOffered, CallFailed) as error:
            raise _described(type(error), self._store.node, name, error.message) from error.__cause__

    def _call_other(self, member: str, name: str, request: bytes, timeout: float) -> bytes:
        if self._local.config.is_edge:
            raise MembershipMisuse("An edge node cannot call a member.", hint="Use a member.")
        members, node = self._store.identity.members(), self._store.node
        theirs, mine = members.get(member), members.get(node)
        if theirs is None or theirs.state != MEMBER:
            raise MembershipMisuse(f"{member!r} is not a member of this node's cluster.", hint="See members().")
        if mine is None or mine.state != MEMBER:
            raise MembershipMisuse(f"{node} is not a member at the moment, so it cannot call {member}.")
        if self._transport is None:
            raise MembershipMisuse(f"{node} cannot call {member}: it has no network.", hint="Open it with listen=.")
        if not theirs.address:
            raise Unreachable(f"Call {name!r}: member {member} has no open port.", hint="Start it with listen.")
        from crdtsync.transport.base import Call

        call = Call(self._store.identity.cluster(), node, mine.epoch, member, name, request)
        try:
            reply = self._transport.call(theirs.address, call, timeout)
        except (Unreachable, DeadlineExceeded, Denied) as error:
            raise _described(type(error), f"{member} at {theirs.address}", name, error.message) from None
        if reply.error:
            raise _described(_BY_NAME.get(reply.error, CallFailed), member, name, reply.message[: 2 * MESSAGE_MAX])
        return reply.body

    # -- answering

    def answer(self, name: str, handler: Handler) -> Answering:
        """See `Node.answer`."""
        keys.check_name(name, "A handler's name", keys.BUCKET_MAX)
        answering = Answering(self._handlers, name, handler)
        if self._handlers.setdefault(name, answering) is not answering:
            raise self._local.refused(Misuse(f"The call {name!r} has a handler already.", hint="Close that one first."))
        return answering

    def _start_answer(self, call: Call, certificate: str) -> Future[Reply]:
        assert self._pool is not None, "set together with the transport's answerer"
        try:
            self._admit(call, certificate)
            self._reserve(len(call.body))
        except CrdtsyncError as error:
            return _refusal(error)
        try:
            future = self._pool.submit(self._reply, call)
        except RuntimeError:
            self._release(len(call.body))
            return _refusal(Unreachable("it is stopping"))
        future.add_done_callback(lambda _: self._release(len(call.body)))  # also if the caller has given up
        return future

    def _admit(self, call: Call, certificate: str) -> None:
        from crdtsync.transport.base import ENROL, INVITED

        if (certificate == INVITED) != (call.name == ENROL):
            raise Denied("enrolment needs an invitation, which is valid for nothing else")
        if certificate == INVITED:
            return
        identity = self._store.identity
        if (call.cluster, call.callee) != (identity.cluster(), self._store.node):
            raise Unreachable("another node has its address")
        if certificate and certificate != parent_of(call.caller):
            raise Denied(f"the certificate is for node {certificate!r}")
        record = identity.members().get(call.caller)
        if record is None or record.state != MEMBER or (record.epoch > call.epoch and call.name != LAST_WRITES):
            raise Denied("it does not count the caller as a member")

    def _reserve(self, size: int) -> None:
        with self._lock:
            if self._pending >= PENDING_MAX or self._pending_bytes + size > PENDING_BYTES_MAX:
                raise ServerBusy(f"it has {self._pending} calls to answer")
            self._pending, self._pending_bytes = self._pending + 1, self._pending_bytes + size

    def _release(self, size: int) -> None:
        with self._lock:
            self._pending, self._pending_bytes = self._pending - 1, self._pending_bytes - size

    def _reply(self, call: Call) -> Reply:
        from crdtsync.transport.base import Reply

        try:
            return Reply(self._run(call.caller, call.name, call.body))
        except (NotOffered, CallFailed) as error:
            return Reply(error=type(error).__name__, message=error.message)

    def _run(self, caller: str, name: str, request: bytes) -> bytes:
        """Run a handler. Raises NotOffered and CallFailed."""
        answering = self._handlers.get(name)
        if answering is None:
            raise NotOffered("")
        try:
            answer = answering.handler(caller, request)
        except Exception as error:
            expected = isinstance(error, CrdtsyncError)
            log.warning(
                "%s: the call %r of %s failed: %r", self._store.node, name, caller, error, exc_info=not expected
            )
            text = f"{type(error).__name__}: {error}"[:MESSAGE_MAX]
            raise CallFailed(text.encode(errors="replace").decode()) from error
        if not isinstance(answer, bytes) or len(answer) > self._bytes_max:
            raise CallFailed(f"the handler must return bytes, at most {self._bytes_max:,}")
        return answer


def _refusal(error: CrdtsyncError) -> Future[Reply]:
    from crdtsync.transport.base import Reply

    future: Future[Reply] = Future()
    future.set_result(Reply(error=type(error).__name__, message=error.message))
    return future


def _described(kind: type[CrdtsyncError], member: str, name: str, reason: str) -> CrdtsyncError:
    """Return the error that the caller gets."""
    outcome, hint = _OUTCOMES[kind]
    because = f" ({reason.rstrip('.')})" if reason else ""
    changed = MAY_HAVE_RUN if kind in (Unreachable, DeadlineExceeded) else None
    return kind(f"Call {name!r}: member {member} {outcome}{because}.", hint=hint, changed=changed)
