"""Encodes an object's rows as a Value message: the lossless wire form of the values that `registry` computes.

A set becomes a Value.set that keeps every element, including those that Python considers equal.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import Any

from crdtsync.datatypes import flag, gcounter, gset, lwwregister, mvregister, orset, pncounter, record
from crdtsync.datatypes import map as map_type
from crdtsync.datatypes.registry import TYPES
from crdtsync.kernels import row_dead, row_latest, row_payloads
from crdtsync.rows import values
from crdtsync.rows.packed import Row
from crdtsync.service.values import from_payload, from_payload_packed, make_value
from crdtsync.settings import bounds
from crdtsync.transport.pb import data_pb2 as pb

Encode = Callable[[Sequence[Row], int], pb.Value]
DEPTH_MAX = bounds.INTEGER_MAX["cluster.depth_max"] + 2  # the deepest value, nested in the entries of a dump


class RowEncoder:
    """Encodes stored values either as Value messages of their own kind or as `packed` bytes."""

    def __init__(self, packed: bool) -> None:
        self.stored: Callable[[bytes], pb.Value] = from_payload_packed if packed else from_payload
        self._by_code: dict[bytes, Encode] = {
            flag.CODE: lambda rows, skip: pb.Value(boolean=flag.value(rows, skip)),
            gcounter.CODE: lambda rows, skip: make_value(gcounter.value(rows, skip)),
            pncounter.CODE: lambda rows, skip: make_value(pncounter.value(rows, skip)),
            gset.CODE: self._set,
            orset.CODE: self._set,
            lwwregister.CODE: self._latest,
            mvregister.CODE: self._values,
            map_type.CODE: self._map,
        }

    def value(self, code: bytes, rows: Sequence[Row], skip: int) -> pb.Value:
        """Encode the value of one object. `skip` is the length of the prefix of its row keys."""
        encode = self._by_code.get(code)
        return self.of(TYPES[code].plain(rows, skip)) if encode is None else encode(rows, skip)

    def of(self, value: Any) -> pb.Value:
        """Encode a storable Python value, such as that of an extension type or a view."""
        return self.stored(values.encode(value, DEPTH_MAX, bounds.MESSAGE))

    def _set(self, rows: Sequence[Row], skip: int) -> pb.Value:
        return pb.Value(set=pb.Values(values=map(self.stored, gset.members(rows, skip))))

    def _latest(self, rows: Sequence[Row], skip: int) -> pb.Value:
        payload = row_latest(rows[0][1])[3] if rows else None
        return pb.Value(none=True) if payload is None else self.stored(payload)

    def _values(self, rows: Sequence[Row], skip: int) -> pb.Value:
        payloads = [payload for _, image in rows for payload in dict.fromkeys(row_payloads(image))]
        return pb.Value(list=pb.Values(values=map(self.stored, payloads)))

    def _map(self, rows: Sequence[Row], skip: int) -> pb.Value:
        fields: dict[str, pb.Value] = {}
        for field, below, start in map_type.by_field([row for row in rows if not row_dead(row[1])], skip):
            by_type = dict(self.objects(below, start))
            if map_type.NAME in by_type and by_type.get(lwwregister.NAME) == self.stored(record.EMPTY):
                del by_type[lwwregister.NAME]  # as record.single
            fields[field.decode()] = next(iter(by_type.values())) if len(by_type) == 1 else _dict(by_type)
        return _dict(fields)

    def objects(self, rows: Sequence[Row], start: int) -> Iterator[tuple[str, pb.Value]]:
        """Yield (type name, value) of the objects whose type byte is at index `start` of their row keys."""
        for code, below in groupby(rows, lambda row: row[0][start : start + 1]):
            yield TYPES[code].name, self.value(code, list(below), start + 1)


def _dict(fields: dict[str, pb.Value]) -> pb.Value:
    return pb.Value(dict=pb.Fields(fields=fields))


PLAIN, PACKED = RowEncoder(packed=False), RowEncoder(packed=True)
