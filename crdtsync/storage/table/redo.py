"""The redo run: the part of a checkpoint that is committed, but not yet applied to its databases.

A run is a list of steps, stored in the database `redo` and applied from the highest number down to 0. The meta key
`redo` counts the steps that remain. See "Row table" in docs/reference/store-format.md.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from heapq import merge
from operator import itemgetter
from typing import TypeVar

from crdtsync.errors import StoreDamaged
from crdtsync.kernels import NUMBER, entries_unpack, puts_unpack
from crdtsync.storage.table.encoding import META, decode_meta, encode_meta
from crdtsync.storage.table.kv import Changes, Pairs, Snapshot

REDO, REDO_COUNT = "redo", b"redo"  # the database, and the meta key
PIECE = 4080  # fills one LMDB page; a longer value needs adjacent free pages, and so rarely reuses any
Part = tuple[str, bytes, bytes]  # a database, and its deletes and puts from `entries_pack`
V = TypeVar("V", bound=bytes | None)


def add_step(changes: Changes, number: int, parts: list[Part]) -> None:
    """Store a step with a commit."""
    head = NUMBER.pack(number)
    data = encode_meta(head, parts)
    changes.put(REDO, [(head + NUMBER.pack(at // PIECE), data[at : at + PIECE]) for at in range(0, len(data), PIECE)])


def set_count(changes: Changes, count: int) -> None:
    """Store the number of remaining steps with a commit."""
    if count:
        changes.put(META, [(REDO_COUNT, encode_meta(REDO_COUNT, count))])
    else:
        changes.delete(META, [REDO_COUNT])


def count_steps(snapshot: Snapshot) -> int:
    """Return the number of remaining steps. Raises StoreDamaged."""
    return _count(snapshot.get(META, REDO_COUNT), any(snapshot.range(REDO, b"")))


def _count(value: bytes | None, has_pieces: bool) -> int:
    if value is None and has_pieces:
        raise StoreDamaged("The row table has steps of an unfinished checkpoint, but lacks their count.")
    return 0 if value is None else int(decode_meta(REDO_COUNT, value, "count of checkpoint steps"))


def read_step(snapshot: Snapshot, number: int) -> Changes:
    """Return the commit that applies a step and removes it from the run. Raises StoreDamaged."""
    pieces = list(snapshot.range(REDO, NUMBER.pack(number), NUMBER.pack(number + 1)))
    changes = _decode(number, pieces)
    changes.delete(REDO, [key for key, _ in pieces])
    set_count(changes, number)
    return changes


def _decode(number: int, pieces: Pairs) -> Changes:
    data = b"".join(value for _, value in pieces)
    parts: list[Part] = decode_meta(NUMBER.pack(number), data, f"step {number} of an unfinished checkpoint")
    changes = Changes()
    for database, deletes, puts in parts:
        entries_unpack(deletes, changes.deletes[database])
        entries_unpack(puts, changes.puts[database])
    return changes


class Pending:
    """The remaining steps in memory, for tools that read a table without changing it."""

    def __init__(self, count: bytes | None, pieces: Iterable[tuple[bytes, bytes]]) -> None:
        """Take the value of the meta key `redo` and the pairs of the database `redo`. Raises StoreDamaged."""
        steps: defaultdict[bytes, Pairs] = defaultdict(list)
        for key, value in pieces:
            steps[key[: NUMBER.size]].append((key, value))
        self.changed: defaultdict[str, dict[bytes, bytes | None]] = defaultdict(dict)  # None: deleted
        for number in reversed(range(_count(count, bool(steps)))):
            changes = _decode(number, steps[NUMBER.pack(number)])
            for database, puts in changes.puts.items():
                self.changed[database].update(dict.fromkeys(changes.deletes[database]))
                unpacked = puts_unpack(puts)
                self.changed[database].update(unpacked.pairs(0, len(unpacked)))
        self._keys = {database: sorted(changed) for database, changed in self.changed.items()}

    def over(
        self, database: str, pairs: Iterable[tuple[bytes, V]], start: bytes = b"", stop: bytes | None = None
    ) -> Iterator[tuple[bytes, V | bytes]]:
        """Yield a database's stored `pairs` with start <= key < stop as they will be after the last step."""
        changed, keys = self.changed[database], self._keys.get(database, [])
        within = range(bisect_left(keys, start), len(keys) if stop is None else bisect_left(keys, stop))
        puts = ((keys[at], value) for at in within if (value := changed[keys[at]]) is not None)
        return merge((pair for pair in pairs if pair[0] not in changed), puts, key=itemgetter(0))


def with_pending(snapshot: Snapshot) -> Snapshot:
    """Return a snapshot that shows the table after its last step, and owns `snapshot`. Raises StoreDamaged."""
    try:
        pending = Pending(snapshot.get(META, REDO_COUNT), snapshot.range(REDO, b""))
    except StoreDamaged:
        snapshot.close()
        raise
    return PendingSnapshot(snapshot, pending) if pending.changed else snapshot


class PendingSnapshot:
    """A snapshot with the remaining steps laid over it."""

    def __init__(self, snapshot: Snapshot, pending: Pending) -> None:
        self._snapshot, self._pending = snapshot, pending

    def get(self, database: str, key: bytes) -> bytes | None:
        changed = self._pending.changed[database]
        return changed[key] if key in changed else self._snapshot.get(database, key)

    def finder(self, database: str) -> Callable[[bytes], bytes | None]:
        return partial(self.get, database)

    def get_many(self, database: str, keys: list[bytes]) -> Pairs:
        return [(key, value) for key in keys if (value := self.get(database, key)) is not None]

    def range(self, database: str, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        return self._pending.over(database, self._snapshot.range(database, start, stop), start, stop)

    def close(self) -> None:
        self._snapshot.close()
