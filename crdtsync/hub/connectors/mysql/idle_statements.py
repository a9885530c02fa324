"""Recognises the statements with IF EXISTS or IF NOT EXISTS that have changed nothing.

Some plug-ins run one on each request, and the server logs it all the same.  The catalogue shows only the present, so
the earlier statements of the log have to say what a table had at the time.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.hub.connectors.mysql.statements import WHOLE_TABLE, Migration
from crdtsync.hub.connectors.mysql.tables import Name


class IdleStatements:
    def __init__(self, missing: Iterable[Name]) -> None:
        """All followed tables but the `missing` ones exist where the stream begins."""
        self._known: dict[Name, dict[str, bool]] = {name: {} for name in missing}  # see `Migration.ensures`

    def take(self, migration: Migration, touched: set[Name]) -> bool:
        """Note a statement about these followed tables, and return whether it has changed nothing."""
        is_idle = bool(migration.ensures and touched)
        may_remove_table = migration.verb == "DROP" or len(migration.tables) > 1
        for name in touched if migration.changes_rows else ():
            known = self._known.setdefault(name, {WHOLE_TABLE: True})
            is_idle &= migration.ensures <= known.items()
            if migration.ensures:
                known.update(migration.ensures)
            else:
                self._known[name] = {} if may_remove_table else {WHOLE_TABLE: True}
        return is_idle and migration.changes_rows
