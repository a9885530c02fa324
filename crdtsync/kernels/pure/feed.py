"""Kernels of the change feed: which rows its listeners want, and the loops that run once for each row of a backlog."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from crdtsync.kernels.pure.row_codec import LATEST, decode
from crdtsync.kernels.pure.table import LOG_KEY, log_read, table_read

Pair = tuple[bytes, bytes]
Pairs = list[Pair]
PREFIX_MAX = 256  # a key and its NUL
KEY_MAX = 511  # LMDB's limit
LONG_KEY = 495  # physical keys of this length or more are not stored in the order of their row keys


class PrefixFilter:
    """A multiset of row key prefixes. No prefix matches a system row, not even the empty one.

    The compiled class takes the same time for any number of prefixes.
    """

    def __init__(self) -> None:
        self._counts: Counter[bytes] = Counter()
        self._lengths: Counter[int] = Counter()

    @property
    def prefixes(self) -> tuple[bytes, ...]:
        """The distinct prefixes, sorted."""
        return tuple(sorted(self._counts))

    def add(self, prefix: bytes) -> None:
        """Add a prefix once more. Raises ValueError if it is longer than PREFIX_MAX."""
        if len(prefix) > PREFIX_MAX:
            raise ValueError("prefix is too long")
        self._counts[prefix] += 1
        self._lengths[len(prefix)] += 1

    def remove(self, prefix: bytes) -> None:
        """Undo one `add`. Raises KeyError."""
        if prefix not in self._counts:
            raise KeyError(prefix)
        self._counts[prefix] -= 1
        if not self._counts[prefix]:
            del self._counts[prefix]
        self._lengths -= Counter([len(prefix)])

    def wants(self, rowkey: bytes) -> bool:
        """Return whether the row key starts with one of the prefixes."""
        return bool(self.matches([rowkey]))

    def matches(self, rowkeys: list[bytes]) -> dict[bytes, list[bytes]]:
        """Group the row keys, in order, by each prefix that they start with."""
        found: dict[bytes, list[bytes]] = {}
        for rowkey in rowkeys:
            if rowkey[:1] > b"\0":
                for length in self._lengths:
                    if length <= len(rowkey) and rowkey[:length] in self._counts:
                        found.setdefault(rowkey[:length], []).append(rowkey)
        return found

    @staticmethod
    def log_entries(
        pairs: Iterator[Pair], stop: bytes, most: int, seqs: list[int], rowkeys: list[bytes]
    ) -> Pair | None:
        """Append the seq and row key of the table's log entries, until the key `stop` or until there are `most` seqs.

        Stops early at an entry that is corrupt or points to a shortened key, and returns that entry.
        """
        while len(seqs) < most and (pair := next(pairs, None)) is not None and pair[0] < stop:
            if len(pair[0]) != LOG_KEY.size or not log_read([pair], KEY_MAX, rowkeys):
                return pair
            seqs.append(LOG_KEY.unpack(pair[0])[2])
        return None

    @staticmethod
    def new_objects(rowkeys: list[bytes], prefix: bytes, records: bool, seen: set[bytes]) -> list[tuple[bytes, int]]:
        """Return (object prefix, index of its first row key) for the objects under `prefix` not yet in `seen`.

        Adds them to `seen`. With `records`, a top-level map is one object. Raises ValueError for a malformed row key.
        """
        found = []
        for index, rowkey in enumerate(rowkeys):
            if rowkey[:1] > b"\0" and rowkey.startswith(prefix):
                at = rowkey.index(0) + 1
                while not records and rowkey[at : at + 1] == b"m":
                    at = rowkey.index(0, at + 1) + 1
                if at == len(rowkey):
                    raise ValueError("row key has no type")
                if rowkey[: at + 1] not in seen:
                    seen.add(rowkey[: at + 1])
                    found.append((rowkey[: at + 1], index))
        return found

    @staticmethod
    def table_objects(
        seek: Callable[[bytes], Iterator[Pair]], bucket: bytes, heads: Sequence[bytes], most: int, size: int
    ) -> list[tuple[Pairs, int, bool]]:
        """Read objects from the table as (rows, their bytes, True), until they total `size` bytes.

        `seek(key)` iterates over the table from a physical key on, and `bucket` is the prefix of those keys. An object
        with more than `most` rows or `size` bytes, a corrupt row or a long key is returned as ([], 0, False).
        """
        objects: list[tuple[Pairs, int, bool]] = []
        total = 0
        for head in heads:
            objects.append(_table_object(seek, bucket + head, most, size) or ([], 0, False))
            total += objects[-1][1]
            if total >= size:
                break
        return objects

    @staticmethod
    def flat_record(
        rows: Sequence[Pair], skip: int, rowkey: bytes, load: Callable[[bytes], Any], fields: list[str]
    ) -> tuple[dict[str, Any], int, int] | None:
        """Return (value, stamp, actor) of a map whose fields are all LWW registers, `rowkey` among them, or None.

        Stamp and actor are those of `newest_register`; `skip` is the length of the map's prefix. The compiled kernel
        keeps field names in `fields`, to share them with the next record.
        """
        record = {}
        for key, image in rows:
            row = decode(image)
            if row.kind != LATEST or key.find(0, skip) != len(key) - 2 or not key.endswith(b"\0l"):
                return None
            if row.latest.payload is not None:
                record[key[skip:-2].decode()] = load(row.latest.payload)
        newest = PrefixFilter.newest_register(rows, rowkey)
        return None if newest is None else (record, *newest)

    @staticmethod
    def newest_register(rows: Sequence[Pair], rowkey: bytes) -> tuple[int, int] | None:
        """Return (stamp, actor) of the newest register among the rows, or None if `rowkey` is not one of them."""
        registers = {key: row.latest for key, image in rows if (row := decode(image)).kind == LATEST}
        return max((latest.stamp, latest.actor) for latest in registers.values()) if rowkey in registers else None


def _table_object(
    seek: Callable[[bytes], Iterator[Pair]], key: bytes, most: int, size: int
) -> tuple[Pairs, int, bool] | None:
    if len(key) >= LONG_KEY:
        return None
    rows: Pairs = []
    taken = 0
    for pair in seek(key):
        if not pair[0].startswith(key):
            break
        if len(rows) == most or not table_read([pair], LONG_KEY, rows):
            return None
        taken += len(rows[-1][0]) + len(rows[-1][1])
        if taken > size:
            return None
    return rows, taken, True
