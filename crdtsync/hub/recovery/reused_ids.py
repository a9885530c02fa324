"""A restore or a truncation sets a database's counters back, so a new row can get the id of a row that it has removed.

Such a row is paired with a key of its own.  The lost record then has no id there, and gets another if it is kept.
Its id can be taken until it is written back, which is after the gap, and never in a table that is only read.

A table that was emptied or replaced may also be reloaded with the same records.  There a row is the old record if its
`match` fields are unchanged, or without those, most of its values.  The load may be an older dump, so a value that the
record has had before counts as unchanged.  Without `match`, a row whose parent has changed to one from after the
load is new, however alike the two are: it is a line of a new order, for example.

If the log is gone too, no insert shows a new row.  A row whose id is above those of all that the restore has kept is
then new only if the record has never had its `match` fields, or without those, neither a unique text of the row nor
most of its values.  Any other row waits with the reverted ones for a person.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any

from crdtsync.hub.config.ids import IdColumns, column_of, id_columns, match_fields, path_of
from crdtsync.hub.connector import Event, Gap
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.ids.digests import SERIAL_NUMBER
from crdtsync.hub.rules.ids.pairs import Pair, Pairs
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, Snapshot, fields_of
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import heartbeats, verifications
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.pieces import Reference
from crdtsync.hub.store.pii import is_sealed
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle.conditions import LATEST_CHANGES, MustWait

NEWCOMERS = "The database was restored, and has given new rows the ids of lost ones. They are new records."


def setbacks(store: State, table: IdColumns, gaps: Sequence[Gap]) -> set[str]:
    """Which of `restored`, `emptied` and `replaced` has happened to a table since it was last brought in line."""
    stored = verifications.open_gap(store, table.reader)
    own = [gap for gap in gaps if gap.resource in ("", table.flow.resource)]
    kinds = {*(stored.kinds if stored else ()), *(gap.kind for gap in own)} & {"restored", "emptied"}
    is_replaced = (stored is not None and stored.is_replaced) or any(gap.is_replaced for gap in own)
    return {*kinds, "replaced"} if is_replaced else {*kinds}


def has_lost_row(link: Link) -> bool:
    """Return whether a system has lost a row of its own, and has not got it back since a person kept the record."""
    return EXISTS in link.edits and EXISTS not in link.known


def require_keys_of_newcomers(store: State, table: IdColumns) -> None:
    """Raise MustWait while a new row may still show the key of a lost one, which its copy elsewhere must not get.

    The table's stream has to work, and to pass both its gap and any time in which the hub did not run.
    """
    system, backfill = table.flow.system, store.rows.get(state.BACKFILLS + table.reader)
    if backfill is None or not store.hub_node:
        return
    beats = (beat for _, beat in store.rows.items(state.HEARTBEATS) if system in beat["roles"])
    if (beat := max(beats, key=lambda each: each["time"], default=None)) is not None:
        stream, gap = beat["workers"].get(f"stream/{system}"), verifications.open_gap(store, table.reader)
        if stream is None or stream["state"] == "paused":
            return
        if stream.get("waiting_for", {}).get("condition") == LATEST_CHANGES.name:
            return  # each of two databases can be the first system of a table, and they would wait for each other
        restarted = beat["started"] if backfill["started"] < beat["started"] else 0
        moment = max(restarted, gap.since, gap.loaded_at) if gap and gap.may_have_gone_back else restarted
        if stream.get("read_until", 0) >= moment and not stream["failures"]:
            return
        heartbeats.ask_for_news(store, system, moment)
    raise MustWait(LATEST_CHANGES.about(system))


def pair_newcomers(
    config: HubConfig, store: State, pairs: Pairs, kinds: Collection[str], events: Sequence[tuple[Event, Event]]
) -> bool:
    """`events` are a page of the log, each also with the hub's keys.  Returns whether it had a newcomer."""
    flow, work = pairs.flow, Work(store)
    prefix, suspects, found = state.link_prefix(flow.entity, flow.link), [], []
    is_load = "emptied" in kinds or "replaced" in kinds
    table = id_columns(config, flow.system, flow.entity)[flow.resource]
    gap = verifications.open_gap(store, table.reader)
    loaded_at = gap.since if gap else store.clock.time()  # without a stored gap, this page has it

    def is_reloaded(states: list[Snapshot], row: dict[str, Any]) -> bool:
        is_unchanged = likeness(config, flow, states, row)
        changed = [column_of(path_of(config, flow, name) or "@") for name in is_unchanged if not is_unchanged[name]]
        is_moved = _has_later_parent(work, table, {column: row[column] for column in changed}, loaded_at)
        return bool(_is_same_row(config, flow, is_unchanged, has_later_parent=is_moved))

    for event, row, before in _inserts(pairs, events):
        if event.own or event.version is None or (before and not is_load):
            continue
        link = work.link(record := work.record(flow.entity, key := str(row.data.get(pairs.column))), prefix)
        columns = {name: column_of(path_of(config, flow, name) or "@") for name in fields_of(link.known | link.pending)}
        logged = {name: before[column] for name, column in columns.items() if column in before}
        is_kept = not is_load and record.merged.exists and has_lost_row(link)
        if not ((is_kept or (kinds and (logged or link.known.get(EXISTS)))) and link.version < event.version):
            continue
        known = link.known.copy()
        if is_kept:
            is_new = not all(likeness(config, flow, [record.merged.values], row.data).values())
        elif is_load:
            is_new = not is_reloaded([logged, known], row.data)
        else:
            is_new = bool(flow.map) or any(link.known.get(name, value) != value for name, value in row.data.items())
        if is_new:
            suspects.append((key, int(event.data[pairs.column]), int(event.version), row.data, [logged, known]))
    earlier = {suspect[0]: list[Snapshot]() for suspect in suspects}  # by the key of a record
    if is_load:
        _add_earlier_states(store, flow, earlier)
    for key, id, since, data, states in suspects:
        if not is_load or not is_reloaded(states + earlier[key], data):
            found.append(Pair(id, since, pairs.spelling.reused_key(id, since)))
    pairs.add(found)
    return bool(found)


