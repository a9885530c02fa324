"""Calls on keys of any type: reading without a handle, transactions, expiry, and updating or deleting many keys."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import islice, pairwise, repeat
from typing import Any, NamedTuple, cast

from crdtsync.datatypes.conditions import UNCHANGED
from crdtsync.datatypes.expiry import EXPIRE
from crdtsync.datatypes.record import single
from crdtsync.datatypes.registry import everything_under
from crdtsync.errors import BatchTooLarge, CrdtsyncError, InvalidKey, InvalidValue
from crdtsync.handles.base import Backend, Operation, R, expiry_operations
from crdtsync.handles.batch_size import fitting, size_of
from crdtsync.handles.batches import BatchScope
from crdtsync.handles.records import FAST, record_operations
from crdtsync.handles.removal import KEYS_AT_ONCE, PrefixRemoval
from crdtsync.kernels import batch_records, fast_key
from crdtsync.rows import keys as row_keys
from crdtsync.rows import values
from crdtsync.rows.keys import MAP, Place
from crdtsync.rows.times import Duration

Records = Mapping[str, Any] | Iterable[tuple[str, Any]]


class KeyCalls:
    """Calls on the keys of a bucket. On a node or a client they go to the default bucket."""

    __slots__ = ()

    @property
    def _bulk(self) -> Any:
        """The `Backend` that the calls go to."""
        raise NotImplementedError

    @fast_key
    def get(self, key: str, default: Any = None) -> Any:
        """Return the value under a key, whatever its type, or `default`. A map is returned as a dict.

        If several types share the key, the result is {type name: value}. Raises InvalidKey.
        """
        return single(self._bulk.lookup([self._checked(everything_under, key)])[0], default)

    def get_many(self, keys: Iterable[str], default: Any = None) -> list[Any]:
        """Return what `get` returns for each key, in order. Each value is read consistently."""
        if self._bulk.writer is not None:  # embedded: there is no round trip to save, and `get` is compiled
            return list(map(self.get, self._checked(_several, keys), repeat(default)))
        return [single(found, default) for found in self._bulk.lookup(self._checked(places_of, keys))]

    def __contains__(self, key: str) -> bool:
        return bool(self._bulk.exists(self._checked(everything_under, key)))

    @contextmanager
    def transaction(self, key: str, /, *keys: str) -> Iterator[BatchScope]:
        """Open a batch that is applied only if none of these keys changes on this node during the `with` block.

        Read the keys inside the block. It may write any keys of the bucket. At its end it waits for running edits of
        these keys. Raises Conflict there, and nothing is changed then. Also raises InvalidKey, and a batch's errors.
        """
        bucket = self._bulk
        with bucket.batch() as batch:
            places = self._checked(places_of, (key, *keys))
            for place in places:  # first, so that a batch which fails has left the keys' queues
                cast(Any, bucket).map(place.name)._follow_edits()
            for place in places:
                bucket.write(UNCHANGED, place, values.pack_text(bucket.view(place, "version")))
            yield batch

    def update_many(self, records: Records, *, ttl: Duration | None = None, nested: bool = True) -> None:
        """Call `map(key).update(record, ttl=ttl)` for many records, in one batch.

        `records` is a mapping or an iterable of (key, record). With `nested=False`, a dict in a record is the value of
        one register, which replaces the field, instead of a nested map. A record may also be the bytes of a dict in the
        store's canonical MessagePack, which a node stores without decoding them. Raises the errors of `Map.update`, and
        BatchTooLarge; nothing is changed then.
        """
        backend = self._bulk
        updates = None
        try:
            if ttl is not None or not batch_records(backend, records, FAST, nested):
                updates = self._checked(updates_of, backend, records, ttl, nested)
                backend.write_all(updates.operations)
        except BatchTooLarge as error:
            (updates or updates_of(backend, records, ttl, nested)).advise(error, backend.batch_bytes_max)
            raise

    def delete_prefix(self, prefix: str, *, everything: bool = False) -> int:
        """Delete every key that starts with `prefix`, as `delete` does, and return their number.

        The keys are listed and deleted in small batches, so the call is not atomic, and a key that is written meanwhile
        may remain. Inside a batch, all deletions join it. Raises the errors of a write, and InvalidKey, also for an
        empty prefix unless `everything` is set.
        """
        bucket = self._bulk
        with self._checked(PrefixRemoval, prefix, everything) as removal:
            keys = bucket.keys(prefix)
            while operations := removal.operations(list(islice(keys, KEYS_AT_ONCE))):
                try:
                    bucket.write_all(operations)
                except BatchTooLarge:
                    for operation in operations:  # a single deletion is split further if necessary
                        bucket.write(*operation)
                removal.deleted += len(operations)
        return removal.deleted

    def expire(self, key: str, seconds: Duration | None) -> bool | None:
        """Make everything under a key expire after `seconds`; None removes the deadline.

        Returns whether the key exists, or None inside a batch or stream. Raises InvalidKey, InvalidValue, and Misuse
        for a key of a hub's entity.
        """
        exists: bool | None = self._bulk.call(*self._checked(expiry_of, key, seconds))
        return exists

    def ttl(self, key: str) -> float | None:
        """Return the seconds until a key expires, or None if it has no deadline or does not exist."""
        left: float | None = self._bulk.view(self._checked(everything_under, key), "ttl")
        return left

    def _checked(self, check: Callable[..., R], *arguments: Any) -> R:
        try:
            return check(*arguments)
        except CrdtsyncError as error:
            raise self._bulk.refused(error) from error.__cause__


def expiry_of(key: str, seconds: Duration | None) -> Operation:
    """Return the operation for `expire`. Raises InvalidKey, InvalidValue."""
    place = everything_under(key)
    return (EXPIRE, place, values.encode(None)) if seconds is None else expiry_operations(place, seconds)[0]


def places_of(keys: Iterable[str]) -> list[Place]:
    """Return the untyped places of the keys. Raises InvalidKey."""
    return [everything_under(key) for key in _several(keys)]


def _several(keys: Iterable[str]) -> Iterable[str]:
    if isinstance(keys, str):
        raise InvalidKey("keys is a single str.", hint="Pass a list of keys, or use get().")
    return keys


class Updates(NamedTuple):
    """The operations of one `update_many`."""

    operations: list[Operation]
    starts: list[int]  # where each record's begin

    def advise(self, error: BatchTooLarge, bytes_max: int) -> None:
        """Replace the error's advice, which counts fields, with one that counts records."""
        bounds = pairwise([*self.starts, len(self.operations)])
        sizes = [size_of(FAST.expanded(self.operations[start:end])) for start, end in bounds]
        advice = f"Write about {fitting(sizes, bytes_max):,} records at a time. " if len(sizes) > 1 else ""
        error.hint = advice + BatchTooLarge.hint


