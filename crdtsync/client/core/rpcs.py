"""The Data RPCs as generators of effects, shared by the blocking and asyncio clients."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from crdtsync.client.core import encode, questions
from crdtsync.client.core.decode import items_in, outcome_in, results_in
from crdtsync.client.core.effects import Steps
from crdtsync.client.core.nodes import Instance
from crdtsync.client.core.questions import Question
from crdtsync.client.core.retry import Call, Caller
from crdtsync.client.core.routes import ANY_MEMBER
from crdtsync.clocks.tokens import make_token, open_token
from crdtsync.config import milliseconds
from crdtsync.errors import (
    BadFrame,
    BatchTooLarge,
    BucketNotHeld,
    CrdtsyncError,
    Denied,
    InvalidToken,
    ValueTooLarge,
    WaitTimeout,
)
from crdtsync.handles.base import Operation
from crdtsync.rows import request_ids
from crdtsync.rows.keys import Place
from crdtsync.transport.pb import data_pb2 as pb

# Operations that give the same state when applied at two nodes, provided that no other write comes in between.
IDEMPOTENT = frozenset(
    ("gset.add", "gset.update", "orset.add", "orset.update", "orset.discard", "lwwregister.set", "lwwregister.clear",
     "mvregister.set", "mvregister.resolve", "mvregister.clear", "flag.enable", "flag.disable", "lwwregister.assign",
     "map.ensure", "map.retain", "map.require_plain", "rankedregister.set", "maxregister.set", "minregister.set",
     "fwwregister.set", "ledger.post", "sortedset.add", "sortedset.discard", "expire", "unlocked")
)  # fmt: skip
QUERIES_MAX = 1000  # queries per call
PAGE_ITEMS = 1000  # keys or objects that a listing fetches at a time
WAIT_CHUNK = 30.0  # seconds of one WaitFor call; a longer wait is split into several
WAIT_SPARE = 1.0  # extra seconds for the node to report that a wait timed out


class WriteResult(NamedTuple):
    """The outcome of a batch."""

    repeated: bool  # the node had already applied this request id
    token: str  # covers the batch
    result: Any = None  # the result of its last operation


def write(
    caller: Caller, bucket: str, operations: list[Operation], request_id: str | None, sync: bool,
    needs_token: bool = True,
) -> Steps[WriteResult]:  # fmt: skip
    """Apply operations atomically. With an explicit `request_id` they are never sent to a second node.

    An explicit id stays in `caller.unsettled` until the code that receives the result calls `settle`. If that code is
    interrupted first, it may repeat the write, which must then go to the same node.
    """
    anywhere = (
        caller.config.retry_elsewhere == "idempotent"
        and request_id is None
        and all(verb.name in IDEMPOTENT for verb, _, _ in operations)
    )
    chosen, store = request_ids.unpinned(request_id) if request_id else (caller.next_id(), 0)
    with_token = needs_token or caller.session.mode != "none"
    request = encode.apply(bucket, encode.operations(operations), chosen, sync, with_token)
    if len(request) + encode.STAMP_BYTES > caller.message_bytes_max:
        size, limit = len(request), caller.message_bytes_max
        raise caller.counters.refused(
            BatchTooLarge.fitting(
                f"A batch takes {size:,} bytes; one message may have {limit:,}.", len(operations) * limit / size
            )
        )
    caller.written.add(bucket)
    # A request id of the caller's may repeat an earlier write, whose token implies only an earlier session.
    version = caller.session.version if request_id is None else 0
    try:
        call = Call("Apply", request, True, bucket, chosen, anywhere, store=store)
        instance, [answer], _ = yield from caller.make(call)
    except GeneratorExit:
        if request_id is None:  # interrupted or cancelled; a generated id is never repeated, so forget it
            caller.unsettled.settle(chosen)
        raise
    if request_id is not None:
        caller.unsettled.note(chosen, instance)
    try:
        response = caller.read(pb.ApplyResponse, answer)
        yield from caller.note(response.token, instance, implies=version)
    except (BadFrame, InvalidToken) as error:
        caller.unsettled.settle(chosen)
        error.changed = "The node reported that it applied the write."
        raise
    return WriteResult(response.repeated, response.token, outcome_in(answer))


def local_call(caller: Caller, method: str, request: bytes, timeout: float, request_id: str = "") -> Steps[bytes]:
    """Call a method that only a directory's socket has. A write needs a `request_id`, which the request repeats."""
    try:
        reply = yield from caller.make(Call(method, request, bool(request_id), request_id=request_id), timeout)
    finally:
        caller.unsettled.settle(request_id)
    return reply.answers[0]