def _has_later_parent(work: Work, table: IdColumns, values: dict[str, Any], moment: float) -> bool:
    """Return whether one of the values refers to a record that is unknown, or has changed since that moment."""
    keys = ((entity, values.get(column)) for column, entity in table.references.items())
    parents = (work.record(entity, str(key)).merged for entity, key in keys if key is not None)
    return any(not parent.exists or parent.time >= moment for parent in parents)


def _inserts(pairs: Pairs, events: Sequence[tuple[Event, Event]]) -> Iterator[tuple[Event, Event, dict[str, Any]]]:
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


def needs_search(store: State, table: IdColumns) -> bool:
    """Return whether a table may have unlogged newcomers.  A second search would take unread edits for new rows."""
    if not table.is_read or setbacks(store, table, ()) - {"replaced"} != {"restored"}:
        return False
    gap = verifications.open_gap(store, table.reader)
    return gap is not None and store.rows.get(_search_key(table)) != gap.id


def note_search(store: State, table: IdColumns) -> None:
    """Note that the log has all further newcomers, until the table's next gap."""
    if (gap := verifications.open_gap(store, table.reader)) is not None:
        store.rows.put(_search_key(table), gap.id)


def pair_unlogged_newcomers(
    config: HubConfig,
    store: State,
    pairs: Pairs,
    pages: Iterable[Iterable[tuple[Event, Event]]],
    unique: Collection[str],
) -> bool:
    """Return whether a restored table had a newcomer.

    `pages` have all its rows, each also with the hub's keys.  `unique` are the columns that are unique by themselves.
    """
    flow, highest_kept = pairs.flow, 0
    prefix, states = state.link_prefix(flow.entity, flow.link), dict[str, list[Snapshot]]()  # by the key of a record
    suspects, deleted = [], set[str]()
    for page in pages:
        work = Work(store)
        for event, row in page:
            id, key = int(event.data[pairs.column]), str(row.data[pairs.column])
            link = work.link(work.record(flow.entity, key), prefix)
            if (exists := link.known.get(EXISTS)) is None:
                continue
            if exists and all(likeness(config, flow, [link.known.copy()], row.data).values()):
                highest_kept = max(highest_kept, id)
            else:
                suspects.append((id, int(link.version) + 1, key, row.data))
                states[key] = [link.known.copy()] if exists else []  # only the change log has a deleted record's values
                if not exists:
                    deleted.add(key)
    suspects = [each for each in sorted(suspects, reverse=True) if each[0] > highest_kept]
    if suspects:
        _add_earlier_states(store, flow, states)
    found = []
    for id, since, key, data in suspects:
        if not states[key]:
            continue
        is_unchanged = likeness(config, flow, states[key], data)
        if all(is_unchanged.values()):
            break  # the restore has only reverted it, so it has kept the lower ids too
        names = {column: data[column] for column in unique if _is_name(data.get(column))}
        has_same_name = not flow.match_fields and any(likeness(config, flow, states[key], names).values())
        is_same = has_same_name or _is_same_row(config, flow, is_unchanged)
        # In doubt, a row that may be a deleted one waits for a person.  One that may be a living record's is a
        # newcomer, since either answer would destroy one of two records.
        if is_same is False or (is_same is None and key not in deleted):
            found.append(Pair(id, since, pairs.spelling.reused_key(id, since)))
    pairs.add(found)
    return bool(found)


def _is_name(value: Any) -> bool:
    """Return whether a unique value names its row, as an e-mail address does.  A restore repeats serial numbers."""
    return isinstance(value, str) and not SERIAL_NUMBER.fullmatch(value)


def _add_earlier_states(store: State, flow: Flow, states: dict[str, list[Snapshot]]) -> None:
    """Add the values that the change log has for these records."""
    for change in ChangeLog(store).changes(flow.entity) if states else ():
        if change.key in states and change.old:
            states[change.key].append(change.old)


def likeness(config: HubConfig, flow: Flow, states: Sequence[Snapshot], row: dict[str, Any]) -> dict[str, bool]:
    """By field, whether a row has its value in one of the states, each of which may have only some fields.

    Encrypted and large values are not compared.
    """
    is_unchanged = {}
    for name, value in fields_of(dict(ChainMap(*states))).items():
        column = column_of(path_of(config, flow, name) or "@")
        is_comparable = column in row and not (flow.transform or is_sealed(value) or Reference.parse(value))
        if is_comparable and (value is not None or row[column] is not None):
            is_unchanged[name] = any(name in each and same(each[name], row[column]) for each in states)
    return is_unchanged


def _is_same_row(
    config: HubConfig, flow: Flow, is_unchanged: dict[str, bool], *, has_later_parent: bool = False
) -> bool | None:
    """Whether a row is the one that had its id before.  None if as many values speak for that as against it."""
    natural_key = match_fields(config.entities[flow.entity])
    if natural_key and all(name in is_unchanged for name in natural_key):
        return all(is_unchanged[name] for name in natural_key)
    if has_later_parent:
        return False
    lead = 2 * sum(is_unchanged.values()) - len(is_unchanged)
    return None if is_unchanged and not lead else lead >= 0
