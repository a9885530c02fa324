"""What the inbound flows of a table ask of its rows."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from crdtsync.hub.connector import Event
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql.table_modes import Options
from crdtsync.hub.connectors.sql.tables import Table
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Flow


class TableSource:
    """How the flows of one resource read its table."""

    def __init__(self, resource: str, table: Table, flows: Sequence[Flow]) -> None:
        self.resource, self.table = resource, table
        self.readers = readers = [flow for flow in flows if flow.inbound and flow.resource == resource]
        self.first_resource = readers[0].first_resource if readers else resource
        keys = (name for flow in readers for name in sql.identifying_columns(flow, table.columns))
        self.keys, self.is_keyless = list(dict.fromkeys(keys)), any(flow.is_keyless for flow in readers)
        self.outbox: Options | None = next((f.options for f in readers if f.options.mode == "outbox"), None)
        self.leaves_rows_out = any(flow.where or flow.transform for flow in readers)
        self.is_unique = table.index_within(self.keys) is not None
        self.shares_keys = self.leaves_rows_out and not self.is_unique
        self.plain = not (self.outbox or self.shares_keys or self.is_keyless)  # its events need no `complete`
        self.counters = sql.counter_columns(readers, table.columns)
        self.restores = 0  # of the server.  After one, an outbox may hand out the same ids again

    def old_values(self, row: dict[str, Any]) -> dict[str, Any] | None:
        """Return `Event.old` for what the log has of a row before its update."""
        return {name: row[name] for name in self.counters if name in row} or None

    def complete(self, event: Event) -> Event:
        """Add what the row says about the event."""
        event.shares_key = self.shares_keys
        if (outbox := self.outbox) is None:
            return event
        data = event.data
        name = data.get(outbox.id_column)
        event.id = "" if name is None else f"{self.resource}:{name}"
        event.correlation = str(data.get(outbox.correlation_column) or event.id)
        if event.id and self.restores:
            event.id += f"@{self.restores}"
        event.type = str(data.get(outbox.type_column) or "")
        event.deleted = event.type in outbox.delete_types
        return event


def columns_with_json_null(
    flows: Sequence[Flow], resource: str, columns: Iterable[str], keeps_json_null: Callable[[Flow], bool]
) -> dict[str, bool]:
    """Those of a table's JSON columns that are read with `JSON_NULL`, each with whether also with `JsonText`.

    Verification reads a table that is only written, and needs the two nulls of its rows if it finds those by a key.
    """
    own = [flow for flow in flows if flow.resource == resource]
    readers = [flow for flow in own if flow.inbound] or [flow for flow in own if not flow.is_keyless]
    if not (readers and all(map(keeps_json_null, readers))):
        return {}
    kept = (name for name in columns if all(passes_as_it_is(flow, name) for flow in readers))
    return dict.fromkeys(kept, all(flow.inbound and flow.keeps_json_text for flow in readers))


def columns_read_as_text(flows: Sequence[Flow], resource: str, columns: Iterable[str]) -> list[str]:
    """Those of a table's columns that become a field of the type "string" in all its flows."""
    readers = [flow for flow in flows if flow.resource == resource]  # verification reads a target too

    def is_text(flow: Flow, column: str) -> bool:
        is_copied_exactly = flow.takes_column_types and flow.keeps_interval_text
        types = {flow.fields[name].type if name in flow.fields else "" for name in _fields_from(flow, column)}
        is_typed = types <= ({"string", ""} if is_copied_exactly else {"string"})
        return flow.copies_table and is_typed and passes_as_it_is(flow, column)

    return [name for name in columns if readers and all(is_text(flow, name) for flow in readers)]


def columns_with_own_type(flows: Sequence[Flow], resource: str, columns: Iterable[str]) -> list[str]:
    """Those of a table's columns that give a field its type.  Keys, and what a `transform` reads, stay as they are."""
    readers = [flow for flow in flows if flow.resource == resource]

    def gives_type(flow: Flow, column: str) -> bool:
        if not flow.takes_column_types or flow.transform or flow.movements or column in sql.columns_in(flow.key_paths):
            return False
        names = _fields_from(flow, column)
        is_plain = all(expressions.plain_path(flow.map[name]) == (column,) for name in names if flow.map)
        return is_plain and not any(name in flow.foreign_keys for name in names)

    def is_untyped(flow: Flow, column: str) -> bool:
        return any(name not in flow.fields or not flow.fields[name].type for name in _fields_from(flow, column))

    wanted = (name for name in columns if any(is_untyped(flow, name) for flow in readers))
    return [name for name in wanted if all(gives_type(flow, name) for flow in readers)]


def _fields_from(flow: Flow, column: str) -> list[str]:
    if flow.map:
        return [name for name, path in flow.map.items() if sql.used_by(path, [column])]
    return [flow.first_name(column)]


def passes_as_it_is(flow: Flow, column: str) -> bool:
    """Whether nothing computes with the value of a column on its way to the record."""
    if flow.transform or flow.movements or column in sql.key_columns(flow):
        return False
    reading = {field: path for field, path in flow.map.items() if sql.used_by(path, [column])}
    if any(expressions.plain_path(path) != (column,) for path in reading.values()):
        return False
    fields = [flow.fields[name] for name in (reading if flow.map else [flow.first_name(column)]) if name in flow.fields]
    return all(
        field.merge in ("lww", "fww", "rank", "manual") and not (field.pii or field.references or field.review_above)
        for field in fields
    )
