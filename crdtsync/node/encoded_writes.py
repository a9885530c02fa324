"""Writes registers and records that the caller has encoded: `Bucket.write_encoded`.

A program that moves many records from one encoding to another spends most of its time on their objects. The compiled
kernels take new records without making any. Everything else is decoded, and written as an ordinary batch.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from crdtsync.errors import BatchMisuse, CrdtsyncError, InvalidValue
from crdtsync.handles.batches import CURRENT
from crdtsync.node.ignored_batch import Ignoring
from crdtsync.rows import values

if TYPE_CHECKING:
    from crdtsync.node.bucket import Bucket
    from crdtsync.node.consumers import Consumer
    from crdtsync.node.local import LocalReplica
    from crdtsync.storage.txn import Txn

_decode_entries = msgspec.msgpack.Decoder(dict[str, msgspec.Raw]).decode


def write_encoded(
    local: LocalReplica, bucket: Bucket, registers: bytes, records: bytes, ignored_by: Sequence[Consumer]
) -> None:
    """See `Bucket.write_encoded`."""
    if (current := CURRENT.get()) is not None and current.of(local) is not None:
        raise local.refused(BatchMisuse("write_encoded is a batch itself.", hint="Call it outside the open batch."))
    ignoring = Ignoring(local, bucket.name, ignored_by)

    def run(txn: Txn) -> bool:
        try:
            local.runner(bucket.name).check_state()
        except CrdtsyncError as error:
            raise local.refused(error) from None
        txn.on_commit = ignoring.note
        return txn.run_encoded(bucket, registers, records)

    if type(registers) is bytes and type(records) is bytes and local.change(bucket.name, run):
        return
    try:
        decoded = {key: _value(key, each, bucket.depth_max) for key, each in _entries("registers", registers).items()}
        encoded = _entries("records", records)
    except InvalidValue as error:
        raise local.refused(error) from None
    with bucket.batch(ignored_by=ignored_by):
        for key, value in decoded.items():
            bucket.lwwregister(key).set(value)
        bucket.update_many(encoded, nested=False)


def _entries(what: str, packed: bytes) -> dict[str, bytes]:
    try:
        return {key: bytes(value) for key, value in _decode_entries(packed).items()}
    except (ValueError, TypeError, RecursionError) as error:
        hint = "Give the bytes of a MessagePack map whose keys are text."
        raise InvalidValue(f"The {what} cannot be decoded: {error}.", hint=hint) from None


def _value(key: str, packed: bytes, depth_max: int) -> Any:
    try:
        return values.decode(packed, depth_max, sys.maxsize)
    except ValueError as error:
        raise InvalidValue(f"The value for {key!r} is {error}.", hint="Give its canonical encoding.") from None
