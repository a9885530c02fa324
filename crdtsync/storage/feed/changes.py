"""What the change feed reads from a store: which objects of a bucket have changed, and their rows.

`LogScan` lists the objects that changed after a version vector, and `KeyScan` lists all objects. Both work in bounded
steps under the store's lock, hold no snapshot between steps, and track a position from which a new scan can resume. An
object is identified by its *head*, the prefix that its row keys share.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import chain, islice
from operator import itemgetter
from typing import TYPE_CHECKING, NamedTuple

import lmdb

from crdtsync.clocks.hybrid import ms_of_stamp
from crdtsync.clocks.vector import Clock
from crdtsync.datatypes.expiry import RESERVED
from crdtsync.datatypes.races import is_deletion_mark
from crdtsync.errors import StoreDamaged, TokenTooOld
from crdtsync.kernels import LATEST, LOG_KEY, PrefixFilter, keys_named, row_context, row_kind, row_latest, row_log_dots
from crdtsync.rows.keys import after_object
from crdtsync.rows.packed import Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.feed.deletion_log import Deletion, entries_under, seq_of
from crdtsync.storage.feed.expired import rows_reported_by
from crdtsync.storage.feed.ignored_events import IgnoredEvents, Span
from crdtsync.storage.memtable import Memtable
from crdtsync.storage.retired import Rows, walk
from crdtsync.storage.summaries import SUMMARIZED
from crdtsync.storage.table.encoding import KEY_MAX, LOG, ROWS, decode_log, prefix, rowkey_of, seeker
from crdtsync.storage.table.kv import READ_BYTES_MAX

if TYPE_CHECKING:
    from crdtsync.storage.store import Store

WINDOW = 2500  # log entries or rows that one step reads: about a millisecond
EXPIRED_MAX = 500  # objects of notices after which a step ends
Object = tuple[list[Row], int, bool]  # rows, their size in bytes, whether they are the complete object
Entries = tuple[list[int], list[bytes]]  # ascending seqs of one actor, and the row key of each
EXPIRED: list[Row] = []  # compared by identity: the rows of an object that a notice hides
SINGLE_ROW = frozenset(b"flv")  # type bytes of the objects whose head is their only row key


class Origin(NamedTuple):
    """Who made a change, and when."""

    actor: int  # index
    ms: int
    exact: bool  # `ms` is the writer's timestamp; else a local time at or after the write


UNKNOWN_ORIGIN = Origin(-1, 0, False)
Changed = tuple[bytes, bytes, Origin]  # head, key of a changed row, origin unless that row has a timestamp


class Scan(ABC):
    """A cursor over objects. `fill` adds objects to `found`, and `advance` consumes them."""

    def __init__(self, store: Store, name: str, key_prefix: bytes, records: bool) -> None:
        """With `records` a top-level map counts as one object."""
        self._store, self.name, self._prefix, self._records = store, name, key_prefix, records
        self.found: list[Changed] = []

    @property
    @abstractmethod
    def done(self) -> bool:
        """Whether every object has been consumed."""

    @abstractmethod
    def fill(self) -> None:
        """Take one step, which may find nothing.  Call it under the store's lock, while `found` is empty."""

    @abstractmethod
    def advance(self, count: int) -> None:
        """Consume the first `count` entries of `found`."""


