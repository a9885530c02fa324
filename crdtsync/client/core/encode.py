"""Encodes the requests that read and write. `tests/client/test_requests.py` compares them with the generated code."""

from __future__ import annotations

from functools import partial

from crdtsync.datatypes.registry import TYPE_NAMES
from crdtsync.kernels import apply_pack, operations_pack, read_pack

INSTANCE = b"\x79"  # a field tag of data.proto: (number << 3) | wire type
STAMP_BYTES = 9  # the size of `instance_field`'s result

operations = partial(operations_pack, TYPE_NAMES)
apply = apply_pack
read = partial(read_pack, TYPE_NAMES)


def instance_field(instance: int) -> bytes:
    """Encode the `instance` field, which pins a request to one incarnation of a node. Append it to any Data request."""
    return INSTANCE + instance.to_bytes(8, "little") if instance else b""
