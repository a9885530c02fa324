"""The kernels parse write requests as protobuf does."""

from __future__ import annotations

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from crdtsync.client.core import encode
from crdtsync.config import ClusterSettings
from crdtsync.datatypes.registry import VERBS, everything_under
from crdtsync.handles.base import Operation
from crdtsync.rows import keys, values
from crdtsync.service.operations import Operations
from crdtsync.service.places import Places
from crdtsync.transport.pb import data_pb2 as pb
from tests.lengths import cases

OPERATIONS_MAX, BYTES_MAX, DEPTH_MAX = 5, 100, 2
STEPS = st.integers(-(2**63), 2**63 - 1) | st.integers(-3, 3)
SCALARS = st.none() | st.booleans() | st.integers(-(2**70), 2**70) | st.floats() | st.text(max_size=120) | st.binary()


@st.composite
def values_sent(draw: st.DrawFn) -> pb.Value:
    """Draw values as callers send them, including invalid ones."""
    kind = draw(st.sampled_from(("integer", "text", "packed", "bytes", "binary", "nothing")))
    if kind == "integer":
        return pb.Value(integer=draw(STEPS))
    if kind == "text":
        return pb.Value(text=draw(st.text(max_size=110)))
    if kind == "packed":
        value = draw(st.recursive(SCALARS, lambda inner: st.lists(inner, max_size=2), max_leaves=4))
        try:
            return pb.Value(packed=values.encode(value))
        except Exception:  # NaN, integers beyond all bounds
            return pb.Value(packed=b"\xcb\x7f\xf8\0\0\0\0\0\0")
    if kind == "bytes":
        return pb.Value(packed=draw(st.binary(max_size=12)))
    return pb.Value(binary=b"x") if kind == "binary" else pb.Value()


@st.composite
def operations_sent(draw: st.DrawFn) -> pb.Operation:
    verb = draw(st.sampled_from(("pncounter.add", "gcounter.increment", "orset.add", "lwwregister.set", "flag.enable",
                                 "orset.update", "sortedset.add", "map.remove", "delete", "unknown")))  # fmt: skip
    kind = draw(st.sampled_from((*[verb.rpartition(".")[0]] * 6, "", "flag", "deadline")))
    key = draw(st.sampled_from((*"kKükKü", "", "a\0", "x" * 256)))
    operation = pb.Operation(place=pb.Place(key=key, type=kind), verb=verb)
    operation.place.path.extend(draw(st.lists(st.sampled_from((*"ffé", "", "\0")), max_size=DEPTH_MAX + 1)))
    if draw(st.booleans()):
        operation.argument.CopyFrom(draw(values_sent()))
    elif draw(st.booleans()):
        operation.arguments.values.extend(draw(st.lists(values_sent(), max_size=2)))
    return operation


@st.composite
def requests_sent(draw: st.DrawFn) -> bytes:
    """Draw serialized requests, some with bytes changed, truncated or appended."""
    request = pb.ApplyRequest(
        bucket=draw(st.sampled_from(("", "b"))), operations=draw(st.lists(operations_sent(), max_size=4)),
        request_id=draw(st.sampled_from(("", "id"))), sync=draw(st.booleans()), instance=draw(st.sampled_from((0, 9))),
    )  # fmt: skip
    data = bytearray(request.SerializeToString())
    if data and draw(st.booleans()):
        for place, byte in draw(st.lists(st.tuples(st.integers(0, len(data) - 1), st.integers(0, 255)), max_size=2)):
            data[place] = byte
        data += draw(st.just(b"") | st.binary(max_size=3))
        data = data[: draw(st.integers(0, len(data)))]
    return bytes(data)


@given(data=requests_sent() | st.binary(max_size=20))
@settings(max_examples=cases(200))
def test_parsing_matches_protobuf(data: bytes) -> None:
    cluster = ClusterSettings(value_bytes_max=BYTES_MAX, batch_bytes_max=OPERATIONS_MAX * 64, depth_max=DEPTH_MAX)
    operations = Operations(cluster, Places(cluster))
    if (found := operations.read(data)) is None:
        return
    expected = operations.parse(pb.ApplyRequest.FromString(data))
    assert comparable(found.operations) == comparable(expected.operations)
    assert replace(found, operations=[]) == replace(expected, operations=[])


def comparable(operations: list[Operation]) -> list[object]:
    return [(verb, at.name, at.fields, at.code, at.prefix, at.levels, argument) for verb, at, argument in operations]


@given(
    st.lists(operations_sent(), max_size=3), st.lists(st.tuples(st.integers(0, 80), st.integers(0, 255)), max_size=1)
)
@settings(max_examples=cases(200))
def test_queries_are_read_as_by_protobuf(sent: list[pb.Operation], damage: list[tuple[int, int]]) -> None:
    asked = [pb.Query(place=it.place, **{"value" if it.HasField("argument") else "exists": True}) for it in sent]
    data = bytearray(pb.ReadRequest(bucket="b", queries=asked, packed=True, token=True, instance=9).SerializeToString())
    for at, byte in damage:
        data[at % len(data)] = byte
    places = Places(cluster := ClusterSettings(depth_max=DEPTH_MAX))
    if (found := Operations(cluster, places).reader.queries(bytes(data))) is None:
        return
    bucket, instance, packed, rest, queries = found
    try:
        options = pb.ReadRequest.FromString(rest)
        queries = [query if isinstance(query, tuple) else (query, b"\x10\x01") for query in queries]
        queries = [(place, pb.Query.FromString(question)) for place, question in queries]
    except DecodeError:
        return
    request = pb.ReadRequest.FromString(bytes(data))
    assert (bucket, instance, packed, options.token) == (
        request.bucket,
        request.instance,
        request.packed,
        request.token,
    )
    for (place, query), message in zip(queries, request.queries, strict=True):
        if place is not None:
            assert place.prefix == places.any(message.place).prefix
            message.ClearField("place")
        assert query == message


def test_a_clients_operations_are_read_without_protobuf() -> None:
    cluster = ClusterSettings()
    operations = Operations(cluster, Places(cluster))
    operations._operation = None  # type: ignore[method-assign, assignment]
    record = keys.top("ü", keys.MAP).inside("", keys.MAP)
    sent: list[Operation] = [
        (VERBS["pncounter.add"], keys.top("k", b"p"), -(2**63) + 1),
        (VERBS["gcounter.increment"], record.inside("n", b"g"), 2**63 - 1),
        (VERBS["orset.update"], keys.top("k", b"o"), [values.encode("é" * 40), values.encode(5)]),
        (VERBS["lwwregister.set"], keys.top("k", b"l"), values.encode({"a": [1.5, "x" * 70_000]})),
        (VERBS["map.retain"], record, []),
        (VERBS["map.remove"], record, b""),
        (VERBS["delete"], record.slot(b"f"), None),
        (VERBS["expire"], everything_under("k"), values.encode(1.5)),
    ]
    found = operations.read(encode.operations(sent))
    assert found is not None and comparable(found.operations) == comparable(sent)


@pytest.mark.parametrize(("count", "size", "is_light"), [(1, 20_000, True), (2000, 1, False)])
def test_the_work_of_a_request_goes_by_its_elements(count: int, size: int, is_light: bool) -> None:
    cluster = ClusterSettings()
    elements = [values.encode(str(number) * size) for number in range(count)]
    data = encode.operations([(VERBS["orset.update"], keys.top("k", b"o"), elements)])
    assert (Operations(cluster, Places(cluster)).read(data, 8192) is not None) == is_light
