"""One bucket: its rows in the memtables and the row table, its version vectors and its digest.

The store's lock guards all state here. A row that fails its checksum is quarantined: reading it raises RowDamaged until
a peer repairs it. The *event log* maps each dot to the row that it changed, and is how deltas are found.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from operator import countOf
from typing import Any

from crdtsync.clocks.vector import Clock, join
from crdtsync.datatypes import expiry, retirement
from crdtsync.datatypes.typeinfo import Summary
from crdtsync.errors import RowDamaged
from crdtsync.kernels import (
    LATEST,
    LOG_KEY,
    NUMBER,
    BucketState,
    Entries,
    RowList,
    RowSink,
    StoreLock,
    keys_named,
    layer_rows,
    layers_find,
    layers_newer,
    log_read,
    range_scan,
    row_covered,
    row_log_dots,
)
from crdtsync.rows.keys import SYSTEM
from crdtsync.rows.packed import Row
from crdtsync.storage.cache import Cache
from crdtsync.storage.deadlines import Deadlines, Images
from crdtsync.storage.memtable import Memtable
from crdtsync.storage.retired import Retired
from crdtsync.storage.summaries import Summaries
from crdtsync.storage.table.encoding import (
    DEAD,
    DECODE_BATCH,
    KEY_MAX,
    LOG,
    PREFIX,
    ROWS,
    STEM,
    after,
    decode_log,
    displaced,
    flat,
    physical,
    read_many,
    read_row,
    read_rows,
    rowkey_of,
    unflat,
)
from crdtsync.storage.table.kv import READ_BYTES_MAX, Snapshot
from crdtsync.storage.util.assign import Attribute

FEED_ROWS = 4096  # rows per kernel call of `feed`, during which the GIL is held
ANY = b""  # wildcard that stands for every physical key
LIVE, HIDDEN, DROPPED = 0, 1, 2  # states: in use; receiving a snapshot transfer; waiting for its rows to be deleted


@dataclass
class Examined:
    """How far garbage collection has examined a table's tombstones under one stable version vector."""

    stable: Clock
    last_version: int  # from this table version on, the table has every tombstone that `stable` covers
    version: int = -1  # of the table when the latest pass began
    future: list[int] = field(default_factory=list)  # the stamps that this pass has found to be in the future
    left: tuple[int, int] = (-1, 0)  # a table version, and how many of its tombstones were collected or overwritten

    def gone(self, table_version: int) -> int:
        """Return how many of the tombstones that the table counts are known to wait no longer."""
        return self.left[1] if self.left[0] == table_version else 0


