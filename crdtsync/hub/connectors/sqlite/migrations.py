"""The identities of tables and columns, which SQLite does not have.

The hub's triggers give them.  A trigger records the names that the table had when the trigger was made, and SQLite
rewrites the rest of its SQL at each rename.  A table that is built again loses its triggers, and so its identity.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from xxhash import xxh3_64_hexdigest

from crdtsync.hub.connectors.sql.tokens import DOUBLE_QUOTED, STRING
from crdtsync.hub.connectors.sqlite.change_table import ROW_OPS, ChangeTable
from crdtsync.hub.kit.migrations import TableIdentity

COLUMN = rf"(?:t\.)?({DOUBLE_QUOTED}|[^\s,]+)"  # the triggers of release 0.2 name it with the table's alias
# The last statement of the trigger for inserts: the description of the table, and then its columns.
RECORDING = re.compile(rf"SELECT 'insert', .*?, 3\), ({STRING})((?:, {COLUMN})+) FROM ", re.DOTALL)
NAME = re.compile(COLUMN)
KEPT_IDENTITY = re.compile(r"/\* identity (\w+) \*/ (?=END$)")


class Recorded(NamedTuple):
    """A table as its triggers record it."""

    identity: str
    recorded_name: str
    name: str  # now
    columns: dict[str, str]  # their names now, by those that are recorded


def recorded_tables(changes: ChangeTable) -> Iterator[Recorded]:
    query = "SELECT tbl_name, sql FROM sqlite_master WHERE type = 'trigger' AND name GLOB ?"
    for table, statement in changes.db.rows(query, f"{changes.name}:*:insert"):
        if (match := RECORDING.search(statement)) and (entry := changes.db.entry(table)):
            recorded_name, recorded, *_ = description_in(match)
            names = [name[1:-1].replace('""', '"') if name[0] == '"' else name for name in NAME.findall(match[2])]
            if len(names) == len(recorded):
                kept = KEPT_IDENTITY.search(statement)
                identity = kept[1] if kept else xxh3_64_hexdigest(match[1].encode())
                yield Recorded(identity, recorded_name, entry.name, dict(zip(recorded, names, strict=True)))


def description_in(recording: re.Match[str]) -> Any:
    """Return the table's name, columns, keys and kinds from a match of `RECORDING`."""
    return json.loads(recording[1][1:-1].replace("''", "'"))


def with_identity(statement: str, identity: str) -> str:
    """Return the statement for a trigger that continues the identity of the one that it replaces."""
    return f"{statement.removesuffix('END')}/* identity {identity} */ END"


def identities(changes: ChangeTable) -> dict[str, TableIdentity]:
    found = {}
    for table in recorded_tables(changes):
        recorded = {name: first for first, name in table.columns.items()}
        present = changes.db.rows("SELECT name FROM pragma_table_xinfo(?)", table.name)
        columns = {name: recorded.get(name, f"+{name}") for (name,) in present}
        found[table.name] = TableIdentity("", table.identity, columns)
    return found


def rename_unread_changes(changes: ChangeTable, table: Recorded, resource: str) -> None:
    """Give the recorded changes of a table its present names.  Renew its triggers in the same transaction."""
    names = table.columns if len(set(table.columns.values())) == len(table.columns) else {}
    query = f"SELECT DISTINCT layout FROM {changes.table} WHERE op IN {ROW_OPS}"
    for (layout,) in changes.db.rows(query):
        name, columns, keys, kinds = json.loads(layout)
        if name == table.recorded_name:
            renamed = [[names.get(each, each) for each in some] for some in (columns, keys)]
            present = json.dumps([resource, *renamed, {names.get(each, each): kind for each, kind in kinds.items()}])
            # The space keeps it from being renamed again, as the layout of another table that has had these names.
            changes.db.execute(f"UPDATE {changes.table} SET layout = ? WHERE layout = ?", (f"{present} ", layout))
