"""Reports the rows whose references have followed a renamed record.

With local ids a rename changes no row of another database: the row keeps its id, which is paired with the new key.  To
the hub that changes every reference to the id, as `ON UPDATE CASCADE` does, but the log shows none of it.  So the
writer leaves a note, and the stream reads the rows that refer to the id, and reports them like a cascade.

- A note is stored after the rename's commit and before its answer.  After a crash the rename is repeated, and so is the
  note.  It is removed once the hub has stored all of its rows.
- A row is reported only when the log has passed the moment of the read, and with the version that a scan had before
  it.  So the event of a row that has changed meanwhile is ignored, and any other differs only in its references.
- A reference within a row's key, or in a table without a key, is a part of its record's key.  The renaming database's
  own cascade has moved the records that it had.  If others are left, their table gets the gap of an unlogged cascade.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Container, Generator, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from crdtsync.hub.config.ids import IdColumns
from crdtsync.hub.connector import Connector, Event, Gap, Page, Unavailable, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.numbering import LISTED_MAX
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.mapping.pages import FOLLOWS_RENAME
from crdtsync.hub.rules.ids.former_keys import has_rows_under
from crdtsync.hub.rules.ids.tables import Tables
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

RENAMED_IDS = state.ROOT + "renamed-ids/"  # + system/id: a `RenamedId`
ROWS_AT_ONCE = 1000
RETRY_SECONDS = 30.0


class RenamedId(NamedTuple):
    """An id has been paired with another key."""

    entity: str
    id: int
    former_key: str


class Referrers:
    """Serves the tables of one database that the hub reads, and that hold references to local ids."""

    def __init__(
        self, store: State, connector: Connector, tables: Tables, present: Callable[[Sequence[Event]], list[Event]]
    ) -> None:
        """`connector` has the database's own ids, and `present` gives its rows the hub's keys."""
        self._store, self._connector, self._db, self._present = store, connector, tables.db, present
        self._prefix = f"{RENAMED_IDS}{tables.system}/"
        flows = {flow.name: flow for flow in connector.flows}
        read = (table for table in tables.columns.values() if table.reader in flows)
        self._children = [(flows[table.reader], table) for table in read if table.references or table.typed]

    def note(self, renamed: Iterable[RenamedId]) -> None:
        """Call it once the new pairs are committed."""
        for each in renamed if self._children else ():
            self._store.rows.put(self._prefix + self._store.clock.unique_id(), each)

    def among(self, pages: Iterator[Page]) -> Iterator[Page]:
        """Yield the pages of a log, and between them those of the rows that have followed a rename."""
        clock, blocked = self._store.clock, set[str]()
        reports, report = self._reports(blocked), None
        read_at = asked_at = clock.time()
        for page in pages:
            yield page
            if page.blocked is not None:
                blocked.clear()
                blocked.update(page.blocked)
            if report is not None and _has_passed(page, asked_at, read_at):
                yield report
                report = None
            if self._children and report is None and not page.unfinished:
                report, read_at = next(reports), clock.time()
            asked_at = clock.time()

    def _reports(self, blocked: Container[str]) -> Iterator[Page | None]:
        """Yield the next page for ever, or None while there is nothing to report.  Ask again once it is stored.

        The `blocked` flows are left out, since they are verified when they can be read again.
        """
        clock = self._store.clock
        while True:
            if notes := dict(islice(self._store.rows.items(self._prefix), LISTED_MAX)):
                renamed = [RenamedId(*each) for each in notes.values()]
                try:
                    for flow, table in (child for child in self._children if child[0].name not in blocked):
                        yield from self._rows(flow, table, renamed)
                        yield from self._gap(flow, table, renamed)
                    self._store.rows.delete_all(self._prefix + name for name in notes)
                except Unavailable as error:  # one table must not hold up the log of all
                    log.warning("References to a changed id cannot be read yet: %s", error)
                    retry_at = clock.monotonic() + RETRY_SECONDS
                    while clock.monotonic() < retry_at:
                        yield None
            yield None

    def _gap(self, flow: Flow, table: IdColumns, renamed: list[RenamedId]) -> Iterator[Page]:
        """Yield a gap if the keys of some of a table's records still hold the former keys of these ids."""
        columns = _columns_for(table, renamed)
        former = {
            position: {each.former_key for each in columns[column]}
            for position, path in enumerate(flow.key_paths)
            for column in columns.keys() & sql.columns_in([path])
        }
        if former and flow.verify:
            yield Page(acknowledges=False)  # once it is stored, so are all rows from before the renames
            if has_rows_under(self._store, flow, former):
                reason = f"Rows of {flow.resource} have followed a changed id, which is not logged."
                yield Page(gaps=[Gap(reason, "cascaded", flow.resource)], acknowledges=False)

    def _rows(self, flow: Flow, table: IdColumns, renamed: list[RenamedId]) -> Iterator[Page | None]:
        """Yield a table's rows whose fields may refer to these ids, and None while a scan awaits open transactions.

        JSON columns are left out, since a look-up does not keep their exact form as the log does.
        """
        in_key = sql.columns_in(flow.key_paths)
        columns = {name: some for name, some in _columns_for(table, renamed).items() if name not in in_key}
        if flow.is_keyless or not columns:
            return
        definition = self._connector.catalogue().table(flow.resource)
        kinds = {column.name: column.kind for column in definition.columns} if definition else {}
        for keys in chunks(self._keys(flow, columns, kinds) if kinds else (), ROWS_AT_ONCE):
            if (version := (yield from self._visible_version(flow))) is None:
                return
            found = filter(None, self._connector.look_up(flow, [Write("", key, {}, {}) for key in keys]))
            rows = ({name: value for name, value in row.data.items() if kinds.get(name) != "json"} for row in found)
            events = [Event(flow.resource, row, version=version, type=FOLLOWS_RENAME) for row in rows]
            yield Page(self._present(events), acknowledges=False)

    def _visible_version(self, flow: Flow) -> Generator[None, None, float | None]:
        """Return a version up to which a query sees all changes, or None if the table is empty."""
        for page in self._connector.scan(flow, None):
            if page.events:
                return page.events[0].version
            yield None
        return None

    def _keys(self, flow: Flow, columns: dict[str, list[RenamedId]], kinds: Mapping[str, str]) -> list[dict[str, str]]:
        """Return the keys of the rows in which one of the columns has one of its ids."""
        db, names, found = self._db, sql.key_columns(flow), set[tuple[str, ...]]()
        select = f"SELECT {', '.join(map(db.quote, names))} FROM {db.table(flow.resource)}"
        for column, renamed in columns.items():
            listed = ", ".join(str(each.id) if kinds.get(column) == "integer" else f"'{each.id}'" for each in renamed)
            found.update(tuple(map(str, row)) for row in db.query(f"{select} WHERE {db.quote(column)} IN ({listed})"))
        return [dict(zip(names, key, strict=True)) for key in sorted(found)]


def _columns_for(table: IdColumns, renamed: list[RenamedId]) -> dict[str, list[RenamedId]]:
    """Return, by column, the renamed ids that it may hold.  A row with another type is merely read in vain."""
    columns: dict[str, list[RenamedId]] = {}
    for column in sorted({*table.references, *table.typed}):
        for each in renamed:
            if column in table.typed or table.references[column] == each.entity:
                columns.setdefault(column, []).append(each)
    return columns


def _has_passed(page: Page, asked_at: float, moment: float) -> bool:
    """Return whether the log has brought all changes from before a moment, with a page that was asked for later."""
    if page.backlog is None or page.unfinished:
        return False
    return not page.backlog.size or (page.backlog.seconds is not None and asked_at - page.backlog.seconds > moment)
