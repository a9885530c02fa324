"""Applies atomic batches, for both Apply and ApplyStream."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from crdtsync.access import ANONYMOUS, RESERVED_BUCKETS, Principal
from crdtsync.errors import JournalFailed, NotDurable
from crdtsync.handles.batches import DEFAULT_BUCKET, check_request_id
from crdtsync.kernels import field_pack, outcome_pack
from crdtsync.rows import txn, values
from crdtsync.service.errors import Absent
from crdtsync.service.interceptor import Interceptor
from crdtsync.service.local.connection import Connection
from crdtsync.service.read import QUICK_ROWS
from crdtsync.service.values import make_value
from crdtsync.service.workers import INLINE_BYTES, SPLIT_BYTES
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.node.node import Node
    from crdtsync.service.gate import Gate
    from crdtsync.service.operations import Batch, Operations
    from crdtsync.service.tokens import Tokens
    from crdtsync.service.workers import Workers

TOKEN = 0x0A  # the field tag of ApplyResponse.token
REPEATED = pb.ApplyResponse(repeated=True).SerializeToString()


class Applier:
    """The write path of one server."""

    def __init__(
        self, node: Node, calls: Interceptor, workers: Workers, operations: Operations, tokens: Tokens, gate: Gate
    ) -> None:
        self._node, self._calls, self._workers = node, calls, workers
        self._operations, self._tokens = operations, tokens
        self._gate, self._guard = gate, gate.guard
        self._durability = node.config.durability

    def at_once(self, data: bytes) -> bytes | None:
        """Apply a request if it is little work. See `local.at_once`."""
        batch = self._operations.read(data, INLINE_BYTES)
        if batch is None or batch.after or batch.sync or batch.instance != self._calls.instance:
            return None
        if (response := self._apply(batch, None, if_light=True)) is not None:
            count = len(batch.operations)
            self._calls.operations += count
        return response

    async def apply(self, data: bytes, context: Any) -> tuple[bytes, bool]:
        """Apply a request. Return the response, and whether it must wait for `durable` before it is sent."""
        who, response = self._gate.caller(context), None
        batch = self._operations.read(data, INLINE_BYTES) if len(data) <= SPLIT_BYTES else None
        if batch is not None or len(data) <= INLINE_BYTES:
            batch = self._checked(batch, data)
        else:
            batch, response = await self._workers.run(self._decode_and_apply, data, who)
        if response is None:
            if batch.after:
                await self._tokens.wait_for(batch.after, context)
            response = await self._workers.run_short(self._apply, batch, who, True)
        if response is None:
            response = await self._workers.run(self._apply, batch, who)
        assert response is not None
        count = len(batch.operations)
        self._calls.operations += count
        if who is not None and self._guard.audit.is_behind:
            await self._workers.run(self._guard.audit.flush)
        # A caller on the directory's socket fails together with this machine, as an embedded one does.
        waits = self._durability == "each" or (self._durability == "group" and not isinstance(context, Connection))
        return response, waits or batch.sync or any(verb.durable for verb, _, _ in batch.operations)

    async def durable(self) -> None:
        """Wait until all applied writes are on disk. Raises NotDurable or Closed."""
        try:
            await self._workers.durable()
        except JournalFailed as error:  # JournalFailed would imply that the write was rejected
            raise NotDurable(error.message) from error

    def _checked(self, batch: Batch | None, data: bytes) -> Batch:
        """Finish what `Operations.read` has made of a request. Raises OtherInstance, and as `Operations.parse`."""
        if batch is None:
            return self._operations.parse(self._calls.read(pb.ApplyRequest, data))
        self._calls.check_instance(batch.instance)
        return batch

    def _decode_and_apply(self, data: bytes, who: Principal | None) -> tuple[Batch, bytes | None]:
        """Decode a large request and apply it on the same thread, unless it must wait for a token."""
        batch = self._checked(self._operations.read(data), data)
        return batch, None if batch.after else self._apply(batch, who)

    def _apply(self, batch: Batch, who: Principal | None, if_light: bool = False) -> bytes | None:
        """Apply a batch and return the response. Raises Absent for a missing element, Denied, and as `Node.batch`.

        With `if_light`, return None if the batch, small as it is, may change many rows or wait for the disk.
        """
        local, bucket, operations = self._node.local, batch.bucket or DEFAULT_BUCKET, batch.operations
        room = QUICK_ROWS
        for verb, place, _ in operations if if_light else ():
            if verb.bulk and verb.takes != txn.ELEMENTS:
                room -= 1 + local.count_rows(bucket, place, room)
            if verb.durable or room < 0:
                return None
        if request_id := batch.request_id or None:
            check_request_id(request_id)
        if who is not None or bucket in RESERVED_BUCKETS:
            self._guard.check_batch(who or ANONYMOUS, bucket, operations)
        try:
            if who is None:
                answer = local.apply_batch(bucket, operations, request_id, False)
            else:
                apply = partial(local.apply_batch, bucket, operations, request_id, False)
                answer = self._guard.apply_batch(who, bucket, operations, apply)
        except KeyError as missing:
            raise Absent(values.encode(missing.args[0])) from None
        response = b"" if answer.result is None else outcome_pack(answer.result, make_value)
        if answer.seq and not batch.without_token:
            response += field_pack(TOKEN, local.token_after(bucket, answer))
        return response + REPEATED if answer.repeated else response
