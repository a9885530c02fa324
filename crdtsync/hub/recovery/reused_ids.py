"""A restore or a truncation sets a database's counters back, so a new row can get the id of a row that it has removed.

Such a row is paired with a key of its own.  The lost record then has no id there, and gets another if it is kept.
Its id can be taken until it is written back, which is after the gap, and never in a table that is only read.

An insert that the log shows after a restore is a new row.  A load inserts the old rows too, and a lost log shows no
inserts.  There `proofs.py` decides, or else a person.  Any later change may refer to the row, so the database's log
waits for the answer.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from typing import Any

from crdtsync.hub.config.ids import IdColumns
from crdtsync.hub.config.routes import Route, compile_routes
from crdtsync.hub.connector import Backlog, Connector, Event, Gap, Page
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.id_question import IdQuestion, KnownId
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.recovery.proofs import Proofs, Values, unique_keys
from crdtsync.hub.rules.ids.pairs import Pair, Pairs
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import heartbeats
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle.conditions import LATEST_CHANGES, MustWait

NEWCOMERS = "The database was restored, and has given new rows the ids of lost ones. They are new records."
Translated = Iterable[tuple[Event, Event]]  # each event as the database has it, and with the hub's keys


class ReusedIds:
    """Pairs the new rows of one database.  `translate` gives the hub's keys to rows that were read just now."""

    def __init__(
        self, config: HubConfig, store: State, database: Connector, translate: Callable[[list[Event]], list[Event]]
    ) -> None:
        self._config, self._store, self._database, self._translate = config, store, database, translate

    @cached_property
    def _routes(self) -> dict[str, Route]:
        return compile_routes(self._config, Cipher.of(self._config), self._store, system=self._database.system.name)

    def with_searches(
        self, tables: Sequence[IdColumns], log: Iterator[Page], pairs_of: Callable[[IdColumns], Pairs | None]
    ) -> Iterator[Page]:
        """Pass a log on, and search its restored tables for the newcomers that it does not show."""
        store = self._store
        self._require_answers(tables)
        for number, page in enumerate(log):
            has_gone_back = any(gap.kind in ("restored", "failover") for gap in page.gaps)
            is_due = has_gone_back or (number == 0 and any(_needs_search(store, table) for table in tables))
            # After an earlier restore, a backup can have a newcomer from before its pair.
            is_shown = any(gap.shows_inserts for gap in page.gaps)
            shown = [each for each in tables if is_shown and not store.rows.get(state.WENT_BACK + each.reader)]
            yield dataclasses.replace(page, backlog=Backlog(1)) if is_due else page  # so that scans wait for their keys
            # A restored database can be scanned only once the position after its gap is stored.
            unsearched = [table for table in tables if _needs_search(store, table)] if number == 0 or page.gaps else []
            # A parent's new key changes its children, so they are searched again.
            while sum(self._search(table, pairs_of(table)) for table in unsearched if table not in shown):
                yield Page(gaps=[Gap(NEWCOMERS, "restored")], backlog=Backlog(1))  # so that verification starts again
            self._require_answers(unsearched)
            for table in unsearched:
                _note_search(store, table)
                IdQuestion(store, table.flow).forget_used_answer()

    def _require_answers(self, tables: Iterable[IdColumns]) -> None:
        for table in tables:
            IdQuestion(self._store, table.flow).require_answer()

    def forget_answers(self, tables: Iterable[IdColumns], page: Page) -> None:
        """Call it before a page's events are paired."""
        for table in tables if page.gaps else ():
            if _setbacks(table, page.gaps):
                IdQuestion(self._store, table.flow).forget_used_answer()

    def _search(self, table: IdColumns, pairs: Pairs | None) -> bool:
        """Return whether a restored table had a newcomer.  A row with a pair is old, as the backup has both."""
        if pairs is None or pairs.table is None:
            return False
        rows = (row for row in self._scan(table) if row.key == pairs.spelling.key(row.id))
        return self._follow_answer(table, pairs, list(rows), is_load=False)

    def _scan(self, table: IdColumns) -> Iterator[KnownId]:
        """Yield the rows that differ from their records, and the last row of each page that does not."""
        proofs, prefix = self._proofs(table), self._routes[table.flow.name].link_prefix
        for page in self._database.scan(table.flow, None):
            work, kept = Work(self._store), []
            for event, row in zip(page.events, self._translate(page.events), strict=True):
                link = work.link(record := work.record(table.flow.entity, key := str(row.data[table.id])), prefix)
                if link.known.get(EXISTS) or (EXISTS in link.known and record.merged.exists):
                    compared = proofs.compare(key, row.data, *_states(link) or [record.merged.values])
                    found = KnownId(int(event.data[table.id]), int(link.version) + 1, key, compared)
                    if compared.is_record:
                        kept = [found]
                    else:
                        yield found
            yield from kept

    def _proofs(self, table: IdColumns) -> Proofs:
        return Proofs(self._routes[table.flow.name], table, unique_keys(self._database, table))

    def _follow_answer(self, table: IdColumns, pairs: Pairs, rows: list[KnownId], *, is_load: bool) -> bool:
        """Pair the unproven rows that a person has called new, or else ask.  Return whether any was paired."""
        question, doubtful = IdQuestion(self._store, table.flow), [row for row in rows if not row.compared.is_record]
        last_old, first_new = question.answer(self._routes[table.flow.name], is_load=is_load)
        if not any(last_old < row.id < first_new for row in doubtful):
            found = {} if is_load else dict(question.found_rows())
            keys = pairs.keys(found)
            new = {id: since for id, since in found.items() if keys.at(id) == pairs.spelling.key(id)}
            new |= {row.id: row.since for row in doubtful}
            return _pair(pairs, [(id, since) for id, since in new.items() if id >= first_new])
        rest = self._scan(table) if is_load else ()  # the preview shows the whole load, and not only one page of it
        question.ask([*(row for row in rest if row.compared.proof not in ("other", "same number")), *rows], is_load)
        return False

    def pair_newcomers(self, table: IdColumns, pairs: Pairs, page: Page, translated: list[Event]) -> bool:
        """Return whether a page of the log had a newcomer.  Raises Unavailable if a person has to say that."""
        store, entity = self._store, table.flow.entity
        kinds = _setbacks(table, page.gaps) | _open_setbacks(store, table)
        if pairs.table is None or not (kinds or store.rows.get(state.WENT_BACK + table.reader)):
            return False
        work, route, is_load = Work(store), self._routes[table.flow.name], bool(kinds - {"restored"})
        proofs = self._proofs(table) if is_load else Proofs(route, table, ())
        released = 0 if is_load else store.rows.get(sites.RELEASED_ID + entity, 0)
        new, doubtful = list[KnownId](), list[KnownId]()
        others: dict[str, tuple[KnownId, dict[str, Any], list[Values]]] = {}  # by key, with the row and its states
        for event, row, before in _inserts(pairs, zip(page.events, translated, strict=True)):
            if event.own or event.version is None or (before and not is_load):
                continue
            link = work.link(record := work.record(entity, key := str(row.data.get(table.id))), route.link_prefix)
            id, is_lost = int(event.data[table.id]), record.merged.exists and has_lost_row(link)
            states: list[Values] = [record.merged.values] if is_lost else _states(link) if kinds else []
            states += [proofs.values(key, before, link.known) or {}] if before else []
            found = KnownId(id, int(event.version), key, compared := proofs.compare(key, row.data, *states))
            if 0 < id <= released and key == pairs.spelling.key(id) and not link.known:  # the site has given it up
                new.append(found)
            elif not states or compared.proof == "equal" or link.version >= event.version:
                continue
            elif not is_load:
                new.append(found)
            elif compared.proof == "unknown" or "restored" in kinds:
                doubtful.append(found)
            elif compared.proof == "other":
                others[key] = found, row.data, states
        for change in ChangeLog(store).changes(entity) if others else ():  # an older dump has a record's former names
            other = others.get(change.key)
            if other and proofs.compare(change.key, other[1], *other[2], change.old or {}).proof != "other":
                doubtful.append(others.pop(change.key)[0])
        has_paired = is_load and self._follow_answer(table, pairs, doubtful, is_load=True)
        self._require_answers([table])
        return _pair(pairs, [row[:2] for row in (*new, *(each[0] for each in others.values()))]) or has_paired


