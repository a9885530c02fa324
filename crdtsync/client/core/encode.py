"""Encodes the requests that read and write. `tests/client/test_requests.py` compares them with the generated code."""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.datatypes.registry import TYPE_NAMES
from crdtsync.handles.base import Operation
from crdtsync.kernels import field_pack, operations_pack, queries_pack
from crdtsync.rows.keys import Place
from crdtsync.transport.pb import data_pb2 as pb

BUCKET, REQUEST_ID, INSTANCE = 0x0A, 0x1A, b"\x79"  # field tags of data.proto: (number << 3) | wire type
STAMP_BYTES = 9  # the size of `instance_field`'s result
SYNC = pb.ApplyRequest(sync=True).SerializeToString()
WITHOUT_TOKEN = pb.ApplyRequest(without_token=True).SerializeToString()
PACKED = pb.ReadRequest(packed=True).SerializeToString()
WITH_TOKEN = pb.ReadRequest(token=True).SerializeToString()


def operations(each: Iterable[Operation]) -> bytes:
    """Encode operations as fields of ApplyRequest."""
    return operations_pack(each, TYPE_NAMES)


def apply(bucket: str, encoded: bytes, request_id: str, sync: bool = False, with_token: bool = True) -> bytes:
    """Encode an ApplyRequest from encoded operations."""
    head = field_pack(BUCKET, bucket) + field_pack(REQUEST_ID, request_id)
    return head + (SYNC if sync else b"") + (b"" if with_token else WITHOUT_TOKEN) + encoded


def read(bucket: str, places: list[Place], what: bytes, with_token: bool) -> bytes:
    """Encode a ReadRequest that asks the same about each place. `what` is an encoded Query without its place."""
    queries = queries_pack(places, what, TYPE_NAMES)
    return field_pack(BUCKET, bucket) + queries + (PACKED + WITH_TOKEN if with_token else PACKED)


def instance_field(instance: int) -> bytes:
    """Encode the `instance` field, which pins a request to one incarnation of a node. Append it to any Data request."""
    return INSTANCE + instance.to_bytes(8, "little") if instance else b""
