"""Lets a hub refuse a program's write to one of its records, before the write is committed.

A map does not show which fields one write has set, nor the values that it has replaced. So only its transaction can
refuse a write whole and leave the others alone. The compiled fast paths leave these keys to a transaction.

A node that runs no hub knows only which entities have rules. Its transaction leaves a note instead; see `call_notes`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from itertools import chain
from typing import TYPE_CHECKING, Any

import msgspec

from crdtsync.datatypes import ledger
from crdtsync.datatypes.registry import map_value
from crdtsync.handles.base import Operation
from crdtsync.kernels import PrefixFilter, records_rows, row_latest
from crdtsync.node.call_notes import note_call
from crdtsync.rows import keys, values
from crdtsync.rows.hub_keys import HUB_CHECKED_ROW, HUB_RECORD_STATES
from crdtsync.rows.txn import rows_below

if TYPE_CHECKING:
    from crdtsync.storage.bucket import Bucket
    from crdtsync.storage.store import Store
    from crdtsync.storage.txn import Txn

# It gets a map's key, the new values of the fields that a write changes, and the names of those that it removes.
Validator = Callable[[str, dict[str, Any], set[str]], None]


class Validators:
    """The validators of a node. Writes that arrive from other nodes pass none of them."""

    def __init__(self, store: Store) -> None:
        self._store, self._filter = store, PrefixFilter()
        self._validators: dict[str, dict[bytes, Validator]] = {}  # by bucket, and by the prefix of the keys
        self._checked: dict[str, tuple[bytes, ...]] = {}  # by bucket, the prefixes that any node's hub checks
        self.noted: dict[str, tuple[bytes, ...]] = {}  # those of them in the buckets without validators
        self.is_active = False
        with store.lock:
            store.core.after_join = self._read_checked
            for bucket in store.core.named.values():
                self._read_checked(bucket)

    def replace(self, bucket: str, by_prefix: Mapping[str, Validator]) -> None:
        with self._store.lock:
            self._validators[bucket] = {prefix.encode(): each for prefix, each in by_prefix.items()}
            if (rows := self._store.core.named.get(bucket)) is not None:
                self._read_checked(rows)
            self._divert()

    def _read_checked(self, bucket: Bucket) -> None:
        prefixes: tuple[bytes, ...] = ()
        if (image := bucket.peek(HUB_CHECKED_ROW)) is not None and (payload := row_latest(image)[3]) is not None:
            with suppress(msgspec.DecodeError, TypeError):  # no row may make a join fail
                entities = msgspec.msgpack.decode(values.load(payload), type=list[str])
                prefixes = tuple(each for name in entities if len(each := f"{name}:".encode()) <= keys.NAME_MAX)
        if prefixes != self._checked.get(bucket.name, ()):
            self._checked[bucket.name] = prefixes
            self._divert()

    def _divert(self) -> None:
        """Tell the compiled fast paths which keys to leave to a transaction."""
        self.noted = {name: some for name, some in self._checked.items() if some and not self._validators.get(name)}
        prefixes, self._filter = [*chain(*self._validators.values(), *self.noted.values())], PrefixFilter()
        for prefix in prefixes:
            self._filter.add(prefix)
        self.is_active = bool(prefixes)
        self._store.core.writer.validated = self._filter if prefixes else None

    def would_note(self, bucket: str, operations: list[Operation]) -> bool:
        prefixes = self.noted.get(bucket)
        return prefixes is not None and any(place.prefix.startswith(prefixes) for _, place, _ in operations)

    def check(self, bucket: str, txn: Txn, operations: list[Operation]) -> None:
        """Call it once a transaction has all its writes. Raises what a validator raises."""
        validators = self._validators.get(bucket)
        if not (prefixes := validators or self.noted.get(bucket)):
            return
        found = {prefix: some for prefix, some in self._filter.matches(txn.keys).items() if prefix in prefixes}
        if not found or any(rowkey.startswith(HUB_RECORD_STATES[0]) for rowkey in txn.keys):  # the hub's own batch
            return
        if not validators:
            note_call(self._store, bucket, txn, chain(*found.values()), operations)
            return
        for head, fields in _written_fields(txn).items():
            for prefix in filter(head.startswith, found):
                changed = self._values(bucket, head, fields)
                validators[prefix](keys.name_of(head).decode(), changed, set(map(bytes.decode, fields)) - set(changed))

    def _values(self, bucket: str, head: bytes, fields: dict[bytes, dict[bytes, bytes]]) -> dict[str, Any]:
        """Return the values that the fields have with their new rows."""
        stored, rows = self._store.buckets.get(bucket), dict[bytes, bytes]()
        for field, written in fields.items():
            rows |= dict(() if stored is None else rows_below(stored, head + field + b"\0")) | written
        return map_value(sorted(rows.items()), len(head))


def _written_fields(txn: Txn) -> dict[bytes, dict[bytes, dict[bytes, bytes]]]:
    """Return the new rows by the prefix of their map and by field. Any amount is valid in a ledger."""
    rowkeys, images, _ = txn.columns()
    packed_keys, packed_images = records_rows(txn.records)
    maps: dict[bytes, dict[bytes, dict[bytes, bytes]]] = {}
    for rowkey, image in zip([*rowkeys, *packed_keys], [*images, *packed_images], strict=True):
        if image is not None and (head := keys.map_prefix(rowkey)):
            field, _, rest = rowkey[len(head) :].partition(b"\0")
            if not rest.startswith(ledger.CODE):
                maps.setdefault(head, {}).setdefault(field, {})[rowkey] = image
    return maps
