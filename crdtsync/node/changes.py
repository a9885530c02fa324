"""Builds the Change that watchers and consumers return from the rows of a changed object."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from crdtsync.clocks.hybrid import written_ms
from crdtsync.datatypes.registry import TYPES
from crdtsync.handles import Change
from crdtsync.kernels import PrefixFilter, row_dead
from crdtsync.rows import keys
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import SLICE
from crdtsync.rows.values import load
from crdtsync.storage.feed.changes import EXPIRED, Changed

if TYPE_CHECKING:
    from crdtsync.storage.store import Store

ValueOf = Callable[[bytes, list[Row], int], Any]  # type byte, rows, length of the object's prefix
_flat_record, _new_tuple = PrefixFilter.flat_record, tuple.__new__
FEW = 32  # rows that usually show whether an object exists and which node wrote it last


def plain_value(code: bytes, rows: list[Row], skip: int) -> Any:
    """Return an object's value in the form that listings use."""
    return TYPES[code].plain(rows, skip)


class ReportedExpiries:
    """The objects that a reader has last seen expire, so that their removal is not reported as well."""

    def __init__(self, most: int) -> None:
        self.heads: set[tuple[str, bytes]] = set()  # with their buckets
        self._most = most

    def is_repeat(self, bucket: str, head: bytes, rows: list[Row]) -> bool:
        """Note the rows that an object is reported with, and return whether the reader knows that it is gone."""
        was_expired = (bucket, head) in self.heads
        if rows is not EXPIRED:
            self.heads.discard((bucket, head))
        elif len(self.heads) < self._most:
            self.heads.add((bucket, head))
        return was_expired and all(row_dead(image) for _, image in rows)


class ChangeMaker:
    """Builds the changes for one reader."""

    def __init__(self, store: Store, values: bool, value_of: ValueOf) -> None:
        self._store, self.values, self._value_of = store, values, value_of
        self.rows_max = SLICE if values else FEW  # rows of an object to read per hold of the store lock
        self._nodes: dict[int, str] = {}  # by actor index
        self._fields: list[str] = []  # see `flat_record`
        self._plain = values and value_of is plain_value

    def suffice(self, rows: list[Row]) -> bool:
        """Return whether the first rows of a larger object are enough to build its change."""
        return not self.values and not all(row_dead(image) for _, image in rows)

    def change(self, bucket: str, changed: Changed, rows: list[Row], token: str) -> Change:
        """Return the change of an object whose current rows are `rows`."""
        head, rowkey, (actor, ms, exact) = changed
        if self._plain and head[-1] == 0x6D and (flat := _flat_record(rows, len(head), rowkey, load, self._fields)):
            value, stamp, actor = flat  # a record of registers, the common case, in one pass
            ms, exact = written_ms(stamp), True
            change = _new_tuple(Change, (bucket, head[:-2].decode(), "map", (), value or None, not value, token))
        else:
            change = self._of_rows(bucket, head, rows, token)
            if (newest := PrefixFilter.newest_register(rows, rowkey)) is not None:
                actor, ms, exact = newest[1], written_ms(newest[0]), True
        change.node, change.time_ms, change.time_exact = self._nodes.get(actor) or self._node(actor), ms, exact
        return change

    @staticmethod
    def names(bucket: str, found: list[Changed], token: str) -> list[Change]:
        """Return changes that only name their objects."""
        changes = []
        for head, _, _ in found:
            name, path = keys.parse(head)[:2] if head.index(0) < len(head) - 2 else (head[:-2].decode(), ())
            changes.append(_new_tuple(Change, (bucket, name, TYPES[head[-1:]].name, path, None, False, token)))
        return changes

    def _of_rows(self, bucket: str, head: bytes, rows: list[Row], token: str) -> Change:
        code, is_field = head[-1:], head.index(0) < len(head) - 2
        name, path = keys.parse(head)[:2] if is_field else (head[:-2].decode(), ())
        deleted = not rows or (row_dead(rows[0][1]) and all(row_dead(image) for _, image in rows))
        value = None if deleted or not self.values else self._value_of(code, rows, len(head))
        return _new_tuple(Change, (bucket, name, TYPES[code].name, path, value, deleted, token))

    def _node(self, actor: int) -> str | None:
        name = self._store.identity.node_of(self._store.core.actors.ids[actor]) if actor >= 0 else None
        if name is not None:
            self._nodes[actor] = name
        return name
