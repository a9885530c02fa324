"""Writes registers and records that the caller has encoded: `Bucket.write_encoded`.

A program that moves many records from one encoding to another spends most of its time on their objects. The compiled
kernels take registers and flat records without making any. Everything else is decoded, and written as an
ordinary batch.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from crdtsync.errors import BatchMisuse, CrdtsyncError, InvalidValue
from crdtsync.handles.batches import CURRENT
from crdtsync.node.ignored_batch import Ignoring
from crdtsync.rows import values

if TYPE_CHECKING:
    from crdtsync.handles.base import Backend
    from crdtsync.node.consumers import Consumer
    from crdtsync.node.local import LocalReplica
    from crdtsync.storage.txn import Txn

_decode_entries = msgspec.msgpack.Decoder(dict[str, msgspec.Raw]).decode


def write_undecoded(
    local: LocalReplica,
    backend: Backend,
    bucket: str,
    registers: bytes,
    records: bytes,
    ignored_by: Sequence[Consumer],
    check: Callable[[], None],
) -> bool:
    """Return whether the kernels have written all. If not, nothing is written. `backend` has the bucket's limits."""
    if (current := CURRENT.get()) is not None and current.of(local) is not None:
        raise local.refused(BatchMisuse("write_encoded is a batch itself.", hint="Call it outside the open batch."))
    ignoring = Ignoring(local, bucket, ignored_by)

    def run(txn: Txn) -> bool:
        try:
            local.runner(bucket).check_state()
        except CrdtsyncError as error:
            raise local.refused(error) from None
        if has_run := bucket not in local.validators.noted and txn.run_encoded(backend, registers, records):
            local.runner(bucket).validate(txn)
            check()
            ignoring.prepare(txn)
        return has_run

    return type(registers) is bytes and type(records) is bytes and local.change(bucket, run)


def decoded(backend: Backend, registers: bytes, records: bytes) -> tuple[dict[str, Any], dict[str, bytes]]:
    """Return the registers' values and the encoded records, both by key. Raises InvalidValue."""
    try:
        by_key = {key: _value(key, each, backend.depth_max) for key, each in _entries("registers", registers).items()}
        return by_key, _entries("records", records)
    except InvalidValue as error:
        raise backend.refused(error) from None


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