class LogScan(Scan):
    """The objects that changed between a position and the start of the scan, actor by actor in event order.

    An object is listed once, unless more than `seen_max` others come between two of its events. Once is enough, because
    reading the object now reflects all of those events.
    """

    def __init__(
        self,
        store: Store,
        name: str,
        key_prefix: bytes,
        records: bool,
        after: Clock,
        seen_max: int,
        ignored: IgnoredEvents | None = None,
    ) -> None:
        """`after` has actor ids.  Call it under the store's lock.  Raises TokenTooOld.

        `ignored` has local events to pass over. The scan removes the spans that it has passed.
        """
        super().__init__(store, name, key_prefix, records)
        bucket = store.buckets.get(name)
        self._end = {} if bucket is None else dict(bucket.clock)
        self._position = store.core.actors.to_indexes(store.buckets.expand(name, after))
        self._implied = self._markers_reached(store.buckets.retired(name).rows)
        self._check(self._end)
        # Events that this replica lacks are reported when they arrive, so the position must not claim them.
        self._position = {a: min(seq, self._end[a]) for a, seq in self._position.items() if a in self._end}
        self._actors = [a for a, seq in sorted(self._end.items(), reverse=True) if seq > self._position.get(a, 0)]
        self._order_markers(store.buckets.retired(name).rows)
        self._seen: set[bytes] = set()
        self._seen_max = seen_max
        self._seqs: list[int] = []  # of `found`
        self._window_end = 0
        self._bucket: Bucket | None = None  # for which `_memory` holds the entries of the current actor
        self._memory: list[Entries] | None = None  # None until a long range needs a copy of them
        self._use_table = True
        self.scanned = 0  # log entries read, apart from steps that met only system rows
        self._ignored = ignored
        self.has_ignored = False

    def _markers_reached(self, rows: Rows) -> Clock:
        """Return the entries of the unread markers whose listed events the position has. They hide no deletion.

        A marker is in the GC horizon. A member that joined after it would otherwise refuse every earlier position.
        """
        actors, reached = self._store.core.actors, Clock()
        behind = {actors.ids[actor] for actor, seq in self._end.items() if seq > self._position.get(actor, 0)}
        for marker in walk(behind, rows, only=behind):
            listed = actors.to_indexes(rows[marker]).items()
            if all(actor in reached or self._position.get(actor, 0) >= seq for actor, seq in listed):
                reached[actors.index[marker]] = self._end[actors.index[marker]]
        return reached

    def _order_markers(self, rows: Rows) -> None:
        """Scan each retirement's marker after the actors that it lists, because a position with it implies them."""
        ids = self._store.core.actors.ids
        markers = walk((ids[actor] for actor in self._actors), rows)
        rank = {actor: 2 * at for at, marker in reversed(list(enumerate(markers))) for actor in rows[marker]}
        rank |= {marker: 2 * at + 1 for at, marker in enumerate(markers)}
        self._actors.sort(key=lambda actor: -rank.get(ids[actor], 2 * len(markers)))

    @property
    def done(self) -> bool:
        return not self._actors

    def position(self) -> Clock:
        """Return the version vector, by actor id, of the events whose objects have been consumed."""
        return self._store.core.actors.to_ids(self._position)

    def end_at(self, until: Clock) -> None:
        """Leave out the events after a version vector, which has actor ids.  Call it before the first step."""
        ids = self._store.core.actors.ids
        self._end = {actor: min(seq, until.get(ids[actor], 0)) for actor, seq in self._end.items()}
        self._actors = [actor for actor in self._actors if self._end[actor] > self._position.get(actor, 0)]

    def unread(self) -> int:
        """Return the number of events between the position and the end."""
        return sum(self._end[actor] - self._position.get(actor, 0) for actor in self._actors)

    def _check(self, clock: Clock) -> None:
        position = self._position | self._implied if self._implied else self._position
        if not self._store.core.deletions.reaches(self.name, position, clock):
            raise TokenTooOld(
                f"This node no longer knows all deletions in bucket {self.name!r} since the token was taken.",
                hint="Use a consumer, which then starts from a snapshot, or raise feed_retention and feed_bytes_max.",
            )

    def fill(self) -> None:
        """See Scan.  Raises TokenTooOld when retention has overtaken the scan."""
        bucket, actor = self._store.core.named[self.name], self._actors[-1]
        self._check(bucket.clock)
        after, until = self._position.get(actor, 0), self._end[actor]
        if self._is_silent(bucket, actor, after):
            self._pass(until, after)
            return
        if (span := self._next_ignored(actor)) is not None:
            if span.first <= after + 1:
                self._pass_ignored(span, actor, after, min(until, span.last))
                return
            until = min(until, span.first - 1)
        sources = self._logged(bucket, actor, after, until)
        until = min((seqs[-1] for seqs, _ in sources if len(seqs) == WINDOW), default=until)
        deleted, passed, self._window_end = self._deleted(bucket, actor, after, until)
        sources.append(([entry.seq for entry in deleted], [entry.head for entry in deleted]))
        seqs, rowkeys = _merge(sources, self._window_end)
        self.scanned += passed
        if bucket.deadlines.used or deleted:
            seqs, rowkeys = self._with_expired(bucket, seqs, rowkeys)
        objects = self._new_objects(rowkeys)
        origin = Origin(actor, self._store.core.now_ms(), False)
        origins = {entry.head: Origin(actor, entry.ms, entry.exact) for entry in deleted}
        self._seqs = [seqs[at] for _, at in objects]
        self.found = [(head, rowkeys[at], origins.get(rowkeys[at], origin)) for head, at in objects]
        if rowkeys and max(rowkeys)[0]:
            self.scanned += len(rowkeys)
        self.advance(0)

    def _with_expired(self, bucket: Bucket, seqs: list[int], rowkeys: list[bytes]) -> Entries:
        """Put the rows that notices and revivals report in their place. The window ends early if those are many."""
        added = 0
        for at in [at for at in keys_named(rowkeys, {}) if rowkeys[at].startswith(RESERVED)]:
            at += added
            reported = rows_reported_by(bucket, rowkeys[at], lambda scope: scope.startswith(self._prefix))
            rowkeys[at:at], seqs[at:at] = reported, [seqs[at]] * len(reported)
            added += len(reported)
            if added > EXPIRED_MAX:
                self._window_end = seqs[at]
                return seqs[: at + len(reported)], rowkeys[: at + len(reported)]
        return seqs, rowkeys

    def _is_silent(self, bucket: Bucket, actor: int, after: int) -> bool:
        """A marker's events change no value. But a fold that was handed back is all that is left of lost increments."""
        marker = self._store.core.actors.ids[actor]
        if marker not in bucket.retired.rows:
            return False
        return actor in self._implied or not self._store.replay.hand_backs.may_lack_rows(self.name, marker, after)

    def _logged(self, bucket: Bucket, actor: int, after: int, until: int) -> list[Entries]:
        """Return the next entries from each part of the event log."""
        layers = [layer for layer in (bucket.frozen, bucket.active) if layer is not None]
        if bucket is not self._bucket:
            self._bucket, self._memory, self._use_table = bucket, None, True
        in_table = self._table_entries(bucket, actor, after, until)  # first, because it may set `_memory`
        if self._memory is None:
            if until - after <= WINDOW:  # the reader keeps up, or an ignored batch follows
                return [in_table, *(_in_order(layer.between(actor, after, until)) for layer in layers)]
            self._memory = [_layer_entries(layer, actor, after) for layer in layers]
        return [in_table, *(_slice(entries, after, until) for entries in self._memory)]

    def _next_ignored(self, actor: int) -> Span | None:
        """Return the next ignored span, if it is this actor's."""
        if self._ignored is None:
            return None
        actors = self._store.core.actors
        span = self._ignored.first_unpassed(lambda actor_id: self._position.get(actors.index.get(actor_id, -1), 0))
        return span if span is not None and span.actor == actors.ids[actor] else None

    def _pass_ignored(self, span: Span, actor: int, after: int, until: int) -> None:
        """Move past an ignored span, once the objects of its unread rows have been consumed."""
        self.has_ignored = True
        if rowkeys := span.unread_rows:
            objects = self._new_objects(rowkeys)
            origin = Origin(actor, self._store.core.now_ms(), False)
            self._seqs = [after + 1] * len(objects)
            self.found = [(head, rowkeys[at], origin) for head, at in objects]
        self._pass(until, after)

    def _new_objects(self, rowkeys: list[bytes]) -> list[tuple[bytes, int]]:
        """Return the head of each object under the prefix that was not listed yet, and the index of its first row."""
        if len(self._seen) >= self._seen_max:
            self._seen.clear()
        return changed_objects(self._store.core.named[self.name], rowkeys, self._prefix, self._records, self._seen)

    def _pass(self, until: int, after: int) -> None:
        """Move past the current actor's events without reading them."""
        self._window_end, self.scanned = until, self.scanned + until - after
        self.advance(0)

    def advance(self, count: int) -> None:
        del self.found[:count], self._seqs[:count]
        actor = self._actors[-1]
        seq = self._seqs[0] - 1 if self._seqs else self._window_end
        if seq:
            self._position[actor] = seq
        if seq == self._end[actor]:
            self._bucket, self._memory = None, None
            self._actors.pop()
            if not self._actors:
                self._seen.clear()

    def _deleted(self, bucket: Bucket, actor: int, after: int, until: int) -> tuple[list[Deletion], int, int]:
        """Return the next deletions of the prefix, the number of others, and the seq up to which that is all."""
        store = self._store
        try:
            pairs = store.core.deletions.read_encoded(store.core.reader(), self.name, actor, after, until, WINDOW)
            entries = entries_under(pairs, self._prefix)
            return entries, len(pairs) - len(entries), seq_of(pairs[-1][0]) if len(pairs) == WINDOW else until
        except StoreDamaged as error:
            store.counters["deletion_log_damaged"] += 1
            store.core.deletions.distrust(self.name, bucket.floor)
            raise TokenTooOld(f"The deletion log of bucket {self.name!r} is corrupt: {error.message}") from error

    def _table_entries(self, bucket: Bucket, actor: int, after: int, until: int) -> Entries:
        seqs: list[int] = []
        rowkeys: list[bytes] = []
        if not self._use_table or not bucket.table_dirty or bucket.table_clock.get(actor, 0) <= after:
            return seqs, rowkeys
        snapshot = self._store.core.reader()
        start, stop = LOG_KEY.pack(bucket.number, actor, after + 1), LOG_KEY.pack(bucket.number, actor, until + 1)
        try:
            pairs = seeker(snapshot, LOG)(start)
            while (odd := PrefixFilter.log_entries(pairs, stop, WINDOW, seqs, rowkeys)) is not None:
                row = decode_log(*odd)
                stored = snapshot.get(ROWS, row) if row is not None and len(row) == KEY_MAX else None  # has a long key
                rowkey = None if row is None else rowkey_of(row, stored or b"")
                if rowkey is None:
                    break
                seqs.append(LOG_KEY.unpack(odd[0])[2])
                rowkeys.append(rowkey)
            else:
                return seqs, rowkeys
        except lmdb.Error:
            pass
        # The event log is corrupt. Rebuild the entries from the dots in the rows.
        self._memory, self._use_table = [_row_entries(bucket, actor, after)], False
        return [], []


