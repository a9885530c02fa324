"""The kernels parse write requests as protobuf does."""

from __future__ import annotations

from typing import Any

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given, settings
from hypothesis import strategies as st

from crdtsync import kernels
from crdtsync.config import ClusterSettings
from crdtsync.rows import values
from crdtsync.service.operations import NONE, Operations
from crdtsync.service.places import Places
from crdtsync.transport.pb import data_pb2 as pb
from tests.lengths import cases

OPERATIONS_MAX, BYTES_MAX = 5, 100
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
        value = draw(SCALARS | st.lists(SCALARS, max_size=2))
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
                                 "orset.update", "map.remove", "delete", "unknown")))  # fmt: skip
    operation = pb.Operation(place=pb.Place(key=draw(st.sampled_from("kKü")), type=verb.partition(".")[0]), verb=verb)
    operation.place.path.extend(draw(st.lists(st.just("f"), max_size=1)))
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


def heads_of(*operations: tuple[str, str, int]) -> dict[bytes, Any]:
    """Return a cache of parsed operation headers for (operation, key, argument kind) tuples."""
    found = {}
    for name, key, takes in operations:
        message = pb.Operation(place=pb.Place(key=key, type=name.partition(".")[0]), verb=name)
        found[message.SerializeToString()] = name, key, takes
    return found


HEADS = heads_of(
    ("pncounter.add", "k", kernels.TAKES_STEP), ("gcounter.increment", "k", kernels.TAKES_GROWTH),
    ("orset.add", "k", kernels.TAKES_VALUE), ("lwwregister.set", "ü", kernels.TAKES_VALUE),
    ("flag.enable", "k", kernels.TAKES_NOTHING),
)  # fmt: skip


@given(data=requests_sent())
@settings(max_examples=cases(200))
def test_an_operation_is_parsed_as_by_protobuf_or_passed_on_whole(data: bytes) -> None:
    def other(message: bytes, head: bytes | None) -> bytes:
        assert message.startswith(head or b"")
        return message

    found = kernels.operations_read(data, HEADS, other, OPERATIONS_MAX, BYTES_MAX)
    if found is None:
        return
    rest, operations = found
    try:
        sent = pb.ApplyRequest.FromString(data).operations
    except DecodeError:  # so the invalid part must be among what the kernel leaves to protobuf
        with pytest.raises(DecodeError):
            pb.ApplyRequest.FromString(rest)
            [pb.Operation.FromString(each) for each in operations if isinstance(each, bytes)]
        return
    for operation, message in zip(operations, sent, strict=True):
        if isinstance(operation, bytes):
            assert pb.Operation.FromString(operation) == message
            continue
        argument = message.argument
        expected = argument.integer or argument.packed or (argument.text and values.encode(argument.text)) or None
        assert operation == (message.verb, message.place.key, expected)


@given(data=requests_sent() | st.binary(max_size=20))
@settings(max_examples=cases(200))
def test_parsing_matches_protobuf(data: bytes) -> None:
    """Parse twice, because the second pass finds the headers in the cache."""
    cluster = ClusterSettings(value_bytes_max=BYTES_MAX, batch_bytes_max=OPERATIONS_MAX * 64)
    operations = Operations(cluster, Places(cluster))
    for _ in range(2):
        found = operations.read(data)
        if found is None:
            continue
        rest, made = found
        try:
            others = pb.ApplyRequest.FromString(rest)
        except DecodeError:
            with pytest.raises(DecodeError):
                pb.ApplyRequest.FromString(data)
            continue
        message = pb.ApplyRequest.FromString(data)
        wanted = operations.of(message.operations)
        assert [(v.name, p.prefix, a) for v, p, a in made] == [(v.name, p.prefix, a) for v, p, a in wanted]
        assert all(argument is not NONE for _, _, argument in made)
        del message.operations[:]
        assert others == message


def test_plain_requests_are_read_without_protobuf() -> None:
    """From the second time on, the operation headers of a typical client request are cached."""
    cluster = ClusterSettings()
    operations = Operations(cluster, Places(cluster))
    sent = [
        pb.Operation(place=pb.Place(key="k", type=verb.partition(".")[0]), verb=verb, argument=argument)
        for verb, argument in (
            ("pncounter.add", pb.Value(integer=-5)), ("gcounter.increment", pb.Value(integer=2**61)),
            ("orset.add", pb.Value(text="é" * 40)), ("lwwregister.set", pb.Value(packed=values.encode(2**40))),
            ("mvregister.set", pb.Value(packed=values.encode("x" * 70_000))), ("flag.enable", None),
        )
    ]  # fmt: skip
    data = pb.ApplyRequest(operations=sent, request_id="id", instance=7).SerializeToString()
    first = operations.read(data)
    assert first is not None
    operations._other = None  # type: ignore[method-assign, assignment]  # the slow path must not run
    assert operations.read(data) == first
    assert [argument for _, _, argument in first[1]] == [
        -5, 2**61, values.encode("é" * 40), values.encode(2**40), values.encode("x" * 70_000), None,
    ]  # fmt: skip


def test_the_header_cache_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.service.operations.KEPT_MAX", 3)
    cluster = ClusterSettings()
    operations = Operations(cluster, Places(cluster))
    for number in range(10):
        place = pb.Place(key=f"k{number}", type="flag")
        data = pb.ApplyRequest(operations=[pb.Operation(place=place, verb="flag.enable")]).SerializeToString()
        assert operations.read(data) is not None
        assert len(operations._heads) <= 3
