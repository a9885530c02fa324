"""What an edge node remembers about one bucket for a later replay.

The notes are rows of a hidden bucket, so they are written in WAL order with the data, and nothing lists, replicates or
backs them up. A note is a multi-value row. Its key is an actor's index and a hash of a row key, both in hex. Its value
is a list of entries of three u64, the first of which is a seq of that actor:

    a counter cell        (seq, p, n) of each state that was sent
    a restamped register  (seq of the restamp, actor index and seq of the original write)
    DELTAS                (target, gap, 1) of each delta: the notes have every state sent after `gap` up to `target`;
                          0 in place of the 1 if the notes are from 0.7.0, which lack the registers

A note of sent registers has REGISTERS and a number in place of the hash. Its value is the actor's last event that the
server had before the delta, followed by the hashes of the row keys.

The hidden bucket's GC horizon holds the acknowledged events of the actors that have had notes. Its dots mean nothing.
The store's lock guards all state.
"""

from __future__ import annotations

import struct
from collections.abc import Container, Iterable, Iterator

import xxhash

from crdtsync.clocks.vector import Clock, join, missing
from crdtsync.errors import RowDamaged
from crdtsync.kernels import row_payloads, values_set
from crdtsync.rows import values
from crdtsync.rows.txn import rows_below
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
REGISTERS = b"r"  # sorts after the hashes, so DELTAS is removed first and a partial removal shows
REMOVED_MAX = 5000  # notes removed at once; writers wait meanwhile
Entry = tuple[int, int, int]
hash_of = xxhash.xxh3_64_intdigest  # of a register's row key


class ReplayNotes:
    """The notes of one bucket. Actors are local indexes. Methods that write raise DiskFull and JournalFailed."""

    def __init__(self, core: Core, catalog: Catalog, bucket: str) -> None:
        self._core, self._catalog, self._name = core, catalog, PREFIX + bucket
        hidden = (held for held in core.numbered.values() if held.state == HIDDEN and held.name == self._name)
        self._held: Bucket | None = next(hidden, None)
        self.acknowledged: Clock = {} if self._held is None else dict(self._held.floor)  # saved with the next change
        self._noted: dict[int, set[int]] = {}  # the writing actor -> its registers that have a note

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
        self._put((at[0], _key(*at), b"".join(ENTRY.pack(*one) for one in entries)) for at, entries in notes.items())

    def add_registers(self, actor: int, base: int, rowkeys: list[bytes]) -> int:
        """Note the registers in a delta for a server that has the actor's events up to `base`. Count the new ones."""
        noted = self._noted.get(actor, set())
        if new := set(map(hash_of, rowkeys)) - noted:
            key = _head(actor) + REGISTERS + b"%x\0v" % self._last_seq(actor)
            self._put([(actor, key, struct.pack(f">{len(new) + 1}Q", base, *new))])
        if actor == self._core.own_actor:
            noted |= new
            self._noted = {actor: noted}
        return len(new)

    def sent_registers(self, actor: int, seen: int) -> set[int] | None:
        """Return the hashes of the registers that an actor's first `seen` events may have written; None if unknown."""
        is_complete = any(target >= seen and not gap and full for target, gap, full in self.get(actor, DELTAS))
        if self._held is None or not is_complete:
            return None
        try:
            notes = [values.load(row_payloads(row[1])[0]) for row in rows_below(self._held, _head(actor) + REGISTERS)]
        except RowDamaged:
            self.clear()
            return None
        lists = (struct.unpack(f">{len(note) // 8}Q", note) for note in notes)
        return {one for base, *hashes in lists if base < seen for one in hashes}

    def _put(self, notes: Iterable[tuple[int, bytes, bytes]]) -> None:
        rows: dict[bytes, bytes | None] = {}
        clock: Clock = {}
        for actor, key, packed in notes:
            clock[actor] = clock.get(actor, self._last_seq(actor)) + 1
            rows[key] = values_set(None, actor, clock[actor], values.encode(packed))
        if rows:
            self._write(rows, clock)

    def _last_seq(self, actor: int) -> int:
        return 0 if self._held is None else self._held.clock.get(actor, 0)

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
            self._held, self._noted = None, {}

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
