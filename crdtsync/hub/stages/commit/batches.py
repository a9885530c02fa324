"""Writes a unit of work in batches of bounded size."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from itertools import chain, repeat
from typing import TYPE_CHECKING, TypeVar

from crdtsync import errors
from crdtsync.hub._native import CreatedBatch, has_value_of
from crdtsync.hub.kit.deep_values import MAY_NEST, for_map
from crdtsync.hub.kit.terms import require_current_term
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.commit import long_ledgers
from crdtsync.hub.stages.commit.checks import checker_for
from crdtsync.hub.stages.commit.followers import FlowFollower, MapFollower, PageRoom
from crdtsync.hub.stages.commit.late_writes import LateWrites, leave_out_late_writes, part_of, require_no_maps
from crdtsync.hub.stages.commit.rows import SETTLED_AT_ONCE, PackedRows, Part, Updates, parts_of
from crdtsync.hub.stages.merge.posts import write_posts
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.boundaries import Boundaries
from crdtsync.hub.store.logs.change_log import Change, ChangeLog, PackedChange
from crdtsync.hub.store.logs.copies import Copies, Copy
from crdtsync.hub.store.pieces import ids_in
from crdtsync.hub.store.state import State

if TYPE_CHECKING:
    from crdtsync import Consumer

BATCH_BYTES = 2 << 20  # the store bounds a batch at 4 MiB, and the last part and the change log come on top
COPIED_BATCH_BYTES = 1 << 20  # if a copy of the rows comes on top too
SINGLE_ROWS_MAX = 5  # that are cheaper to set one by one
BYSTANDER_RECORDS = 100
UNCHECKED = nullcontext()
# What `commit` raises if the store cannot hold one of the records.
REFUSED = (errors.InvalidValue, errors.ValueTooLarge, errors.InvalidKey, errors.FieldTypeError, errors.BatchTooLarge)

T = TypeVar("T")
Changes = dict[str, list[Change | PackedChange]]  # by entity


class Committer:
    def __init__(self, store: State, change_log: ChangeLog, boundaries: Boundaries) -> None:
        self._store, self._change_log, self._boundaries, self.copies = store, change_log, boundaries, Copies(store)
        # Their tasks add and remove them.
        self.map_followers: dict[str, MapFollower] = {}  # by entity
        self.flow_followers: dict[str, dict[str, FlowFollower]] = defaultdict(dict)  # by entity and flow
        self.link_followers: dict[str, Consumer] = {}  # by entity; they look for the edits that other nodes have read
        self._noted: dict[int, set[str]] = {}  # see `noting_references`
        self._page_room, self._checker = PageRoom(), checker_for(store)

    @contextmanager
    def noting_references(self) -> Iterator[set[str]]:
        """A set that gets the ids of the large values in all rows that are committed meanwhile."""
        ids: set[str] = set()
        self._noted[id(ids)] = ids
        try:
            yield ids
        finally:
            del self._noted[id(ids)]

    def is_untouched(self, entity: str) -> bool:
        """Whether every write by a service to one of an entity's maps has been merged.

        A unit of work asks before it reads the entity, so any later write is one that its commit has to look for.
        """
        if (follower := self.map_followers.get(entity)) is None:
            return False
        follower.is_disturbed = False
        return follower.consumer.caught_up

    @contextmanager
    def posting(self, work: Work, *, merges: bool) -> Iterator[None]:
        """Write the movements, for a block that merges and commits the unit.

        If this node `merges`, the maps' followers do not read them back.  They get the keys instead if the block fails.
        """
        followers = _of(self.map_followers, work) if merges and work.posts else []
        keys = {each.entity: work.entities[each.entity].keys_to_merge() - each.unmerged for each in followers}
        for follower in followers:
            follower.unmerged |= keys[follower.entity]
        try:
            write_posts(work, [follower.consumer for follower in followers])
            yield
        except BaseException:
            for follower in followers:
                follower.news.set()
            raise
        for follower in followers:
            follower.unmerged -= keys[follower.entity]

    def commit(self, work: Work, *, owns_records: bool = False) -> None:
        """Write everything else.  Raises one of REFUSED, possibly after some batches were written.

        `owns_records`: this node is the one that writes the records' own rows, and not only those of its links.
        """
        flows = [flow for entity in work.entities for flow in list(self.flow_followers[entity].values())]
        followers: list[MapFollower | FlowFollower] = [*_of(self.map_followers, work), *flows]
        concerned: set[FlowFollower] = set()
        is_written = False
        self._erase_copies(work)
        step = self._boundaries.now() if work.entities else 0
        merged_for = _of(self.link_followers, work) if owns_records else []
        is_copied = bool(work.place_copies) or any(records.layout.copies for records in work.entities.values())
        try:
            for flow in flows:
                flow.hand_over(work, self._page_room)
            parts = parts_of(work, owns_records=owns_records)
            bytes_max = COPIED_BATCH_BYTES if is_copied else BATCH_BYTES
            batches = [list(parts)] if work.atomic else list(_batches(parts, bytes_max))
            for batch, changes in zip(batches, _changes_by_batch(work, batches), strict=True):
                ignored_by = [follower.consumer for follower in followers if follower.may_ignore(batch)] + merged_for
                copied = [self._copied(work, batch)] if is_copied else []
                bystanders = self._bystanders(work, batch)
                with UNCHECKED if self._checker is None else self._checker.checking(work, batch, changes):
                    if batch and (created := batch[0].created):
                        self._write_created(work, batch[0].entity, created, step, ignored_by + bystanders)
                    else:
                        self._write(work, [*batch, self._logged(changes, step), *copied], ignored_by + bystanders)
                concerned |= {flow for flow in flows if flow.consumer not in ignored_by}
            is_written = True
        finally:
            for flow in flows:
                flow.end_unit(is_written=is_written)
            concerned |= {flow for flow in flows if flow.has_work}
            for follower in followers:
                if follower.is_idle or follower in concerned:
                    follower.news.set()

    def _erase_copies(self, work: Work) -> None:
        """Erase the copies of the records that are being erased.

        That includes a record for which another node's rows have arrived after its erasure.
        """
        for entity, records in work.entities.items():
            if keys := {
                key for key, record in records.expanded.items() if record.merged.erased and record.merged_changed
            }:
                former_keys = {span.key for key in keys for span in self._change_log.spans(entity, key)}
                self.copies.erase(entity, keys | former_keys)

    def _logged(self, changes: Changes, step: float) -> Part:
        """The change log's rows for a batch."""
        rows: PackedRows = {}
        for entity, some in changes.items():
            rows.update(self._change_log.rows_to_append(entity, some, self._boundaries.stamp(entity, step)))
        return Part(rows)

    def _copied(self, work: Work, parts: list[Part]) -> Part:
        """The rows that copy those of a batch."""
        layouts = {entity: records.layout for entity, records in work.entities.items() if records.layout.copies}
        copies = [part.copy(work.joined) for part in parts if part.entity in layouts]
        # A unit that renames is atomic, so this is its only batch.
        copies += [Copy(entity, {}, renames=some) for entity in layouts if (some := work.entities[entity].renames)]
        if work.place_copies and not work.joined:  # a join that starts again would take them for one side's
            copies += [work.place_copies[key] for part in parts for key in part.rows if key in work.place_copies]
        has_settled_links = any(each.branches or (each.settles and len(each.links) > 1) for each in layouts.values())
        return Part(dict(self.copies.rows_to_append(copies, has_settled_links=has_settled_links)) if copies else {})

    def _bystanders(self, work: Work, parts: list[Part]) -> list[Consumer]:
        """The followers of other entities, if a batch is so large that telling each costs less than its reading."""
        records = sum(part.created.count if part.created else len(part.keys) for part in parts)
        if records < BYSTANDER_RECORDS or any(part.expanded for part in parts):
            return []
        if any(key.startswith(state.ENTITIES) for part in parts if not part.entity for key in part.rows):
            return []  # such as the accounts of a stock level
        followers: list[MapFollower | FlowFollower] = [*self.map_followers.values(), *self._all_flow_followers()]
        return [follower.consumer for follower in followers if follower.entity not in work.entities]

    def _all_flow_followers(self) -> Iterator[FlowFollower]:
        for some in list(self.flow_followers.values()):
            yield from list(some.values())

    def _is_disturbed(self, entity: str) -> bool:
        """Whether a program may have written to one of the entity's maps since the unit of work began."""
        return (follower := self.map_followers.get(entity)) is None or follower.is_disturbed

    def _write(self, work: Work, parts: list[Part], ignored_by: list[Consumer]) -> None:
        try:
            self._write_checked(work, parts, ignored_by)
        except errors.BatchTooLarge:
            if not any(part.delete for part in parts):
                raise
            with long_ledgers.shortened(self._store, parts):
                self._write_checked(work, parts, ignored_by)

    def _write_checked(self, work: Work, parts: list[Part], ignored_by: list[Consumer]) -> None:
        updating = [part for part in parts if (part.updates or part.removed) and not part.delete]

        def check() -> None:
            leave_out_late_writes(work, [part for part in updating if self._is_disturbed(part.entity)])

        bucket = self._store.bucket
        batch = partial(bucket.checked_batch, check) if updating else bucket.batch
        while True:  # each round has fewer fields
            with suppress(LateWrites):
                return self._write_batch(batch(ignored_by=ignored_by), parts)

    def _write_batch(self, batch: AbstractContextManager[object], parts: list[Part]) -> None:
        """The store takes a batch more cheaply up to its first deletion, so the bulk calls come first."""
        bucket = self._store.bucket
        rows: PackedRows = {}
        for part in parts:
            rows |= part.rows
        with batch:
            cleared = self._set_rows(rows)
            for part in parts:
                for name in part.removed:  # a refused write, which may have left a counter where a value belongs
                    bucket.map(f"{part.entity}:{part.keys[0]}").remove(name)
            self._update_maps([part for part in parts if not part.delete])
            for key in cleared:
                bucket.lwwregister(key).clear()
            for part in parts:
                if part.delete:
                    bucket.delete(f"{part.entity}:{part.keys[0]}", "map")
                    self._update_maps([part])
                for name, first in part.first_counts.items():
                    bucket.map(f"{part.entity}:{part.keys[0]}").ledger(name).count(first.level, at=first.at)
            if leaving := [part for part in parts if part.ledgers_to]:
                bucket.defer(partial(long_ledgers.copy_entries, self._store, leaving))
            require_current_term()  # as late as possible
        for ids in list(self._noted.values()):
            ids.update(id for row in rows.values() if row for id in ids_in(row))

    def _write_created(
        self, work: Work, entity: str, created: CreatedBatch, step: float, ignored_by: list[Consumer]
    ) -> None:
        stamp = self._boundaries.stamp(entity, step)
        logged = self._change_log.rows_of_creations(entity, created.count, created.packed_changes(), stamp)
        registers, records = created.encoded_registers(logged), created.encoded_records()

        def check() -> None:
            if self._is_disturbed(entity):
                require_no_maps(work, records)

        require_current_term()
        try:
            self._store.bucket.checked_write_encoded(check, registers, records, ignored_by=ignored_by)
        except LateWrites:
            self._write(work, [part_of(entity, registers, records)], ignored_by)

    def _update_maps(self, parts: list[Part]) -> None:
        """A dict is stored as one value.  As a nested map it would merge with the old one, and vanish when empty."""
        updates: dict[str, Updates] = {}
        for part in parts:
            updates |= part.updates
        if has_value_of(updates.values(), MAY_NEST):
            depth = self._store.bucket.depth_max
            updates = {key: each if isinstance(each, bytes) else for_map(each, depth) for key, each in updates.items()}
        if updates:
            self._store.bucket.update_many(updates, nested=False)

    def _set_rows(self, rows: PackedRows) -> list[str]:
        """Returns the keys of those that are to be deleted."""
        bucket = self._store.bucket
        cleared = [key for key, packed in rows.items() if packed is None] if None in rows.values() else []
        kept = {key: packed for key, packed in rows.items() if packed is not None} if cleared else rows
        if len(kept) > SINGLE_ROWS_MAX:
            bucket.set_many(list(kept), list(kept.values()))
        else:
            for key, packed in kept.items():
                bucket.lwwregister(key).set(packed)
        return cleared


