"""What the SQL connectors share.  This module has the quoting, and which columns a flow uses.

| modules                                           | job                                                     |
|---------------------------------------------------|---------------------------------------------------------|
| `connector`, `tables`                             | the base classes of the connectors, and of their tables |
| `pool`, `borrower`, `spool`, `capacity`           | the few sessions that a system's connectors share       |
| `dialect`, `cascade`, `put_back`                  | read whole rows with their cascades, and put them back  |
| `formula_reader`, `formula_writer`, `closest`     | translate checks and indexes between kinds              |
| `definitions`                                     | read and edit the SQL of columns, views and triggers    |
| `trigger_bodies`, `trigger_checks`                | what a trigger changes, and how it refuses rows         |
| `table_modes`, `ddl`, `checks`                    | outboxes and history tables; create tables; `hub check` |
| `table_sources`, `share_filter`, `log_progress`   | read: rows as events, a partition's rows, the backlog   |
| `row_owners`, `refusals`                          | write: whose row it is, and which rows are refused      |
| `expectations`                                    | write: counters, and the edits that an update spares    |
| `delivery_numbers`                                | write: the number that each two-way delivery commits    |
| `rewriting`, `flow_notes`                         | write: shift and swap keys; note that this is committed |
| `mirrors`, `references`                           | write without foreign keys: when not, and later checks  |
| `multisets`, `row_names`                          | tables without a key                                    |
| `enums`                                           | the values that a declared type lists                   |
| `switching`, `replay`, `journal`, `tally`         | a new copy of a table, with the edits of the old one    |
| `orphans`                                         | those of the edits whose parents have been deleted      |
| `fences`, `hub_marks`, `own_tables`               | who may write, the hub's marks, and its own tables      |
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Protocol

from crdtsync.hub.connector import Problem, Unavailable, Write
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import COPIES, ROW, Flow

KEY_TAKEN = "The table {table} has another row with that key. Delete that row, or give it another key."
KEYLESS_COLUMNS = (ROW, COPIES)  # that the events of a table without a key get


class SchemaMismatch(Unavailable):
    """A flow or a statement does not fit the database's tables.  Unlike an outage, that does not pass by itself."""


def quote(name: str) -> str:
    """An identifier."""
    return '"' + name.replace('"', '""') + '"'


def quoted(names: Iterable[str]) -> str:
    return ", ".join(map(quote, names))


def literal(text: str) -> str:
    """A string constant, for the statements that take no parameters."""
    return "'" + text.replace("'", "''") + "'"


def columns_in(paths: Iterable[str]) -> list[str]:
    """The columns that JMESPath expressions read."""
    roots = (name for path in paths if path for name in sorted(expressions.roots(path)))
    return [name for name in dict.fromkeys(roots) if name not in (ROW, COPIES)]


def key_columns(flow: Flow) -> list[str]:
    """The columns that identify a row to the hub, and that a deletion must therefore report."""
    return [] if flow.is_keyless else [*columns_in(flow.row_paths), *(flow.adapt.only if flow.adapt else ())]


class MayBeGenerated(Protocol):
    """What `identifying_columns` needs of `tables.Column`."""

    generated: bool


def identifying_columns(flow: Flow, columns: Mapping[str, MayBeGenerated]) -> list[str]:
    """The same, or all that a table without a key stores."""
    return [name for name, column in columns.items() if not column.generated] if flow.is_keyless else key_columns(flow)


def used_columns(flow: Flow, columns: Collection[str]) -> set[str]:
    """Those of a table's columns that an inbound flow reads."""
    paths = [*flow.key_paths, *flow.map.values(), flow.where, *map(json.dumps, flow.adapt.only if flow.adapt else ())]
    if moved := flow.movements:
        paths += [*flow.row_paths, *moved.document_paths, *moved.line_paths]
    if flow.all_columns or flow.transform or expressions.FUNCTION.fullmatch(flow.where):
        return set(columns)
    if not (flow.map or flow.fields or moved):
        return set(columns)
    listed = () if flow.map or moved else map(flow.column_for, flow.fields)
    return {name for name in listed if name in columns}.union(*(used_by(path, columns) for path in paths))


def fields_from(flow: Flow, columns: Collection[str]) -> list[str]:
    """Return the fields that stand for these columns of a flow's table."""
    if not flow.map:
        return list(map(flow.first_name, columns))
    return [field for field, path in flow.map.items() if any(name in columns for name in columns_in([path]))]


def counter_columns(flows: Iterable[Flow], columns: Collection[str]) -> list[str]:
    """Return those of a table's columns whose values from before an update its flows need, in `Event.old`."""
    needed: set[str] = set()
    for flow in (flow for flow in flows if flow.inbound and not flow.is_keyless):
        for name in (name for name, field in flow.fields.items() if field.merge == "sum" and field.start == "shared"):
            if flow.transform:
                return list(columns)
            needed |= used_by(flow.map.get(name, ""), columns) if flow.map else {flow.column_for(name)}
    return [name for name in columns if name in needed]


