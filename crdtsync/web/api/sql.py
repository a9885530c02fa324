"""SQL queries, live queries as server-sent events, and indexes."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from typing import Annotated, Any

from msgspec import Meta, Raw, Struct
from starlette.responses import StreamingResponse

from crdtsync.access import READ, WRITE
from crdtsync.errors import CrdtsyncError, Denied, QueryTooLarge, ServerBusy
from crdtsync.handles.batches import DEFAULT_BUCKET
from crdtsync.listener.asgi import Message, Receive, Send
from crdtsync.node.aio import await_update
from crdtsync.query.live import WAIT_MAX, Seen, Update
from crdtsync.query.request import Request, check_index
from crdtsync.query.results import Rows
from crdtsync.rows import jsonform
from crdtsync.web.api.changes import EVENT_STREAM, STREAMS_MAX, event
from crdtsync.web.api.places import After, BucketName, catch_up
from crdtsync.web.context import Call
from crdtsync.web.failures import describe
from crdtsync.web.routing import Routes

RESULT_BYTES_MAX = 32 * 1024 * 1024  # as JSON

Text = Annotated[str, Meta(description="One `select`, or `show tables`, or `describe TABLE`.")]
Timeout = Annotated[float, Meta(gt=0, description="Seconds that the query may run, at most `query_timeout`.")] | None
Heartbeat = Annotated[float, Meta(ge=0.1, le=300, description="Seconds between heartbeats.")]
IndexFields = Annotated[tuple[str, ...], Meta(description="A field of the index. Repeat it for several.")]

routes = Routes("queries")


class SqlQuery(Struct, forbid_unknown_fields=True):
    """`parameters` has values in the JSON form: an array for `?`, or an object for `:name`."""

    query: Text
    parameters: list[Any] | dict[str, Any] = []
    timeout: Timeout = None


class SqlResult(Struct, omit_defaults=True):
    """`rows` is an array with an object for each row, whose values are in the JSON form.

    `warnings` is there if the query probably has a mistake, such as a misspelt table.
    """

    columns: tuple[str, ...]
    rows: Raw
    warnings: tuple[str, ...] = ()


@routes.post("/sql", READ, per_key=True)
async def run_query(call: Call, body: SqlQuery, bucket: BucketName = DEFAULT_BUCKET, after: After = "") -> SqlResult:
    """Run a SQL query over the records that the caller may read."""
    await catch_up(call, after)
    return await call.run_query(lambda: _result(call.node.queries.run(request_of(call, bucket, body))))


@routes.get("/sql/live", READ, per_key=True, media_type=EVENT_STREAM)
async def follow_query(
    call: Call,
    query: Text,
    parameters: Annotated[str, Meta(description="As in `POST /sql`, as JSON text.")] = "[]",
    timeout: Timeout = None,
    bucket: BucketName = DEFAULT_BUCKET,
    after: After = "",
    heartbeat: Heartbeat = 15,
) -> StreamingResponse:
    """Stream the result of a SQL query, and each later one that differs, as server-sent events.

    The events are `result`, with what `POST /sql` returns, `heartbeat` and, last of all, `failure`.
    """
    await catch_up(call, after)
    request = request_of(call, bucket, SqlQuery(query, jsonform.parse(parameters), timeout))
    first = await call.run_query(call.node.queries.poll, request, Seen())  # an error here is an ordinary response
    if len(call.context.streams) >= STREAMS_MAX:
        raise ServerBusy(f"{STREAMS_MAX} streams are open already.", hint="Close one, or use another node.")
    return Results(call, request, first, heartbeat)


@routes.put("/indexes/{table:path}", WRITE, per_key=True)
async def create_index(call: Call, table: str, field: IndexFields, bucket: BucketName = DEFAULT_BUCKET) -> None:
    """Index a table on this node, unless it has that index."""
    await _index(call, bucket, table, field, drop=False)


@routes.delete("/indexes/{table:path}", WRITE, per_key=True)
async def drop_index(call: Call, table: str, field: IndexFields, bucket: BucketName = DEFAULT_BUCKET) -> None:
    """Remove an index from this node, if it exists."""
    await _index(call, bucket, table, field, drop=True)


async def _index(call: Call, bucket: str, table: str, fields: tuple[str, ...], drop: bool) -> None:
    check_index(table, fields)
    if call.principal.login is not None:  # an index costs the whole node, and others may rely on it
        raise Denied("End users cannot create or drop indexes.", hint="Use the token of one of the cluster's users.")
    call.guard.check(call.principal, WRITE, bucket, f"{table}:")
    action = "index.drop" if drop else "index.create"
    async with call.guard.auditing(call.run, call.principal, action, f"{bucket}/{table}"):
        await call.run_query(call.node.bucket(bucket).index, table, *fields, drop=drop)


def request_of(call: Call, bucket: str, query: SqlQuery) -> Request:
    """Return the request of a query that sees only what the caller may read."""
    call.guard.check_reader(call.principal)  # a query without a table takes time too

    def visible(name: str, prefix: str) -> list[str]:
        return call.readable(name, prefix).within(prefix)

    def readable(name: str, prefix: str) -> list[str]:
        return call.guard.scope(call.principal, name).within(prefix)

    most = call.node.config.query_timeout
    timeout = min(query.timeout or most, most)
    parameters = jsonform.decode(query.parameters)
    return Request(call.node.bucket(bucket).name, query.query, parameters, timeout, visible, readable)


def _result(rows: Rows) -> SqlResult:
    parts, size = [], 0
    for row in rows:
        cells = ",".join(f"{jsonform.dumps(name)}:{jsonform.dumps(value)}" for name, value in row.items())
        parts.append(f"{{{cells}}}".encode(errors="backslashreplace"))
        size += len(parts[-1])
        if size > RESULT_BYTES_MAX:
            problem = f"The result takes more than {RESULT_BYTES_MAX:,} bytes as JSON."
            raise QueryTooLarge(problem, hint="Select fewer rows or columns.")
    return SqlResult(rows.columns, Raw(b"[%s]" % b",".join(parts)), rows.warnings)


class Results(StreamingResponse):
    """The stream of one live query. It notices within a second that the server stops, so it needs no waking."""

    def __init__(self, call: Call, request: Request, first: Update, heartbeat: float) -> None:
        self._call, self._request = call, request
        headers = {"X-Accel-Buffering": "no"}  # or nginx holds events back
        super().__init__(self._events(first, heartbeat), headers=headers, media_type=EVENT_STREAM)
        call.context.streams.add(self._wake)

    def _wake(self) -> None:
        """Stand for this stream among those that the server counts."""

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        try:
            await super().__call__(scope, receive, send)
        finally:
            self._call.context.streams.discard(self._wake)

    async def _events(self, update: Update, heartbeat: float) -> AsyncIterator[bytes]:
        call, due = self._call, time.monotonic() + heartbeat
        try:
            while call.request.method != "HEAD":
                call.authorize()
                if update.rows is not None:
                    yield event("result", await call.run_query(_result, update.rows))
                if time.monotonic() >= due:
                    yield event("heartbeat", {})
                    due = time.monotonic() + heartbeat
                seconds = min(WAIT_MAX, due - time.monotonic())
                update = await await_update(call.node.queries, self._request, update.seen, seconds, call.run_query)
        except CrdtsyncError as error:
            yield event("failure", describe(error)[1])
