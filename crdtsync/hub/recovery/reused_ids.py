"""A restore or a truncation sets a database's counters back, so a new row can get the id of a row that it has removed.

Such a row is paired with a key of its own.  The lost record then has no id there, and gets another if it is kept.
Its id can be taken until it is written back, which is after the gap, and never in a table that is only read.

An insert that the log shows after a restore is a new row.  A reload inserts the old rows too, and a lost log shows no
inserts.  There a row is the old record only if `proofs.py` says so of it, or of a row with a higher id.
"""

from __future__ import annotations

import dataclasses
from collections import ChainMap
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Any, NamedTuple

from crdtsync.hub.config.ids import IdColumns, column_of, id_columns, path_of
from crdtsync.hub.connector import Backlog, Event, Gap, Page
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.recovery.proofs import distinct_texts, is_name, is_old_record
from crdtsync.hub.rules.ids.pairs import Pair, Pairs
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.links.edit import EXISTS, Snapshot, fields_of
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import heartbeats
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.pieces import Reference
from crdtsync.hub.store.pii import Cipher, is_sealed
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle.conditions import LATEST_CHANGES, MustWait

NEWCOMERS = "The database was restored, and has given new rows the ids of lost ones. They are new records."
SUPPORTING_ROWS_MIN = 3  # that differ in a text, if it only has to confirm an equal serial number
Translated = Iterable[tuple[Event, Event]]  # each event as the database has it, and with the hub's keys


class _Row(NamedTuple):
    """Describes a row that has the id of a record.  If it is a new one, its own key holds from the version `since`."""

    id: int
    since: int
    key: str
    data: dict[str, Any]
    states: list[Snapshot]  # that the record has had
    distinct: Collection[str] = ()  # the columns that are unique among the rows of its transaction or page


def _setbacks(store: State, table: IdColumns, gaps: Sequence[Gap]) -> set[str]:
    """Return which of `restored`, `emptied` and `replaced` has happened to a table since it was last verified."""
    stored = open_gap(store, table.reader)
    own = [gap for gap in gaps if gap.resource in ("", table.flow.resource)]
    kinds = {*(stored.kinds if stored else ()), *(gap.kind for gap in own)} & {"restored", "emptied"}
    is_replaced = (stored is not None and stored.is_replaced) or any(gap.is_replaced for gap in own)
    return {*kinds, "replaced"} if is_replaced else {*kinds}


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


def pair_newcomers(
    config: HubConfig,
    store: State,
    table: IdColumns,
    pairs: Pairs,
    page: Page,
    translated: list[Event],
    unique_of: Callable[[IdColumns], Collection[str]],
) -> bool:
    """Return whether a page of the log had a newcomer.  `unique_of` gives the columns that are unique by themselves."""
    kinds = _setbacks(store, table, page.gaps)
    if pairs.table is None or not (kinds or store.rows.get(state.WENT_BACK + table.reader)):
        return False
    flow, work = pairs.flow, Work(store)
    fields = _fields(config, store, flow)
    prefix, rows = state.link_prefix(flow.entity, flow.link), []
    is_load = "emptied" in kinds or "replaced" in kinds
    unique = unique_of(table) if is_load else ()
    inserts = list(_inserts(pairs, list(zip(page.events, translated, strict=True))))
    transactions = groupby(inserts if is_load else (), lambda insert: insert[0].transaction)
    distinct = {name: distinct_texts([row.data for _, row, _ in some]) for name, some in transactions}
    released = 0 if is_load else store.rows.get(sites.RELEASED_ID + flow.entity, 0)
    for event, row, before in inserts:
        if event.own or event.version is None or (before and not is_load):
            continue
        link = work.link(record := work.record(flow.entity, key := str(row.data.get(pairs.column))), prefix)
        id, since = int(event.data[pairs.column]), int(event.version)
        if 0 < id <= released and key == pairs.spelling.key(id) and not link.known:  # the site has given its record up
            rows.append(_Row(id, since, key, row.data, []))
            continue
        columns = {name: column_of(path_of(config, flow, name) or "@") for name in fields_of(link.known | link.pending)}
        logged = {name: before[column] for name, column in columns.items() if column in before}
        is_lost = record.merged.exists and has_lost_row(link)
        if not ((is_lost or (kinds and (logged or link.known.get(EXISTS)))) and link.version < event.version):
            continue
        states = [record.merged.values] if is_lost else [logged, link.known.copy()]
        if is_lost:
            differs = not all(likeness(config, flow, _in_clear(fields, states), row.data).values())
        else:
            differs = bool(flow.map) or any(link.known.get(name, value) != value for name, value in row.data.items())
        if differs or is_load:
            rows.append(_Row(id, since, key, row.data, states, distinct.get(event.transaction, ())))
    return _pair(pairs, _unproven(config, store, flow, rows, unique, is_load=True) if is_load else rows)


