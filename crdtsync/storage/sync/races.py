"""Finds the hub's records that both sides of a join have changed, and notes them; see `datatypes/races.py`.

A hub writes a record's map in one batch with the record's merged state. So a side has *raced* with a hub if the other
side has a merged state that it lacks. Its writes to the fields that both have changed are then noted. If a hub has
written at that side too, the note has that side's merged state, by which a hub can tell the programs' writes from it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import NamedTuple

from crdtsync.clocks.hybrid import written_ms
from crdtsync.clocks.vector import Clock, covers
from crdtsync.datatypes import races
from crdtsync.datatypes.expiry import Get
from crdtsync.errors import CrdtsyncError, RowDamaged
from crdtsync.kernels import LATEST, Entries, row_covered, row_kind, row_latest
from crdtsync.rows import keys, values
from crdtsync.rows.hub_keys import HUB_FORMAT_ROW, HUB_RECORD_STATES, entity_of, merged_row_of
from crdtsync.rows.packed import Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.core import Core
from crdtsync.storage.error_counter import log
from crdtsync.storage.identity import Identity
from crdtsync.storage.sync.leftovers import Leftovers

NO_STATE = values.encode(b"")  # stands for a merged state that a hub has removed


class Note(NamedTuple):
    record: str
    writes: list[races.Write]
    merged: bytes | None


class _Side(NamedTuple):
    """One side of a join, before it. It has at least the rows that the other side lacks."""

    get: Get
    rows: Callable[[bytes], Iterable[Row]]  # those of the map with this prefix
    clock: Clock


class _Change(NamedTuple):
    """What one side has of a record, and the other lacks."""

    writes: dict[races.Write, int]  # with their actors
    merged: bytes | None


class Races:
    """Writes with the permission and the transactions of `leftovers`."""

    def __init__(self, core: Core, catalog: Catalog, identity: Identity, leftovers: Leftovers) -> None:
        self._core, self._catalog, self._identity, self._leftovers = core, catalog, identity, leftovers

    def in_delta(self, bucket: Bucket, chunks: Sequence[Entries], sender: Clock) -> list[Note]:
        """Return the notes to write after the join of a delta. `sender` has actor ids. Hold the store's lock."""
        if not (_has_hub(bucket) or any(map(_has_record_state, chunks))):
            return []
        known = self._core.actors.to_indexes(self._catalog.expand(bucket.name, sender))
        unsent = sum(max(seq - known.get(actor, 0), 0) for actor, seq in bucket.clock.items())
        if not (unsent and self._leftovers.may_write(bucket.name)):
            return []
        # Both sides have changed such a record, so it is enough to look through the smaller one's changes.
        few = None
        with suppress(RowDamaged):  # the join must go on, since it may bring the remedy
            few = bucket.small_delta(known, sum(map(len, chunks)), sys.maxsize)
        maps = _maps_of(chain.from_iterable(chunks) if few is None else few)
        if not maps:
            return []
        incoming = {key: image for chunk in chunks for key, image in chunk.pairs()}
        by_map: dict[bytes, list[Row]] = {}
        for row in incoming.items():
            if (prefix := keys.map_prefix(row[0])) in maps:
                by_map.setdefault(prefix, []).append(row)
        theirs = _Side(incoming.get, by_map.__getitem__, known)
        return [note for prefix in by_map for note in self._notes(prefix, _side_of(bucket), theirs)]

    def before_snapshot(self, snapshot: Bucket) -> None:
        """Prepare the join of a complete snapshot, which takes many holds of the store's lock."""
        core = self._core
        with core.lock:
            bucket = core.named.get(snapshot.name)
            if bucket is None or covers(snapshot.clock, bucket.clock) or not (_has_hub(bucket) or _has_hub(snapshot)):
                return
        notes: dict[bytes, list[Note]] = {}
        start: bytes | None = b""
        while start is not None and self._leftovers.may_write(bucket.name):
            with core.lock, core.errors:
                rows, start = bucket.scan_page(b"", start, core.slice_rows, skip_damaged=True)
                for prefix in sorted(_maps_of(key for key, ours in rows if not row_covered(ours, snapshot.clock))):
                    notes[prefix] = list(self._notes(prefix, _side_of(bucket), _side_of(snapshot)))
            core.let_others_in()
        with core.lock:
            self.write(bucket, chain.from_iterable(notes.values()))

    def write(self, bucket: Bucket, notes: Iterable[Note]) -> None:
        """Hold the store's lock."""
        for each in notes:
            write = partial(races.note, record=each.record, writes=each.writes, merged=each.merged)
            try:
                self._leftovers.transact(bucket.name, write, wait=False, ignore_actor_limit=True)
            except CrdtsyncError as error:  # the join stands in any case
                log.error("%s: the hub cannot be told of a concurrent write to a record: %s", self._core.node, error)
            self._leftovers.on_written()

    def _notes(self, prefix: bytes, ours: _Side, theirs: _Side) -> Iterator[Note]:
        def get(rowkey: bytes) -> bytes | None:
            return theirs.get(rowkey) or ours.get(rowkey)

        if entity_of(get, prefix) is None:
            return
        merged_row = merged_row_of(get, prefix, self._core.config.cluster.key_bytes_max)
        states = _unseen_state(ours, theirs, merged_row), _unseen_state(theirs, ours, merged_row)
        if states == (None, None):
            return
        mine = _Change(_unseen_writes(ours, theirs, prefix), states[0])
        incoming = _Change(_unseen_writes(theirs, ours, prefix), states[1])
        for one, other in (mine, incoming), (incoming, mine):
            own = [write for write, actor in one.writes.items() if self._may_note(actor)]
            if other.merged is not None and (raced := _raced(own, {write.path[0] for write in other.writes})):
                yield Note(keys.name_of(prefix).decode(), raced, one.merged)

    def _may_note(self, actor: int) -> bool:
        """A device answers only for its own writes."""
        core = self._core
        return not core.config.is_edge or self._identity.node_of(core.actors.ids[actor]) == core.node


