"""Base classes with the attributes of memtables, buckets, places and handles that the fast paths use.

Higher layers subclass them. The compiled versions are C structures whose fields Python can access.
"""

from __future__ import annotations

from typing import Any

from crdtsync.kernels.pure.objects import ObjectCache
from crdtsync.kernels.pure.packed_records import records_rows


class LayerState:
    """The dirty rows of a bucket; see crdtsync.storage.memtable.Memtable."""

    __slots__ = (
        "_folded", "_fresh", "_order", "_ragged", "_sorted", "arrived", "is_shared", "log", "loose", "origin",
        "packed_rows", "pending", "records", "runs", "size",
    )  # fmt: skip

    loose: dict[bytes, bytes | None]
    records: dict[bytes, bytes]
    packed_rows: int
    is_shared: bool
    origin: dict[bytes, bytes | None]
    pending: dict[bytes, bytes | None] | None
    arrived: list[Any]
    runs: list[Any]
    log: dict[int, dict[int, bytes]]
    size: int
    _folded: int
    _fresh: list[bytes]
    _sorted: int
    _order: Any
    _ragged: set[int]

    @property
    def rows(self) -> dict[bytes, bytes | None]:
        """All rows. This unpacks every packed record, and returns `loose`."""
        for prefix in list(self.records):
            self._unpack(prefix)
        return self.loose

    def rows_for(self, rowkey: bytes) -> dict[bytes, bytes | None]:
        """Like `rows`, but complete only for the map or other object at the top level that a row key belongs to."""
        if self.records and (prefix := rowkey[: rowkey.find(0) + 2]) in self.records:
            self._unpack(prefix)
        return self.loose

    def _unpack(self, prefix: bytes) -> None:
        if self.is_shared:
            self.loose, self.records, self.is_shared = self.loose.copy(), self.records.copy(), False
        keys, images = records_rows({prefix: self.records[prefix]})
        if self.pending is not None:
            self.pending.update(dict.fromkeys(keys))
        self.loose.update(zip(keys, images, strict=True))
        self._fresh += keys
        del self.records[prefix]
        self.packed_rows -= len(keys)

    def logged_between(self, actor: int, after: int, until: int) -> dict[int, bytes]:
        """Return the part of an actor's `log` with after < seq <= until, in no particular order.

        The compiled version keeps the latest events in a list, which this reads without moving them into `log`.
        """
        log = self.log.get(actor, {})
        return {seq: log[seq] for seq in range(after + 1, until + 1) if seq in log}

    @property
    def logged(self) -> dict[int, dict[int, bytes]]:
        """`log` without the latest events, which the compiled version keeps in a list until `log` is read."""
        return self.log

    def latest_beyond(self, actor: int, seq: int, most: int) -> list[bytes]:
        """Return the row keys of up to `most` of an actor's events after `seq` that `logged` lacks, newest first."""
        return []


class CacheState:
    """A bucket's cache of clean rows; see crdtsync.storage.cache.Cache."""

    __slots__ = ("generations",)

    generations: tuple[dict[bytes, bytes | None], dict[bytes, bytes | None]]


class BucketState:
    """A bucket's memtables and version vectors; see crdtsync.storage.bucket.Bucket."""

    number: int
    state: int
    frozen: Any
    clock: dict[int, int]
    unsynced: dict[int, int]
    outward: Any
    stamp_floor: int
    table_dirty: bool
    damaged: dict[bytes, bytes]
    objects: ObjectCache
    expiring: dict[str, Any]  # by name, the keys that have a deadline; the fast paths decline them


class PlaceState:
    """The location of one object; see crdtsync.rows.keys.Place."""

    __slots__ = ("_actor", "_cell", "code", "fields", "levels", "name", "prefix")

    def __init__(
        self, name: str, fields: tuple[str, ...], code: bytes, prefix: bytes, levels: tuple[bytes, ...]
    ) -> None:
        self.name = name  # key
        self.fields = fields  # path inside the key's map; () for a top-level object
        self.code = code  # type byte
        self.prefix = prefix  # all row keys of the object start with this; it ends with the type byte
        self.levels = levels  # prefixes of the object's field and of the enclosing fields, innermost first
        self._actor = -1
        self._cell = b""

    def cell(self, actor: int) -> bytes:
        """Return the row key of a counter's cell. The last result is cached, since the actor rarely changes.

        Call it under the store's lock: the two cached attributes must change together.
        """
        if actor != self._actor:
            self._cell = self.prefix + actor.to_bytes(4, "big")
            self._actor = actor
        return self._cell


class HandleState:
    """The attributes of every handle; see crdtsync.handles.base.Handle."""

    __slots__ = ("_backend", "_hot", "_place")

    def __init__(self, backend: Any, place: Any) -> None:
        self._backend = backend
        self._place = place
        self._hot = backend.writer

    def _write(self, verb: Any, place: Any, argument: Any) -> None:
        """Run an operation through the backend. The compiled version tries the fast path first."""
        self._backend.write(verb, place, argument)

    def _set(self, verb: Any, value: Any) -> None:
        """Call `_write` with a value encoded by `_encode`. The compiled version encodes scalars itself."""
        self._write(verb, self._place, self._encode(value))

    def _add(self, verb: Any, element: Any) -> None:
        """Like `_set`, for a set element encoded by `_element`."""
        self._write(verb, self._place, self._element(element))

    def _encode(self, value: Any) -> bytes:
        raise NotImplementedError

    def _element(self, value: Any) -> bytes:
        raise NotImplementedError
