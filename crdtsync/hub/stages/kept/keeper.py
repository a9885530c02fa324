"""Saves the rows that one flow is about to destroy, and puts a row back just before an undo has it created again."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from xxhash import xxh3_128_intdigest

from crdtsync.hub.config.ids import id_columns
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Write
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.gate_policy import Cause
from crdtsync.hub.kit.whole_rows import CascadedRows, WholeRow
from crdtsync.hub.mapping.pages import Invalid, chunks
from crdtsync.hub.records.claims import table_id
from crdtsync.hub.rules.privacy.screen import Screen
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.kept import counters, erasure, jobs, pages
from crdtsync.hub.stages.kept.pages import Cascaded, Entry, Name, Page, Parts, Row
from crdtsync.hub.stages.kept.records import has_values, writers_by_table
from crdtsync.hub.store import state

log = logging.getLogger("crdtsync.hub")

ROW_BYTES_MAX = 64 << 20
CASCADE_ROWS_MAX = 1_000_000  # of one deletion
BREAK_SECONDS = 60  # after which a flow's pages get a new id, and a row that comes again is kept again
RECENT_PAGES = 100  # that are searched for a repeated write

Doomed = Sequence[tuple[Write, WholeRow]]


class _Recent(NamedTuple):
    name: Name
    keys: dict[int, str]  # by a digest of the row


class Keeper:
    """One for each outbound flow.  It is called in the writer's task, maybe within its transaction.

    A write that is repeated soon is kept once.  After a restart it is kept again, and an undo chooses among the two.
    """

    def __init__(self, pipeline: Pipeline, route: Route) -> None:
        self._pipeline, self._store, self._route, self._flow = pipeline, pipeline.state, route, route.flow
        self._table = table_id(route.flow)
        self._bytes_max = pipeline.config.hub.retention.changes_bytes_max
        self._has_local_ids = route.flow.resource in id_columns(pipeline.config, route.flow.system, route.flow.entity)
        self._ids: dict[Cause, tuple[str, float]] = {}  # with the time of their last page
        self._recent: deque[_Recent] = deque(maxlen=RECENT_PAGES)
        self._reported: set[str] = set()  # the tables that the log has called unreadable

    def keep(self, connector: Connector, cause: Cause, doomed: Doomed) -> set[str]:
        """Save rows that are about to be deleted or overwritten, with their cascades.

        They are on disk when it returns, unless a source has reported their deletion.  Returns the keys of those that
        are too large, or whose cascades are.
        """
        too_large: set[str] = set()
        for some in chunks(((write, row) for write, row in doomed if not write.erase), pages.PAGE_ROWS):
            self._keep_page(connector, cause, some, too_large)
        if cause != "event":
            self._store.node.sync()
        return too_large

    def _keep_page(self, connector: Connector, cause: Cause, doomed: Doomed, too_large: set[str]) -> None:
        packed = {write.key: _packed(write, row) for write, row in doomed}
        digests = {xxh3_128_intdigest(packed[write.key], sum(row.cascade.values())): write.key for write, row in doomed}
        left_out = self._repeated(digests)
        for key in (key for key, row in packed.items() if len(row) > min(ROW_BYTES_MAX, self._bytes_max)):
            log.warning("%s: the row %s is too large to keep, so an undo cannot put it back", self._flow.name, key)
            left_out.add(key)
            too_large.add(key)
        entries = {w.key: Entry(w.key, w.deleted, w.version, {}) for w, _ in doomed if w.key not in left_out}
        if not entries:
            return
        flow, parts = self._flow, Parts(self._store, self._pipeline.cipher)
        rows, paths = list(parts.of(packed[key] for key in entries)), list(flow.key_paths)
        source = (flow.system, flow.entity, flow.resource, paths, self._has_local_ids)
        page = Page(self._id(cause), cause, *source, list(entries.values()), rows, [], [])
        deletions = [(write, row) for write, row in doomed if write.key in entries and write.deleted]
        if any(row.cascade for _, row in deletions) and connector.can("cascaded_rows"):
            page.cascades = list(parts.of(self._cascades(connector, deletions, page, parts, too_large)))
        name = pages.add(self._store, self._table, page, parts.in_pieces)
        whole = entries.keys() - (() if cause in pages.FOLLOWING else too_large)  # the gate refuses the others again
        self._recent.append(_Recent(name, {digest: key for digest, key in digests.items() if key in whole}))
        erasure.purge_new_page(self._store, self._pipeline.cipher, self._pipeline.lock, name, page)

    def _repeated(self, digests: dict[int, str]) -> set[str]:
        """The keys of the rows that were kept a moment ago, as they are."""
        while self._recent and self._recent[0].name.time < self._pipeline.clock.time() - BREAK_SECONDS:
            self._recent.popleft()
        repeated: set[str] = set()
        for name, keys in self._recent:
            if (common := keys.keys() & digests.keys()) and pages.load(self._store, name) is not None:
                repeated |= {keys[digest] for digest in common} - pages.returned(self._store, name)
        return repeated

    def _id(self, cause: Cause) -> str:
        id, last = self._ids.get(cause, ("", 0.0))
        if self._pipeline.clock.time() > last + BREAK_SECONDS:
            id = pages.ID_PREFIX + state.digest(self._pipeline.clock.unique_id())[:10]
            if cause not in pages.FOLLOWING:
                share = self._flow.own_keys
                command = f"crdtsync hub undo {id}" + (f" --partition {share.number}" if share else "")
                text = "%s overwrites or deletes rows in %s (%s), and keeps them. To put them back: %s"
                log.warning(text, self._flow.name, self._flow.system, cause, command)
        self._ids[cause] = (id, self._pipeline.clock.time())
        return id

    def _cascades(
        self, connector: Connector, doomed: Doomed, page: Page, parts: Parts, too_large: set[str]
    ) -> Iterator[bytes]:
        """It counts them in the page's entries, and adds the keys of the incomplete ones to `too_large`."""
        entries = {entry.key: entry for entry in page.entries}
        writes = [write for write, row in doomed if sum(row.cascade.values()) <= CASCADE_ROWS_MAX]
        writers = {route.flow.name: id for id, route in writers_by_table(self._pipeline.routes, page.system).items()}
        unseen = {table for _, row in doomed for table in row.cascade}
        cut = {table for _, row in doomed if sum(row.cascade.values()) > CASCADE_ROWS_MAX for table in row.cascade}
        too_large.update({write.key for write, _ in doomed}.difference(write.key for write in writes))
        with suppress(NotImplementedError):
            for found in connector.cascaded_rows(self._flow, writes) if writes else ():
                unseen.discard(found.table)
                packed = codec.pack(cascaded := self._cascaded(found, writers))
                if parts.size > self._bytes_max // 2 or len(packed) > min(ROW_BYTES_MAX, self._bytes_max):
                    cut.add(found.table)
                    too_large.add(found.key)
                    continue
                counts = entries[found.key].cascade
                counts[found.table] = counts.get(found.table, 0) + found.count
                page.reached += {entity for entity, _ in cascaded.records}.difference(page.reached)
                yield packed
        for tables, why in ((cut, "is too large to keep"), (unseen - cut, "may reach rows that the hub cannot read")):
            if not tables <= self._reported:
                text = "%s: a cascade %s, so an undo cannot put back all rows of %s"
                log.warning(text, self._flow.name, why, ", ".join(sorted(tables)))
        self._reported |= unseen - cut

    def _cascaded(self, found: CascadedRows, writers: dict[str, str]) -> Cascaded:
        """`writers` has the `table_id` of each flow that writes the system."""
        cascaded = Cascaded(found.key, found.table, found.count, found.content, [])
        for route in self._pipeline.routes.values() if found.records else ():
            flow = route.flow
            if flow.system != self._flow.system or flow.resource not in found.records:
                continue
            try:
                key = route.mapper.key(found.records[flow.resource])
            except Invalid:
                continue
            if key is not None:
                cascaded.records.append((flow.entity, key))
                if flow.resource == found.resource and flow.name in writers:
                    cascaded.table_id, cascaded.key = writers[flow.name], key
                    cascaded.data = _storable(found.records[flow.resource])
        return cascaded

    def restore(self, connector: Connector, writes: Sequence[Write]) -> None:
        """An undo is about to write these records.  Put back the kept rows of those that it creates again.

        So a row gets in although it needs a column that the flow does not write.  The undo's job adds the cascade, and
        reports what is refused.
        """
        by_key = {write.key: write for write in writes if write.previous is None}
        if screen := Screen.of(self._store, self._route):  # a kept row has the personal fields too
            by_key = {key: write for key, write in by_key.items() if not screen.present_verdict(key).level}
        if not connector.can("put_back") or not (rows := list(self._awaited(by_key))):
            return
        with suppress(NotImplementedError):
            present = connector.look_up(self._flow, [by_key[row.key] for row in rows])
            absent = [row for row, found in zip(rows, present, strict=True) if found is None]
            if self._route.two_way and connector.can("part_of"):
                # The hub reads the row like anybody's, so other values in it would compete with those of the undo.
                now = self._pipeline.clock.time()
                absent = [row for row in absent if has_values(row.data, by_key[row.key].data, now, now)]
            contents = [(row.content, counters.note_for(self._route, row)) for row in absent]
            results = counters.put_back(self._store, connector, self._flow, contents)
            for row, result in zip(absent, results, strict=True):
                if result.status == "ok":
                    by_key[row.key].only_new = False

    def _awaited(self, keys: dict[str, Write]) -> Iterator[Row]:
        """Yield those deleted rows of these records that undos want back."""
        store, remaining = self._store, set(keys)
        for job in jobs.waiting(store, self._flow.system):
            if job.page.table != self._table or not (wanted := jobs.keys_of(store, job) & remaining):
                continue
            if (page := pages.load(store, job.page)) is not None:
                wanted &= {entry.key for entry in page.entries if entry.is_deletion}
                remaining -= wanted
                with suppress(ValueError):  # the job reports it
                    rows = pages.items_of(store, self._pipeline.cipher, page.rows, Row)
                    yield from (row for row in rows if row.key in wanted)


def _packed(write: Write, row: WholeRow) -> bytes:
    written = {} if write.deleted else write.changed
    try:
        return codec.pack((write.key, write.key_data, row.data, row.content, written))
    except (TypeError, ValueError):
        return codec.pack((write.key, write.key_data, _storable(row.data), row.content, written))


def _storable(data: dict[str, Any]) -> dict[str, Any]:
    """A value that the hub cannot store, such as text that is not Unicode, is only in the row's `content`."""
    storable = dict(data)
    for name, value in data.items():
        try:
            codec.pack(value)
        except (TypeError, ValueError):
            storable[name] = None
    return storable
