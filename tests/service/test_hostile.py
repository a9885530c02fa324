"""Invalid requests: each gets a typed status, increments one counter, and changes nothing.

The cases are in the tables below. `test_case_count_meets_the_minimum` checks how many there are.
"""

from __future__ import annotations

import random
import threading
from typing import Any

import grpc
import pytest

import crdtsync
from crdtsync import errors
from crdtsync.clocks.tokens import make_token
from crdtsync.rows.values import encode
from crdtsync.service.errors import STATUS, status_of
from crdtsync.transport.pb import admin_pb2 as admin
from crdtsync.transport.pb import data_pb2 as pb
from tests.service.caller import Caller, Refused, add, operation, place, value
from tests.system.integration.waiting import until

Code = grpc.StatusCode
VALID = pb.ApplyRequest(operations=[add("hostile", 7)]).SerializeToString()
INT64_MAX = 2**63 - 1
ENDLESS_WAIT = pb.WaitForRequest(token=make_token("a", {"default": {0: 1_000_000}}))  # an event that never happens


def field(number: int, data: bytes) -> bytes:
    """Encode a length-delimited protobuf field."""
    size, head = len(data), bytearray()
    while size > 127:
        head.append(size & 127 | 128)
        size >>= 7
    return bytes([number << 3 | 2]) + bytes(head) + bytes([size]) + data


def apply(*operations: pb.Operation, **fields: Any) -> pb.ApplyRequest:
    return pb.ApplyRequest(operations=operations, **fields)


def register(argument: pb.Value) -> pb.ApplyRequest:
    return apply(operation("lwwregister.set", "r", argument=argument))


def element(argument: pb.Value) -> pb.ApplyRequest:
    return apply(operation("orset.add", "s", argument=argument))


def read(what: pb.Query, **fields: Any) -> pb.ReadRequest:
    return pb.ReadRequest(queries=[what], **fields)


def nested(depth: int) -> pb.Value:
    made = pb.Value(integer=1)
    for _ in range(depth):
        made = pb.Value(list=pb.Values(values=[made]))
    return made


def nested_bytes(depth: int) -> bytes:
    """Encode a request with a value like `nested`, but deeper than protobuf would serialize."""
    made = b""
    for _ in range(depth):
        made = field(8, field(1, made))
    return field(2, field(1, field(1, b"r") + field(3, b"lwwregister")) + field(2, b"lwwregister.set") + field(3, made))


def raw(**kinds: Any) -> pb.Value:
    return pb.Value(**kinds)


