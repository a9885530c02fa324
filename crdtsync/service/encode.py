"""Encodes an object's rows as a Value message: the lossless wire form of the values that `registry` computes.

A set becomes a Value.set that keeps every element, including those that Python considers equal.
"""

from __future__ import annotations

from typing import Any

from crdtsync.datatypes import flag, gcounter, mvregister, pncounter
from crdtsync.datatypes.registry import TYPE_NAMES, TYPES
from crdtsync.kernels import ValueWriter, field_pack, row_payloads
from crdtsync.rows import values
from crdtsync.rows.packed import Row
from crdtsync.service.values import from_payload, make_value
from crdtsync.settings import bounds

DEPTH_MAX = bounds.INTEGER_MAX["cluster.depth_max"] + 2  # the deepest value, nested in the entries of a dump
LIST, PACKED_BYTES = 0x42, 0x7A  # field tags of Value: (number << 3) | wire type


class RowEncoder:
    """Encodes stored values either as Value messages of their own kind or as `packed` bytes. It returns bytes."""

    def __init__(self, packed: bool) -> None:
        self._stored = _as_packed if packed else _as_own_kind
        writer = ValueWriter(TYPE_NAMES, None if packed else _as_own_kind, self._other)
        self.value, self.result, self.values = writer.value, writer.result, writer.values
        self.value_within, self.page, self.texts = writer.value_within, writer.page, writer.texts

    def of(self, value: Any) -> bytes:
        """Encode a storable Python value, such as that of an extension type or a view."""
        return self._stored(values.encode(value, DEPTH_MAX, bounds.MESSAGE))

    def _other(self, code: bytes, rows: list[Row], skip: int) -> bytes:
        if code == mvregister.CODE:
            payloads = [payload for _, image in rows for payload in dict.fromkeys(row_payloads(image))]
            return field_pack(LIST, self.values(payloads))
        value = TYPES[code].plain(rows, skip)
        is_stored = code not in (flag.CODE, gcounter.CODE, pncounter.CODE)
        return self.of(value) if is_stored else make_value(value).SerializeToString()


def _as_packed(payload: bytes) -> bytes:
    return field_pack(PACKED_BYTES, payload)


def _as_own_kind(payload: bytes) -> bytes:
    return from_payload(payload).SerializeToString()


PLAIN, PACKED = RowEncoder(packed=False), RowEncoder(packed=True)
