"""Values round-trip through protobuf to the same canonical bytes."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings

import crdtsync
from crdtsync.client.core.decode import items_in, plain, results_in
from crdtsync.datatypes.registry import everything_under, map_value
from crdtsync.errors import BadFrame, InvalidValue
from crdtsync.kernels import field_pack
from crdtsync.rows.values import encode
from crdtsync.service.encode import PACKED, PLAIN, RowEncoder
from crdtsync.service.values import Limits, from_payload, make_value, read_value
from crdtsync.transport.pb import data_pb2 as pb
from tests.lengths import cases
from tests.rows.test_values import anything

LIMITS = Limits(16, 1 << 20)


@settings(max_examples=cases(100))
@given(anything)
def test_every_value_survives_the_wire(value: Any) -> None:
    payload = encode(value)
    message = pb.Value.FromString(make_value(value).SerializeToString())
    assert LIMITS.payload(message, "argument") == payload
    assert LIMITS.payload(from_payload(payload), "argument") == payload
    assert LIMITS.payload(pb.Value(packed=payload), "argument") == payload
    assert encode(plain(pb.Value(packed=payload))) == payload  # the client asks for packed values
    nested = pb.Value(list=pb.Values(values=[pb.Value(packed=payload)]))
    assert Limits(17, 1 << 20).payload(nested, "argument") == encode([value], 17)


def rows_of(write: Any) -> list[tuple[bytes, bytes]]:
    with crdtsync.open(None) as node:
        write(node.map("k"))
        return node.bucket("default").rows(everything_under("k"))


def write_every_kind(record: crdtsync.Map) -> None:
    record.update({"": None, "a": {"deep": {"é": [1, "x" * 200]}}, "both": 1, "empty": {}, "given up": {}, "gone": 1})
    record.remove("gone")
    record.orset("equal").update([1, 1.0, "gone"])
    record.orset("equal").discard("gone")
    record.mvregister("many").set((1, 2))
    record.flag("on").enable()
    record.ledger("stock").post("sale", -2)
    record.pncounter("total").increment(2**63 - 1)


def write_other_types(record: crdtsync.Map) -> None:
    record.gset("both").add("element")
    record.map("given up").gcounter("n").increment()


@pytest.mark.parametrize("encoder", [PLAIN, PACKED])
def test_a_map_reads_as_on_its_node(encoder: RowEncoder) -> None:
    """The rows are those that two nodes leave when they write at the same time."""
    rows = rows_of(write_every_kind) + rows_of(write_other_types)
    rows += [(rowkey[:-1] + b"\x09", image) for rowkey, image in rows if b"total" in rowkey]
    rows.sort()
    expected = map_value(rows, 3)
    assert expected["both"] == {"lwwregister": 1, "gset": {"element"}} and expected["total"] == 2**64 - 2
    objects = pb.ReadResponse.FromString(encoder.result(everything_under("k"), rows)).results[0].objects
    assert objects.items == [pb.Item(key="k", type="map", value=pb.Value.FromString(encoder.value(b"m", rows, 3)))]
    response = pb.ReadResponse(results=[pb.Result(objects=objects)]).SerializeToString()  # in another order
    [found] = results_in(response, [everything_under("k")], exact=True)
    assert found == {"map": expected} and list(found["map"]) == list(expected)
    assert items_in(objects.SerializeToString()) == [("k", "map", expected)]


def test_a_response_that_nests_without_end_is_refused() -> None:
    value = b""
    for _ in range(5000):
        value = field_pack(0x42, field_pack(0x0A, value))
    with pytest.raises(BadFrame, match="nests too deep"):
        items_in(field_pack(0x0A, field_pack(0x1A, value)))


def test_invalid_value_error_gives_its_path() -> None:
    inner = pb.Value(list=pb.Values(values=[pb.Value(integer=1), pb.Value()]))
    message = pb.Value(dict=pb.Fields(fields={"k": pb.Value(tuple=pb.Values(values=[inner]))}))
    with pytest.raises(InvalidValue, match=r"^argument\['k'\]\[0\]\[1\]: No kind of value is set"):
        read_value(message, "argument")


@pytest.mark.parametrize("text", ["2026-01-31T23:59:59Z", "2026-01-31T23:59:59.5+02:00", "2026-01-31T23:59:59"])
def test_timestamp_formats_of_other_languages_are_accepted(text: str) -> None:
    assert read_value(pb.Value(timestamp=text), "argument").year == 2026


@pytest.mark.parametrize(
    "message",
    [
        pb.Value(date="2026-1-31"),
        pb.Value(time="9:30"),
        pb.Value(time="09:30:00.123456789"),
        pb.Value(duration=pb.Duration(microseconds=1_000_000)),
        pb.Value(duration=pb.Duration(seconds=2**62)),
        pb.Value(set=pb.Values(values=[pb.Value(integer=1), pb.Value(real=1.0)])),
        pb.Value(frozen_set=pb.Values(values=[pb.Value(list=pb.Values())])),
    ],
)
def test_bad_dates_durations_and_sets_are_refused(message: pb.Value) -> None:
    with pytest.raises(InvalidValue, match=r"^argument\[0\]: "):
        LIMITS.payload(pb.Value(list=pb.Values(values=[message])), "argument")