BYTES = [
    *((f"cut at {at}", "Apply", VALID[:at], "BadRequest") for at in range(1, len(VALID))),
    ("nested too deep to decode", "Apply", nested_bytes(200), "BadRequest"),
    ("a length beyond the end", "Apply", b"\x12\x7f\x01", "BadRequest"),
    ("a length beyond 2^31", "Apply", b"\x12\xff\xff\xff\xff\x0f\x01", "BadRequest"),
    ("a length beyond 2^63", "Apply", b"\x12" + b"\xff" * 9 + b"\x01", "BadRequest"),
    ("an unterminated varint", "Apply", b"\x20" + b"\xff" * 12, "BadRequest"),
    ("a group that is not closed", "Apply", b"\x0b", "BadRequest"),
    ("a field number 0", "Apply", b"\x02\x00", "BadRequest"),
    ("invalid UTF-8", "Apply", field(1, b"\xff\xfe"), "BadRequest"),
    ("a million empty operations", "Apply", b"\x12\x00" * 1_000_000, "BatchTooLarge"),
    *((f"{name} with undecodable bytes", name, b"\xff\xff\xff", "BadRequest")
      for name in ("Describe", "Read", "WaitFor", "Position", "Scan", "Watch")),
]  # fmt: skip
OPERATIONS = [
    ("no verb", apply(pb.Operation(place=place("flag", "f"))), "BadRequest"),
    ("an unknown verb", apply(operation("orset.explode", "s")), "BadRequest"),
    ("a verb of another type", apply(pb.Operation(place=place("flag", "f"), verb="orset.clear")), "BadRequest"),
    ("no type", apply(pb.Operation(place=place("", "f"), verb="flag.enable")), "BadRequest"),
    ("an unknown type", apply(pb.Operation(place=place("list", "f"), verb="flag.enable")), "InvalidValue"),
    ("no place", apply(pb.Operation(verb="flag.enable")), "BadRequest"),
    ("no argument", apply(operation("orset.add", "s")), "InvalidValue"),
    ("no arguments", apply(operation("orset.update", "s")), "BadRequest"),
    ("one argument instead of several", apply(operation("orset.update", "s", argument=1)), "BadRequest"),
    ("several instead of one", apply(operation("orset.add", "s", arguments=[1])), "InvalidValue"),
    ("an unexpected argument", apply(operation("flag.enable", "f", argument=1)), "BadRequest"),
    ("a failing second write", apply(add("x"), operation("gcounter.increment", "g", argument=-1)), "NegativeStep"),
    ("a step that is text", apply(operation("pncounter.add", "p", argument="1")), "InvalidValue"),
    ("a step that is true", apply(operation("pncounter.add", "p", argument=True)), "InvalidValue"),
    ("a step of 2^63", apply(operation("pncounter.add", "p", argument=raw(big_integer=str(2**63)))),
     "CounterOverflow"),
    ("a step of -2^63", apply(operation("pncounter.add", "p", argument=-(2**63))), "CounterOverflow"),
    ("steps that overflow together", apply(add("p", INT64_MAX), add("p", INT64_MAX)), "CounterOverflow"),
    ("an element that is not there", apply(operation("orset.remove", "s", argument="x")), "KeyError"),
    ("a field name that is not text", apply(operation("map.remove", "m", argument=1)), "InvalidKey"),
    ("a field of another type", apply(operation("flag.enable", "m", "taken")), "FieldTypeError"),
    ("an empty key", apply(add("")), "InvalidKey"),
    ("a key of 256 bytes", apply(add("k" * 256)), "InvalidKey"),
    ("a key of 128 two-byte characters", apply(add("é" * 128)), "InvalidKey"),
    ("a key with NUL", apply(add("a\0b")), "InvalidKey"),
    ("a field with NUL", apply(operation("flag.enable", "m", "a\0b")), "InvalidKey"),
    ("a field of 256 bytes", apply(operation("flag.enable", "m", "f" * 256)), "InvalidKey"),
    ("17 fields deep", apply(operation("flag.enable", "m", *"abcdefghijklmnopq")), "InvalidKey"),
    ("a bucket of 65 bytes", apply(add("k"), bucket="b" * 65), "InvalidKey"),
    ("a bucket with NUL", apply(add("k"), bucket="\0"), "InvalidKey"),
    ("a request id of 10,000 bytes", apply(add("k"), request_id="r" * 10_000), "InvalidKey"),
    ("a request id with NUL", apply(add("k"), request_id="r\0"), "InvalidKey"),
    ("a malformed token", apply(add("k"), after="c1.nonsense"), "InvalidToken"),
    ("a token of another cluster", apply(add("k"), after=make_token(77, {"default": {1: 1}})), "InvalidToken"),
    ("an element of 70,000 bytes", element(value("x" * 70_000)), "ValueTooLarge"),
    ("a value of 2 MiB", register(value("x" * (2 << 20))), "ValueTooLarge"),
    ("a batch of 5 MiB", apply(*(operation("lwwregister.set", f"r{n}", argument=b"x" * 500_000) for n in range(10))),
     "BatchTooLarge"),
]  # fmt: skip
VALUES = [
    ("no kind", raw(), "InvalidValue"),
    ("none that is false", raw(none=False), "InvalidValue"),
    ("NaN", value(float("nan")), "InvalidValue"),
    ("a set of 1 and true", raw(set=pb.Values(values=[value(1), value(True)])), "InvalidValue"),
    ("a value without a kind in a list", raw(list=pb.Values(values=[value(1), raw()])), "InvalidValue"),
    ("a value without a kind in a dict", raw(dict=pb.Fields(fields={"k": raw()})), "InvalidValue"),
    ("17 lists deep", nested(17), "InvalidValue"),
    *((f"the integer {text[:20]!r}", raw(big_integer=text), "InvalidValue")
      for text in ("", "0x10", "1_000", "+1", "01", "-0", "1.0", " 1", "١", "9" * 4301)),
    *((f"the decimal {text!r}", raw(decimal=text), "InvalidValue")
      for text in ("", "NaN", "sNaN", "1,5", "1e", "0x1", "Inf", "1" + "e9" * 30, "1E999999999999999999999")),
    *((f"the timestamp {text!r}", raw(timestamp=text), "InvalidValue")
      for text in ("", "now", "2026-01-01", "2026-01-01T25:00:00", "2026-02-30T00:00:00", "20260101T000000",
                   "2026-01-01T00:00:00+99:00", "2026-01-01T00:00:00+00:00:00.5", "0000-01-01T00:00:00",
                   "2026-W01-1T00:00:00")),
    *((f"a uuid of {size} bytes", raw(uuid=b"u" * size), "InvalidValue") for size in (0, 15, 17, 1000)),
    *((f"packed {data!r}", raw(packed=data), "InvalidValue")
      for data in (b"", b"\xc1", b"\xcc\x01", b"\x01\x01", b"\xcb\x7f\xf8" + bytes(6), b"\x82\xa1b\x01\xa1a\x01",
                   b"\xd4\x63\x00", b"\x91" * 500, b"\xdb\xff\xff\xff\xff", b"\xca\x3f\x80\x00\x00")),
    ("packed within a list, not canonical", raw(list=pb.Values(values=[raw(packed=b"\xcc\x01")])), "InvalidValue"),
]  # fmt: skip
ELEMENTS = [
    ("a list", raw(list=pb.Values()), "InvalidValue"),
    ("a dict in a tuple", raw(tuple=pb.Values(values=[raw(dict=pb.Fields())])), "InvalidValue"),
    ("a packed list", raw(packed=encode([])), "InvalidValue"),
]
QUERIES: list[tuple[str, str, Any, str]] = [
    ("a query without a kind", "Read", read(pb.Query(place=place("flag", "f"))), "BadRequest"),
    ("a value that is false", "Read", read(pb.Query(place=place("flag", "f"), value=False)), "BadRequest"),
    ("the fields of a set", "Read", read(pb.Query(place=place("orset", "s"), fields=True)), "BadRequest"),
    ("contains on a counter", "Read", read(pb.Query(place=place("gcounter", "g"), contains=value(1))), "BadRequest"),
    ("a count without a type", "Read", read(pb.Query(place=place("", "g"), count=True)), "BadRequest"),
    ("contains with an unset value", "Read", read(pb.Query(place=place("orset", "s"), contains=raw())), "InvalidValue"),
    ("the value of an empty key", "Read", read(pb.Query(place=place("flag", ""), value=True)), "InvalidKey"),
    ("the value of an unknown type", "Read", read(pb.Query(place=place("vector", "v"), value=True)), "InvalidValue"),
    ("a cursor longer than an element", "Read",
     read(pb.Query(place=place("orset", "s"), elements=pb.Page(after=b"x" * 70_000))), "InvalidToken"),
    ("a bucket with NUL", "Read", pb.ReadRequest(bucket="\0"), "InvalidKey"),
    ("a forged token", "Read", pb.ReadRequest(after="c1.AAAA"), "InvalidToken"),
    ("a malformed cursor", "Scan", pb.ScanRequest(cursor=b"x"), "InvalidToken"),
    ("a cursor with a wrong checksum", "Scan", pb.ScanRequest(cursor=b"\x01\0\0\0\0abc"), "InvalidToken"),
    ("a cursor of a later version", "Scan", pb.ScanRequest(cursor=b"\x02\0\0\0\0abc"), "InvalidToken"),
    ("a prefix of 256 bytes", "Scan", pb.ScanRequest(prefix="p" * 256), "InvalidKey"),
    ("a prefix with NUL", "Scan", pb.ScanRequest(prefix="\0"), "InvalidKey"),
    ("an unknown type", "Scan", pb.ScanRequest(type="vector"), "InvalidValue"),
    ("a bucket and all buckets", "Watch", pb.WatchRequest(bucket="b", all_buckets=True), "BadRequest"),
    ("a watch from a forged token", "Watch", pb.WatchRequest(after="c1.AAAA"), "InvalidToken"),
    ("a watch of a prefix with NUL", "Watch", pb.WatchRequest(prefix="\0"), "InvalidKey"),
    ("no token", "WaitFor", pb.WaitForRequest(), "BadRequest"),
    ("a forged token", "WaitFor", pb.WaitForRequest(token="c1.AAAA"), "InvalidToken"),
    ("a token of 100,000 characters", "WaitFor", pb.WaitForRequest(token="c1." + "A" * 100_000), "InvalidToken"),
    ("the position of a bucket with NUL", "Position", pb.PositionRequest(buckets=["\0"]), "InvalidKey"),
]  # fmt: skip
CASES: list[tuple[str, str, Any, str]] = [
    *BYTES,
    *((text, "Apply", request, name) for text, request, name in OPERATIONS),
    *((f"the value {text}", "Apply", register(argument), name) for text, argument, name in VALUES),
    *((f"the element {text}", "Apply", element(argument), name) for text, argument, name in ELEMENTS),
    *QUERIES,
]
ADMIN_CASES: list[tuple[str, str, Any, str]] = [
    *((f"{name} with undecodable bytes", name, b"\xff\xff\xff", "BadRequest")
      for name in ("Status", "Members", "Join", "Leave", "Evict", "ListRescue", "ReplayRescue", "DropRescue", "Backup",
                   "Compact", "Stop")),
    ("no node to evict", "Evict", admin.EvictRequest(), "BadRequest"),
    ("an unknown node to evict", "Evict", admin.EvictRequest(node="x" * 10_000, force=True), "MembershipMisuse"),
    ("leaving a standalone node", "Leave", admin.LeaveRequest(), "MembershipMisuse"),
    ("a path for a rescue file", "DropRescue", admin.DropRescueRequest(name="../data"), "MembershipMisuse"),
    ("a backup since a forged token", "Backup", admin.BackupRequest(since="c1.AAAA"), "InvalidToken"),
]  # fmt: skip


