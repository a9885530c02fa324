"""Reports the rows whose references have followed a renamed record.

With local ids a rename changes no row of another database: the row keeps its id, which is paired with the new key.  To
the hub that changes every reference to the id, as `ON UPDATE CASCADE` does, but the log shows none of it.  So the
writer leaves a note, and the stream reads the rows that refer to the id, and reports them like a cascade.

- A note is stored after the rename's commit and before its answer.  After a crash the rename is repeated, and so is the
  note.  It is removed once the hub has stored all of its rows.
- A row is reported only when the log has passed the moment of the read, and with the version that a scan had before
  it.  So the event of a row that has changed meanwhile is ignored, and any other differs only in its references.
- A reference within a row's key, or in a table without a key, is left to verification.  It would rename that row too.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Container, Generator, Iterable, Iterator, Mapping, Sequence
from itertools import islice

from crdtsync.hub.config.ids import IdColumns
from crdtsync.hub.connector import Connector, Event, Page, Unavailable, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.numbering import LISTED_MAX
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.mapping.pages import FOLLOWS_RENAME
from crdtsync.hub.rules.ids.tables import Tables
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

RENAMED_IDS = state.ROOT + "renamed-ids/"  # + system/id: a `RenamedId`
ROWS_AT_ONCE = 1000
RETRY_SECONDS = 30.0

RenamedId = tuple[str, int]  # an entity, and an id that has been paired with another key


class Referrers:
    """Serves the tables of one database that the hub reads, and that hold references to local ids."""

    def __init__(
        self, store: State, connector: Connector, tables: Tables, present: Callable[[Sequence[Event]], list[Event]]
    ) -> None:
        """`connector` has the database's own ids, and `present` gives its rows the hub's keys."""
        self._store, self._connector, self._db, self._present = store, connector, tables.db, present
        self._prefix = f"{RENAMED_IDS}{tables.system}/"
        flows = {flow.name: flow for flow in connector.flows if not flow.is_keyless}
        read = (table for table in tables.columns.values() if table.reader in flows)
        self._children = [(flows[table.reader], table) for table in read if table.references or table.typed]

    def note(self, renamed: Iterable[RenamedId]) -> None:
        """Call it once the new pairs are committed."""
        for each in renamed if self._children else ():
            self._store.rows.put(self._prefix + self._store.clock.unique_id(), each)

    def among(self, pages: Iterator[Page]) -> Iterator[Page]:
        """Yield the pages of a log, and between them those of the rows that have followed a rename."""
        clock, blocked = self._store.clock, set[str]()
        reads, rows = self._reads(blocked), list[Event]()
        read_at = asked_at = clock.time()
        for page in pages:
            yield page
            if page.blocked is not None:
                blocked.clear()
                blocked.update(page.blocked)
            if rows and _has_passed(page, asked_at, read_at):
                yield Page(rows, acknowledges=False)
                rows = []
            if self._children and not rows and not page.unfinished:
                rows, read_at = next(reads), clock.time()
            asked_at = clock.time()

    def _reads(self, blocked: Container[str]) -> Iterator[list[Event]]:
        """Yield the next rows for ever, or none while there is nothing to report.  Ask again once they are stored.

        The `blocked` flows are left out, since they are verified when they can be read again.
        """
        clock = self._store.clock
        while True:
            if notes := dict(islice(self._store.rows.items(self._prefix), LISTED_MAX)):
                try:
                    for flow, table in (child for child in self._children if child[0].name not in blocked):
                        yield from self._rows(flow, table, list(notes.values()))
                    self._store.rows.delete_all(self._prefix + name for name in notes)
                except Unavailable as error:  # one table must not hold up the log of all
                    log.warning("References to a changed id cannot be read yet: %s", error)
                    retry_at = clock.monotonic() + RETRY_SECONDS
                    while clock.monotonic() < retry_at:
                        yield []
            yield []

    def _rows(self, flow: Flow, table: IdColumns, renamed: list[RenamedId]) -> Iterator[list[Event]]:
        """Yield a table's rows that may refer to these ids, and empty lists while a scan awaits open transactions.

        JSON columns are left out, since a look-up does not keep their exact form as the log does.
        """
        if not (columns := _columns_for(flow, table, renamed)):
            return
        definition = self._connector.catalogue().table(flow.resource)
        kinds = {column.name: column.kind for column in definition.columns} if definition else {}
        for keys in chunks(self._keys(flow, columns, kinds) if kinds else (), ROWS_AT_ONCE):
            if (version := (yield from self._visible_version(flow))) is None:
                return
            found = filter(None, self._connector.look_up(flow, [Write("", key, {}, {}) for key in keys]))
            rows = ({name: value for name, value in row.data.items() if kinds.get(name) != "json"} for row in found)
            yield self._present([Event(flow.resource, row, version=version, type=FOLLOWS_RENAME) for row in rows])

    def _visible_version(self, flow: Flow) -> Generator[list[Event], None, float | None]:
        """Return a version up to which a query sees all changes, or None if the table is empty."""
        for page in self._connector.scan(flow, None):
            if page.events:
                return page.events[0].version
            yield []
        return None

    def _keys(self, flow: Flow, columns: dict[str, list[int]], kinds: Mapping[str, str]) -> list[dict[str, str]]:
        """Return the keys of the rows in which one of the columns has one of its ids."""
        db, names, found = self._db, sql.key_columns(flow), set[tuple[str, ...]]()
        select = f"SELECT {', '.join(map(db.quote, names))} FROM {db.table(flow.resource)}"
        for column, ids in columns.items():
            listed = ", ".join(str(id) if kinds.get(column) == "integer" else f"'{id}'" for id in ids)
            found.update(tuple(map(str, row)) for row in db.query(f"{select} WHERE {db.quote(column)} IN ({listed})"))
        return [dict(zip(names, key, strict=True)) for key in sorted(found)]


def _columns_for(flow: Flow, table: IdColumns, renamed: list[RenamedId]) -> dict[str, list[int]]:
    """Return, by column, the renamed ids that it may hold.  A row with another type is merely read in vain."""
    columns: dict[str, list[int]] = {}
    for column in sorted({*table.references, *table.typed}.difference(sql.key_columns(flow))):
        for entity, id in renamed:
            if column in table.typed or table.references[column] == entity:
                columns.setdefault(column, []).append(id)
    return columns


def _has_passed(page: Page, asked_at: float, moment: float) -> bool:
    """Return whether the log has brought all changes from before a moment, with a page that was asked for later."""
    if page.backlog is None or page.unfinished:
        return False
    return not page.backlog.size or (page.backlog.seconds is not None and asked_at - page.backlog.seconds > moment)