class Bucket(BucketState):
    """Rows by row key, and the version vector of the events that they contain. Vectors are {actor index: seq}."""

    summaries: Summaries

    def __init__(self, number: int, name: str, lock: StoreLock, snapshot: Callable[[], Snapshot], cache: int) -> None:
        """`lock` is the store's lock. `snapshot` returns the row table's current snapshot, renewed by each commit."""
        self.lock = lock
        self.number, self.name, self.state = number, name, LIVE
        self.clock: Clock = {}
        self.synced: Clock = {}
        self.unsynced: Clock = {}  # entries of `clock` that have changed since the last sync began
        self.outward: tuple[Clock, int, Clock] | None = None  # cached `clock` by actor id; None after it changes
        self.floor: Clock = {}
        self.stamp_floor = 0
        self.table_clock: Clock = {}  # covers the row table's event log, so later events need no table lookup
        self.active: Memtable = Memtable()
        self.frozen: Memtable | None = None
        self.cache: Cache = Cache(cache)
        self.objects = self.cache.objects
        self.deadlines = Deadlines(self.peek)
        self.expiring = self.deadlines.by_name
        self.summaries = Summaries()
        self.retired = Retired()
        self.on_system: Callable[[Bucket, bytes, bytes | None], None] | None = None  # called when a system row changes
        self.damaged: dict[bytes, bytes] = {}  # quarantined rows: physical key -> row key (b"" if that is lost too)
        self.pending_repairs: dict[bytes, bytes] = {}  # repaired rows, held back until `clock` covers their events
        self._dots: dict[bytes, Clock] = {}  # quarantined physical key -> its events in the event log
        self._listed: set[bytes] = set()  # the quarantined keys that the event log refers to
        self._unreadable: set[bytes] | None = None  # cached result of `unreadable_keys`; None until computed
        self.stale: dict[str, list[bytes]] = {}  # database -> keys that the next checkpoint deletes first
        self.rows = self.dead = 0  # in the row table
        self.staged: dict[str, Any] | None = None  # state of the snapshot transfer that this hidden bucket receives
        self.notified_clock: Clock | None = None  # `clock` as listeners know it, while notifications are pending
        self.meta_dirty = False  # the next checkpoint must write something other than rows
        self.table_dirty = False  # the table has, or may have, rows or event log entries under this number
        self.on_damage: Callable[[Bucket], None] = _ignore
        self.table_version = 0  # number of commits that touched this bucket
        self.examined: Examined | None = None  # what GC knows of the table's tombstones
        self.unstored_removals: Clock = {}  # received events that found no row, until they enter the GC horizon
        self.walk = b""  # key at which the next GC pass resumes
        self._snapshot = snapshot
        self._digest: int | None = 0  # excludes the memtables' changes; None if it must be recomputed from the rows

    # -- reading

    def in_table(self, rowkey: bytes) -> bytes | None:
        """Like `below`, for a row that is in neither the frozen memtable nor the cache. Does not cache it."""
        image = read_row(self._snapshot(), self.number, rowkey, self.quarantine)
        if self.damaged:
            self._check_readable(rowkey, image)
        return image

    def finder(self) -> tuple[Callable[[bytes], bytes | None], bytes]:
        """Return a quick lookup of physical keys in the row table, and their prefix. Valid while the lock is held."""
        return self._snapshot().finder(ROWS), NUMBER.pack(self.number)

    def below_many(self, rowkeys: list[bytes]) -> list[bytes | None]:
        """Like `below`, for many rows. Does not cache them, because they are about to be overwritten."""
        frozen = {} if self.frozen is None else self.frozen.rows_among(rowkeys)
        if not self.table_dirty:
            return list(map(frozen.get, rowkeys))
        images, places = layers_find(self, (frozen, *self.cache.generations), rowkeys)
        if places and (found := dict(self._read_table([rowkeys[at] for at in places]))):
            for at in places:
                images[at] = found.get(rowkeys[at])
        return images

    def fetch(self, rowkeys: list[bytes]) -> dict[bytes, bytes | None]:
        """Like `below`, for many rows that are in neither the memtables nor the cache.

        Caches them. Those that the filters rule out are neither cached nor returned.
        """
        found: dict[bytes, bytes | None] = dict.fromkeys(self.objects.possible(self, rowkeys))
        found.update(self._read_table(list(found)))
        self.cache.put_many(found)
        return found

    def _read_table(self, rowkeys: list[bytes]) -> list[Row]:
        """Return those of the rows that are in the row table. Raises RowDamaged."""
        found = read_many(self._snapshot(), self.number, rowkeys, self.quarantine)
        if self.damaged:
            images = dict(found)
            for key in rowkeys:
                self._check_readable(key, images.get(key))
        return found

    def _check_readable(self, rowkey: bytes, image: bytes | None) -> None:
        """Raise RowDamaged if the row is quarantined, or may be missing because its key was corrupted."""
        key = physical(self.number, rowkey)
        if key in self.damaged:
            raise RowDamaged(f"Row {rowkey!r} of bucket {self.name!r} fails its checksum.")
        if image is None and not self.unreadable_keys().isdisjoint((key, ANY)):
            raise RowDamaged(f"Row {rowkey!r} of bucket {self.name!r} may be one whose key was damaged.")

    def layers(self) -> tuple[tuple[dict[bytes, bytes | None], ...], Callable[[bytes], bytes | None] | None]:
        """Return the in-memory dicts to search for a row, and a function for the rest (None if the table is empty).

        The result is valid only while the caller holds the lock, and only for objects outside maps.
        """
        layers = []
        for layer in (self.active, self.frozen):
            if layer is not None:
                layer.unpack_slices()
                layers.append(layer.loose)
        if not self.table_dirty:
            return tuple(layers), None
        return (*layers, *self.cache.generations), self.below

    def peek(self, rowkey: bytes) -> bytes | None:
        """Like `get`, but return None for a quarantined row."""
        try:
            return self.get(rowkey)
        except RowDamaged:
            return None

    def scan(self, prefix: bytes, after: bytes = b"", limit: int = 1000, skip_damaged: bool = False) -> list[Row]:
        """Return up to `limit` rows that start with `prefix` and sort after `after`, in order, including tombstones.

        Returns fewer only at the end of the range, however large the rows are. Raises RowDamaged if the range contains
        a quarantined row, because a value computed from the others would be wrong; `skip_damaged` omits such rows
        instead.
        """
        found: list[Row] = []
        start: bytes | None = after + b"\0" if after else b""
        with self.lock:
            while start is not None and len(found) < limit:
                rows, start = self.scan_page(prefix, start, limit - len(found), skip_damaged)
                found += rows
        return found

    def summarized(self, prefix: bytes, limit: int | None = None) -> list[Row]:
        """Return the rows needed to read the value of a key, field or object; see `Summaries.rows`."""
        with self.lock:
            return self.summaries.rows(self, prefix, limit)

    def scan_page(
        self, prefix: bytes, start: bytes, limit: int, skip_damaged: bool = False
    ) -> tuple[list[Row], bytes | None]:
        """Like `scan`, but from the row key `start` inclusive, and limited to about `READ_BYTES_MAX` bytes.

        Returns the rows and the key at which the next page starts, or None at the end of the range.
        """
        found = RowList()
        return found.rows, self.feed_page(found, prefix, start, limit, skip_damaged)

    def feed(self, sink: RowSink, prefix: bytes) -> None:
        """Give a sink all rows that start with `prefix`. Raises RowDamaged."""
        start: bytes | None = b""
        with self.lock:
            while start is not None:
                start = self.feed_page(sink, prefix, start, FEED_ROWS)

    def feed_page(
        self, sink: RowSink, prefix: bytes, start: bytes, limit: int, skip_damaged: bool = False
    ) -> bytes | None:
        """Like `scan_page`, but give the rows to a sink. After an error, the sink has some of them."""
        start, stop, had = max(start, prefix), after(prefix) if prefix else None, sink.scanned
        reach = limit  # grows within a run of collected rows, which the table has until the next checkpoint
        with self.lock:
            while True:
                layered, horizon = self._recent_rows(start, stop, reach)
                last_key = range_scan(self, sink, start, stop, layered, horizon, limit, READ_BYTES_MAX)
                if self.damaged and not skip_damaged:
                    self._check_range_readable(start, last_key or stop)
                if last_key is None:
                    return None
                start = last_key + b"\0"
                if sink.scanned > had:
                    return start
                reach = max(limit, min(2 * reach, DECODE_BATCH))

    def _recent_rows(
        self, start: bytes, stop: bytes | None, limit: int
    ) -> tuple[list[list[tuple[bytes, bytes | None]]], bytes | None]:
        """Return each memtable's first rows of a range, and the row key after which some may be missing, if any."""
        layered, horizon = [], None
        for layer in (self.frozen, self.active):
            if layer is not None and layer.row_count() and (keys := list(islice(layer.keys(start, stop), limit))):
                layered.append(layer_rows(layer, keys))
                if len(keys) == limit and (horizon is None or keys[-1] < horizon):
                    horizon = keys[-1]
        return layered, horizon

    def table_rows(self, start: bytes, stop: bytes | None, wanted: int) -> Iterator[Row]:
        """Iterate over the table's rows of a range, and quarantine the corrupt ones. `range_scan` falls back on it."""
        return read_rows(self._snapshot(), self.number, start, stop, self.quarantine, wanted)

    def _check_range_readable(self, start: bytes, last: bytes | None) -> None:
        """Raise RowDamaged if a row in the range is unreadable. Long row keys are compared by their stem."""
        for key in self.unreadable_keys():
            stem = key[PREFIX : PREFIX + STEM]
            if key == ANY or (start[:STEM] <= stem and (last is None or stem <= last)):
                raise RowDamaged(f"Row {stem!r} of bucket {self.name!r} fails its checksum.")

    def quarantine(self, key: bytes, value: bytes) -> None:
        """Quarantine a row of the table that failed its checksum."""
        found: dict[bytes, bytes] = {}
        rowkey = rowkey_of(key, value) or b""
        # A row that is also in a memtable has been repaired: scans meet the corrupt copy until the next checkpoint.
        if key not in self.damaged and not self._in_memtables(rowkey):
            found[key] = rowkey
        # A corrupt key may now equal another row's key. The next write to that row would erase all trace of the
        # displaced one, so quarantine that too.
        gone = displaced(self._snapshot(), self.number, value)
        if gone is not None and physical(self.number, gone) not in self.damaged and not self._in_memtables(gone):
            found[physical(self.number, gone)] = b""  # not repairable: the table may hold one key twice
        if found:
            self.summaries.by_name.clear()
            self.cache.clear()  # a write could build on a cached copy of the row, and the repair would undo that write
            self._unreadable, self.meta_dirty = None, True
            self.damaged.update(found)
            self.on_damage(self)

    def damaged_clock(self) -> Clock:
        """Return the version vector of the quarantined rows' events, according to the table's event log."""
        wanted = {key: self._dots.get(key) for key in self.damaged}
        if None in wanted.values():
            found: dict[bytes, Clock] = {key: {} for key in self.damaged}
            head, end = NUMBER.pack(self.number), NUMBER.pack(self.number + 1)
            for at, value in self._snapshot().range(LOG, head, end):
                _, actor, seq = LOG_KEY.unpack(at)
                row = decode_log(at, value)
                # A corrupt entry may belong to any of these rows. A peer that has its event has its row too.
                for key in found if row is None else [row]:
                    if key in found:
                        found[key][actor] = max(seq, found[key].get(actor, 0))
                if row is not None and row in found:
                    self._listed.add(row)
            self._dots = found
        clock: Clock = {}
        for key in self.damaged:
            clock = join(clock, self._dots[key])
        return clock

    def forget_corrupt_keys(self) -> None:
        """Forget the row key of each quarantined row that the event log does not refer to.

        Such a row's key is itself corrupt, so it could have been any row.
        """
        self.damaged_clock()
        for key in [key for key, rowkey in self.damaged.items() if rowkey and key not in self._listed]:
            self.damaged[key] = b""
            self.meta_dirty = True

    def unreadable_keys(self) -> set[bytes]:
        """Return the physical keys of unreadable rows. If the set contains ANY, every missing row is suspect too.

        The event log refers to every row, so a row that it refers to but that cannot be found has a corrupt key.
        """
        if self._unreadable is None:
            self.damaged_clock()
            found = set(self.damaged)
            unlisted = found - self._listed
            if unlisted:
                lost, log_intact = self._missing_rows()
                found |= lost
                # An event log that is corrupt, or was rebuilt by salvage, may not refer to the lost row.
                if NUMBER.pack(self.number) in unlisted or (not log_intact and len(lost) < len(unlisted)):
                    found.add(ANY)
            self._unreadable = found
        return self._unreadable

    def _missing_rows(self) -> tuple[set[bytes], bool]:
        """Return the physical keys that the event log refers to but that are missing, and whether it is intact."""
        snapshot, log_intact, lost = self._snapshot(), True, set[bytes]()
        layers = [layer.rows for layer in (self.active, self.frozen) if layer is not None]
        known = {physical(self.number, rowkey) for rows in layers for rowkey in rows} | self.damaged.keys()
        for at, value in snapshot.range(LOG, NUMBER.pack(self.number), NUMBER.pack(self.number + 1)):
            key = decode_log(at, value)
            if key is None:
                log_intact = False
            elif key not in known and snapshot.get(ROWS, key) is None:
                lost.add(key)
        return lost, log_intact

    def clear_damaged(self, key: bytes) -> None:
        """Take a row out of quarantine as it is overwritten. The next checkpoint deletes its old index entries."""
        if key not in self.damaged:
            if self._unreadable:  # it may be a row that was lost to a corrupt key
                self._unreadable.discard(key)
            return
        snapshot, head = self._snapshot(), NUMBER.pack(self.number)
        entries = snapshot.range(LOG, head, NUMBER.pack(self.number + 1))
        # Corrupt entries stay: they may refer to other rows, and they stop `rows_beyond` from trusting the log.
        listed = [at for at, value in entries if decode_log(at, value) == key]
        dead = snapshot.get(DEAD, key) is not None
        del self.damaged[key]  # only after the reads above, which raise if the table is corrupt elsewhere
        self._unreadable = self.examined = None
        self.stale.setdefault(LOG, []).extend(listed)
        self.stale.setdefault(DEAD, []).append(key)
        self.rows -= 1
        self.dead -= dead
        self.meta_dirty, self._digest = True, None

    # -- the event log

    def small_delta(
        self, clock: Clock, most: int, bytes_max: int, among: Iterable[int] = (), in_memory: int = 0
    ) -> Entries | None:
        """Like `rows_beyond`, but return None unless `most` event log entries suffice. Raises RowDamaged.

        It takes `in_memory` more entries from the memtables, where they are much cheaper. Once the rows exceed
        `bytes_max` bytes, it reads no more. `among` limits the search to the events of these actors. The caller holds
        the lock.
        """
        behind = self._behind(clock, among)
        stored: list[bytes | None] = []
        for actor, known in behind:
            if self.table_clock.get(actor, 0) > known:
                stored += islice(self.table_beyond(self._snapshot(), actor, known), most + 1 - len(stored))
                if len(stored) > most or None in stored:
                    return None
        recent: list[bytes] = []
        room = most + in_memory - len(stored)
        for actor, known in behind:
            recent += self.active.some_beyond(actor, known, room + 1 - len(recent))
            if self.frozen is not None:
                recent += self.frozen.some_beyond(actor, known, room + 1 - len(recent))
            if len(recent) > room:
                return None
        rows = layers_newer(self, recent, clock, bytes_max)
        if not stored:
            return rows
        distinct = set(recent)
        for key in dict.fromkeys(key for key in stored if key and key not in distinct):
            if rows.used > bytes_max:
                break
            image = self.get(key)
            if image is None and not self._in_memtables(key):  # corrupt key: a full scan will detect it
                return None
            if image is not None and is_beyond(image, clock):
                rows.add([(key, image)])
        return rows

    def _in_memtables(self, rowkey: bytes) -> bool:
        """Return whether a memtable has the row, which makes the table's copy stale."""
        return any(layer is not None and rowkey in layer.rows_for(rowkey) for layer in (self.active, self.frozen))

    def rows_beyond(self, clock: Clock) -> Iterator[Row]:
        """Yield each row that has a maximal event beyond `clock` once, in no particular order.

        The caller holds the lock. Raises RowDamaged.
        """
        active = self.active.rows
        for key in self._candidates(clock):
            image = active[key] if key in active else self.below(key)
            if image is not None and is_beyond(image, clock):
                yield key, image

    def changed_since(self, clock: Clock) -> list[bytes]:
        """Return the sorted keys of `rows_beyond(clock)`."""
        with self.lock:
            return sorted(key for key, _ in self.rows_beyond(clock))

    def _candidates(self, clock: Clock) -> Iterator[bytes]:
        """Yield the distinct row keys of the logged events beyond `clock`. Some events may have been superseded."""
        found: dict[bytes, None] = {}
        for key in self._entries(clock):
            if key is None:  # the event log is corrupt: fall back to a full scan
                yield from (key for key, _ in self.all_rows() if key not in found)
                return
            if key not in found:
                found[key] = None
                yield key

    def _entries(self, clock: Clock) -> Iterator[bytes | None]:
        """Yield the row key of each logged event beyond `clock`, or None for a corrupt entry.

        The memtables are bounded, but the table may hold far more entries, so it is read lazily.
        """
        behind = self._behind(clock)
        for layer in filter(None, (self.active, self.frozen)):
            for actor, known in behind:
                yield from layer.beyond(actor, known)
        for actor, known in behind:
            if self.table_clock.get(actor, 0) > known:
                yield from self.table_beyond(self._snapshot(), actor, known)

    def _behind(self, clock: Clock, among: Iterable[int] = ()) -> list[tuple[int, int]]:
        """Return the entries of `clock` that are behind this bucket's, for all actors or those `among`."""
        mine = self.clock
        return [(actor, clock.get(actor, 0)) for actor in among or mine if mine[actor] > clock.get(actor, 0)]

    def table_beyond(self, snapshot: Snapshot, actor: int, known: int) -> Iterator[bytes | None]:
        """Yield row keys from the table's event log. Ends with None at a corrupt entry or a corrupt long-key row."""
        start, stop = LOG_KEY.pack(self.number, actor, known + 1), LOG_KEY.pack(self.number, actor + 1, 0)
        pairs = snapshot.range(LOG, start, stop)
        while some := list(islice(pairs, DECODE_BATCH)):
            keys: list[bytes] = []
            done = log_read(some, KEY_MAX, keys)
            yield from keys
            for key, value in some[done:]:
                row = decode_log(key, value)
                rowkey = None if row is None else self._rowkey(snapshot, row)
                yield rowkey
                if rowkey is None:
                    return

    def _rowkey(self, snapshot: Snapshot, key: bytes) -> bytes | None:
        """Return the row key for a physical key. A long row key is stored in the row's value."""
        if len(key) < KEY_MAX:
            return key[4:]
        value = snapshot.get(ROWS, key)
        return None if value is None else rowkey_of(key, value)

    def all_rows(self, skip_damaged: bool = False) -> Iterator[Row]:
        """Yield every row in key order, reading page by page."""
        start: bytes | None = b""
        while start is not None:
            rows, start = self.scan_page(b"", start, 1000, skip_damaged)
            yield from rows

    # -- writing

    def install(self, keys: list[bytes], images: Images, before: Images, are_collected: bool = False) -> None:
        """Install rows that no local event produced (None: garbage-collected). `before` has their old encodings.

        The memtable keeps the lists. `are_collected` saves work if all the old rows are tombstones and all the new
        ones None.
        """
        updated = self._index(keys, images, before, are_collected)
        self.active.add_rows(keys, _listed(images), _listed(before), self.objects)
        self.summaries.attach(updated)

    def install_slice(self, rows: Entries, last: Clock) -> None:
        """Like `install`, for a packed slice (native/slices.pxi) whose events `last` covers."""
        self.summaries.by_name.clear()
        self.cache.clear()  # it may know one of the rows to be absent, and a checkpoint replaces only loose rows
        self.active.add_slice(rows, last, self.objects)

    def _index(
        self, keys: list[bytes], images: Images, before: Images, are_collected: bool = False, is_local: bool = False
    ) -> dict[bytes, Summary]:
        """Update deadlines and summaries for rows about to be installed. Return the summaries to reattach."""
        if not (named := keys_named(keys, self.summaries.by_name)):
            return {}
        changes, due = [], self.deadlines.upcoming[:1]
        others = self.deadlines.note(keys, images, named, self.clock, are_collected)
        if len(others) < len(named) and not (is_local and due and due == self.deadlines.upcoming[:1]):
            self.note_system(expiry.HEAD, None)  # once for all deadlines, if the next sweep may have to come earlier
        for at in others:
            if keys[at].startswith(SYSTEM):
                self.note_system(keys[at], images[at])
            else:
                changes.append((keys[at], self.active.rows_for(keys[at]).get(keys[at], before[at]), images[at]))
        return self.summaries.detach(changes) if changes else {}

    def note_system(self, rowkey: bytes, image: bytes | None) -> None:
        """Handle a change to a system row."""
        if rowkey.startswith(retirement.ROWS):
            self.retired.note(rowkey, image)
        if self.on_system is not None:
            self.on_system(self, rowkey, image)

    def load_indexes(self) -> None:
        """Index the deadlines and retirements in the row table. Called once, when the store is opened."""
        for prefix in (expiry.HEAD, retirement.ROWS):
            start: bytes | None = b""
            while start is not None:
                rows, start = self.scan_page(prefix, start, 1000, skip_damaged=True)
                keys, images = [key for key, _ in rows], [image for _, image in rows]
                for at in self.deadlines.note(keys, images, list(range(len(rows))), self.clock):
                    self.retired.note(*rows[at])

    def claim(self, clock: Clock) -> None:
        """Merge `clock` into the bucket's version vector. The rows must already contain those events."""
        # RULE: syncs never advance a hidden bucket's synced vector, because one may finish after the bucket is live
        mine, unsynced = self.clock, {} if self.state == HIDDEN else self.unsynced
        for actor, seq in clock.items():
            if seq > mine.get(actor, 0):
                mine[actor] = unsynced[actor] = seq
                self.retired.note_event(actor)
        self.outward, self.meta_dirty = None, True

    def raise_floor(self, floor: Clock, stamp_floor: int) -> None:
        """Advance the GC horizon and the stamp floor."""
        for actor, seq in floor.items():
            if seq > self.floor.get(actor, 0):
                self.floor[actor] = seq
        self.stamp_floor = max(self.stamp_floor, stamp_floor)
        self.meta_dirty = True

    def note_unstored(self, tombstones: Iterable[bytes]) -> None:
        """Note received tombstones that found no row. An edge node keeps them until the GC horizon covers them."""
        for tombstone in tombstones:
            for actor, seq in row_log_dots(tombstone):
                if seq > max(self.floor.get(actor, 0), self.unstored_removals.get(actor, 0)):
                    self.unstored_removals[actor] = seq

    def drop(self) -> None:
        """Mark the bucket as dropped. It is not read or written again."""
        self.state, self.staged, self.meta_dirty = DROPPED, None, True
        self.active, self.unsynced = Memtable(), {}
        self.objects.clear()

    def is_dirty(self) -> bool:
        """Return whether a checkpoint has anything to write."""
        return self.meta_dirty or self.active.row_count() > 0

    def count(self) -> int:
        """Return the number of rows in the table and the memtables."""
        total = self.rows
        for layer in (self.active, self.frozen):
            if layer is not None:
                total += layer.packed_rows
                total += len(layer.loose) - countOf(layer.loose.values(), None) - len(layer.origin)
        return total

    # -- the digest

    @property
    def has_digest(self) -> bool:
        """Whether `digest` answers without reading the table."""
        return self._digest is not None

    def digest(self) -> int:
        """Return the sum of the live rows' hashes modulo 2^128.

        Raises RowDamaged if it must be recomputed while a row is quarantined.
        """
        with self.lock:
            folded = self.active.fold() + (self.frozen.fold() if self.frozen is not None else 0)
            if self._digest is None:
                self._digest = self._compute_digest() - folded
            return (self._digest + folded) % 2**128

    def fold_frozen(self, folded: int) -> int | None:
        """Return the digest as of the frozen memtable, given the sum that the checkpoint hashed outside the lock."""
        with self.lock:
            if self.frozen is not None:
                self.frozen.seal(folded)
            return None if self._digest is None else (self._digest + folded) % 2**128

    def after_checkpoint(self, frozen: Memtable, size: int) -> list[Attribute]:
        """Return the assignments to make once the frozen memtable is in the table. `size` is its keys and rows in
        bytes.
        """
        self.cache.replace(frozen.loose, size)  # safe early: the frozen memtable still shadows them
        digest = None if self._digest is None else self._digest + frozen.fold()
        return [(self, "_digest", digest), (self, "table_version", self.table_version + 1), (self, "frozen", None)]

    def _compute_digest(self) -> int:
        fresh = Memtable()
        fresh.rows.update(self.all_rows())
        return fresh.fold()

    # -- the bucket's record in the row table

    def encode(self) -> list[Any]:
        """Return the bucket's record for the row table. The checkpoint fills in the digest and the counts."""
        return [
            None, self.rows, self.dead, self.name, self.state, flat(self.clock), flat(self.floor), self.stamp_floor,
            [item for pair in self.damaged.items() for item in pair], self.staged,
        ]  # fmt: skip

    def decode(self, record: list[Any]) -> None:
        """Load the bucket's state from its record in the row table."""
        digest, self.rows, self.dead, _, self.state, clock, floor, self.stamp_floor, damaged, self.staged = record
        self.clock, self.floor = unflat(clock), unflat(floor)
        self.synced, self.table_clock = dict(self.clock), dict(self.clock)
        self._digest = None if digest is None else int.from_bytes(digest, "big")
        self.damaged = dict(zip(damaged[::2], damaged[1::2], strict=True))
        self.table_dirty = True
        self.objects.limit_names(0)  # the filters lack what is in the table


def _listed(images: Images) -> list[bytes | None]:
    return images if type(images) is list else list(images)


def _ignore(bucket: Bucket) -> None:
    """Do nothing; the default for `on_damage`."""


def is_beyond(image: bytes, clock: Clock) -> bool:
    """Return whether a maximal event of the row is beyond `clock`.

    All events in a row's causal context are maximal, except in an LWW register, where only the winner is.
    """
    if image[0] != LATEST:
        return not row_covered(image, clock)
    actor, seq = row_log_dots(image)[0]
    return seq > clock.get(actor, 0)
