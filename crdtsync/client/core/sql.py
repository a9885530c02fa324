"""The RPCs of SQL queries as generators of effects, shared by the blocking and asyncio clients."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from crdtsync.client.core.decode import plain
from crdtsync.client.core.effects import Steps
from crdtsync.client.core.retry import Call, Caller
from crdtsync.config import milliseconds
from crdtsync.errors import BadFrame, CrdtsyncError, InvalidValue, QueryError, ValueTooLarge
from crdtsync.query.live import Seen, Update
from crdtsync.query.request import PARAMETER_BYTES_MAX, Parameters, check_index, check_query
from crdtsync.query.results import Rows
from crdtsync.rows import values
from crdtsync.transport.pb import data_pb2 as pb

MARGIN = 0.2  # s by which the node's time limit ends before the call's, so that its error arrives


def request_of(caller: Caller, bucket: str, query: str, parameters: Parameters, timeout: float | None) -> pb.SqlRequest:
    """Encode the arguments of `sql` or `live`. Raises QueryError."""
    try:
        check_query(query, parameters, timeout)
        request = pb.SqlRequest(bucket=bucket, query=query, packed=True, token=caller.session.mode == "reads")
        if isinstance(parameters, Mapping):
            for name, value in parameters.items():
                request.named_parameters[name].packed = _packed(value)
        else:
            request.parameters.extend([pb.Value(packed=_packed(value)) for value in parameters])
    except CrdtsyncError as error:
        raise caller.counters.refused(error) from None
    except (TypeError, ValueError) as error:  # protobuf takes only text without lone surrogates
        raise caller.counters.refused(QueryError(f"The query, or a parameter's name, is not text: {error}")) from None
    request.timeout_ms = milliseconds(min(timeout, 86_400)) if timeout else 0
    return request


def _packed(value: Any) -> bytes:
    try:
        return values.encode(value, bytes_max=PARAMETER_BYTES_MAX)
    except (InvalidValue, ValueTooLarge) as error:
        raise QueryError(f"The value of a parameter cannot be used. {error.message}", hint=error.hint) from None


def run(caller: Caller, request: pb.SqlRequest) -> Steps[Rows]:
    """Return the result of a query."""
    rows, _ = yield from _call(caller, request, pb.SqlRequest())
    if rows is None:
        raise caller.counters.refused(BadFrame("The node returned no result for a query."))
    return rows


def poll(caller: Caller, request: pb.SqlRequest, seen: Seen, seconds: float) -> Steps[Update]:
    """Wait up to `seconds` for a result of a query that differs from the one seen."""
    wait_ms = milliseconds(min(seconds, caller.time_left() / 2)) if seconds > 0 else 0
    return (yield from _call(caller, request, pb.SqlRequest(live=True, wait_ms=wait_ms, **seen._asdict())))


def _call(caller: Caller, request: pb.SqlRequest, sent: pb.SqlRequest) -> Steps[Update]:
    """Send `sent`, after adding the query in `request` to it."""
    limit = request.timeout_ms / 1000
    patience = max(caller.config.timeout, limit + sent.wait_ms / 1000 + MARGIN)
    sent.MergeFrom(request)
    if not limit:
        sent.timeout_ms = milliseconds(max(caller.time_left() - MARGIN, MARGIN))
    call = Call("Sql", sent.SerializeToString(), bucket=request.bucket, patient=True)
    instance, [answer], _ = yield from caller.make(call, patience)
    response = caller.read(pb.SqlResponse, answer)
    if response.token:
        yield from caller.note(response.token, instance)
    try:
        rows = None if response.unchanged else Rows.of(response.columns, map(plain, response.rows))
    except (TypeError, ValueError):
        raise caller.counters.refused(BadFrame("The node returned rows that do not fit their columns.")) from None
    if rows is not None and response.warnings:
        rows.warnings = response.warnings
    return Update(rows, Seen(response.version, response.digest))


def index(caller: Caller, bucket: str, table: str, fields: Sequence[str], drop: bool) -> Steps[None]:
    """Create or drop an index on the node that serves the bucket."""
    try:
        table, fields = check_index(table, fields)
    except CrdtsyncError as error:
        raise caller.counters.refused(error) from None
    request = pb.IndexRequest(bucket=bucket, table=table, fields=fields, drop=drop)
    yield from caller.make(Call("Index", request.SerializeToString(), bucket=bucket, patient=True))