def _states(link: Link) -> list[Values]:
    return [link.known, link.pending] if link.known.get(EXISTS) else []


def _pair(pairs: Pairs, rows: Sequence[tuple[int, int]]) -> bool:
    pairs.add([Pair(id, since, pairs.spelling.reused_key(id, since)) for id, since in rows])
    return bool(rows)


def _setbacks(table: IdColumns, gaps: Sequence[Gap]) -> set[str]:
    """Return which of `restored`, `emptied` and `replaced` some gaps say of a table."""
    own = [gap for gap in gaps if gap.resource in ("", table.flow.resource)]
    return {gap.kind for gap in own} & {"restored", "emptied"} | {"replaced" for gap in own if gap.is_replaced}


def _open_setbacks(store: State, table: IdColumns) -> set[str]:
    """Return which of them has happened to a table since it was last verified."""
    gap = open_gap(store, table.reader)
    return {*gap.kinds} & {"restored", "emptied"} | {*["replaced"] * gap.is_replaced} if gap else set()


def has_lost_row(link: Link) -> bool:
    """Return whether a system lacks a row that it has entered, as after a restore or a removal from its subset."""
    return link.has_missed_row or (EXISTS in link.edits and link.edits[EXISTS].value and not link.known.get(EXISTS))


def require_keys_of_newcomers(store: State, table: IdColumns) -> None:
    """Raise MustWait while a new row may still show the key of a lost one, which its copy elsewhere must not get.

    The table's stream has to work, and to pass both its gap and any time in which the hub did not run.
    """
    system, backfill = table.flow.system, store.rows.get(state.BACKFILLS + table.reader)
    if backfill is None or not store.hub_node:
        return
    beats = (beat for _, beat in store.rows.items(state.HEARTBEATS) if system in beat["roles"])
    if (beat := max(beats, key=lambda each: each["time"], default=None)) is not None:
        stream, gap = beat["workers"].get(f"stream/{system}"), open_gap(store, table.reader)
        if stream is None or stream["state"] == "paused":
            return
        if stream.get("waiting_for", {}).get("condition") == LATEST_CHANGES.name:
            return  # each of two databases can be the first system of a table, and they would wait for each other
        restarted = beat["started"] if backfill["started"] < beat["started"] else 0
        moment = max(restarted, gap.since, gap.loaded_at) if gap and gap.may_have_gone_back else restarted
        if stream.get("read_until", 0) >= moment and not stream["failures"]:
            return
        heartbeats.ask_for_news(store, [system], moment)
    raise MustWait(LATEST_CHANGES.about(system))