def _layer_entries(layer: Memtable, actor: int, after: int) -> Entries:
    """Copy the tail of an actor's event log in a memtable, including at least the entries beyond `after`."""
    if next(layer.beyond(actor, after), None) is None:  # also brings the log up to date and into order
        return [], []
    log = layer.log[actor]
    count = min(len(log), next(reversed(log)) - after)
    return list(islice(reversed(log), count))[::-1], list(islice(reversed(log.values()), count))[::-1]


def _in_order(events: dict[int, bytes]) -> Entries:
    seqs = sorted(events)
    return seqs, list(map(events.__getitem__, seqs))


def _row_entries(bucket: Bucket, actor: int, after: int) -> Entries:
    rows = bucket.all_rows()
    found = sorted((seq, key) for key, image in rows for a, seq in row_log_dots(image) if a == actor and seq > after)
    return [seq for seq, _ in found], [key for _, key in found]


def _slice(entries: Entries, after: int, until: int) -> Entries:
    seqs, rowkeys = entries
    first = bisect_right(seqs, after)
    last = min(first + WINDOW, bisect_right(seqs, until))
    return seqs[first:last], rowkeys[first:last]


def _merge(sources: list[Entries], until: int) -> Entries:
    """Merge the sources in order, up to a seq."""
    sources = [_slice(source, 0, until) for source in sources if source[0]]
    if len(sources) == 1:
        return sources[0]
    return _in_order(dict(chain.from_iterable(zip(*source, strict=True) for source in sources)))


