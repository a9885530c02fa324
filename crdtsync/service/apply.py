"""Applies atomic batches, for both Apply and ApplyStream."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from crdtsync.access import ANONYMOUS, RESERVED_BUCKETS, Principal
from crdtsync.errors import JournalFailed, NotDurable
from crdtsync.handles.base import Operation
from crdtsync.handles.batches import DEFAULT_BUCKET, check_request_id
from crdtsync.rows import txn, values
from crdtsync.service.errors import Absent
from crdtsync.service.interceptor import Interceptor
from crdtsync.service.local.connection import Connection
from crdtsync.service.values import make_value
from crdtsync.service.workers import INLINE_BYTES
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.node.node import Node
    from crdtsync.service.gate import Gate
    from crdtsync.service.operations import Operations
    from crdtsync.service.tokens import Tokens
    from crdtsync.service.workers import Workers

# (token of the last event or "", whether the request id was a duplicate, result of the last operation)
Outcome = tuple[str, bool, Any]


class Applier:
    """The write path of one server."""

    def __init__(
        self, node: Node, calls: Interceptor, workers: Workers, operations: Operations, tokens: Tokens, gate: Gate
    ) -> None:
        self._node, self._calls, self._workers = node, calls, workers
        self._operations, self._tokens = operations, tokens
        self._gate, self._guard = gate, gate.guard
        self._durability = node.config.durability

    async def apply(self, data: bytes, context: Any) -> tuple[pb.ApplyResponse, bool]:
        """Apply a request. Return the response, and whether it must wait for `durable` before it is sent."""
        who = self._gate.caller(context)
        if len(data) <= INLINE_BYTES:
            request, operations = self._read(data)
            outcome = None
        else:
            request, operations, outcome = await self._workers.run(self._decode_and_apply, data, who)
        if outcome is None:
            if request.after:
                await self._tokens.wait_for(request.after, context)
            call = self._workers.run if is_heavy(operations) else self._workers.run_short
            outcome = await call(self._apply, request, operations, who)
        self._calls.operations += len(operations)
        token, repeated, result = outcome
        response = pb.ApplyResponse(token=token, repeated=repeated)
        if result is not None:
            response.result.CopyFrom(make_value(result))
        if who is not None and self._guard.audit.is_behind:
            await self._workers.run(self._guard.audit.flush)
        # A caller on the directory's socket fails together with this machine, as an embedded one does.
        waits = self._durability == "each" or (self._durability == "group" and not isinstance(context, Connection))
        return response, waits or request.sync or any(verb.durable for verb, _, _ in operations)

    async def durable(self) -> None:
        """Wait until all applied writes are on disk. Raises NotDurable or Closed."""
        try:
            await self._workers.durable()
        except JournalFailed as error:  # JournalFailed would imply that the write was rejected
            raise NotDurable(error.message) from error

    def _read(self, data: bytes) -> tuple[pb.ApplyRequest, list[Operation]]:
        plain = self._operations.read(data)
        if plain is not None:
            rest, operations = plain
            return self._calls.read(pb.ApplyRequest, rest), operations
        request = self._calls.read(pb.ApplyRequest, data)
        return request, self._operations.of(request.operations)

    def _decode_and_apply(
        self, data: bytes, who: Principal | None
    ) -> tuple[pb.ApplyRequest, list[Operation], Outcome | None]:
        """Decode a large request and apply it on the same thread, unless it must wait for a token."""
        request, operations = self._read(data)
        return request, operations, None if request.after else self._apply(request, operations, who)

    def _apply(self, request: pb.ApplyRequest, operations: list[Operation], who: Principal | None) -> Outcome:
        """Apply a batch. Raises Absent for `orset.remove` of a missing element, Denied, and as `Node.batch`."""
        if request.request_id:
            check_request_id(request.request_id)
        local, bucket = self._node.local, request.bucket or DEFAULT_BUCKET
        if who is not None or bucket in RESERVED_BUCKETS:
            self._guard.check_batch(who or ANONYMOUS, bucket, operations)
        apply = partial(local.apply_batch, bucket, operations, request.request_id or None, wait=False)
        try:
            answer = apply() if who is None else self._guard.apply_batch(who, bucket, operations, apply)
        except KeyError as missing:
            raise Absent(values.encode(missing.args[0])) from None
        token = local.token_after(bucket, answer) if answer.seq and not request.without_token else ""
        return token, answer.repeated, answer.result


def is_heavy(operations: list[Operation]) -> bool:
    """Return whether a small request could still change many rows or wait for the disk."""
    return any(verb.durable or (verb.bulk and verb.takes != txn.ELEMENTS) for verb, _, _ in operations)