def _inserts(pairs: Pairs, events: Translated) -> Iterator[tuple[Event, Event, dict[str, Any]]]:
    """Yield a table's inserts, but for those that follow the logged end of a row with their key.

    Each comes with the values that the page has shown for its key before, since a page can span a truncation.
    """
    shown: dict[str, dict[str, Any] | None] = {}  # by key.  None once its row has been deleted or renamed
    for event, row in events:
        if event.resource != pairs.flow.resource:
            continue
        before = shown.get(key := str(row.data.get(pairs.column)), {})
        if event.type == "insert" and before is not None:
            yield event, row, before
        if row.previous and (old_key := str(row.previous.get(pairs.column))) in shown:
            shown[old_key] = None
        shown[key] = None if event.deleted else {**(before or {}), **row.data}


def _search_key(table: IdColumns) -> str:
    return f"{state.IDS}{table.flow.entity}/searched/{state.digest(table.flow.link)[:8]}"


def _needs_search(store: State, table: IdColumns) -> bool:
    """Return whether a table may have unlogged newcomers.  A second search would take unread edits for new rows."""
    if not table.is_read or _open_setbacks(store, table) - {"replaced"} != {"restored"}:
        return False
    gap = open_gap(store, table.reader)
    return gap is not None and store.rows.get(_search_key(table)) != gap.id


def _note_search(store: State, table: IdColumns) -> None:
    """Note that the log has all further newcomers, until the table's next gap, and that they can come at any time."""
    if (gap := open_gap(store, table.reader)) is not None:
        store.rows.put(_search_key(table), gap.id)
        if table.is_written:  # any other has this note from its gap
            store.rows.put(state.WENT_BACK + table.reader, gap.since)