def _has_hub(bucket: Bucket) -> bool:
    return bucket.peek(HUB_FORMAT_ROW) is not None


def _has_record_state(rows: Entries) -> bool:
    start, stop = HUB_RECORD_STATES
    rows.sort()
    return rows.after(start) < rows.after(stop)


def _maps_of(rowkeys: Iterable[bytes]) -> set[bytes]:
    return set(map(keys.map_prefix, rowkeys)) - {b""}


def _side_of(bucket: Bucket) -> _Side:
    return _Side(bucket.peek, partial(bucket.scan, limit=sys.maxsize, skip_damaged=True), bucket.clock)


def _unseen_state(side: _Side, other: _Side, merged_row: bytes) -> bytes | None:
    image = side.get(merged_row)
    return None if image is None or _is_seen(image, other) else row_latest(image)[3] or NO_STATE


def _unseen_writes(side: _Side, other: _Side, prefix: bytes) -> dict[races.Write, int]:
    writes = {}
    for rowkey, image in side.rows(prefix):
        if row_kind(image) == LATEST and not _is_seen(image, other):
            stamp, actor, _, payload, _ = row_latest(image)
            writes[races.Write(keys.parse(rowkey).fields, written_ms(stamp), payload)] = actor
    return writes


def _is_seen(register: bytes, side: _Side) -> bool:
    _, actor, seq, _, _ = row_latest(register)
    return seq <= side.clock.get(actor, 0)


def _raced(writes: list[races.Write], fields: set[str]) -> list[races.Write]:
    """Return the writes to `fields`, which the other side has changed. A deletion has removed them all."""
    deletion = next((each for each in writes if each.path == (races.DELETED,)), None)
    if deletion is None or any(each.payload is not None for each in writes):
        return sorted(each for each in writes if each.path[0] in fields and each is not deletion)
    return [deletion._replace(path=(field,)) for field in sorted(fields | {races.DELETED})] if fields else []