def level_columns(flow: Flow) -> list[str]:
    """Return the stock columns of a table whose rows come and go while their records stay.  No row means no units."""
    if not (flow.adapt and flow.inbound) or flow.counts != "differences" or flow.deletes:
        return []
    return columns_in(path for name, path in flow.map.items() if flow.fields[name].merge == "ledger")


def used_by(path: str, columns: Collection[str]) -> set[str]:
    """Those of a table's columns that an expression may read."""
    return set(columns) if "@" in path or "*" in path else set(columns_in([path])).intersection(columns)


def missing_columns(flow: Flow, columns: Collection[str]) -> Iterator[tuple[str, str]]:
    """(key in the hub file, column) for each column that a flow names and its table lacks."""
    used = {"key": key_columns(flow), "map": [] if flow.transform else columns_in(flow.map.values())}
    used |= {"adapt": list(flow.adapt.defaults)} if flow.adapt else {}
    if moved := flow.movements:
        on_row = [] if moved.lines else [*flow.key_paths, *moved.line_paths]
        used = {"movements": [] if flow.transform else columns_in([*flow.row_paths, *moved.document_paths, *on_row])}
    return ((key, name) for key, names in used.items() for name in names if name not in columns)


def later_names(flow: Flow, columns: Collection[str]) -> dict[str, str]:
    """The present names of those columns of a saved row that have been renamed since."""
    return {first: name for first, name in flow.renamed.items() if first in columns and name not in columns}


def transforms_out(flow: Flow) -> bool:
    return bool(flow.transform_out if flow.inbound else flow.transform)


def unmapped_fields(flow: Flow) -> list[str]:
    """The fields of the entity that a flow without a map reads or writes under their own names."""
    if flow.follows_table or (flow.all_columns and flow.table_like):  # the hub adds what a copy lacks
        return []
    if flow.map or flow.movements or flow.transform or flow.transform_out:
        return []
    return [name for name in flow.fields if flow.inbound or _writes(flow, name)]


def named_columns(flow: Flow) -> list[str]:
    """The columns that a flow's table is known to need."""
    return [*(name for _, name in missing_columns(flow, ())), *map(flow.column_for, unmapped_fields(flow))]


def _writes(flow: Flow, name: str) -> bool:
    return flow.outbound and name not in flow.read_only and (flow.pii or not flow.fields[name].pii)


def field_problems(flow: Flow, columns: Collection[str], add_column: Callable[[str], str]) -> Iterator[Problem]:
    """Where the columns of a table and the entity's fields differ, if the flow has no map.  `add_column` gives SQL."""
    fields, table = unmapped_fields(flow), flow.resource
    for name in (name for name in fields if flow.column_for(name) not in (*columns, *key_columns(flow))):
        if _writes(flow, name):
            advice = f"Give the flow a `map`, list the field in `read_only`, or run: {add_column(name)}"
            yield Problem(f"The table {table} has no column for the field {name!r}. {advice}", flow, "resource")
        elif not flow.outbound and flow.fields[name].merge != "ledger":
            message = f"The table {table} has no column for the field {name!r}. If it has another name, add a `map`."
            yield Problem(message, flow, "resource", warning=True)
    used = {*map(flow.column_for, fields), *key_columns(flow)}
    left_out = [] if flow.all_columns else [name for name in columns if name not in used]
    if flow.inbound and fields and left_out:
        message = (
            f"The flow leaves out these columns of {table}: {', '.join(left_out)}. It reads only the fields that "
            f"[entities.{flow.entity}.fields] lists. Set all_columns = true, or name the wanted ones in a `map`."
        )
        yield Problem(message, flow, "resource", warning=True)


def require_columns(flow: Flow, columns: Collection[str], also: Iterable[str] = ()) -> None:
    """A missing column would fail every write and hide every edit of its field, so the flow waits for it."""
    for key, name in (*missing_columns(flow, columns), *(("mode", name) for name in also if name not in columns)):
        raise SchemaMismatch(f"The table {flow.resource} has no column {name!r}. Add it, or correct `{key}`.")


def unknown_column(flow: Flow, write: Write, columns: Collection[str]) -> str:
    """Why a record does not fit the table, or an empty string."""
    name = next((name for name in write.data if name not in columns and name != COPIES), None)
    return (
        "" if name is None else f"The table {flow.resource} has no column {name!r}. Add it, or give the flow a `map`."
    )


def flow_problems(flow: Flow) -> Iterator[Problem]:
    """Mistakes in a flow that show without a connection."""
    if not flow.resource:
        yield Problem("Set `resource` to the name of a table.", flow, "resource")
    written = [path for field, path in flow.map.items() if field not in flow.read_only]
    for key, paths in (("key", flow.key_paths), ("map", written)) if flow.outbound else ():
        for path in paths:
            if len(expressions.plain_path(path) or ()) > 1:
                advice = "Name a column" + (", or list the field in `read_only`" if key == "map" else "")
                yield Problem(f"{path!r} is a part of a column, which cannot be written alone. {advice}.", flow, key)
