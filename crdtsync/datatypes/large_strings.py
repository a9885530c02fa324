"""Large strings: an LWW register may hold text or bytes beyond `cluster.value_bytes_max`, as Redis clients expect.

The setting's default is not raised for them, since all members must agree on it. They do not count towards the size of
a batch, and travel in fragments.
"""

from __future__ import annotations

from crdtsync.config import MIB
from crdtsync.datatypes import lwwregister
from crdtsync.kernels import LATEST, SLOW_PATH, row_latest
from crdtsync.rows.values import BYTES_MAX

DATA_BYTES_MAX = 8 * MIB
HEADER_BYTES = 5
HEADERS = (b"\xdb", b"\xc6")  # with which MessagePack begins a long str, and long bytes
SET = lwwregister.SET._replace(name="lwwregister.set_large", fast_path=SLOW_PATH)  # which an import sends


def data_bytes_max(value_bytes_max: int) -> int:
    """Return the length that a string may have. A setting below the default is meant as a limit, and stays one."""
    return value_bytes_max if value_bytes_max < BYTES_MAX else max(value_bytes_max, DATA_BYTES_MAX)


def payload_bytes_max(value_bytes_max: int) -> int:
    """Return the size that an encoded string may have."""
    return value_bytes_max if value_bytes_max < BYTES_MAX else max(value_bytes_max, DATA_BYTES_MAX + HEADER_BYTES)


def size_in(image: bytes | None, value_bytes_max: int) -> int:
    """Return the encoded size of the large string in a row, or 0 if it holds none."""
    if image is None or len(image) <= value_bytes_max or image[0] != LATEST:
        return 0
    return size_of(row_latest(image)[3] or b"", value_bytes_max)


def size_of(payload: bytes, value_bytes_max: int) -> int:
    """Return the size of a register's payload if it is a large string, or else 0."""
    is_large = value_bytes_max < len(payload) <= payload_bytes_max(value_bytes_max) and payload.startswith(HEADERS)
    return len(payload) if is_large else 0