def updates_of(backend: Backend, records: Records, ttl: Duration | None, nested: bool) -> Updates:
    """Encode each record as it is read, since an iterator may reuse one dict. Raises InvalidKey, InvalidValue."""
    if ttl is None and (all_flat := FAST.record_operations(backend, records, nested)) is not None:
        return Updates(all_flat, list(range(len(all_flat))))
    operations: list[Operation] = []
    starts = []
    for item in records.items() if isinstance(records, Mapping) else records:
        starts.append(len(operations))
        if not isinstance(item, (tuple, list)) or len(item) != 2:
            raise InvalidValue("A record has no key.", hint="Pass {key: record}, or (key, record) pairs.")
        if ttl is None and (flat := FAST.record_operation(backend, item[0], item[1], nested)) is not None:
            operations.append(flat)
            continue
        place = row_keys.top(item[0], MAP, backend.key_bytes_max)
        try:
            operations += record_operations(backend, place, _decoded(backend, item[1]), nested)
        except InvalidValue as error:
            raise InvalidValue(f"Record {place.name!r}: {error.message}", hint=error.hint) from None
        operations += expiry_operations(place, ttl)
    return Updates(operations, starts)


def _decoded(backend: Backend, record: Any) -> Any:
    """Return a record that was given as bytes as a dict, and any other as it is. Raises InvalidValue."""
    if type(record) is not bytes:
        return record
    try:
        return values.decode(record, backend.depth_max + 1, sys.maxsize)
    except ValueError as error:
        hint = "Give a mapping, or the canonical encoding of a dict."
        raise InvalidValue(f"Its bytes are {error}.", hint=hint) from None
