"""Keeps track of the rows whose keys a database changes by itself when the hub moves their parent.

If a table's key holds its parent's key, `ON UPDATE CASCADE` *carries* its rows to new keys.  A write that such a row
still awaits would go to the old key and miss it, so a deleted row would stay.  Each of these rows therefore gets a move
of its own before the parent's is sent.  Their flow then takes them from where they are; see `records/places.py`.

A row that the renaming system has never got is an exception, since no change of that system will give its record the
new key.  It gets no move, so the cascade in its own database renames the record.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Protocol

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.spelling import joined_key, split_key
from crdtsync.hub.records.merged import is_parking_key
from crdtsync.hub.records.places import Move, Places, may_have_row
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.links.link import Link

Positions = tuple[int, ...]  # of the parts of a parent's key, within the key of a row below it
Moves = Mapping[str, str]  # the new keys, by the old ones


class RowMover(Protocol):
    """What carried rows need of their own flow's `moves.Mover`."""

    @property
    def has_postponed(self) -> bool: ...

    def note_carried(self, work: Work, key: str, to: str) -> None: ...


class CarriedRows:
    """Tracks one flow's rows below one parent.  It lasts for one turn, since it lists the flow's keys at most once."""

    def __init__(self, pipeline: Pipeline, route: Route, references: Sequence[Positions], mover: RowMover) -> None:
        self._pipeline, self._route, self._references, self.mover = pipeline, route, references, mover
        self._width = len(route.flow.key_paths)
        # If the keys begin with the parent's, the store finds them.  Otherwise they all have to be listed.
        self._has_prefix = any(list(references) == [tuple(range(parts))] for parts in range(1, self._width))
        self._by_parent: dict[str, list[str]] = defaultdict(list)
        self._is_listed = False

    def expect(self, entity: str, parents: Moves) -> list[str]:
        """Store the moves that those of an entity's rows will cause.  Returns the rows' present keys."""
        expected = []
        for keys in chunks(dict.fromkeys(key for parent in parents for key in self._keys_below(parent))):
            with self._pipeline.work() as work:
                work.atomic = True
                is_open = bool(self._pipeline.boundaries.open_spans({entity, self._route.flow.entity}))
                expected += [key for key in keys if self._start(work, key, self._carried(key, parents), is_open)]
        return expected

    def confirm(self, expected: Sequence[str], parents: Moves) -> None:
        """`parents` are the moves that have succeeded."""
        for keys in chunks(expected):
            with self._pipeline.work() as work:
                work.atomic = True
                for key in keys:
                    self._confirm(work, key, self._carried(key, parents))

    def _start(self, work: Work, key: str, to: str, is_in_transaction: bool) -> bool:
        places = Places(work, self._route)
        place = places.get(key)
        if place.move is not None:
            return place.move.to == to
        if to == key or places.get(to).is_taken or len(to.encode()) > state.KEY_BYTES_MAX:
            return False
        has_row = not place.is_moving and self._may_have_row(work, key, is_in_transaction)
        if not (has_row or place.records or place.doomed):
            return False
        places.start_move(key, to, carried=True)
        return True

    def _may_have_row(self, work: Work, key: str, is_in_transaction: bool) -> bool:
        """Within a source's transaction, the rename of a delivered record is yet to come, and needs no help."""
        record = work.record(self._route.flow.entity, key)
        if not (record.merged.exists or record.merged.erased or self._route.flow.deletes):
            return False
        if self._route.two_way:
            return work.link(record, self._route.link_prefix).may_exist and not self._follows_its_row(work, record)
        if record.merged.exists and not is_in_transaction:  # its source may show the cascade only later, as a deletion
            return True
        return may_have_row(work, self._route, record)

    def _follows_its_row(self, work: Work, record: Record) -> bool:
        """Return whether a system that could have renamed the parent lacks the row of a live record."""
        others = set(work.entity(record.entity).layout.links) - {self._route.link_prefix}
        return record.merged.exists and not all(work.link(record, prefix).exists for prefix in others)

    def _confirm(self, work: Work, key: str, to: str) -> None:
        places = Places(work, self._route)
        if to == key:
            places.abandon_move(key)
            return
        if places.get(key).move is not None:  # or its echo has come already
            places.abandon_move(key)  # whose key is another, if only one of two parents has moved
            places.start_move(key, to, carried=True)
            if self._route.two_way:  # the move lasts until its echo
                places.put(key, replace(places.get(key), move=Move(to, work.clock.time())))
            else:
                places.finish_move(key, to)
        self._list(to)
        self.mover.note_carried(work, key, to)

    def _carried(self, key: str, parents: Moves) -> str:
        parts = split_key(key, self._width)
        for positions in self._references if len(parts) == self._width else ():
            if new_key := parents.get(joined_key([parts[each] for each in positions])):
                for position, part in zip(positions, split_key(new_key, len(positions)), strict=False):
                    parts[position] = part
        return joined_key(parts)

    # -- finding the rows

    def _keys_below(self, parent: str) -> Iterable[str]:
        """The keys of records and of places that hold a parent's key."""
        if self._has_prefix:
            return self._keys(joined_key([*split_key(parent, len(self._references[0])), ""]))
        if not self._is_listed:
            for key in self._keys(""):
                self._list(key)
            self._is_listed = True
        return self._by_parent.get(parent, ())

    def _list(self, key: str) -> None:
        parts = split_key(key, self._width)
        for positions in self._references if len(parts) == self._width else ():
            self._by_parent[joined_key([parts[each] for each in positions])].append(key)

    def _keys(self, beginning: str) -> Iterator[str]:
        store, prefix = self._pipeline.state, state.merged_prefix(self._route.flow.entity)
        yield from (row.removeprefix(prefix) for row in store.bucket.keys(prefix + beginning))
        yield from Places(Work(store), self._route).all_keys(beginning)


def hand_over(work: Work, route: Route, key: str) -> bool:
    """Give a carried row to the record that has its key, if its own is deleted and that one has no row.

    That is how a source shows a cascade that it has not logged.  Other rows may refer to the row, so it has to stay.
    """
    places = Places(work, route)
    place = places.get(key)
    if not place.carried or place.location or len(place.records) != 1:
        return False
    former, heir = work.records(route.flow.entity, [place.records[0], key])
    if former.merged.exists or former.merged.erased or is_parking_key(former.key) or not heir.merged.exists:
        return False
    if route.two_way:
        prefix = route.link_prefix
        link, edits = work.link(former, prefix), work.link(heir, prefix).edits
        if not route.exact or route.mapper.fields.ledgers:  # their links have more than the row's values
            return False
        former.links[prefix] = Link(link.version, known={EXISTS: False}, edits=link.edits.copy())
        heir.links[prefix] = replace(link, edits=edits.copy(), refused={}, unmerged="")
        former.dirty[prefix] = heir.dirty[prefix] = route.rules
    places.release(former.key)
    return True
