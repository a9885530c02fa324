"""Tells the rows that the hub has written to a one-way copy from those that the copy has made itself.

Such a copy has no links.  While the hub was behind or stopped, it may have given a new row the id that the source has
given to another.  What the hub has certainly delivered decides first, and then the values that the record has had.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any

from crdtsync.hub.config.ids import column_of, path_of
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.records.members import Members
from crdtsync.hub.records.merged import Published
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.rules.ids.keys import as_id
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.inventory.decisions import Copy
from crdtsync.hub.store.links.edit import Snapshot, fields_of
from crdtsync.hub.store.logs import dead_letters
from crdtsync.hub.store.logs.change_log import Change, ChangeLog
from crdtsync.hub.store.pieces import Reference
from crdtsync.hub.store.pii import is_sealed
from crdtsync.hub.store.state import State

PAGE = 1000

Row = dict[str, Any]


class History:
    """What the change log has of one record."""

    def __init__(self, copy: Copy, *, is_whole: bool = False) -> None:
        """`is_whole`: the log has every change that may not have reached the copy."""
        self._copy, self._is_whole, self._changes = copy, is_whole, list[Change]()
        self._under_former_keys: list[Change] = []  # only those that may not have reached the copy

    @staticmethod
    def of(store: State, entity: str, copy: Copy, keys: Collection[str]) -> dict[str, History]:
        """By key.  It reads the log once for all, and again for each step of the longest chain of due renames."""
        log = ChangeLog(store)
        is_whole = log.start(entity) * 1e6 <= copy.delivered_until  # versions are microseconds
        found = {key: History(copy, is_whole=is_whole) for key in keys}
        for entry in log.entries(entity, mentioning=keys) if keys else ():
            if entry.change.key in found:
                found[entry.change.key]._changes.append(entry.change)
        renames = {each: rename for each in found.values() if (rename := _last_rename(each._undelivered))}
        while renames:
            renames = History._follow_back(log, entity, renames)
        return found

    @staticmethod
    def _follow_back(log: ChangeLog, entity: str, renames: dict[History, Change]) -> dict[History, Change]:
        """Add the changes under the key that each record had before its rename.  Return the renames before those."""
        keys = {rename.other_key for rename in renames.values()}
        logged = (entry.change for entry in log.entries(entity, mentioning=keys) if entry.change.key in keys)
        by_key, earlier = grouped(logged, lambda change: change.key), dict[History, Change]()
        for history, rename in renames.items():
            versions = range(history._copy.delivered_until, min(rename.other_version + 1, rename.version))
            changes = _of_last_holder([each for each in by_key.get(rename.other_key, ()) if each.version in versions])
            history._under_former_keys += changes
            if previous := _last_rename(changes):
                earlier[history] = previous
        return earlier

    @property
    def _undelivered(self) -> list[Change]:
        return [change for change in self._changes if change.version >= self._copy.delivered_until]

    @property
    def may_be_undelivered(self) -> bool:
        """Whether the copy may never have got the record."""
        return bool(self._undelivered) and self._undelivered[0].kind == "create"

    @property
    def was_never_seen(self) -> bool:
        """For a record with a recent deletion: whether the hub has read that together with its creation."""
        return self._is_whole and not self._undelivered

    def may_be_behind_in(self, field: str) -> bool:
        """Whether the copy may still have an earlier value of the field."""
        return any(field in (change.old or ()) for change in self._under_former_keys + self._undelivered)

    def may_lack(self, field: str) -> bool:
        """Whether the copy may have got the record before that had the field, as when a column is new."""
        updates = (change for change in self._under_former_keys + self._undelivered if change.kind == "update")
        return any(field in (change.new or ()) and field not in (change.old or ()) for change in updates)

    def has_delivered(self, field: str) -> bool:
        """Whether the copy has certainly got the field's present value."""
        return self._is_whole and not (self.may_be_undelivered or self.may_be_behind_in(field))

    @property
    def possible_values(self) -> list[Snapshot]:
        """What the copy can have from the hub, beside the present values.  Each has only some fields."""
        changes = self._under_former_keys + self._undelivered
        return [values for change in changes for values in (change.old, change.new) if values]

    @property
    def last_values(self) -> Snapshot:
        """Return the last values of a deleted record.  They are empty if the log has lost them."""
        return next((change.old or {} for change in reversed(self._changes) if change.kind == "delete"), {})


def _of_last_holder(changes: list[Change]) -> list[Change]:
    """Given the changes under one key, return those of the last record that has had the key.

    A key passes to another record when one moves to it (`rename`) or away from it (`vacate`).  The result begins with
    the last such move, since earlier changes belong to another record.
    """
    moves = [place for place, change in enumerate(changes) if change.kind in ("rename", "vacate")]
    return changes[moves[-1] :] if moves else changes


def _last_rename(changes: list[Change]) -> Change | None:
    """Given the changes under one key, return the rename that has brought its present record there, if any."""
    return next((change for change in _of_last_holder(changes) if change.kind == "rename"), None)


def _likeness(config: HubConfig, flow: Flow, states: list[Snapshot], row: Row) -> dict[str, bool]:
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


def is_alike(config: HubConfig, flow: Flow, states: list[Snapshot], row: Row) -> bool:
    """Whether most of a row's values are those of a record."""
    is_same = _likeness(config, flow, states, row)
    return 2 * sum(is_same.values()) > len(is_same) or not is_same


