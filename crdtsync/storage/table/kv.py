"""The ordered-map seam: what the row table asks of LMDB, and a map that is only memory.

A map holds several named databases of ordered byte keys.  It is read through snapshots and changed by whole commits,
nothing in between; a simulated map only has to keep these two promises.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator, MutableMapping
from functools import partial
from typing import Protocol

from crdtsync.kernels import Entries

Pairs = list[tuple[bytes, bytes]]
BLOCK = 32  # keys that MemoryMap keeps in a block, up to twice as many
BYTES_AT_ONCE = 4 << 20  # of rows that are read at once, but for the last one, however few they are


class Changes:
    """One commit: per database keys to delete, which go first, and pairs to put, in any order; no key is put twice."""

    __slots__ = ("deletes", "puts")

    def __init__(self) -> None:
        self.deletes: defaultdict[str, Entries] = defaultdict(Entries)  # their values are empty
        self.puts: defaultdict[str, Entries] = defaultdict(Entries)

    def put(self, database: str, pairs: Pairs) -> None:
        """Add pairs."""
        self.puts[database].add(pairs)

    def delete(self, database: str, keys: list[bytes]) -> None:
        """Add keys to delete; absent ones are fine."""
        self.deletes[database].add_keys(keys)

    def entries(self) -> int:
        """How many there are."""
        return sum(map(len, self.puts.values())) + sum(map(len, self.deletes.values()))


class Snapshot(Protocol):
    """One state, unmoved by later commits.  Used by one thread at a time."""

    def get(self, database: str, key: bytes) -> bytes | None: ...

    def finder(self, database: str) -> Callable[[bytes], bytes | None]:
        """`get` in one database, for who asks again and again; errors are those of the map below."""

    def get_many(self, database: str, keys: list[bytes]) -> Pairs:
        """The pairs that there are of some keys, in the order of these."""

    def range(self, database: str, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Pairs with start <= key < stop in key order; None: to the end."""

    def close(self) -> None: ...


class OrderedMap(Protocol):
    """Named databases (created by their first put) of byte keys up to 511 bytes."""

    def snapshot(self) -> Snapshot: ...

    def commit(self, changes: Changes) -> None:
        """All of it or nothing, durable on return.  Raises DiskFull, TableFailed."""

    def reserve(self, size: int) -> None:
        """Make ready for a commit of about `size` bytes.  Called while no snapshot is open."""

    def must_grow(self, size: int) -> bool:
        """Whether `reserve` has to wait until no snapshot is open."""

    def maintain(self) -> None:
        """Housekeeping, to be called about once a minute."""

    def swollen(self) -> bool:
        """Whether a large commit has left memory that `slim` gives back."""

    def slim(self) -> None:
        """Give it back, unless a snapshot is open or a commit under way.

        Raises StoreDamaged when the map cannot be opened again; then whatever is called next tries it.
        """

    def used(self) -> int:
        """Bytes in use."""

    def close(self) -> None: ...


