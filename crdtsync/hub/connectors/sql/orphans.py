"""Applies a foreign key's rule for deletions to the edits of an old table, which has lost that key; see `replay.py`.

The source applies the rule to the rows that it has, but it knows nothing of these edits.  Only references to generated
ids are judged, since any other parent may just have changed its key.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crdtsync.hub.connectors.sql.dialect import SqlRows
from crdtsync.hub.connectors.sql.switching import Reference, Replayed, Switch
from crdtsync.hub.connectors.sql.tally import Values
from crdtsync.hub.spec import Flow

RULES = ("CASCADE", "SET NULL")  # that the hub can apply afterwards


class Orphans:
    """Call its methods within a session or an attempt."""

    def __init__(self, switch: Switch, db: SqlRows[Any], flow: Flow, tables: Replayed) -> None:
        self._switch, self._db, self._flow, self._tables = switch, db, flow, tables
        references = [each for each in tables.references if each.column in tables.names and switch.has_parent(each)]
        with db.session():
            self._old = db.table_of(tables.old)
            self._parents = {each: db.table_of(each.parent) for each in references}

    def broken(self, row: Values, before: Values | None = None) -> list[Reference]:
        """Return the row's references whose parents are gone, except those that it had `before` too."""
        filled = (each for each in self._parents if row.get(each.column) is not None)
        changed = (each for each in filled if before is None or before[each.column] != row[each.column])
        return [each for each in changed if self._is_gone(each, row)]

    def _is_gone(self, reference: Reference, row: Values) -> bool:
        parent, id = self._parents[reference], self._db.literal(self._old, reference.column, row[reference.column])
        query = f"SELECT 1 FROM {parent.rows} WHERE {parent.quote(reference.id)} = {id}"
        if not list(self._db.read(parent, query)):
            return True
        return self._switch.means_former_parent(self._db, self._flow, self._tables, reference, row)


def ruled(row: Values, broken: Sequence[Reference]) -> Values | None:
    """Return the row as the deletion of these parents would have left it, or None if it would have gone too."""
    if any(each.on_delete == "CASCADE" for each in broken):
        return None
    return dict(row) | dict.fromkeys(each.column for each in broken if each.on_delete == "SET NULL")