def _read(caller: Caller, bucket: str, places: list[Place], what: bytes, lock: pb.Lock | None = None) -> Steps[bytes]:
    """Ask the same about each place in one call, and return the response."""
    remember, version = caller.session.mode == "reads", caller.session.version
    request = encode.read(bucket, places, what, remember)
    if lock is not None:
        request += pb.ReadRequest(lock=lock).SerializeToString()
    instance, [answer], _ = yield from caller.make(Call("Read", request, bucket=bucket))
    if remember:
        yield from caller.note(caller.read(pb.ReadResponse, answer).token, instance, implies=version)
    return answer


def ask(caller: Caller, bucket: str, place: Place, question: Question) -> Steps[Any]:
    """Return the answer to a question about one place."""
    response = yield from _read(caller, bucket, [place], question.what)
    try:
        return question.answer_in(response, place)
    except CrdtsyncError as error:
        raise caller.counters.refused(error) from None


def value(caller: Caller, bucket: str, place: Place) -> Steps[Any]:
    """Return the value of an object."""
    return ask(caller, bucket, place, questions.VALUE)


def view(caller: Caller, bucket: str, place: Place, name: str) -> Steps[Any]:
    """Return a named view of an object, or its "ttl"."""
    return ask(caller, bucket, place, questions.view(name))


def lock(caller: Caller, bucket: str, key: str, owner: str, places: list[Place]) -> Steps[list[Any]]:
    """Lock a key, and then return what `values` does. Raises KeyLocked."""
    return values(caller, bucket, places, pb.Lock(key=key, owner=owner))


def unlock(caller: Caller, bucket: str, key: str, owner: str) -> Steps[None]:
    """Undo `lock`, or give up waiting for it."""
    yield from _read(caller, bucket, [], questions.VALUE.what, pb.Lock(key=key, owner=owner, release=True))


def values(caller: Caller, bucket: str, places: list[Place], lock: pb.Lock | None = None) -> Steps[list[Any]]:
    """Return the plain values of several objects. A place without a type gives {type name: value}."""
    if len(places) > QUERIES_MAX:
        found: list[Any] = []
        for start in range(0, len(places), QUERIES_MAX):
            found += yield from values(caller, bucket, places[start : start + QUERIES_MAX], lock)
        return found
    try:
        answer = yield from _read(caller, bucket, places, questions.VALUE.what, lock)
    except ValueTooLarge:  # too much for one response: split the request
        if len(places) == 1:
            raise
        half = len(places) // 2
        first = yield from values(caller, bucket, places[:half], lock)
        return first + (yield from values(caller, bucket, places[half:]))
    try:
        return results_in(answer, places, exact=False)
    except CrdtsyncError as error:
        raise caller.counters.refused(error) from None


def exists(caller: Caller, bucket: str, place: Place) -> Steps[bool]:
    """Return whether an object is stored."""
    return ask(caller, bucket, place, questions.EXISTS)


def contains(caller: Caller, bucket: str, place: Place, element: bytes) -> Steps[bool]:
    """Return whether a set contains an element, given in canonical bytes."""
    return ask(caller, bucket, place, questions.contains(element))


def count(caller: Caller, bucket: str, place: Place) -> Steps[int]:
    """Return the number of elements of a set."""
    return ask(caller, bucket, place, questions.COUNT)


def elements(caller: Caller, bucket: str, place: Place, after: bytes, limit: int) -> Steps[list[bytes]]:
    """Return a set's elements after `after`, as sorted canonical bytes. Fewer than `limit` means the end."""
    found: list[bytes] = []
    while True:
        more, after = yield from ask(caller, bucket, place, questions.entries(after, limit - len(found)))
        found += more
        if not after or len(found) >= limit:
            return found


def fields(caller: Caller, bucket: str, place: Place) -> Steps[list[str]]:
    """Return the field names of a map."""
    names: list[str] = []
    after = b""
    while True:
        more, after = yield from ask(caller, bucket, place, questions.entries(after))
        names += more
        if not after:
            return names


class Listing(NamedTuple):
    """One page of keys or objects."""

    items: list[Any]
    cursor: bytes  # the start of the next page; empty after the last


