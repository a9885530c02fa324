"""Lets a hub refuse a program's write to one of its records, before the write is committed.

A map does not show which fields one write has set, nor the values that it has replaced. So only its transaction can
refuse a write whole and leave the others alone. The compiled fast paths leave these keys to a transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from crdtsync.datatypes import ledger
from crdtsync.datatypes.registry import map_value
from crdtsync.kernels import PrefixFilter, records_rows
from crdtsync.rows import keys
from crdtsync.rows.hub_keys import HUB_RECORD_STATES
from crdtsync.rows.txn import rows_below

if TYPE_CHECKING:
    from crdtsync.storage.store import Store
    from crdtsync.storage.txn import Txn

# It gets a map's key, the new values of the fields that a write changes, and the names of those that it removes.
Validator = Callable[[str, dict[str, Any], set[str]], None]


class Validators:
    """The validators of a node. Writes that arrive from other nodes pass none of them."""

    def __init__(self, store: Store) -> None:
        self._store, self._filter = store, PrefixFilter()
        self.by_bucket: dict[str, dict[bytes, Validator]] = {}  # and by the prefix of the keys

    def replace(self, bucket: str, by_prefix: Mapping[str, Validator]) -> None:
        with self._store.lock:
            self.by_bucket[bucket] = {prefix.encode(): each for prefix, each in by_prefix.items()}
            self.by_bucket = {name: some for name, some in self.by_bucket.items() if some}
            self._filter = PrefixFilter()
            for some in self.by_bucket.values():
                for prefix in some:
                    self._filter.add(prefix)
            self._store.core.writer.validated = self._filter if self.by_bucket else None

    def check(self, bucket: str, txn: Txn) -> None:
        """Call it once a transaction has all its writes. Raises what a validator raises."""
        if not (validators := self.by_bucket.get(bucket)):
            return
        found = {prefix: some for prefix, some in self._filter.matches(txn.keys).items() if prefix in validators}
        if not found or any(rowkey.startswith(HUB_RECORD_STATES[0]) for rowkey in txn.keys):  # the hub's own batch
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
