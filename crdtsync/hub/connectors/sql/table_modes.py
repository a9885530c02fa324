"""The options of a flow in PostgreSQL and MySQL: its table holds records, an outbox of events, or a history."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated, Literal

from crdtsync.hub.connector import Problem
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.spec import Flow, Table


class Options(Table, kw_only=True):
    mode: Annotated[
        Literal["table", "outbox", "history"],
        about(
            '`"table"` reads or writes an ordinary table. An inbound flow can use `"outbox"` to read a '
            'transactional outbox, and an outbound flow can use `"history"` to write a history table.'
        ),
    ] = "table"
    id_column: Annotated[
        str, about("Outbox: the column with the event's id, by which the hub recognises duplicates.")
    ] = "id"
    type_column: Annotated[
        str, about("Outbox: the column with the event's type. The table need not have this column.")
    ] = "type"
    correlation_column: Annotated[
        str, about("Outbox: the column with the correlation id. The table need not have this column.")
    ] = "correlation_id"
    order_column: Annotated[
        str,
        about(
            "Outbox: the column by which the hub sorts the rows when it replays those that are already in the "
            "table (a backfill).",
            default="the primary key",
        ),
    ] = ""
    delete_types: Annotated[list[str], about("Outbox: the event types that delete the record.")] = []
    valid_from_column: Annotated[
        str, about("History: the column with the time from which a row is valid. The hub maintains it.")
    ] = "valid_from"
    valid_to_column: Annotated[
        str, about("History: the column with the time until which a row is valid. The hub maintains it.")
    ] = "valid_to"
    current_column: Annotated[
        str, about("History: the column that is true in a record's current row. The hub maintains it.")
    ] = "current"
    version_column: Annotated[str, about("History: the column with the record's version. The hub maintains it.")] = (
        "version"
    )

    @property
    def history_columns(self) -> list[str]:
        """The columns that the hub maintains in a history table."""
        return [self.valid_from_column, self.valid_to_column, self.current_column, self.version_column]


def validate(flows: Sequence[Flow]) -> Iterator[Problem]:
    """Mistakes in the flows that show without a connection."""
    first_readers = {flow.resource: flow for flow in reversed(flows) if flow.inbound}
    for flow in flows:
        yield from sql.flow_problems(flow)
        mode = flow.options.mode
        if (direction := {"outbox": "in", "history": "out"}.get(mode, flow.direction)) != flow.direction:
            yield Problem(f'mode = "{mode}" needs direction = "{direction}".', flow, "mode")
        if flow.inbound and first_readers[flow.resource].options != flow.options:
            yield Problem(f"All flows that read {flow.resource} need the same `mode` and options.", flow, "mode")
        written = sql.columns_in([*flow.key_paths, *flow.map.values()]) if mode == "history" else []
        for name in set(flow.options.history_columns).intersection(written):
            yield Problem(f"The hub maintains the column {name!r} of a history table. Map to another.", flow, "map")