def _of(followers: dict[str, T], work: Work) -> list[T]:
    return [follower for entity in work.entities if (follower := followers.get(entity)) is not None]


def _batches(parts: Iterable[Part], bytes_max: int) -> Iterator[list[Part]]:
    """Followers read all of a batch that has an expanded record, so many settled ones get batches of their own."""
    batch: list[Part] = []
    size = settled = expanded = 0
    for part in parts:
        is_mixed = settled >= SETTLED_AT_ONCE if part.expanded else expanded and len(part.keys) >= SETTLED_AT_ONCE
        if batch and (is_mixed or size > bytes_max or part.created or batch[0].created):
            yield batch
            batch, size, settled, expanded = [], 0, 0, 0
        batch.append(part)
        size += part.size()
        settled, expanded = (settled, expanded + 1) if part.expanded else (settled + len(part.keys), expanded)
    if batch:
        yield batch


def _changes_by_batch(work: Work, batches: list[list[Part]]) -> list[Changes]:
    """A record's changes are logged by the batch that has its rows."""
    found: list[Changes] = [{} for _ in batches]
    for entity, records in work.entities.items():
        if not records.changes:
            continue
        lists: dict[str, list[Change | PackedChange]] = {}  # by key, the list of its batch
        for batch, changes in zip(batches, found, strict=True):
            keys = chain.from_iterable(part.keys for part in batch if part.entity == entity)
            lists.update(zip(keys, repeat(changes.setdefault(entity, []))))
        for change in records.changes:
            if (some := lists.get(change.key)) is not None:
                some.append(change)
    return [{entity: some for entity, some in changes.items() if some} for changes in found]