class Blocks(MutableMapping[bytes, bytes]):
    """Pairs in key order, in blocks that are never changed: copies share them, and a small change is little work."""

    def __init__(self) -> None:
        self._firsts = [b""]  # of each block the least key that it may hold
        self._blocks: list[dict[bytes, bytes]] = [{}]  # in key order each

    def copy(self) -> Blocks:
        """The same pairs, to be changed apart from these."""
        copy = Blocks()
        copy._firsts, copy._blocks = list(self._firsts), list(self._blocks)
        return copy

    def change(self, changes: dict[bytes, bytes | None]) -> None:
        """Give keys their values; None takes a key out."""
        keys, begin = sorted(changes), 0
        while begin < len(keys):
            at = bisect_right(self._firsts, keys[begin]) - 1
            end = bisect_left(keys, self._firsts[at + 1]) if at + 1 < len(self._firsts) else len(keys)
            held = {**self._blocks[at], **{key: changes[key] for key in keys[begin:end]}}
            self._replace(at, {key: value for key in sorted(held) if (value := held[key]) is not None})
            begin = end

    def _replace(self, at: int, block: dict[bytes, bytes]) -> None:
        """Put a block, which may be too large, or empty, into the place of another."""
        if at and not block:
            del self._firsts[at], self._blocks[at]
        elif len(block) <= 2 * BLOCK:
            self._blocks[at] = block
        else:
            keys = list(block)
            parts = [keys[begin : begin + BLOCK] for begin in range(0, len(keys), BLOCK)]
            self._firsts[at : at + 1] = [self._firsts[at], *(part[0] for part in parts[1:])]
            self._blocks[at : at + 1] = [{key: block[key] for key in part} for part in parts]

    def find(self, key: bytes) -> bytes | None:
        """The value of a key, if there is one."""
        return self._blocks[bisect_right(self._firsts, key) - 1].get(key)

    def range(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Pairs with start <= key < stop in key order; None: to the end."""
        for at in range(bisect_right(self._firsts, start) - 1, len(self._blocks)):
            if stop is not None and self._firsts[at] >= stop:
                return
            block = self._blocks[at]
            keys = list(block)
            end = len(keys) if stop is None else bisect_left(keys, stop)
            for key in keys[bisect_left(keys, start) : end]:
                yield key, block[key]

    def size(self) -> int:
        """Bytes of all keys and values."""
        return sum(len(key) + len(value) for block in self._blocks for key, value in block.items())

    def __getitem__(self, key: bytes) -> bytes:
        value = self.find(key)
        if value is None:
            raise KeyError(key)
        return value

    def __setitem__(self, key: bytes, value: bytes) -> None:
        self.change({key: value})

    def __delitem__(self, key: bytes) -> None:
        self.change({key: None})

    def __iter__(self) -> Iterator[bytes]:
        return (key for key, _ in self.range(b"", None))

    def __len__(self) -> int:
        return sum(map(len, self._blocks))


class MemoryMap:
    """An ordered map in memory.

    Nobody waits for anybody: what a snapshot has is never changed, and a commit counts with its last assignment.  The
    handler of a signal, or a `__del__`, may read in the middle of a commit, and ^C may end one.
    """

    def __init__(self) -> None:
        self._databases: dict[str, Blocks] = {}

    def database(self, name: str) -> Blocks:
        """The live content of one database; who simulates damage changes it in place."""
        return self._databases.setdefault(name, Blocks())

    def snapshot(self) -> Snapshot:
        return MemorySnapshot(self._databases)

    def commit(self, changes: Changes) -> None:
        databases = dict(self._databases)
        for name in {**changes.deletes, **changes.puts}:
            gone, entries = changes.deletes.get(name, ()), changes.puts.get(name)
            changed: dict[bytes, bytes | None] = dict.fromkeys(gone)
            if entries is not None:
                changed.update(entries.pairs(0, len(entries)))
            databases[name] = self._databases.get(name, Blocks()).copy()  # no new one: `used` may go through them
            databases[name].change(changed)
        self._databases = databases

    def reserve(self, size: int) -> None:
        """Memory needs no notice."""

    def must_grow(self, size: int) -> bool:
        return False

    def maintain(self) -> None:
        """Memory needs none."""

    def swollen(self) -> bool:
        return False

    def slim(self) -> None:
        """Commits leave nothing."""

    def used(self) -> int:
        return sum(held.size() for held in self._databases.values())

    def close(self) -> None:
        """The content stays: a store that is opened on it again finds it."""


class MemorySnapshot:
    """The databases as one commit has left them."""

    def __init__(self, databases: dict[str, Blocks]) -> None:
        self._databases = databases

    def get(self, database: str, key: bytes) -> bytes | None:
        held = self._databases.get(database)
        return None if held is None else held.find(key)

    def finder(self, database: str) -> Callable[[bytes], bytes | None]:
        return partial(self.get, database)

    def get_many(self, database: str, keys: list[bytes]) -> Pairs:
        found = [(key, self.get(database, key)) for key in keys]
        return [(key, value) for key, value in found if value is not None]

    def range(self, database: str, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        held = self._databases.get(database)
        return iter(()) if held is None else held.range(start, stop)

    def close(self) -> None:
        """Nothing was held back for it."""
