"""The change log: every change of a record, with old and new values, source, time and transaction.

A page of changes is one compressed row, written in the same batch as the records.  Each run of a hub on a node appends
to a *segment* of its own for each entity, so a failover or a restored node overwrites nothing.  A segment numbers its
changes from 0, and a page's key ends with the number of its first change.  A reader therefore knows the key of the next
page, and notices if retention has removed it.  A new segment sorts after all that its node has seen, whatever the
clocks say, so reading one segment after the other gives the changes of each record in order.
"""

from __future__ import annotations

import heapq
import itertools
import math
import re
from collections.abc import Collection, Container, Iterable, Iterator, Sequence
from functools import cache, partial
from typing import Any, Literal, NamedTuple

import zstandard
from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import grouped, packed_to_fit
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import Time
from crdtsync.hub.store.logs.boundaries import Stamp
from crdtsync.hub.store.state import ROW_BYTES_MAX, State

ROW_OVERHEAD = 200  # bytes that the store needs for a row beside its value, roughly
LATEST_PAGES = 100  # that a status reads, to tell since when a backlog waits
COMPRESSION_LEVEL = 1
PAGE_BYTES_MAX = ROW_BYTES_MAX * 9 // 10  # so many bytes of changes fit into a row, even if they cannot be compressed
STARTS = state.ROOT + "changes-from/"  # + entity: changes that were committed up to this time may be missing
RENAMED = state.ROOT + "changes-renamed/"  # + entity: an id that changes whenever a record gets a new key
CHANGE_ID = re.compile(r"([0-9a-f]{6})-([0-9]{1,14})")  # a digest of its segment, and its number there

# A record that gets a new key has a `rename` under that, and a `vacate` under the old key unless another record has
# taken it.  `withdraw` and `restore`: its row has left or re-entered a flow's filter.  These four change no field.
ChangeKind = Literal["create", "update", "delete", "erase", "rename", "vacate", "withdraw", "restore"]


class ChangedRecord(Struct, array_like=True, gc=False):
    """The start of a `Change`, which is all that a delivery needs."""

    key: str
    version: int  # of the record after the change
    kind: ChangeKind


class Movement(Struct, array_like=True, gc=False):
    """How a change has moved a ledger.  The published levels do not show that, since they stop at the field's `min`."""

    field: str
    amount: int
    counted_at: float  # the time of the ledger's latest count
    is_count: bool = False
    reverses: str = ""  # the id of the change that it undoes


class Change(ChangedRecord, gc=False, omit_defaults=True):
    """What one system changed in one record.  It is stored as a list of its fields, so only append."""

    time: Time  # in the source
    system: str
    transaction: str  # empty if the system has none
    correlation: str
    # The changed fields, with personal data sealed.  None: they were erased, too large, or logged at format 1.
    old: dict[str, Any] | None
    new: dict[str, Any] | None
    movement: Movement | None = None  # such a change has no other field
    other_key: str = ""  # of a rename the old key, and of a `vacate` the new one
    other_version: int = 0  # of a rename, the record's last under the old key
    values: dict[str, Any] | None = None  # of a rename, all that the record has
    was_withdrawn: bool = False  # the record, just before this change
    other_transactions: list[tuple[str, str]] = []  # (system, transaction) of the further edits that it includes
    displaces: bool = False  # of a rename: another record still had the key, and was parked


class Entry(NamedTuple):
    """A change with its place in the log."""

    id: str
    entity: str
    committed: float
    change: Change


class Span(NamedTuple):
    """The versions that a record has had under one key."""

    key: str
    first: int = 0
    last: float = math.inf

    def covers(self, change: Change) -> bool:
        return change.key == self.key and self.first <= change.version <= self.last


class PackedChange(Struct, gc=False):
    """A `Change` from the compiled routines, which pack it at once."""

    key: str
    packed: bytes


class PackedCreation(PackedChange, gc=False):
    """One by which a backfill has created its record.  It has all the values."""


class LogPage(Struct, array_like=True):
    committed: float
    count: int
    offset: int  # the size of the segment before this page
    compressed: bytes  # a list of `Change`
    stamp: Stamp = Stamp()
    is_backfill: bool = False  # all its changes are `PackedCreation`s

    def packed_changes(self) -> bytes:
        return zstandard.decompress(self.compressed)

    def changes(self) -> list[Change]:
        return _decode_changes(self.packed_changes())

    def changes_of(self, keys: Container[str], start: int = 0) -> list[Change]:
        """Those of some records, from a place in the page on."""
        packed = self.packed_changes()
        places = [place for place, each in enumerate(_decode_changed_records(packed)) if each.key in keys]
        changes = _decode_changes(packed) if places else []
        return [changes[place] for place in places if place >= start]

    def changed_records(self) -> list[ChangedRecord]:
        return _decode_changed_records(self.packed_changes())