def populate(node: crdtsync.Node) -> str:
    """Write the objects that the requests refer to, and return the node's digest."""
    node.orset("s").update(range(10))
    node.map("m").gcounter("taken").increment()
    return node.digest()


def assert_rejected(node: crdtsync.Node, caller: Caller, method: str, request: Any, name: str) -> None:
    """Assert that the call fails with the error `name` and its status, and is counted once."""
    kind = KeyError if name == "KeyError" else getattr(errors, name)
    counter = "key_error" if name == "KeyError" else errors.counter_name(kind)
    before = node.local.store.counters[counter]
    with pytest.raises(Refused) as refused:
        caller.call(method, request)
    assert refused.value.name == name, refused.value
    assert refused.value.code == next(STATUS[each] for each in kind.__mro__ if each in STATUS)
    assert refused.value.error.message and refused.value.error.changed == "Nothing was changed."
    assert node.local.store.counters[counter] == before + 1


@pytest.mark.long
def test_every_bad_request_gets_its_error_and_changes_nothing(node: crdtsync.Node, caller: Caller) -> None:
    before = populate(node)
    for text, method, request, name in CASES:
        try:
            assert_rejected(node, caller, method, request, name)
        except BaseException as failed:
            raise AssertionError(f"{method}: {text}") from failed
        assert node.digest() == before, text
    assert node.local.store.counters["internal_error"] == 0
    assert caller.value("orset", "s").set.values


