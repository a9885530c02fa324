"""Reads a whole hash or set. A large one is copied into an index in steps, so that other clients go on meanwhile.

The index follows the writes between the steps, so the result is still that of one moment.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, KeysView
from itertools import groupby
from typing import TypeVar

from crdtsync.redis import scalars, text
from crdtsync.redis.indexes import Index
from crdtsync.redis.keyspace import HASH, ROW_OVERHEAD, SET, Keyspace, too_large_to_read
from crdtsync.redis.limits import INDEXED_MAX, WHOLE_KEY_BYTES_MAX
from crdtsync.rows import values
from crdtsync.rows.keys import name_of
from crdtsync.rows.packed import Row

DIRECT_ROWS_MAX = 1000  # a key with more rows is read through an index


def items_of(space: Keyspace, head: bytes) -> Collection[tuple[bytes, ...]]:
    """Return each field of a hash with its value. Raises ErrorReply, NotIndexed and ValueTooLarge."""
    found = _read(space, _HashCopy, head, HASH)
    if isinstance(found, _HashCopy):
        return found.entries.values()
    texts = ((field, scalars.text_in(rows, len(scope))) for field, scope, rows in fields_in(space, head + HASH, found))
    return [(field, data) for field, data in texts if data is not None]


def members_of(space: Keyspace, head: bytes) -> KeysView[bytes]:
    """Return the members of a set, which are valid until the next write. Raises as `items_of` does."""
    found = _read(space, _SetCopy, head, SET)
    if isinstance(found, _SetCopy):
        return found.entries.keys()
    return dict.fromkeys([member_in(rowkey, head) for rowkey, _ in found]).keys()


def fields_in(space: Keyspace, prefix: bytes, rows: list[Row]) -> Iterator[tuple[bytes, bytes, list[Row]]]:
    """Yield each field among the rows of a hash, with its scope and its rows."""
    start = len(prefix)
    for name, some in groupby(rows, lambda row: name_of(row[0], start)):
        if (field := space.original(scope := name + b"\0", start)) is not None:
            yield field, scope, list(some)


def member_in(rowkey: bytes, head: bytes) -> bytes:
    """Return the text form of the member in a row of a set."""
    return text.text_of(values.load(rowkey[len(head) + len(SET) :])) or b""


class _Copy(Index):
    """It holds a key's data, until that exceeds the limit of a key that is read whole."""

    def __init__(self, prefix: bytes) -> None:
        super().__init__(prefix)
        self.entries: dict[bytes, tuple[bytes, ...]] = {}
        self.is_too_large = False
        self._size = 0  # bytes

    def __len__(self) -> int:
        return len(self.entries)

    def weight(self) -> int:
        """All copies of a database together may take as many bytes as a single one."""
        return len(self.stale) + self._size * INDEXED_MAX // WHOLE_KEY_BYTES_MAX

    def advance(self, space: Keyspace) -> bool:
        if self._size > WHOLE_KEY_BYTES_MAX:
            self.entries, self._size, self.is_too_large = {}, 0, True
        return self.is_too_large or super().advance(space)

    def _set(self, name: bytes, entry: tuple[bytes, ...]) -> None:
        """Replace an entry. An empty one removes it."""
        if old := self.entries.get(name) if entry else self.entries.pop(name, None):
            self._size -= sum(map(len, old), len(name) + ROW_OVERHEAD)
        if entry:
            self.entries[name] = entry
            self._size += sum(map(len, entry), len(name) + ROW_OVERHEAD)


class _HashCopy(_Copy):
    """`entries` has each field with its value, by its scope."""

    def name_in(self, rowkey: bytes) -> bytes:
        return name_of(rowkey, len(self.prefix)) + b"\0"

    def load(self, space: Keyspace, rows: list[Row]) -> None:
        for field, scope, some in fields_in(space, self.prefix, rows):
            if some[0] is rows[0] or some[-1] is rows[-1]:  # another step may have more rows of it
                self.refresh(space, scope)
            elif (data := scalars.text_in(some, len(scope))) is not None:
                self._set(scope, (field, data))

    def refresh(self, space: Keyspace, name: bytes) -> None:
        field, data = space.original(name, len(self.prefix)), scalars.text_in(space.rows(name), len(name))
        self._set(name, () if field is None or data is None else (field, data))


class _SetCopy(_Copy):
    """`entries` has the row keys of each member. Other clients can give it several, as with 1 and "1"."""

    def name_in(self, rowkey: bytes) -> bytes:
        return rowkey

    def load(self, space: Keyspace, rows: list[Row]) -> None:
        for rowkey, _ in rows:
            member = member_in(rowkey, self.prefix.removesuffix(SET))
            self._set(member, (*self.entries.get(member, ()), rowkey))

    def refresh(self, space: Keyspace, name: bytes) -> None:
        member = member_in(name, self.prefix.removesuffix(SET))
        self._set(member, tuple(filter(space.has, {*self.entries.get(member, ()), name})))


ACopy = TypeVar("ACopy", bound=_Copy)


def _read(space: Keyspace, kind: type[ACopy], head: bytes, code: bytes) -> ACopy | list[Row]:
    """Return the copy of a large key, or else its visible rows."""
    if not space.holds(head, code):
        return []
    rows, is_complete = space.some_rows(head + code, b"", DIRECT_ROWS_MAX)
    if is_complete:
        return space.visible(rows)
    space.should_yield = True
    copy = space.index(kind, head, code)
    space.database.indexes.trim()
    if copy.is_too_large:
        space.database.indexes.drop(head + code)  # the key may shrink
        raise too_large_to_read()
    return copy
