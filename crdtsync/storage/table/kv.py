"""The ordered key-value interface that the row table needs from LMDB, and an in-memory implementation.

A map holds several named databases of ordered byte keys. It is read only through snapshots and changed only by atomic
commits, so a simulated map has to provide just those two guarantees.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator, MutableMapping
from functools import partial
from typing import NamedTuple, Protocol

from crdtsync.kernels import Entries, puts_unpack

Pairs = list[tuple[bytes, bytes]]
BLOCK = 32  # keys per block of a MemoryMap; a block splits at twice this size
READ_BYTES_MAX = 4 << 20  # a batched read stops after the row that reaches this many bytes


class Changes:
    """One commit: per database, keys to delete (applied first) and pairs to put, unordered. No key is put twice.

    A put to `rows` or `log` may be a packed entry, which stands for several: see native/packed_entries.pxi.
    """

    __slots__ = ("deletes", "puts")

    def __init__(self) -> None:
        self.deletes: defaultdict[str, Entries] = defaultdict(Entries)  # their values are empty
        self.puts: defaultdict[str, Entries] = defaultdict(Entries)

    def put(self, database: str, pairs: Pairs) -> None:
        """Add pairs to put."""
        self.puts[database].add(pairs)

    def delete(self, database: str, keys: list[bytes]) -> None:
        """Add keys to delete. They need not exist."""
        self.deletes[database].add_keys(keys)

    def clear(self) -> None:
        """Free all entries."""
        self.deletes.clear()
        self.puts.clear()

    def sort(self) -> None:
        """Sort the puts and deletes of each database. That is done only once, and without the GIL."""
        for entries in (*self.deletes.values(), *self.puts.values()):
            entries.sort()

    def entries(self) -> int:
        """Return the total number of puts and deletes."""
        return sum(map(len, self.puts.values())) + sum(map(len, self.deletes.values()))


class Paging(NamedTuple):
    """The sizes by which a large commit to a copy-on-write map is cut into steps. The defaults suit LMDB."""

    page: int = 4096  # bytes that a change to one key copies
    step_min: int = 8 << 20  # bytes of pages that one step copies; each step costs two syncs
    step_max: int = 16 << 20
    span: int = 1024  # adjacent puts or deletes that stay together
    probe: int = 16384  # bytes of the table that are read to estimate how far apart they are


class Snapshot(Protocol):
    """A consistent view that later commits do not affect. Used by one thread at a time."""

    def get(self, database: str, key: bytes) -> bytes | None: ...

    def finder(self, database: str) -> Callable[[bytes], bytes | None]:
        """Return a faster `get` for repeated lookups in one database. It raises the backend's own errors."""

    def get_many(self, database: str, keys: list[bytes]) -> Pairs:
        """Return the pairs for those of `keys` that exist, in the same order."""

    def range(self, database: str, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the pairs with start <= key < stop in key order. A `stop` of None means no upper bound."""

    def close(self) -> None: ...


class OrderedMap(Protocol):
    """Named databases (created by their first put) of byte keys up to 511 bytes."""

    @property
    def paging(self) -> Paging | None:
        """How to cut a large commit into steps, or None if that gains nothing."""

    def snapshot(self) -> Snapshot: ...

    def commit(self, changes: Changes) -> None:
        """Apply the changes atomically and durably. Raises DiskFull, TableFailed."""

    def reserve(self, size: int) -> None:
        """Prepare for a commit of about `size` bytes. Called while no snapshot is open."""

    def must_grow(self, size: int) -> bool:
        """Return whether `reserve` has to wait until no snapshot is open."""

    def maintain(self) -> None:
        """Do housekeeping. Call it about once a minute."""

    def has_excess_memory(self) -> bool:
        """Return whether a large commit has left memory that `trim_memory` can release."""

    def trim_memory(self) -> None:
        """Release that memory, unless a snapshot is open or a commit is in progress.

        Raises StoreDamaged if the map cannot be reopened. The next call of any method then tries again.
        """

    def used(self) -> int:
        """Return the bytes in use."""

    def close(self) -> None: ...


class Blocks(MutableMapping[bytes, bytes]):
    """A sorted mapping made of immutable blocks. Copies share the blocks, so a small change is cheap."""

    def __init__(self) -> None:
        self._firsts = [b""]  # the lower bound of each block's keys
        self._blocks: list[dict[bytes, bytes]] = [{}]  # each in key order

    def copy(self) -> Blocks:
        """Return a copy that can be changed independently."""
        copy = Blocks()
        copy._firsts, copy._blocks = list(self._firsts), list(self._blocks)
        return copy

    def change(self, changes: dict[bytes, bytes | None]) -> None:
        """Set the given keys. A value of None deletes the key."""
        keys, begin = sorted(changes), 0
        while begin < len(keys):
            at = bisect_right(self._firsts, keys[begin]) - 1
            end = bisect_left(keys, self._firsts[at + 1]) if at + 1 < len(self._firsts) else len(keys)
            held = {**self._blocks[at], **{key: changes[key] for key in keys[begin:end]}}
            self._replace(at, {key: value for key in sorted(held) if (value := held[key]) is not None})
            begin = end

    def _replace(self, at: int, block: dict[bytes, bytes]) -> None:
        """Replace block `at`, splitting the new block if it is too large and dropping it if it is empty."""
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
        """Return the value of a key, or None."""
        return self._blocks[bisect_right(self._firsts, key) - 1].get(key)

    def range(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs with start <= key < stop in key order. A `stop` of None means no upper bound."""
        for at in range(bisect_right(self._firsts, start) - 1, len(self._blocks)):
            if stop is not None and self._firsts[at] >= stop:
                return
            block = self._blocks[at]
            keys = list(block)
            end = len(keys) if stop is None else bisect_left(keys, stop)
            for key in keys[bisect_left(keys, start) : end]:
                yield key, block[key]

    def size(self) -> int:
        """Return the total bytes of keys and values."""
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
    """An in-memory OrderedMap.

    It needs no locks: data that a snapshot can see is never changed, and a commit takes effect with one final
    assignment. So a signal handler or a `__del__` may read during a commit, and KeyboardInterrupt may abort one.
    """

    paging: Paging | None = None

    def __init__(self) -> None:
        self._databases: dict[str, Blocks] = {}

    def database(self, name: str) -> Blocks:
        """Return the live content of a database. Tests change it in place to simulate corruption."""
        return self._databases.setdefault(name, Blocks())

    def snapshot(self) -> Snapshot:
        return MemorySnapshot(self._databases)

    def commit(self, changes: Changes) -> None:
        databases = dict(self._databases)
        for name in {**changes.deletes, **changes.puts}:
            gone, entries = changes.deletes.get(name, ()), changes.puts.get(name)
            changed: dict[bytes, bytes | None] = dict.fromkeys(gone)
            if entries is not None:
                unpacked = puts_unpack(entries)
                changed.update(unpacked.pairs(0, len(unpacked)))
            # Do not add to `_databases` here: `used` may be iterating over it.
            databases[name] = self._databases.get(name, Blocks()).copy()
            databases[name].change(changed)
        self._databases = databases

    def reserve(self, size: int) -> None:
        """Do nothing: memory needs no reservation."""

    def must_grow(self, size: int) -> bool:
        return False

    def maintain(self) -> None:
        """Do nothing."""

    def has_excess_memory(self) -> bool:
        return False

    def trim_memory(self) -> None:
        """Do nothing: commits leave no excess memory."""

    def used(self) -> int:
        return sum(held.size() for held in self._databases.values())

    def close(self) -> None:
        """Keep the content, so that a store can be reopened on this map."""


class MemorySnapshot:
    """The databases of a MemoryMap as of one commit."""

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
        """Do nothing: the snapshot holds no resources."""