def test_every_bad_admin_request_gets_its_error(node: crdtsync.Node, operator: Caller) -> None:
    before = populate(node)
    for text, method, request, name in ADMIN_CASES:
        try:
            assert_rejected(node, operator, method, request, name)
        except BaseException as failed:
            raise AssertionError(f"{method}: {text}") from failed
    assert (node.digest(), node.state) == (before, "member")


def test_case_count_meets_the_minimum() -> None:
    assert len(CASES) + len(ADMIN_CASES) + RANDOM + len(TRANSPORT) >= 390


RANDOM = 200


@pytest.mark.long
def test_random_bytes_change_nothing(node: crdtsync.Node, caller: Caller) -> None:
    before, rng = populate(node), random.Random(5)
    for number in range(RANDOM):
        method = ("Apply", "Read", "Scan", "WaitFor")[number % 4]
        data = bytearray(rng.randbytes(rng.randrange(1, 60)) if number % 2 else VALID)
        if not number % 2:
            data[rng.randrange(2)] ^= 1 << rng.randrange(8)  # corrupt the tag or length of the only operation
        try:
            caller.call(method, bytes(data))
        except Refused as refused:
            assert refused.name, refused
        assert node.digest() == before, bytes(data)
    assert node.local.store.counters["internal_error"] == 0