class KeyRange(NamedTuple):
    """The arguments of `items` that limit and order a listing."""

    start: str = ""
    stop: str = ""
    reverse: bool = False


ALL_KEYS = KeyRange()


def page(
    caller: Caller, bucket: str, prefix: str, cursor: bytes, keys_only: bool, within: KeyRange = ALL_KEYS
) -> Steps[Listing]:
    """Return the next page of a bucket's keys or objects."""
    limit, (start, stop, reverse) = PAGE_ITEMS, within
    request = pb.ScanRequest(
        bucket=bucket, prefix=prefix, cursor=cursor, limit=limit, keys_only=keys_only, packed=True, start=start,
        stop=stop, reverse=reverse,
    ).SerializeToString()  # fmt: skip
    _, answers, complete = yield from caller.make(Call("Scan", request, bucket=bucket, pages=True))
    responses = [caller.read(pb.ScanResponse, answer) for answer in answers]
    if caller.session.mode == "reads":
        yield from _remember(caller, bucket)
    items: list[Any] = []
    try:
        for response, answer in zip(responses, answers, strict=True):
            items += [item.key for item in response.items] if keys_only else items_in(answer)
    except CrdtsyncError as error:
        raise caller.counters.refused(error) from None
    more = not (complete or responses[-1].last) or len(items) >= limit
    return Listing(items, responses[-1].cursor if responses and more else b"")


def _remember(caller: Caller, bucket: str) -> Steps[None]:
    """Add a scan to the session. A token taken after the scan covers everything that it returned."""
    yield from position(caller, [bucket])


def position(
    caller: Caller, buckets: Sequence[str] = (), sync: bool = False, route: str = ""
) -> Steps[pb.PositionResponse]:
    """Return a node's token, version vectors and digests, for some buckets or for all that it holds."""
    request = pb.PositionRequest(buckets=buckets, sync=sync).SerializeToString()
    call = Call("Position", request, bucket=buckets[0] if len(buckets) == 1 else "", route=route)
    instance, [answer], _ = yield from caller.make(call)
    response = caller.read(pb.PositionResponse, answer)
    if caller.session.mode == "reads":
        yield from caller.note(response.token, instance)
    return response


def bucket_position(caller: Caller, bucket: str) -> Steps[pb.BucketPosition]:
    """Return the position of one bucket, which is empty if it was never written to."""
    response = yield from position(caller, [bucket])
    return next((found for found in response.buckets if found.bucket == bucket), pb.BucketPosition())


def digest_of(position: pb.PositionResponse | pb.BucketPosition) -> str:
    """Return a position's digest as 32 hex digits. Raises Denied if the node withheld it."""
    if not position.digest and position.ByteSize():
        raise Denied("A digest needs the permission cluster.view, or to read all the keys that it covers.")
    return position.digest.hex().rjust(32, "0")


def wait_for(caller: Caller, token: str, timeout: float | None) -> Steps[None]:
    """Wait until the node has everything that a token covers, and add the token to the session.

    The node ignores the buckets that it does not hold. The session makes their holders catch up when they are called;
    without a session, they are waited for now.
    """
    caller.check_token(token)
    deadline = None if timeout is None else caller.now() + timeout
    instance = yield from _wait_at(caller, "", token, deadline)
    if instance.partial and caller.session.mode == "none":
        origin, clocks = open_token(token)
        for bucket, clock in clocks.items():
            with suppress(BucketNotHeld):  # this client cannot read the bucket either
                yield from _wait_at(caller, bucket, make_token(origin, {bucket: clock}), deadline)
    yield from caller.note(token, instance, reached=not instance.partial)


def _wait_at(caller: Caller, bucket: str, token: str, deadline: float | None) -> Steps[Instance]:
    """Wait for a token at a holder of `bucket`, or for "" at any node, and return that node."""
    while True:
        left = WAIT_CHUNK if deadline is None else min(WAIT_CHUNK, max(0.001, deadline - caller.now()))
        request = pb.WaitForRequest(token=token, timeout_ms=milliseconds(left), bucket=bucket).SerializeToString()
        limit = left + caller.config.timeout
        if deadline is not None:
            limit = min(limit, max(0.0, deadline - caller.now()) + WAIT_SPARE)
        try:
            call = Call("WaitFor", request, bucket=bucket, patient=True, route=ANY_MEMBER)
            return (yield from caller.make(call, limit)).instance
        except WaitTimeout:
            if deadline is not None and caller.now() >= deadline:
                raise