class SegmentEnd(Struct, array_like=True):
    """Counts all that was ever appended to a segment."""

    count: int = 0
    size: int = 0


_decode_change = codec.decoder(Change)
_decode_changes = codec.decoder(list[Change])
_decode_changed_records = codec.decoder(list[ChangedRecord])
_decode_page = codec.decoder(LogPage)
_decode_end = codec.decoder(SegmentEnd)


def ends_prefix(entity: str) -> str:
    """Return the prefix of the rows that hold the ends of an entity's segments, and change with every append."""
    return f"{state.SEGMENTS}{entity}/"


def _page_key(entity: str, segment: str, number: int) -> str:
    return f"{state.CHANGES}{entity}/{segment}/{number:012x}"


def _segment_tag(entity: str, segment: str) -> str:
    return state.short_digest(f"{entity}/{segment}")[:6]


def change_id(entity: str, segment: str, number: int) -> str:
    return f"{_segment_tag(entity, segment)}-{number}"


def _entries(key: str, page: LogPage, changes: list[Change]) -> Iterator[Entry]:
    """`key` is that of the page's row."""
    entity, segment, first = key.removeprefix(state.CHANGES).split("/")
    tag = _segment_tag(entity, segment)
    for number, change in enumerate(changes, int(first, 16)):
        yield Entry(f"{tag}-{number}", entity, page.committed, change)


def _erased(change: Change) -> Change:
    return replace(change, old=None, new=None, movement=None, values=None)


def _compress(changes: Sequence[bytes]) -> bytes:
    return zstandard.compress(codec.pack_list(changes), COMPRESSION_LEVEL)


def _without_values(change: bytes) -> bytes:
    return codec.pack(_erased(_decode_change(change)))


