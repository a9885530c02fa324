"""Plans and confirms the writes to a system that the hub does not read.  It gets the whole record when that changes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence, Set
from functools import partial

from xxhash import xxh3_64_hexdigest

from crdtsync.hub._native import NewRows
from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result, Write
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.spelling import EMPTY_KEY, plain_form
from crdtsync.hub.mapping.pages import Invalid, Item, Plan
from crdtsync.hub.records.merged import FORMER_MARK, VERSION_STEP, Merged, Published
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.settled import MARK
from crdtsync.hub.records.stored import read_merged, read_published, read_version
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.restored_hub import VERSION_FLOOR
from crdtsync.hub.rules.privacy.dependents import Dependents
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.failures import Failures
from crdtsync.hub.stages.outbound.items import compiled_builder, item_for
from crdtsync.hub.stages.outbound.resends import Resends
from crdtsync.hub.store import pieces, state
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.logs import cursors
from crdtsync.hub.store.logs.change_log import LogPage
from crdtsync.hub.store.state import State

IN_DOUBT = "?"  # in place of the digest of what was sent, while the target may hold either version
FIRST_IN_DOUBT = "?1"  # the same, until it has confirmed a first write
LISTED = "?0"  # the target has the row from its two-way time.  If the flow's filter leaves it out, it is not deleted

RowSource = Callable[[Sequence[str]], list[bytes | None]]


def _is_as_stored(row: bytes) -> bool:
    """Whether an expanded record's write has just the values in its row: no former fields, and no large values."""
    return not (FORMER_MARK in row or pieces.MARK in row)


def _sent_key(flow: str, key: str) -> str:
    return state.SENT + state.digest(flow, key)


def doubt_sent_rows(store: State, flow: str, keys: Sequence[str]) -> None:
    """Have these keys written again when their records are next due, even if those are as they were last sent."""
    names = [_sent_key(flow, key) for key in keys]
    known = (name for name, row in zip(names, store.rows.packed("", names), strict=True) if row is not None)
    store.rows.put_packed(dict.fromkeys(known, codec.pack(IN_DOUBT)))


def note_listed_rows(store: State, flow: str, keys: Sequence[str]) -> None:
    """The target has rows under these keys, and they need not be as the flow has last sent them."""
    rows, unnoted = store.rows, store.rows.get(state.UNNOTED + flow)
    sent = {name: rows.get(name, unnoted) for name in (_sent_key(flow, key) for key in keys)}
    rows.put_packed({name: codec.pack(IN_DOUBT if _is_sent(each) else LISTED) for name, each in sent.items()})


def _is_sent(noted: object) -> bool:
    return bool(noted) and noted != LISTED