def test_unknown_fields_are_ignored(node: crdtsync.Node, caller: Caller) -> None:
    unknown = field(15, b"x" * (1 << 20)) + b"\x78\x01"
    caller.call("Apply", VALID + unknown)
    assert node.pncounter("hostile").value == 7


def test_last_duplicate_dict_key_wins(node: crdtsync.Node, caller: Caller) -> None:
    twice = b"".join(field(1, field(1, b"k") + field(2, pb.Value(integer=n).SerializeToString())) for n in (1, 2))
    message = pb.Value.FromString(field(11, twice))
    caller.call("Apply", register(message))
    assert node.lwwregister("r").value == {"k": 2}


def test_values_at_the_limits_are_accepted(node: crdtsync.Node, caller: Caller) -> None:
    bounds = [0, -1, 2**31, 2**53, INT64_MAX, -(2**63), float("inf"), -0.0, "", b"", "x" * ((1 << 20) - 5)]
    for content in bounds:
        caller.call("Apply", register(value(content)))
        assert node.lwwregister("r").value == content
    for number in (2**63, 2**64 - 1, 2**64, -(2**63) - 1, 10**4000):
        caller.call("Apply", register(raw(big_integer=str(number))))
        assert node.lwwregister("r").value == number
        assert caller.value("lwwregister", "r").big_integer == str(number)
    node.lwwregister("r").set(10**5000)
    assert caller.value("lwwregister", "r").packed == encode(10**5000)
    caller.call("Apply", register(nested(16)))
    caller.call("Apply", apply(add("k" * 255), operation("flag.enable", "m", *"abcdefghijklmnop")))


# ---- transport-level failures

TRANSPORT = [
    ("an unknown method", "/crdtsync.v1.Data/Explode", b"", {}, Code.UNIMPLEMENTED),
    ("an unknown service", "/crdtsync.v2.Data/Apply", b"", {}, Code.UNIMPLEMENTED),
    ("no method at all", "/", b"", {}, Code.UNIMPLEMENTED),
    ("a deadline of 1 ns", "/crdtsync.v1.Data/WaitFor", ENDLESS_WAIT.SerializeToString(), {"timeout": 1e-9},
     Code.DEADLINE_EXCEEDED),
    ("a message of 9 MiB", "/crdtsync.v1.Data/Apply", b"\x7a" * (9 << 20), {}, Code.RESOURCE_EXHAUSTED),
    ("a gzip bomb", "/crdtsync.v1.Data/Apply", bytes(40 << 20), {"compression": grpc.Compression.Gzip},
     Code.RESOURCE_EXHAUSTED),
    ("a deflate bomb", "/crdtsync.v1.Data/Apply", bytes(40 << 20), {"compression": grpc.Compression.Deflate},
     Code.RESOURCE_EXHAUSTED),
    ("20 KiB of metadata", "/crdtsync.v1.Data/Apply", VALID, {"metadata": [("x", "y" * 20_000)]},
     Code.RESOURCE_EXHAUSTED),
    ("1000 metadata keys", "/crdtsync.v1.Data/Apply", VALID, {"metadata": [(f"x{n}", "y" * 20) for n in range(1000)]},
     Code.RESOURCE_EXHAUSTED),
]  # fmt: skip


@pytest.mark.long
def test_requests_rejected_by_grpc_never_reach_the_node(node: crdtsync.Node, server: crdtsync.Server) -> None:
    before = populate(node)
    options = {"grpc.max_send_message_length": -1, "grpc.max_metadata_size": 1 << 20,
               "grpc.absolute_max_metadata_size": 1 << 20}  # fmt: skip
    with Caller(server.address, **options) as caller:
        for text, path, request, call_options, code in TRANSPORT:
            with pytest.raises(grpc.RpcError) as refused:
                caller.channel.unary_unary(path)(request, **{"timeout": 20, **call_options})
            assert refused.value.code() == code, text
            assert node.digest() == before, text
    assert node.local.store.counters["unknown_methods"] == 3


