"""The indexes of sets and hashes, from which commands count their entries and draw random ones."""

from __future__ import annotations

from crdtsync.kernels import row_latest
from crdtsync.redis import scalars
from crdtsync.redis.indexes import Index
from crdtsync.redis.keyspace import Keyspace
from crdtsync.rows import values
from crdtsync.rows.packed import Row

NULL = values.encode(None)


class Members(Index):
    """`names` has the row key of each member of a set, in no order."""

    def __init__(self, prefix: bytes) -> None:
        super().__init__(prefix)
        self.names: list[bytes] = []
        self._positions: dict[bytes, int] = {}

    def __len__(self) -> int:
        return len(self.names)

    def name_in(self, rowkey: bytes) -> bytes:
        return rowkey

    def load(self, space: Keyspace, rows: list[Row]) -> None:
        for rowkey, _ in rows:
            self._set(rowkey, True)

    def refresh(self, space: Keyspace, name: bytes) -> None:
        self._set(name, space.has(name))

    def _set(self, name: bytes, is_there: bool) -> None:
        names, positions = self.names, self._positions
        if is_there and name not in positions:
            positions[name] = len(names)
            names.append(name)
        elif not is_there and name in positions:
            at, last = positions[name], names[-1]
            names[at], positions[last] = last, at
            del names[-1], positions[name]


class Fields(Members):
    """`names` has the scope of each field of a hash that clients see."""

    def name_in(self, rowkey: bytes) -> bytes:
        return rowkey[: rowkey.index(0, len(self.prefix)) + 1]

    def load(self, space: Keyspace, rows: list[Row]) -> None:
        for rowkey, image in rows:
            scope = self.name_in(rowkey)
            if rowkey[len(scope)] == scalars.REGISTER and scope.isascii() and row_latest(image)[3] != NULL:
                self._set(scope, True)
            elif scope not in self._positions:
                self.refresh(space, scope)

    def refresh(self, space: Keyspace, name: bytes) -> None:
        has_value = scalars.text_in(space.rows(name), len(name)) is not None
        self._set(name, has_value and space.original(name, len(self.prefix)) is not None)
