"""Lets the hub's rows have names that are too long for the store, because a record's long key is in them.

Such a row is stored under an *abbreviation*; see `support/abbreviations.py`.  The register with the whole name is
written and deleted together with the row.  The rest of the hub sees only whole names.  In a listing, names that differ
only after the start come in the order of their digests.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from crdtsync.errors import InvalidKey
from crdtsync.support.abbreviations import DIGITS, ELLIPSIS, ENDING, abbreviated, row_of_whole_name, start_of

if TYPE_CHECKING:
    from crdtsync import Bucket, Item

_ELLIPSIS_PLACE = slice(-DIGITS - 1, -DIGITS)


class LongNames:
    """Stands in for a bucket."""

    def __init__(self, bucket: Bucket) -> None:
        self._bucket = bucket

    def __getattr__(self, name: str) -> Any:
        return getattr(self._bucket, name)

    # -- names

    def stored_name(self, name: str) -> str:
        return abbreviated(name, self._bucket.key_bytes_max)

    def whole_name(self, stored: str) -> str:
        """Return an empty string for the abbreviation of a row that has been deleted."""
        if stored[_ELLIPSIS_PLACE] != ELLIPSIS or not ENDING.search(stored):
            return stored
        packed: bytes | None = self._bucket.lwwregister(row_of_whole_name(stored)).value
        return packed.decode() if packed else ""

    def whole_names(self, stored: Iterable[str]) -> Iterator[str]:
        """Without the abbreviations of deleted rows."""
        for name in stored:
            if name[_ELLIPSIS_PLACE] != ELLIPSIS or (name := self.whole_name(name)):
                yield name

    def _noted(self, name: str) -> str:
        """Return the stored name of a row that is about to be written."""
        if (stored := self.stored_name(name)) != name:
            self._bucket.lwwregister(row_of_whole_name(stored)).set(name.encode())
        return stored

    def _forget(self, name: str) -> None:
        if (stored := self.stored_name(name)) != name:
            self._bucket.lwwregister(row_of_whole_name(stored)).clear()

    # -- single rows.  The store checks every name anyway, so an ordinary one costs nothing more here

    def lwwregister(self, name: str) -> Any:
        return self._register(self._bucket.lwwregister, name)

    def mvregister(self, name: str) -> Any:
        return self._register(self._bucket.mvregister, name)

    def _register(self, kind: Callable[[str], Any], name: str) -> Any:
        try:
            return kind(name)
        except InvalidKey:
            return _Register(self, name, kind(self.stored_name(name)))

    def map(self, name: str) -> Any:
        """Only `update_many` can create one."""
        return self._bucket.map(self.stored_name(name))

    def get(self, name: str) -> Any:
        return self._bucket.get(self.stored_name(name))

    def ttl(self, name: str) -> Any:
        return self._bucket.ttl(self.stored_name(name))

    def __contains__(self, name: str) -> bool:
        return self.stored_name(name) in self._bucket

    def delete(self, name: str, type: str | None = None) -> None:
        self._bucket.delete(self.stored_name(name), type)
        self._forget(name)

    # -- many rows.  A call that the store refuses has changed nothing

    def read_list(self, names: list[str], *, type: str) -> list[Any]:
        try:
            return self._bucket.read_list(names, type=type)
        except InvalidKey:
            return self._bucket.read_list(list(map(self.stored_name, names)), type=type)

    def set_many(self, names: list[str], values: list[Any]) -> None:
        try:
            self._bucket.set_many(names, values)
        except InvalidKey:
            self._bucket.set_many(list(map(self._noted, names)), values)

    def update_many(self, records: Mapping[str, Any], *, nested: bool) -> None:
        try:
            self._bucket.update_many(records, nested=nested)
        except InvalidKey:
            self._bucket.update_many({self._noted(name): each for name, each in records.items()}, nested=nested)

    def keys(self, prefix: str = "", after: str = "") -> Iterator[str]:
        """Only a node's bucket takes `after`."""
        start = start_of(prefix, self._bucket.key_bytes_max)
        names = self.whole_names(self._bucket.keys(start, *([self.stored_name(after)] if after else ())))
        return names if start == prefix else (name for name in names if name.startswith(prefix))

    def items(self, prefix: str = "", *, start: str = "", stop: str = "", reverse: bool = False) -> Iterator[Item]:
        start, stop = self.stored_name(start), self.stored_name(stop)
        prefix_start = start_of(prefix, self._bucket.key_bytes_max)
        for item in self._bucket.items(prefix_start, start=start, stop=stop, reverse=reverse):
            if item.key[_ELLIPSIS_PLACE] == ELLIPSIS:
                item = item._replace(key=self.whole_name(item.key))
            if item.key and item.key.startswith(prefix):
                yield item


class _Register:
    """Stands in for the handle of a register with an abbreviated name."""

    def __init__(self, names: LongNames, name: str, handle: Any) -> None:
        self._names, self._name, self._handle = names, name, handle

    def __getattr__(self, name: str) -> Any:
        return getattr(self._handle, name)

    def set(self, value: Any) -> None:
        self._names._noted(self._name)
        self._handle.set(value)

    def clear(self) -> None:
        self._handle.clear()
        self._names._forget(self._name)