class ChangeLog:
    """Reading works on a node and through a client.  Append and erase only under the pipeline's lock."""

    def __init__(self, store: State) -> None:
        self._store, self._bucket = store, store.bucket
        self._own_segments: dict[str, str] = {}  # by entity

    # -- reading

    def ends(self, entity: str) -> dict[str, SegmentEnd]:
        """By segment, oldest first."""
        prefix = ends_prefix(entity)
        return {item.key[len(prefix) :]: _decode_end(item.value) for item in self._bucket.items(prefix)}

    def page(self, entity: str, segment: str, number: int) -> LogPage | None:
        """The page that starts with a segment's change of this number, unless it was removed."""
        return self._store.rows.load(_page_key(entity, segment, number), _decode_page)

    def keys_since(self, entity: str, ends: dict[str, SegmentEnd]) -> set[str] | None:
        """Return the keys of the records that have changed since the log had those `ends`, or None if it lacks some."""
        keys: set[str] = set()
        for segment, end in self.ends(entity).items():
            number = ends.get(segment, SegmentEnd()).count
            while number < end.count:
                if (page := self.page(entity, segment, number)) is None:
                    return None
                keys.update(each.key for each in page.changed_records())
                number += page.count
        return keys

    def first_since(self, entity: str, segment: str, committed: float = 0) -> int | None:
        """The number of the first change that a segment still has from this commit time on."""
        keys = (key for key, page in self._pages(entity, segment) if page.committed >= committed)
        return next((int(key.rpartition("/")[2], 16) for key in keys), None)

    def first_commit_after(self, entity: str, time: float) -> float | None:
        """Return the time of the entity's first commit after `time`, or None if its latest pages do not show one."""
        times = []
        for segment in self.ends(entity):
            items = self._bucket.items(f"{state.CHANGES}{entity}/{segment}/", reverse=True)
            commits = (_decode_page(item.value).committed for item in itertools.islice(items, LATEST_PAGES))
            times += list(itertools.takewhile(lambda committed: committed > time, commits))
        return min(times) if 0 < len(times) < LATEST_PAGES and self.start(entity) <= time else None

    def is_quiet_since(self, entity: str, time: float) -> bool:
        """Return whether the log shows that the entity has had no commit after `time`."""
        latest = (self._bucket.items(f"{state.CHANGES}{entity}/{each}/", reverse=True) for each in self.ends(entity))
        pages = (_decode_page(item.value) for items in latest for item in itertools.islice(items, 1))
        return self.start(entity) <= time and all(page.committed <= time for page in pages)

    def changes(self, entity: str) -> Iterator[Change]:
        """All that the log has of an entity, in the order of their commits."""
        return (entry.change for entry in self.entries(entity))

    def entries(self, entity: str, *, since: float = 0, mentioning: Collection[str] = ()) -> Iterator[Entry]:
        """In the order of their commits, from the commit time `since` on.

        With `mentioning`, pages in which none of these texts occurs, as a key or otherwise, are left out.  The caller
        may add to them meanwhile.
        """
        segments = [self._pages(entity, segment) for segment in self.ends(entity)]
        for key, page in heapq.merge(*segments, key=lambda each: each[1].committed):
            if page.committed >= since:
                packed = page.packed_changes()
                if not mentioning or any(codec.pack(text) in packed for text in mentioning):  # quicker than decoding
                    yield from _entries(key, page, _decode_changes(packed))

    def entry(self, id: str) -> Entry | None:
        """The change with this id, unless there is none or it was removed."""
        if (parts := CHANGE_ID.fullmatch(id)) is None:
            return None
        for entity, segment, _ in self.segments():
            if _segment_tag(entity, segment) == parts[1]:
                last = _page_key(entity, segment, int(parts[2]))
                keys = self._bucket.keys(f"{state.CHANGES}{entity}/{segment}/")
                key = max(itertools.takewhile(last.__ge__, keys), default=None)
                if key is not None and (page := self._store.rows.load(key, _decode_page)):
                    return next((entry for entry in _entries(key, page, page.changes()) if entry.id == id), None)
        return None

    @property
    def has_renames(self) -> bool:
        """Whether a record of any entity has ever got a new key."""
        return next(self._bucket.keys(RENAMED), None) is not None

    def renames(self, entity: str) -> str:
        """An id that changes whenever a record gets a new key; empty if none ever has."""
        return str(self._store.rows.get(RENAMED + entity, ""))

    def spans(self, entity: str, key: str) -> list[Span]:
        """The keys of the record that has this one, or had it last, back through its renames."""
        spans = [Span(key)]
        turns = cache(partial(self._turns, entity))
        while self.renames(entity):
            span = spans[-1]
            earlier = [change for change in turns(span.key) if change.version <= span.last]
            if len(spans) == 1 and earlier and earlier[-1].kind == "vacate":
                earlier.pop()  # the record that has left is the one in question
            turn = next((change for change in reversed(earlier) if change.kind in ("rename", "vacate")), None)
            if turn is not None:
                spans[-1] = span._replace(first=turn.version + (turn.kind == "vacate"))
            if turn is None or turn.kind == "vacate":
                break
            spans.append(Span(turn.other_key, last=turn.other_version))
        return spans

    def _turns(self, entity: str, key: str) -> list[Change]:
        """The changes by which a record has come to a key or has left it."""
        changes = (entry.change for entry in self.entries(entity, mentioning=[key]))
        return [change for change in changes if change.key == key and change.kind in ("create", "rename", "vacate")]

    def start(self, entity: str) -> float:
        """The commit time after which the log has every change of an entity; 0 if it has never lost one."""
        return float(self._store.rows.get(STARTS + entity, 0))

    def _pages(self, entity: str, segment: str) -> Iterator[tuple[str, LogPage]]:
        """With the keys of their rows."""
        for item in self._bucket.items(f"{state.CHANGES}{entity}/{segment}/"):
            yield item.key, _decode_page(item.value)

    # -- writing

    def rows_to_append(self, entity: str, changes: Sequence[Change | PackedChange], stamp: Stamp) -> dict[str, bytes]:
        """The rows that add these changes.  Write them in one batch with the records, before the next call."""
        kinds = set(map(type, changes))
        packed = [codec.pack(change) if isinstance(change, Change) else change.packed for change in changes]
        pages = []
        for some, compressed in packed_to_fit(packed, _compress, ROW_BYTES_MAX):
            if len(compressed) > ROW_BYTES_MAX:  # a single change
                compressed = _compress([_without_values(some[0])])
            pages.append((len(some), compressed))
        rows = self._rows_of_pages(entity, pages, stamp, is_backfill=kinds == {PackedCreation})
        if Change in kinds and any(type(each) is Change and each.kind == "rename" for each in changes):
            rows[RENAMED + entity] = codec.pack(self._store.clock.unique_id())
        return rows

    def rows_of_creations(self, entity: str, count: int, packed: bytes, stamp: Stamp) -> dict[str, bytes]:
        """`rows_to_append` for a packed list of so many `PackedCreation`s, which has at most `PAGE_BYTES_MAX`."""
        pages = [(count, zstandard.compress(packed, COMPRESSION_LEVEL))]
        return self._rows_of_pages(entity, pages, stamp, is_backfill=True)

    def _rows_of_pages(
        self, entity: str, pages: list[tuple[int, bytes]], stamp: Stamp, *, is_backfill: bool
    ) -> dict[str, bytes]:
        """Each page is the number of its changes, and their compressed list."""
        segment = self._own_segments.get(entity, "")
        stored = self._bucket.lwwregister(ends_prefix(entity) + segment).value if segment else None
        if stored is None:  # the first changes of this run, or retention has removed the whole segment
            segment = self._own_segments[entity] = self._new_segment(entity)
        end, rows = SegmentEnd() if stored is None else _decode_end(stored), {}
        for count, compressed in pages:
            page = LogPage(self._store.clock.time(), count, end.size, compressed, stamp, is_backfill)
            rows[_page_key(entity, segment, end.count)] = codec.pack(page)
            end = SegmentEnd(end.count + count, end.size + len(compressed) + ROW_OVERHEAD)
        rows[ends_prefix(entity) + segment] = codec.pack(end)
        return rows

    def _new_segment(self, entity: str) -> str:
        id = self._store.clock.unique_id()
        if (last := max(self.ends(entity), default="").partition("-")[0]) >= id:  # another clock was ahead
            id = f"{int(last, 16) + 1:0{len(last)}x}"
        return id + self._node_suffix()

    def is_own(self, segment: str) -> bool:
        """Whether this node has written it."""
        return segment.endswith(self._node_suffix())

    def _node_suffix(self) -> str:
        return f"-{state.short_digest(self._store.node.name)[:8]}"

    def leave_overtaken_segments(self) -> None:
        """Append no more to a segment after which another node has begun one.  It needs no lock."""
        for entity, segment in list(self._own_segments.items()):
            if max(self.ends(entity), default="") > segment:
                self._own_segments[entity] = ""

    def erase(self, entity: str, key: str) -> set[str]:
        """Remove the values from all changes under a key, and its record's under former keys.  Returns the keys."""
        spans = [Span(key), *self.spans(entity, key)]
        self._erase(entity, spans)
        return {span.key for span in spans}

    def erase_all(self, entity: str, keys: Iterable[str]) -> None:
        """Like `erase` for several records, in one pass over the log."""
        self._erase(entity, [span for key in keys for span in (Span(key), *self.spans(entity, key))])

    def _erase(self, entity: str, spans: list[Span]) -> None:
        keys = grouped(spans, lambda span: span.key)
        for item in self._bucket.items(f"{state.CHANGES}{entity}/"):
            page = _decode_page(item.value)
            packed = page.packed_changes()
            if not any(codec.pack(each) in packed for each in keys):  # much quicker than decoding the page
                continue
            changes = page.changes()
            kept = [_erased(one) if any(span.covers(one) for span in keys.get(one.key, ())) else one for one in changes]
            if kept != changes:
                self._store.rows.put(item.key, replace(page, compressed=_compress(list(map(codec.pack, kept)))))

    # -- retention

    def segments(self) -> list[tuple[str, str, SegmentEnd]]:
        """(entity, segment, its end) of all entities, also of those that are no longer in the hub file."""
        found = []
        for item in self._bucket.items(state.SEGMENTS):
            entity, _, segment = item.key.removeprefix(state.SEGMENTS).partition("/")
            found.append((entity, segment, _decode_end(item.value)))
        return found

    def expired(self, before: float, bytes_max: int, kept_from: float = math.inf) -> Iterator[str]:
        """The keys of the oldest pages: all that were committed before a time, and as many more as exceed a size.

        Those that were committed from `kept_from` on stay in any case.
        """
        size, segments = 0, []
        for entity, segment, end in self.segments():
            if (oldest := next(self._pages(entity, segment), None)) is not None:
                size += end.size - oldest[1].offset
                segments.append(self._pages(entity, segment))
        for key, page in heapq.merge(*segments, key=lambda each: each[1].committed):
            if page.committed >= kept_from or (page.committed >= before and size <= bytes_max):
                return
            size -= len(page.compressed) + ROW_OVERHEAD
            yield key

    def remove(self, keys: list[str]) -> None:
        """Remove pages that have expired, and note how far back the log reaches without them."""
        last_pages = {key.removeprefix(state.CHANGES).partition("/")[0]: key for key in keys}
        for entity, key in last_pages.items():
            if page := self._store.rows.load(key, _decode_page):
                self._store.rows.put(STARTS + entity, max(self.start(entity), page.committed))
        self._store.rows.delete_all(keys)

    def start_from_now(self, entities: Iterable[str]) -> None:
        """Note that earlier changes are missing, as are those from before the state had format 2."""
        for entity in entities:
            self._store.rows.put(STARTS + entity, self._store.clock.time())

    def drop_if_empty(self, entity: str, segment: str, end: SegmentEnd) -> None:
        """Forget a segment whose pages are all removed, if it still ends where its readers are."""
        key, pages = ends_prefix(entity) + segment, self._bucket.keys(f"{state.CHANGES}{entity}/{segment}/")
        if self._bucket.lwwregister(key).value == codec.pack(end) and next(pages, None) is None:
            self._store.rows.delete(key)
