"""What an edge node remembers about one bucket for a later replay.

The notes are rows of a hidden bucket, so they are written in WAL order with the data, and nothing lists, replicates or
backs them up. Each is a multi-value row about one row of the real bucket, under the dot of the event that it describes:

    key      the actor's index and a hash of the real row's key, both in hex
    value    entries of three u64, the first of which is a seq of that actor

For a counter cell the entries are the (seq, p, n) that were sent. For a restamped register the one entry is (seq of the
restamp, actor index and seq of the original write). The store's lock guards all state.
"""

from __future__ import annotations

import struct
from collections.abc import Container, Iterator

import xxhash

from crdtsync.clocks.vector import Clock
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
Entry = tuple[int, int, int]


class ReplayNotes:
    """The notes of one bucket. Actors are local indexes. Methods that write raise DiskFull and JournalFailed."""

    def __init__(self, core: Core, catalog: Catalog, bucket: str) -> None:
        self._core, self._catalog, self._name = core, catalog, PREFIX + bucket
        hidden = (held for held in core.numbered.values() if held.state == HIDDEN and held.name == self._name)
        self._held: Bucket | None = next(hidden, None)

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
            seq, packed = entries[-1][0], b"".join(ENTRY.pack(*entry) for entry in entries)
            rows[_key(actor, rowkey)] = values_set(None, actor, seq, values.encode(packed))
            clock[actor] = max(seq, clock.get(actor, 0))
        if rows:
            self._write(rows, clock)

    def actors(self) -> Iterator[int]:
        """Yield the actors that have notes."""
        after = b""
        while self._held is not None and (first := self._held.scan(b"", after, 1, skip_damaged=True)):
            digits = first[0][0][:ACTOR_DIGITS]
            yield int(digits, 16)
            after = digits + b"\xff"

    def remove(self, actors: list[int]) -> None:
        """Remove some of these actors' notes, as many as fit one time slice."""
        if self._held is None or self._held.damaged or set(self.actors()) <= set(actors):
            self.clear()
            return
        for actor in actors:
            rows = self._held.scan(_head(actor), b"", self._core.config.slice_rows, skip_damaged=True)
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
        data = payload_of([(keys, images)], record_types.JOIN, held.number, flat(clock), [], 0)

        def apply() -> None:
            held.install(keys, images, before)
            held.claim(clock)

        core.wal.record(data, apply)
        core.add_dirty(held, len(data), len(keys))


def is_notes(hidden: Bucket, buckets: Container[str]) -> bool:
    """Return whether a hidden bucket holds the notes of one of `buckets`."""
    return hidden.staged is None and hidden.name.startswith(PREFIX) and hidden.name[len(PREFIX) :] in buckets


def _head(actor: int) -> bytes:
    return b"%0*x" % (ACTOR_DIGITS, actor)


def _key(actor: int, rowkey: bytes) -> bytes:
    return _head(actor) + xxhash.xxh3_128_hexdigest(rowkey).encode() + b"\0v"