class KeyScan(Scan):
    """All objects from a row key on, in key order.  Some may consist of tombstones."""

    def __init__(self, store: Store, name: str, key_prefix: bytes, records: bool, start: bytes) -> None:
        super().__init__(store, name, key_prefix, records)
        self.start: bytes | None = start  # row key at which the unconsumed objects begin; None if there are none
        self._next: bytes | None = start
        self.has_origins = True  # otherwise `found` has UNKNOWN_ORIGIN

    @property
    def done(self) -> bool:
        return self.start is None

    def fill(self) -> None:
        """See Scan.  Raises RowDamaged."""
        bucket, now = self._store.buckets.get(self.name), self._store.core.now_ms()
        start = max(self.start or b"", b"\1")  # system rows sort first
        rows, more = ([], None) if bucket is None else bucket.scan_page(self._prefix, start, WINDOW)
        objects = PrefixFilter.new_objects([key for key, _ in rows], self._prefix, self._records, set())
        if self.has_origins:
            self.found = [(head, rows[at][0], origin_of(rows[at][1], lambda _: 0, now)) for head, at in objects]
        else:
            self.found = [(head, head, UNKNOWN_ORIGIN) for head, _ in objects]
        self._next = None if more is None else after_object(objects[-1][0])
        self.advance(0)

    def advance(self, count: int) -> None:
        del self.found[:count]
        self.start = self.found[0][0] if self.found else self._next


def changed_objects(
    bucket: Bucket, rowkeys: list[bytes], key_prefix: bytes, records: bool, seen: set[bytes]
) -> list[tuple[bytes, int]]:
    """Like `PrefixFilter.new_objects`, but without the marks that only a hub reads."""
    objects = PrefixFilter.new_objects(rowkeys, key_prefix, records, seen)
    return objects if records else [each for each in objects if not is_deletion_mark(bucket.peek, each[0])]