def test_garbage_in_binary_metadata_does_no_harm(node: crdtsync.Node, caller: Caller) -> None:
    call = caller.channel.unary_unary("/crdtsync.v1.Data/Apply")
    call(VALID, metadata=[("junk-bin", bytes(range(256))), ("crdtsync-error-bin", b"\xff")], timeout=20)
    assert node.pncounter("hostile").value == 7


def test_error_with_long_names_fits_in_the_trailers(node: crdtsync.Node, caller: Caller) -> None:
    """Clients accept 8 KiB of trailers. Names can exceed that, especially once encoded for HTTP/2."""
    path = ["\N{GRINNING FACE}" * 63] * 15
    caller.apply(operation("flag.enable", "m", *path))
    assert_rejected(
        node, caller, "Apply", apply(operation("gcounter.increment", "m", *path, argument=1)), "FieldTypeError"
    )
    missing = "\N{GRINNING FACE}" * 400
    assert_rejected(node, caller, "Apply", apply(operation("orset.remove", "s", argument=missing)), "KeyError")


def test_concurrent_calls_are_limited(node: crdtsync.Node) -> None:
    with crdtsync.serve(node, calls_max=3) as server, Caller(server.address) as caller:
        waiting = [caller.start("WaitFor", ENDLESS_WAIT) for _ in range(3)]
        until(lambda: node.status()["service"][0]["running"] == 3, 10)
        assert_rejected(node, caller, "Describe", pb.DescribeRequest(), "ServerBusy")
        for each in waiting:
            each.cancel()
        until(lambda: node.status()["service"][0]["running"] == 0, 10)
        assert caller.call("Describe", pb.DescribeRequest()).node == "a"


def test_idle_or_unread_streams_do_not_block_other_calls(node: crdtsync.Node, caller: Caller) -> None:
    for number in range(200):  # more than the flow-control buffers hold for a client that does not read
        node.lwwregister(f"large-{number}").set("x" * 65_536)
    released = threading.Event()
    silent = [caller.start("ApplyStream", iter(released.wait, True)) for _ in range(5)]
    unread = [caller.start("Scan", pb.ScanRequest()) for _ in range(5)]
    until(lambda: node.status()["service"][0]["running"] == 10, 10)
    populate(node)
    assert caller.value("orset", "s").set.values
    assert node.status()["service"][0]["running"] == 10
    released.set()
    for stream in silent + unread:
        stream.cancel()
    until(lambda: node.status()["service"][0]["running"] == 0, 10)


def test_buckets_that_are_only_read_are_not_retained(node: crdtsync.Node) -> None:
    with crdtsync.open(None, buckets_max=4) as small, crdtsync.serve(small) as server, Caller(server.address) as caller:
        for number in range(20):
            assert not caller.read(pb.Query(place=place("flag", "f"), exists=True), bucket=f"b{number}")[0].truth
        assert len(small.local.buckets) <= 4 and len(small._buckets) <= 4
        for number in range(4):
            caller.apply(add("x"), bucket=f"w{number}")
        with pytest.raises(Refused) as refused:
            caller.apply(add("x"), bucket="one too many")
        assert refused.value.name == "ValueTooLarge"


def test_internal_error_does_not_leak_details(
    node: crdtsync.Node, caller: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(type(node), "buckets", lambda self: 1 / 0)
    with pytest.raises(Refused) as refused:
        caller.call("Describe", pb.DescribeRequest())
    assert (refused.value.code, refused.value.name) == (Code.INTERNAL, "InternalError")
    assert "division" not in refused.value.details
    assert node.local.store.counters["internal_error"] == 1


def test_every_error_has_a_status() -> None:
    ours = [kind for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, errors.CrdtsyncError)]
    for kind in ours:
        assert kind is errors.CrdtsyncError or any(base in STATUS for base in kind.__mro__), kind
    assert status_of(errors.TokenTooOld("x")) is Code.OUT_OF_RANGE
    assert status_of(ValueError("x")) is Code.INTERNAL