def may_have_outlived_deletion(
    config: HubConfig, store: State, flow: Flow, copy: Copy, key: str, row: Row, history: History
) -> bool:
    """Return whether a deletion that the flow has passed was left out, refused or withheld, or was undone since."""
    last = history.last_values
    is_refused = store.rows.get(state.DEAD_LETTERS + dead_letters.delivery_id(flow, key)) is not None
    is_withheld = any(claim.is_own for claim in Claims(store, flow).of([key]).values())
    is_unchanged = bool(last) and all(_likeness(config, flow, [last], row).values())
    return not copy.deletes or is_refused or is_withheld or is_unchanged or flow.is_keyless


def _keys_freed_by_subset(config: HubConfig, store: State, flow: Flow, copy: Copy, rows: dict[str, Row]) -> set[str]:
    """Return the keys of records that have left the copy's subset, and under which it has another row by now."""
    members = Members.of(store, flow)
    outside = members.outside(flow.entity, list(rows)) if members else []
    return {
        key
        for key, record in zip(outside, load_published(store, flow.entity, outside), strict=True)
        if record.exists and record.version < copy.delivered_until
        if not all(_likeness(config, flow, [record.values], rows[key]).values())
    }


def keys_of_new_rows(config: HubConfig, store: State, flow: Flow, copy: Copy, rows: dict[str, Row]) -> list[str]:
    """Return the keys of records under which a copy has rows that it has made itself.  `rows` are by key."""
    own = decisions.own_rows(store, flow, rows)
    records = {
        key: record
        for key, record in zip(rows, load_published(store, flow.entity, rows), strict=True)
        if record.version and key not in own and not (record.exists and record.version < copy.delivered_until)
    }

    def is_new(key: str, history: History) -> bool:
        record, row = records[key], rows[key]
        if record.version < copy.delivered_until:
            return not may_have_outlived_deletion(config, store, flow, copy, key, row, history)
        if history.may_be_undelivered:
            return not is_alike(config, flow, [record.values, *history.possible_values], row)
        return not record.exists and history.was_never_seen

    new = [key for key, history in History.of(store, flow.entity, copy, records).items() if is_new(key, history)]
    return [*new, *sorted(_keys_freed_by_subset(config, store, flow, copy, rows).difference(own))]


class DeliveredIds:
    """Finds the ids that the hub has written to one copy, whose entity has had shared keys and gets local ids."""

    def __init__(self, config: HubConfig, store: State, flow: Flow, column: str, copy: Copy) -> None:
        self._config, self._store, self._flow, self._column, self._copy = config, store, flow, column, copy
        self._highest = 0  # of the rows that are certainly the hub's
        self._doubtful: list[int] = []  # they are the hub's if it has written a higher id

    def pages(self, rows: Iterable[Iterable[Event]]) -> Iterator[list[int]]:
        """The ids that stand for the records with these keys.  `rows` are pages of the whole table."""
        for page in rows:
            by_key = {str(id): each.data for each in page if (id := as_id(each.data.get(self._column))) is not None}
            ids = [int(key) for key in self._written(by_key)]
            self._highest = max([self._highest, *ids])
            yield ids
        yield from chunks((id for id in self._doubtful if id < self._highest), PAGE)

    def lacking(self, with_rows: Callable[[list[int]], set[int]]) -> Iterator[list[int]]:
        """After `pages`: the ids of records whose rows are missing, and that no new row of the copy can get."""
        prefix = state.merged_prefix(self._flow.entity)
        ids = (as_id(name.removeprefix(prefix)) for name in self._store.bucket.keys(prefix))
        for some in chunks((id for id in ids if id is not None and id < self._highest), PAGE):
            missing = sorted(set(some) - with_rows(some))
            records = load_published(self._store, self._flow.entity, map(str, missing))
            yield [id for id, record in zip(missing, records, strict=True) if record.exists]

    def _written(self, rows: dict[str, Row]) -> list[str]:
        own = _keys_freed_by_subset(self._config, self._store, self._flow, self._copy, rows)
        own.update(decisions.own_rows(self._store, self._flow, rows))
        records = dict(zip(rows, load_published(self._store, self._flow.entity, rows), strict=True))
        known = {key: record for key, record in records.items() if record.version and key not in own}
        certain = [key for key, record in known.items() if self._is_certain(record, rows[key])]
        histories = History.of(self._store, self._flow.entity, self._copy, known.keys() - certain)
        return certain + [key for key, each in histories.items() if self._is_written(key, known[key], each, rows[key])]

    def _is_certain(self, record: Published, row: Row) -> bool:
        if not record.exists:
            return not self._copy.deletes
        return record.version < self._copy.delivered_until or self._is_equal(record.values, row)

    def _is_equal(self, values: Snapshot, row: Row) -> bool:
        return all(_likeness(self._config, self._flow, [values], row).values())

    def _is_written(self, key: str, record: Published, history: History, row: Row) -> bool:
        if record.version < self._copy.delivered_until:  # a deletion, which the copy may have refused
            return bool(history.last_values) and self._is_equal(history.last_values, row)
        if record.exists and not history.may_be_undelivered:
            return True
        if not record.exists and history.was_never_seen:
            return False
        if is_alike(self._config, self._flow, [record.values, *history.possible_values], row):
            return True
        self._doubtful.append(int(key))
        return False