class OneWay:
    """Its units of work touch no record, so they need no lock."""

    def __init__(self, pipeline: Pipeline, route: Route, *, checks_answers: bool = False) -> None:
        """`checks_answers`: it looks for ignored values in the records with which the system answers."""
        flow, rows = route.flow, pipeline.state.rows
        self._pipeline, self._rows, self._route, self._flow, self._mapper = pipeline, rows, route, flow, route.mapper
        self.failures = Failures(pipeline.config, pipeline.state, route)
        self._resends = Resends(route, self.failures) if checks_answers else None
        self._selects = bool(
            flow.map or flow.read_only or flow.withheld or (route.mapper.fields.personal and not flow.pii)
        )
        # A flow that sends only part of the records remembers what it sent, to skip changes of the rest.
        self._remembers = self._selects or bool(flow.where or flow.transform or flow.restriction)
        self._key_columns = {path for path in flow.as_first_named().key_paths if path not in flow.map}
        if not self._remembers and not flow.dry_run:
            rows.put(state.UNNOTED + flow.name, True)
        self._unnoted = rows.get(state.UNNOTED + flow.name)  # the target may have records that are not remembered
        # Nor are the rows remembered that it had while it was read.  Under a restriction, it may not learn other keys,
        # so those rows are listed; see `gate/survey.py`.
        self._was_read = not flow.restriction and decisions.holder_of(pipeline.state, flow).was_ever_read
        self._dependents = Dependents.of(pipeline.state, route)
        self._is_compared = bool(flow.restriction) and connector_can(pipeline.config, flow.system, "scan")
        self.is_mirror = False  # its rows get their new keys with their values, and have no places; see `mirror/`
        self.moving_along: Set[str] = set()  # the keys whose rows get there in the transaction that is being planned
        self._id = state.digest(flow.name)[:8]
        self._packs = connector_class(pipeline.config.systems[flow.system].type).takes_packed_writes(flow)

    # -- plan

    def plan(
        self, keys: Sequence[str], *, force: bool = False, earlier: Plan | None = None, read: RowSource | None = None
    ) -> Plan:
        """`force` writes even what was delivered before.  It never asks for reads, so there is no `earlier` plan.

        `read` gives the records' rows, if they are not to be the present ones.
        """
        read = read or partial(self._rows.packed, state.merged_prefix(self._flow.entity))
        rows, placed = read(keys), list[str]()
        if self._route.moves_rows and self._pipeline.join_fork():  # until then, a place may be missing
            rows = read(keys)
        # After the rows, so that a rename which they show is noticed.  Only this task removes the last place.
        if self._route.moves_rows and not self.is_mirror and Places(Work(self._pipeline.state), self._route).any:
            with self._pipeline.lock:
                keys, placed = Places(Work(self._pipeline.state), self._route).writable(keys, self.moving_along)
                rows = read(keys)
        # Targets that compare versions or ids must not take a forced write for a repeat.
        extra = 1 + self._rows.get(state.FORCED + self._flow.name, 0) % (VERSION_STEP - 1) if force else 0
        items = [None] * len(keys) if force else self._built(keys, rows)
        if not all(items):
            each = zip(keys, rows, items, strict=True)
            items = [item or self._planned(key, row, extra, force) for key, row, item in each]
        plan = Plan(list(filter(None, items)), placed=placed)
        if self._resends is not None:
            self._resends.address(keys, plan.items)
        return plan

    def _built(self, keys: Sequence[str], rows: list[bytes | None]) -> Sequence[Item | None]:
        """The items that the compiled routines can build."""
        if self._remembers or EMPTY_KEY in keys or (builder := compiled_builder(self._mapper)) is None:
            return [None] * len(keys)
        rows = [row if row and (row.startswith(MARK) or _is_as_stored(row)) else None for row in rows]
        if self._packs:
            return builder.packed_records(keys, rows, self._id, xxh3_64_hexdigest)
        return builder.whole_records(keys, rows, self._id, xxh3_64_hexdigest)

    def new_rows(self, pages: Sequence[LogPage]) -> Sequence[Write] | None:
        """The writes of pages that only create records.  None if any of them has to be planned by itself."""
        if self._remembers or self._resends or self.failures.any:
            return None
        if (builder := compiled_builder(self._mapper)) is None:
            return None
        rows = NewRows(builder, self._id, xxh3_64_hexdigest)
        return rows if all(rows.add_changes(page.packed_changes()) for page in pages) else None

    def _planned(self, key: str, row: bytes | None, extra: int, force: bool) -> Item | None:
        record = read_published(row)
        if not record.version or (not record.exists and self._has_moved_away(key, row, force)):
            return None
        if record.exists and row and FORMER_MARK in row:
            record.values |= dict.fromkeys(self._leftovers(read_merged(row)))
        if self._dependents is not None:
            item = self._screened_item(self._dependents, key, record, force)
        else:
            item = self._item_if_changed(key, record, force) if self._remembers else self._item(key, record)
        if item is not None:
            if force:
                item.write.version = self._above_lost_versions(key, item.write.version) + extra
            item.write.forced = force
            item.write.id = f"{self._id}-{state.short_digest(key)}-{item.write.version:x}"
        return item

    def _above_lost_versions(self, key: str, version: int) -> int:
        """Apply `VERSION_FLOOR`, except to a record's earlier state, which must stay below the changes that follow."""
        floor: int = self._rows.get(VERSION_FLOOR, 0)
        if version >= floor:
            return version
        (present,) = self._rows.packed(state.merged_prefix(self._flow.entity), [key])
        return floor if read_version(present) == version else version

    def _leftovers(self, merged: Merged) -> list[str]:
        """The fields that the target keeps of a deleted record, if this write takes the place of the deletion."""
        store, former = self._pipeline.state, merged.former
        cursor = former and self._flow.deletes and cursors.load(store, self._flow.name, self._route.fingerprint)
        return merged.dropped_fields if former and cursor and cursors.may_lack(store, cursor, former.version) else []

    def _has_moved_away(self, key: str, row: bytes | None, force: bool) -> bool:
        """A key that a row has left needs no deletion.  One that the target may take for the new key must have none."""
        gets_places = self._route.moves_rows and not (self.is_mirror or self._route.rules.at_branch)
        moved = read_merged(row).moved if gets_places else None
        return moved is not None and (not force or plain_form(moved.key) == plain_form(key))

    def _item(self, key: str, record: Published) -> Item | None:
        if not record.exists:
            return item_for(self._mapper, key, record, None, {}) if self._flow.deletes or record.erased else None
        values = record.values
        if self._selects or self._mapper.table_columns is not None or not self._key_columns.isdisjoint(values):
            values = self._mapper.select(values)
        return item_for(self._mapper, key, record, values, values)

    def _item_if_changed(self, key: str, record: Published, force: bool) -> Item | None:
        mapper, sent = self._mapper, self._rows.get(self._sent_key(key), self._unnoted)
        try:
            shown = record.exists and mapper.matches(mapper.fields.unseal(record.values))
        except (Invalid, ValueError) as error:
            write = Write(key, {}, {}, {}, correlation=record.correlation)
            return Item(write, mapper.select(record.values), error=str(error))
        item = self._item(key, record) if shown else None
        if item is None:  # the target should not have the record
            may_have = _is_sent(sent) or force or not record.exists
            deletes = record.erased or (self._flow.deletes and may_have)
            return item_for(mapper, key, record, None, {}) if deletes else None
        item.write.is_first = not sent or sent == FIRST_IN_DOUBT
        item.digest = state.digest(self._route.fingerprint, sorted(item.write.data.items()))
        return item if force or item.error or item.digest != sent else None

    def _screened_item(self, dependents: Dependents, key: str, record: Published, force: bool) -> Item | None:
        """A system that has never had a record does not learn its key from a deletion, unless it may have a stray."""
        seen = dependents.screen.view(key, record, dependents.planned_verdict(key, record, may_be_old=True))
        if seen.exists or seen.erased:
            return self._item_if_changed(key, seen, force)
        is_wanted = (record.exists or self._flow.deletes) and (self.may_have(key) or (force and self._is_compared))
        return item_for(self._mapper, key, seen, None, {}) if is_wanted else None

    def _sent_key(self, key: str) -> str:
        return _sent_key(self._flow.name, key)

    def may_have(self, key: str) -> bool:
        """Whether the flow may have written a row with this key."""
        return not self._remembers or self._was_read or bool(self._rows.get(self._sent_key(key), self._unnoted))

    def moved(self, work: Work, key: str, to: str) -> None:
        """The target's row under a key is under `to` now, or deleted if that is empty."""
        if self._remembers and self.may_have(key):
            work.late[self._sent_key(key)] = "" if self._unnoted else None
            if to:
                work.late[self._sent_key(to)] = IN_DOUBT

    def doubt(self, keys: Sequence[str]) -> None:
        """Forget what was sent under these keys, since other rows may be moved there."""
        self._remember(keys, IN_DOUBT)

    def forget(self, keys: Sequence[str]) -> None:
        """The rows have left these keys."""
        self._remember(keys, "" if self._unnoted else None)

    def _remember(self, keys: Sequence[str], digest: str | None) -> None:
        if self._remembers and keys:
            work = Work(self._pipeline.state)
            work.late.update(dict.fromkeys(map(self._sent_key, keys), digest))
            self._pipeline.committer.commit(work)

    def sending(self, items: list[Item]) -> None:
        """Store what has to survive a crash during the write."""
        if self._remembers:
            work = Work(self._pipeline.state)
            for item in items:
                work.late[self._sent_key(item.write.key)] = FIRST_IN_DOUBT if item.write.is_first else IN_DOUBT
            self._pipeline.committer.commit(work)

    # -- confirm

    def unanswered(self, items: list[Item]) -> None:
        """The system may or may not have applied these.  They are sent again as they are then."""

    def confirm(
        self, items: list[Item], results: list[Result], attempts: Counter[str], *, is_committed: bool = True
    ) -> None:
        """Store the results of the items.  `retry` is not final.  Without a commit, what was sent stays in doubt."""
        has_news = self._remembers or self.failures.any or self._resends is not None
        if not (has_news or any(result.status == "rejected" for result in results)):
            return
        work = Work(self._pipeline.state)
        for index, (item, result) in enumerate(zip(items, results, strict=True)):
            if self._resends is not None and (instead := self._resends.judge(work, item, result)):
                results[index] = instead
                continue
            self.failures.note(work, item, result, attempts[item.write.key])
            if self._remembers and result.status == "ok" and is_committed:
                work.late[self._sent_key(item.write.key)] = item.digest or ("" if self._unnoted else None)
        if work.early or work.late:
            self._pipeline.committer.commit(work)
