"""SQL queries, live queries and indexes for remote callers.

A live query is a long poll that holds no state here, so it can continue at any node, and every poll checks the caller's
permissions again.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from crdtsync.access import ANONYMOUS, WRITE
from crdtsync.errors import BadRequest, BucketNotHeld, QueryError, QueryTooLarge
from crdtsync.handles.batches import DEFAULT_BUCKET
from crdtsync.node.aio import await_update
from crdtsync.query.live import WAIT_MAX, Seen, Update
from crdtsync.query.request import Parameters, Request, check_index
from crdtsync.rows import values
from crdtsync.service.values import make_value, read_value
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.config import ServeConfig
    from crdtsync.node.node import Node
    from crdtsync.service.gate import Gate
    from crdtsync.service.interceptor import Interceptor
    from crdtsync.service.workers import Workers

DEPTH_MAX = 30  # of a row: protobuf's parsers accept 100 nested messages, and a dict takes three
ROW_OVERHEAD = 6  # bytes of a row's tag and length


class Sql:
    """The query calls of one server. Requests and responses are bytes."""

    def __init__(self, node: Node, config: ServeConfig, calls: Interceptor, workers: Workers, gate: Gate) -> None:
        self._node, self._config, self._calls, self._workers, self._gate = node, config, calls, workers, gate

    def read(self, data: bytes) -> tuple[pb.SqlRequest, Parameters]:
        """Parse a request, and decode its parameters."""
        message = self._calls.read(pb.SqlRequest, data)
        if message.parameters and message.named_parameters:
            raise BadRequest("parameters and named_parameters are both set.")
        named = {name: read_value(each, "named_parameters") for name, each in message.named_parameters.items()}
        return message, named or [read_value(each, f"parameters[{at}]") for at, each in enumerate(message.parameters)]

    async def query(self, message: pb.SqlRequest, parameters: Parameters, context: Any) -> bytes:
        """Run a query, or wait for the next result of a live one."""
        bucket, most = self._node.bucket(message.bucket or DEFAULT_BUCKET).name, self._node.config.query_timeout
        who = self._gate.caller(context) or ANONYMOUS
        self._gate.guard.check_reader(who)  # a query without a table takes time too
        visible = partial(self._gate.guard.readable_prefixes, who)

        def readable(name: str, prefix: str) -> list[str]:
            return self._gate.guard.scope(who, name).within(prefix)

        timeout = min(message.timeout_ms / 1000 or most, most)
        request = Request(bucket, message.query, parameters, timeout, visible, readable)
        try:
            if not message.live:
                return await self._workers.run_query(self._answer, request, message)
            update = await self._next(request, message)
        except BucketNotHeld as error:
            if error.bucket == bucket:
                raise
            # The client would take the holders of that bucket for those of the request's.
            raise QueryError(error.message, hint="One node must hold all the buckets that a query reads.") from None
        return await self._workers.run_query(self._encode, update, message)

    def _answer(self, request: Request, message: pb.SqlRequest) -> bytes:
        return self._encode(Update(self._node.queries.run(request), Seen()), message)

    async def _next(self, request: Request, message: pb.SqlRequest) -> Update:
        with self._calls.watching():
            seen, seconds = Seen(message.version, message.digest), min(message.wait_ms / 1000, WAIT_MAX)
            return await await_update(self._node.queries, request, seen, seconds, self._workers.run_query)

    def _encode(self, update: Update, message: pb.SqlRequest) -> bytes:
        rows, limit = update.rows, self._config.message_bytes_max
        response = pb.SqlResponse(version=update.seen.version, digest=update.seen.digest, unchanged=rows is None)
        if rows is None:
            return response.SerializeToString()
        response.columns.extend(rows.columns)
        response.warnings.extend(rows.warnings)
        if message.token:
            response.token = self._node.sessions.token()
        size = response.ByteSize()
        for row in rows:
            cells = list(row.values())
            packed = values.encode(cells, DEPTH_MAX, self._node.config.query_bytes_max)
            encoded = pb.Value(packed=packed) if message.packed else make_value(cells)
            size += encoded.ByteSize() + ROW_OVERHEAD
            if size > limit:
                hint = "Select fewer rows or columns, or raise message_bytes_max on the client and the node."
                raise QueryTooLarge(f"The result does not fit into a response of {limit:,} bytes.", hint=hint)
            response.rows.append(encoded)
        return response.SerializeToString()

    async def index(self, data: bytes, context: Any) -> bytes:
        """Create or drop an index on this node."""
        message = await self._workers.run_by_size(len(data), self._calls.read, pb.IndexRequest, data)
        bucket = self._node.bucket(message.bucket or DEFAULT_BUCKET)
        table, fields = check_index(message.table, message.fields)
        who, action = self._gate.caller(context) or ANONYMOUS, "index.drop" if message.drop else "index.create"
        self._gate.guard.check(who, WRITE, bucket.name, f"{table}:")
        async with self._gate.guard.auditing(self._workers.run, who, action, f"{bucket.name}/{table}"):
            await self._workers.run_query(partial(bucket.index, table, *fields, drop=message.drop))
        return pb.IndexResponse().SerializeToString()
