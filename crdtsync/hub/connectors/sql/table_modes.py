"""The options of a flow in PostgreSQL and MySQL: its table holds records, an outbox of events, or a history."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Annotated, Literal

from crdtsync.hub.connector import Problem
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.spec import Flow, Table


class Options(Table, kw_only=True):
    mode: Annotated[
        Literal["table", "outbox", "history"],
        about('`"outbox"` for an inbound flow, or `"history"` for an outbound one.'),
    ] = "table"
    id_column: Annotated[str, about("Outbox: the event id, for deduplication.")] = "id"
    type_column: Annotated[str, about("Outbox: the event type. The column is optional.")] = "type"
    correlation_column: Annotated[str, about("Outbox: the correlation id. The column is optional.")] = "correlation_id"
    order_column: Annotated[
        str, about("Outbox: the order in which a backfill replays the rows.", default="the primary key")
    ] = ""
    delete_types: Annotated[list[str], about("Outbox: the event types that delete the record.")] = []
    valid_from_column: Annotated[str, about("History: the start of a row's period. The hub maintains it.")] = (
        "valid_from"
    )
    valid_to_column: Annotated[str, about("History: the end of a row's period. The hub maintains it.")] = "valid_to"
    current_column: Annotated[str, about("History: true in a record's current row. The hub maintains it.")] = "current"
    version_column: Annotated[str, about("History: the record's version. The hub maintains it.")] = "version"

    @property
    def history_columns(self) -> dict[str, str]:
        """The columns that the hub maintains in a history table, with their definitions."""
        return {
            self.valid_from_column: "timestamptz",
            self.valid_to_column: "timestamptz",
            self.current_column: "boolean",
            self.version_column: "bigint",
        }


def validate(flows: Sequence[Flow]) -> Iterator[Problem]:
    """Mistakes in the flows that show without a connection."""
    for flow in flows:
        yield from sql.flow_problems(flow)
        mode = flow.options.mode
        if (direction := {"outbox": "in", "history": "out"}.get(mode, flow.direction)) != flow.direction:
            yield Problem(f'mode = "{mode}" needs direction = "{direction}".', flow, "mode")
        same = [other for other in flows if other.resource == flow.resource and other.inbound and flow.inbound]
        if same and same[0].options != flow.options:
            yield Problem(f"All flows that read {flow.resource} need the same `mode` and options.", flow, "mode")
        written = sql.columns_in([*flow.key_paths, *flow.map.values()]) if mode == "history" else []
        for name in flow.options.history_columns.keys() & written:
            yield Problem(f"The hub maintains the column {name!r} of a history table. Map to another.", flow, "map")


def primary_key(flow: Flow) -> list[str]:
    """The columns that suit a new table for the flow."""
    options, keys = flow.options, sql.key_columns(flow)
    return {"outbox": [options.id_column], "history": [*keys, options.valid_from_column]}.get(options.mode, keys)


def column_problems(
    flow: Flow, table: str, columns: Collection[str], own: Mapping[str, str], add_column: Callable[[str, str], str]
) -> Iterator[Problem]:
    """`own` has the columns that the flow's mode needs, with their types.  `add_column` gives SQL for such a pair."""
    missing = {name: (key, "text") for key, name in sql.missing_columns(flow, columns)}
    missing |= {name: ("mode", kind) for name, kind in own.items() if name not in columns}
    for name, (key, kind) in missing.items():
        fix = add_column(name, kind)
        yield Problem(f"The table {table} has no column {name!r}. Correct `{key}`, or run: {fix}", flow, key)
    others = [name for name in columns if name not in own or name in flow.fields]
    yield from sql.field_problems(flow, others, lambda name: add_column(name, "text"))


def unfilled_columns(flow: Flow, table: str, required: Iterable[str]) -> Iterator[Problem]:
    """Of the columns that every new row needs, those that a flow with a map does not write."""
    if not (flow.outbound and flow.creates and flow.map) or sql.transforms_out(flow):
        return
    paths = [path for field, path in flow.map.items() if field not in flow.read_only]
    written = sql.columns_in([*flow.key_paths, *paths])
    for name in (name for name in required if name not in written):
        message = (
            f"The flow cannot create rows in {table}, because it does not write the column {name!r}, which is "
            "NOT NULL and has no default. Add it to `map`, give it a default, or set creates = false."
        )
        yield Problem(message, flow, "map", warning=True)