def _pair(pairs: Pairs, rows: Sequence[_Row]) -> bool:
    pairs.add([Pair(row.id, row.since, pairs.spelling.reused_key(row.id, row.since)) for row in rows])
    return bool(rows)


def _unproven(
    config: HubConfig, store: State, flow: Flow, rows: list[_Row], unique: Collection[str], *, is_load: bool
) -> list[_Row]:
    """Return the rows that nothing proves to be their records."""
    table, earlier = id_columns(config, flow.system, flow.entity)[flow.resource], dict[str, list[Snapshot]]()
    fields = _fields(config, store, flow)

    def is_old(row: _Row) -> bool | None:
        states = row.states + earlier.get(row.key, [])
        has_had = likeness(config, flow, _in_clear(fields, states), row.data)
        had = {column_of(path_of(config, flow, name) or "@"): each for name, each in has_had.items()}  # by column
        names = [had[column] for column in unique if column in had and is_name(row.data[column])]
        texts = {row.data[column] for column in {*row.distinct} - table.references.keys() if had.get(column)}
        if is_load and all(had.get(column, True) for column in table.references):  # a repeated order has the same lines
            names += [True] * len(texts)
        numbers = {row.data[column] for column in unique if had.get(column) and isinstance(row.data[column], str)}
        if numbers and len(numbers | texts) > 1:  # a restore repeats a serial number, but hardly a second text with it
            names.append(True)
        return is_old_record(config.entities[flow.entity], has_had, names) if states else None

    def left(rows: list[_Row]) -> list[_Row]:
        """Return the rows whose ids are above that of every row which is proven to be old.

        A restore that has kept one row has kept all lower ids.  A load may give its rows other ids, so after a load a
        row that is proven to be new is returned whatever its id.
        """
        verdicts = [(row, is_old(row)) for row in rows]
        highest_kept = max((row.id for row, verdict in verdicts if verdict), default=0)
        return [row for row, verdict in verdicts if row.id > highest_kept or (is_load and verdict is False)]

    def may_be_deleted(row: _Row) -> bool:
        """A deleted row must not come back as a new one, so a person decides unless the two have no text in common."""
        has_had = likeness(config, flow, states := _in_clear(fields, earlier[row.key]), row.data)
        texts = {name for each in states for name, value in each.items() if isinstance(value, str)}
        return not states or (not flow.match_fields and any(has_had.get(name) for name in texts))

    rows = left(rows)  # the change log is long, and is read only for these
    earlier.update((row.key, []) for row in rows)
    for change in ChangeLog(store).changes(flow.entity) if rows else ():
        if change.key in earlier and change.old:
            earlier[change.key].append(change.old)
    return [row for row in left(rows) if row.states or not may_be_deleted(row)]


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


