"""Single values by key: crdtsync registers, with and without watchers, and MessagePack values in LMDB."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

import lmdb
import msgspec

from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.embedded import Embedded
from crdtsync.devtools.bench.adapters.lmdb_raw import MAP_BYTES
from crdtsync.devtools.bench.timing import CHECKED_READS

WATCHERS = 1000
NOTIFY_TIMEOUT = 10.0  # s


class EmbeddedRegisters(Embedded):
    """A register for each key. Every call creates its handle."""

    title = "crdtsync, embedded, registers"

    def load(self, values: Mapping[str, str]) -> None:
        """Store the values and move them from the memtable to the table on disk."""
        self.writer(list(values.items()))()
        self.reopen()

    def writer(self, pairs: Sequence[tuple[str, str]]) -> Callable[[], None]:
        """Return a loop that sets a register for each (key, value)."""
        node = self.node

        def loop() -> None:
            for key, value in pairs:
                node.lwwregister(key).set(value)

        return loop

    def reader(self, keys: Sequence[str]) -> Callable[[], Iterable[object]]:
        """Return a loop that reads each key and returns the last values."""
        node = self.node

        def loop() -> Iterable[object]:
            last: deque[object] = deque(maxlen=CHECKED_READS)
            keep = last.append
            for key in keys:
                keep(node.lwwregister(key).value)
            return last

        return loop


class EmbeddedWatched(EmbeddedRegisters):
    """Registers with open watchers, each of a prefix that the workload does not write."""

    title = f"crdtsync, embedded, registers, {WATCHERS:,} watchers"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.watchers = {prefix: self.node.watch(prefix) for prefix in map("watched:{}:".format, range(WATCHERS))}

    def first_changes(self) -> tuple[list[str | None], list[str]]:
        """Write a key under each watched prefix. Return each watcher's first key, and the keys written."""
        written = [f"{prefix}probe" for prefix in self.watchers]
        self.put_all(written, "probe")
        changes = [watcher.next(NOTIFY_TIMEOUT) for watcher in self.watchers.values()]
        return [None if change is None else change.key for change in changes], written


class LmdbValues(Adapter):
    """py-lmdb and msgspec. Each read has its own transaction, so it sees the latest write, as a register's does."""

    title = "py-lmdb get and msgspec decode"
    semantics = "one machine, a transaction per read"
    durability = "survives kill -9 when a call returns (sync=False)"
    keeps = "process"
    package = "lmdb"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.environment = lmdb.open(str(directory / "lmdb"), map_size=MAP_BYTES, sync=False, max_spare_txns=1)

    def load(self, values: Mapping[str, str]) -> None:
        """Store the values."""
        with self.environment.begin(write=True) as txn:
            for key, value in values.items():
                txn.put(key.encode(), msgspec.msgpack.encode(value))

    def reader(self, keys: Sequence[str]) -> Callable[[], Iterable[object]]:
        """Return a loop that reads each key and returns the last values."""
        begin, decode = self.environment.begin, msgspec.msgpack.Decoder().decode
        encoded = {key: key.encode() for key in keys}
        raw_keys = [encoded[key] for key in keys]

        def loop() -> Iterable[object]:
            last: deque[object] = deque(maxlen=CHECKED_READS)
            keep = last.append
            for key in raw_keys:
                with begin() as txn:
                    keep(decode(txn.get(key)))  # type: ignore[arg-type]  # every key exists
            return last

        return loop

    def close(self) -> None:
        """Close the environment."""
        self.environment.close()
