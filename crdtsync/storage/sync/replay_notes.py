"""What an edge node remembers about one bucket for a later replay.

The notes are rows of a hidden bucket, so they are written in WAL order with the data, and nothing lists, replicates or
backs them up. A note is a multi-value row. Its key is an actor's index and a hash of a row key, both in hex. Its value
is a list of entries of three u64, the first of which is a seq of that actor:

    a counter cell        (seq, p, n) of each state that was sent
    a restamped register  (seq of the restamp, actor index and seq of the original write)
    DELTAS                (target, gap, 0) of each delta: the notes have every state sent after `gap` up to `target`

The hidden bucket's GC horizon holds the acknowledged events of the actors that have had notes. Its dots mean nothing.
The store's lock guards all state.
"""

from __future__ import annotations

import struct
from collections.abc import Container, Iterator

import xxhash

from crdtsync.clocks.vector import Clock, join, missing
from crdtsync.errors import RowDamaged
from crdtsync.kernels import row_payloads, values_set
from crdtsync.rows import values
from crdtsync.storage.bucket import HIDDEN, Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.core import Core
from crdtsync.storage.table.encoding import flat
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.record_types import payload, payload_of

PREFIX = "~crdtsync-sent:"  # of the hidden bucket's name; the real bucket's name follows
ENTRY = struct.Struct(">QQQ")
ACTOR_DIGITS = 8
DELTAS = b""  # in place of a row key
REMOVED_MAX = 5000  # notes removed at once; writers wait meanwhile
Entry = tuple[int, int, int]


class ReplayNotes:
    """The notes of one bucket. Actors are local indexes. Methods that write raise DiskFull and JournalFailed."""

    def __init__(self, core: Core, catalog: Catalog, bucket: str) -> None:
        self._core, self._catalog, self._name = core, catalog, PREFIX + bucket
        hidden = (held for held in core.numbered.values() if held.state == HIDDEN and held.name == self._name)
        self._held: Bucket | None = next(hidden, None)
        self.acknowledged: Clock = {} if self._held is None else dict(self._held.floor)  # saved with the next change

    def get(self, actor: int, rowkey: bytes) -> list[Entry]:
        """Return the entries about a row, in ascending order. Corrupt notes are discarded: a replay reports the gap."""
        try:
            image = None if self._held is None else self._held.get(_key(actor, rowkey))
        except RowDamaged:
            self.clear()
            return []
        return [] if image is None else list(ENTRY.iter_unpack(values.load(row_payloads(image)[0])))

    def put(self, notes: dict[tuple[int, bytes], list[Entry]]) -> None:
        """Replace the entries of each (actor, row key), in one WAL record. The caller has read them with `get`."""
        rows: dict[bytes, bytes | None] = {}
        clock: Clock = {}
        for (actor, rowkey), entries in notes.items():
            clock[actor] = clock.get(actor, 0 if self._held is None else self._held.clock.get(actor, 0)) + 1
            packed = b"".join(ENTRY.pack(*entry) for entry in entries)
            rows[_key(actor, rowkey)] = values_set(None, actor, clock[actor], values.encode(packed))
        if rows:
            self._write(rows, clock)

    def last_seen(self, actor: int, rowkey: bytes, seen: int) -> Entry | None:
        """Return a cell's last state up to the actor's event `seen`, or None if the notes may lack it."""
        gap = next((gap for target, gap, _ in self.get(actor, DELTAS) if target == seen), seen - 1)
        return max((entry for entry in self.get(actor, rowkey) if gap < entry[0] <= seen), default=None)

    def actors(self) -> Iterator[int]:
        """Yield the actors that have notes."""
        if self._held is not None and self._held.damaged:
            self.clear()
        after = b""
        while self._held is not None and (first := self._held.scan(b"", after, 1, skip_damaged=True)):
            digits = first[0][0][:ACTOR_DIGITS]
            yield int(digits, 16)
            after = digits + b"\xff"

    def remove(self, actor: int) -> None:
        """Remove an actor's notes, or the first `REMOVED_MAX` of them."""
        if self._held is not None:
            rows = self._held.scan(_head(actor), b"", REMOVED_MAX, skip_damaged=True)
            self._write({key: None for key, _ in rows}, {})

    def clear(self) -> None:
        """Remove all notes."""
        if (held := self._held) is not None:
            self._core.wal.record(payload(record_types.STAGED, held.number, None, []), lambda: self._catalog.drop(held))
            self._held = None

    def _write(self, rows: dict[bytes, bytes | None], clock: Clock) -> None:
        core, keys, images = self._core, list(rows), list(rows.values())
        held = self._held = self._held or self._catalog.add(self._catalog.new(self._name, HIDDEN))
        before = [held.peek(key) for key in keys]
        floor = missing(held.floor, self.acknowledged)
        clock = join(clock, floor)
        data = payload_of(keys, images, record_types.JOIN, held.number, flat(clock), flat(floor), 0)

        def apply() -> None:
            held.install(keys, images, before)
            held.claim(clock)
            held.raise_floor(floor, 0)

        core.wal.record(data, apply)
        core.add_dirty(held, len(data), len(keys))


def is_notes(hidden: Bucket, buckets: Container[str]) -> bool:
    """Return whether a hidden bucket holds the notes of one of `buckets`."""
    return hidden.staged is None and hidden.name.startswith(PREFIX) and hidden.name[len(PREFIX) :] in buckets


def _head(actor: int) -> bytes:
    return b"%0*x" % (ACTOR_DIGITS, actor)


def _key(actor: int, rowkey: bytes) -> bytes:
    return _head(actor) + xxhash.xxh3_128_hexdigest(rowkey).encode() + b"\0v"