def origin_of(image: bytes, known: Callable[[int], int], now_ms: int) -> Origin:
    """Return the origin of a row's state. Among several writers, prefer one with an event beyond `known(actor)`."""
    if row_kind(image) == LATEST:
        stamp, actor = row_latest(image)[:2]
        return Origin(actor, ms_of_stamp(stamp), True)
    dots = row_context(image)
    return Origin(next((actor for actor, seq in dots if seq > known(actor)), dots[-1][0]), now_ms, False)


def read_objects(
    store: Store, name: str, heads: Sequence[bytes], rows_max: int, bytes_max: int = READ_BYTES_MAX
) -> list[Object]:
    """Return the rows of each object in `heads`, in order, including tombstones but not what notices hide.

    Reads up to `rows_max` rows per object, and starts no further object once it has `bytes_max` bytes. The caller holds
    the store's lock. Raises RowDamaged.
    """
    bucket = store.buckets.get(name)
    if bucket is None:
        return [([], 0, True)] * len(heads)
    objects = _read_stored(store, bucket, heads, rows_max, bytes_max)
    if (deadlines := bucket.deadlines).used and deadlines.has_notices():
        for at, (rows, size, is_complete) in enumerate(objects):
            if deadlines.is_listed(heads[at]):
                objects[at] = EXPIRED, size, True
            else:
                objects[at] = deadlines.without_listed(heads[at], rows), size, is_complete
    return objects


def _read_stored(store: Store, bucket: Bucket, heads: Sequence[bytes], rows_max: int, bytes_max: int) -> list[Object]:
    if SINGLE_ROW.issuperset(map(itemgetter(-1), heads)) and any(
        layer is not None and not layer.loose.keys().isdisjoint(heads) for layer in (bucket.active, bucket.frozen)
    ):
        return _single_rows(bucket, heads, bytes_max)
    first, stop = min(heads), after_object(max(heads))
    layers = [layer for layer in (bucket.frozen, bucket.active) if layer and any(layer.keys(first, stop))]
    objects: list[Object] = [([], 0, not bucket.table_dirty)] * len(heads)
    if bucket.table_dirty and not bucket.damaged:
        with suppress(lmdb.Error):  # `scan_page` hits the same error below and raises StoreDamaged
            seek = seeker(store.core.reader(), ROWS)
            objects = PrefixFilter.table_objects(seek, prefix(bucket.number), heads, rows_max, bytes_max)
    if not layers and all(map(itemgetter(2), objects)):
        return objects
    total = 0
    for at, read in enumerate(objects):
        for layer in layers:
            read = _overlay(read, layer, heads[at], rows_max)
        if not read[2] and (summarized := _summarized(bucket, heads[at], rows_max)) is not None:
            read = summarized, size_of(summarized), True
        elif not read[2]:
            rows, more = bucket.scan_page(heads[at], b"", rows_max)
            read = rows, size_of(rows), more is None
        objects[at] = read
        total += read[1]
        if total >= bytes_max:
            return objects[: at + 1]
    return objects


def _single_rows(bucket: Bucket, heads: Sequence[bytes], bytes_max: int) -> list[Object]:
    """Read objects of one row by their keys. A range read would first have to sort the memtable."""
    objects: list[Object] = []
    for head in heads:
        active = bucket.active.rows_for(head)
        image = active[head] if head in active else bucket.below(head)
        size = 0 if image is None else len(head) + len(image)
        objects.append(([] if image is None else [(head, image)], size, True))
        if (bytes_max := bytes_max - size) <= 0:
            break
    return objects


def _summarized(bucket: Bucket, head: bytes, most: int) -> list[Row] | None:
    """Return the summarized rows of a large ledger, or of a record with one. Return None if they reach `most`."""
    if head[-1:] not in SUMMARIZED:
        return None
    rows = bucket.summarized(head, most)
    return rows if len(rows) < most else None


def _overlay(below: Object, layer: Memtable, head: bytes, most: int) -> Object:
    """Overlay a memtable's rows on an object. The result is incomplete if the memtable has more than `most`."""
    keys = list(islice(layer.keys(head, after_object(head)), most + 1)) if below[2] else []
    if not keys:
        return below
    if len(keys) > most:
        return [], 0, False
    pairs = list(zip(keys, map(layer.loose.__getitem__, keys), strict=True))
    if below[0]:
        pairs = sorted({**dict(below[0]), **dict(pairs)}.items())
    rows = [(key, image) for key, image in pairs if image is not None]
    return rows, size_of(rows), True


def size_of(rows: list[Row]) -> int:
    """Return the total bytes of the rows' keys and encodings."""
    return sum(map(len, chain.from_iterable(rows)))