def with_searches(
    store: State, tables: Collection[IdColumns], log: Iterator[Page], search: Callable[[IdColumns], bool]
) -> Iterator[Page]:
    """Pass a log on, and search its restored tables.  `search` returns whether it has paired unlogged newcomers."""
    for number, page in enumerate(log):
        has_gone_back = any(gap.kind in ("restored", "failover") for gap in page.gaps)
        is_due = has_gone_back or (number == 0 and any(_needs_search(store, table) for table in tables))
        yield dataclasses.replace(page, backlog=Backlog(1)) if is_due else page  # so that scans wait for their keys
        # A restored database can be scanned only once the position after its gap is stored.
        unsearched = [table for table in tables if _needs_search(store, table)] if number == 0 or page.gaps else []
        if sum(map(search, unsearched)):
            yield Page(gaps=[Gap(NEWCOMERS, "restored")])  # so that verification starts again
        for table in unsearched:
            _note_search(store, table)


def _needs_search(store: State, table: IdColumns) -> bool:
    """Return whether a table may have unlogged newcomers.  A second search would take unread edits for new rows."""
    if not table.is_read or _setbacks(store, table, ()) - {"replaced"} != {"restored"}:
        return False
    gap = open_gap(store, table.reader)
    return gap is not None and store.rows.get(_search_key(table)) != gap.id


def _note_search(store: State, table: IdColumns) -> None:
    """Note that the log has all further newcomers, until the table's next gap, and that they can come at any time."""
    if (gap := open_gap(store, table.reader)) is not None:
        store.rows.put(_search_key(table), gap.id)
        if table.is_written:  # any other has this note from its gap
            store.rows.put(state.WENT_BACK + table.reader, gap.since)


def pair_unlogged_newcomers(
    config: HubConfig, store: State, pairs: Pairs, pages: Iterable[Translated], unique: Collection[str]
) -> bool:
    """Return whether a restored table had a newcomer.  `pages` have all its rows."""
    flow, highest_kept, rows = pairs.flow, 0, []
    prefix, fields = state.link_prefix(flow.entity, flow.link), _fields(config, store, flow)
    for page in pages:
        work, listed = Work(store), list(page)
        distinct = distinct_texts([row.data for _, row in listed], SUPPORTING_ROWS_MIN)
        for event, row in listed:
            id, key = int(event.data[pairs.column]), str(row.data[pairs.column])
            link = work.link(record := work.record(flow.entity, key), prefix)
            if (exists := link.known.get(EXISTS)) is None:
                continue
            # A record outlives a row that has left the subset.  Only the change log has a deleted record's values.
            states = [link.known.copy()] if exists else [record.merged.values] if record.merged.exists else []
            is_paired = key != pairs.spelling.key(id)  # the pair is in the same backup as its row
            if is_paired or (exists and all(likeness(config, flow, _in_clear(fields, states), row.data).values())):
                highest_kept = max(highest_kept, id)
            else:
                rows.append(_Row(id, int(link.version) + 1, key, row.data, states, distinct))
    rows = [row for row in rows if row.id > highest_kept]
    return _pair(pairs, _unproven(config, store, flow, rows, unique, is_load=False))


def _fields(config: HubConfig, store: State, flow: Flow) -> Fields:
    return Fields(config.entities[flow.entity], Cipher.of(config), store)


def _in_clear(fields: Fields, states: Sequence[Snapshot]) -> list[Snapshot]:
    """Return the states with their encrypted and large values in full, so that these are compared too."""
    clear = [dict(each) for each in states]
    for values in clear:
        for name, value in values.items():
            with suppress(ValueError):  # the pieces of an earlier large value may be gone
                values[name] = fields.unseal({name: value})[name]
    return clear


def likeness(config: HubConfig, flow: Flow, states: Sequence[Snapshot], row: dict[str, Any]) -> dict[str, bool]:
    """Return, by field, whether a row has its value in one of the states, each of which may have only some fields.

    Encrypted and large values are not compared.
    """
    is_unchanged = {}
    for name, value in fields_of(dict(ChainMap(*states))).items():
        column = column_of(path_of(config, flow, name) or "@")
        is_comparable = column in row and not (flow.transform or is_sealed(value) or Reference.parse(value))
        if is_comparable and (value is not None or row[column] is not None):
            is_unchanged[name] = any(name in each and same(each[name], row[column]) for each in states)
    return is_unchanged
