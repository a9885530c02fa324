"""Lists the objects in a range of keys, forwards or backwards, one slice of rows for each hold of the store lock.

A range is two row keys, neither of which is inside an object: the rows from `low` on, and before `high`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, TypeVar

from crdtsync.datatypes.registry import TYPE_NAMES, TYPES
from crdtsync.handles import Item
from crdtsync.kernels import PrefixFilter, items_read, maps_read, row_dead
from crdtsync.rows import keys
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import SLICE

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica

T = TypeVar("T")
Object = tuple[bytes, list[Row]]  # the prefix of its row keys, and its rows
FEW = 32  # objects from the kernel, below which the slow path goes on for a slice
FIRST, END = b"\x01", b"\xff"  # the row keys of every key are between these; UTF-8 has no 0xFF


class Listing:
    """The objects of one bucket whose key starts with a prefix."""

    def __init__(self, local: LocalReplica, name: str, prefix: bytes, read: Callable[[Place], list[Row]]) -> None:
        """`read` returns the rows of an object of any size."""
        self._local, self._name, self._prefix, self._read = local, name, prefix, read

    def _bounds(self, low: bytes, high: bytes) -> tuple[bytes, bytes]:
        return max(low, self._prefix, FIRST), min(high or END, self._prefix + END)

    def objects(self, low: bytes, high: bytes, reverse: bool) -> Iterator[Object]:
        """Yield the objects that are not empty. An empty `high` sets no limit."""
        return self._walk(self._objects, *self._bounds(low, high), reverse)

    def items(self, low: bytes, high: bytes, reverse: bool) -> Iterator[Item]:
        """Like `objects`, with their values."""
        return self._walk(self._items, *self._bounds(low, high), reverse)

    def _walk(
        self, page: Callable[[bytes, bytes], tuple[Iterable[T], bytes]], low: bytes, high: bytes, reverse: bool
    ) -> Iterator[T]:
        """`page` returns the first objects of a range, and where the rest of the range begins."""
        if not reverse:
            while low < high:
                found, low = page(low, high)
                yield from found
            return
        for part_low, part_high in self._parts_backwards(low, high):
            yield from reversed(list(self._walk(page, part_low, part_high, False)))

    # -- forwards

    def _slice(self, low: bytes, high: bytes, limit: int) -> tuple[list[Row], bool]:
        """Return the first rows of a range, and whether more may follow."""
        with self._local.store.lock:
            bucket = self._local.read(self._name)
            rows, rest = ([], None) if bucket is None else bucket.scan_page(self._prefix, low, limit)
        if rows and rows[-1][0] >= high:
            return rows[: bisect_left(rows, (high,))], False
        return rows, rest is not None

    def _grouped(self, low: bytes, high: bytes) -> tuple[list[Object], bytes]:
        """Return the first objects of a range, including empty ones, and where the rest begins."""
        rows, more = self._slice(low, high, SLICE)
        if not rows:
            return [], high
        heads = PrefixFilter.new_objects([rowkey for rowkey, _ in rows], b"", True, set())
        ends = [*(at for _, at in heads[1:]), len(rows)]
        found = [(head, rows[at:end]) for (head, at), end in zip(heads, ends, strict=True)]
        if not more:
            return found, high
        last = found.pop()[0]  # the slice may end inside it
        if found:
            return found, last
        return [(last, self._read(Place("", (), b"", last, ())))], keys.after_object(last)

    def _objects(self, low: bytes, high: bytes) -> tuple[list[Object], bytes]:
        found, rest = self._grouped(low, high)
        return [each for each in found if _exists(each[1])], rest

    def _items(self, low: bytes, high: bytes) -> tuple[Iterable[Item], bytes]:
        items, rest = self._compiled_items(low, high)
        if len(items) >= FEW or rest >= high:
            return items, rest
        others, rest = self._any_items(rest, high)
        return chain(items, others), rest

    def _compiled_items(self, low: bytes, high: bytes) -> tuple[list[Item], bytes]:
        """Like `_any_items`, but stop before an object that the kernel does not read, even if it is the first."""
        store = self._local.store
        with store.lock:
            self._local.read(self._name)
            bucket = store.buckets.get(self._name)
            if bucket is None:
                return [], high
            recent: list[bytes] = []
            for layer in (bucket.frozen, bucket.active):
                if layer is not None and layer.row_count():
                    found = list(islice(layer.keys(low, high), SLICE))
                    high = keys.name_of(found[-1]) if len(found) == SLICE else high
                    recent += found
            if high <= low:
                return [], low
            return items_read(store.core.writer, bucket, low, high, sorted(recent), Item, TYPE_NAMES)

    def _any_items(self, low: bytes, high: bytes) -> tuple[Iterable[Item], bytes]:
        found, rest = self._grouped(low, high)
        names = [head[:-2].decode() for head, _ in found if head.endswith(keys.MAP)]
        maps = dict(zip(names, maps_read(self._local.store.core.writer, self._name, names), strict=True))
        return _decoded(found, maps), rest

    # -- backwards

    def _parts_backwards(self, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield a range in parts of about one slice, the last part first.

        The store scans only forwards, so a range that is too long is halved until its last part is short enough.
        """
        pending = [(low, high, False)]  # the last comes next; with whether it is known to be short
        while pending:
            low, high, short = pending.pop()
            rows, more = ([], False) if short or low >= high else self._slice(low, high, SLICE)
            rest = self._first_key(keys.after_name(keys.name_of(rows[-1][0])), high) if more else None
            if rest is None:
                yield low, high
            else:
                middle, end = self._halve(rest, high)
                pending += [(low, rest, True), (rest, middle, False), (middle, end, False)]

    def _first_key(self, low: bytes, high: bytes) -> bytes | None:
        rows, _ = self._slice(low, high, 1)
        return keys.name_of(rows[0][0]) if rows else None

    def _halve(self, first: bytes, high: bytes) -> tuple[bytes, bytes]:
        """Return a key near the middle of those from `first` to `high`, and a nearer end of that range."""
        width = len(first) + 1
        low, top = (int.from_bytes(each[:width].ljust(width, b"\0")) for each in (first, high))
        while top - low > 1:
            top = (low + top) // 2
            probe = top.to_bytes(width)
            if (found := self._first_key(probe, high)) is not None:
                return found, high
            if 0 not in probe:  # else it may be inside an object that is written later
                high = probe
        return first, high


def _decoded(found: list[Object], maps: dict[str, dict[str, Any] | None]) -> Iterator[Item]:
    """Decode objects as they are asked for, since many callers want only the first. `maps` has some of the values."""
    for head, rows in found:
        name, info = head[:-2].decode(), TYPES[head[-1:]]
        if info.code == keys.MAP and (record := maps[name]):
            yield Item(name, info.name, record)
        elif _exists(rows):
            yield Item(name, info.name, info.plain(rows, len(head)))


def _exists(rows: list[Row]) -> bool:
    return not all(row_dead(image) for _, image in rows)
