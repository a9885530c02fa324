"""The Data service's unary calls: every operation and query is checked against the node's Python API."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import grpc
import pytest

import crdtsync
from crdtsync.datatypes.registry import VERBS, everything_under
from crdtsync.service.read import QUICK_QUERIES, VALUE_ROWS
from crdtsync.service.values import make_value
from crdtsync.transport.pb import data_pb2 as pb
from tests.service.caller import Caller, Refused, add, operation, place, value
from tests.system.integration.waiting import until

SET = [1, "x", b"y"]


def test_describe_returns_the_node_and_its_limits(node: crdtsync.Node, caller: Caller) -> None:
    node.flag("f").enable()
    response = caller.call("Describe", pb.DescribeRequest())
    assert (response.node, response.state, response.version) == ("a", "member", crdtsync.__version__)
    assert (response.depth_max, response.key_bytes_max, list(response.buckets)) == (16, 255, ["default"])


def test_every_operation_matches_its_handle_method(node: crdtsync.Node, caller: Caller) -> None:
    bucket, key = node.bucket("default"), pb.Place(key="g")
    node.flag("first").enable()  # `untouched` needs a bucket that exists
    bucket.lock("g", "me", [])
    version = bucket.view(everything_under("g"), "version")
    operations = [
        pb.Operation(place=key, verb="unchanged", argument=pb.Value(text=version)),
        *(
            pb.Operation(place=key, verb=verb, argument=pb.Value(text="me"))
            for verb in ("locked", "untouched", "unlock", "unlocked")
        ),
        operation("gcounter.increment", "g", argument=3),
        operation("pncounter.add", "p", argument=-5),
        operation("pncounter.reset", "q"),
        operation("gset.add", "s", argument="one"),
        operation("gset.update", "s", arguments=["two", "two", "three"]),
        operation("orset.add", "o", argument=1),
        operation("orset.update", "o", arguments=[2, 3, 4]),
        operation("orset.discard", "o", argument=2),
        operation("orset.remove", "o", argument=3),
        operation("orset.clear", "other"),
        operation("lwwregister.set", "l", argument="v"),
        operation("lwwregister.clear", "gone"),
        operation("mvregister.set", "v", argument=1.5),
        operation("mvregister.resolve", "v", argument=2.5),
        operation("mvregister.clear", "gone"),
        operation("flag.enable", "f"),
        operation("flag.disable", "off"),
        operation("lwwregister.set", "m", "a", "b", argument=None),
        operation("gcounter.increment", "m", "n", argument=1),
        operation("map.remove", "m", argument="n"),
        operation("map.clear", "other"),
        pb.Operation(place=pb.Place(key="p"), verb="delete"),
        operation("gcounter.add_and_get", "g2", argument=2),
        operation("pncounter.add_and_get", "p2", argument=-2),
        operation("lwwregister.compare_and_set", "cas", arguments=[None, "v"]),
        *(operation("lwwregister.assign", "r", field, argument=1) for field in "abc"),
        operation("map.delete_field", "r", argument="a"),
        operation("map.retain", "r", arguments=["b"]),
        operation("map.require_plain", "r"),
        operation("map.ensure", "r", "e"),
        *(
            each
            for name, given in {"ranked": ["v", 1], "max": [1], "min": [1], "fww": ["v", None]}.items()
            for each in (
                operation(f"{name}register.set", "gone", **{"arguments": given} if given[1:] else {"argument": 1}),
                operation(f"{name}register.clear", "gone"),
                operation(f"{name}register.load", "gone", argument=make_value([])),
                operation(f"{name}register.set_with_ttl", "forms", name, arguments=[*given, 100]),
            )
        ),
        operation("ledger.count", "ledger", arguments=[10, 1]),
        operation("ledger.post", "ledger", arguments=["a", -1, 2]),
        operation("ledger.load", "ledger", argument=make_value([{"id": "b", "amount": -2, "at": 3}])),
        operation("ledger.fold", "ledger", arguments=[5, None]),
        operation("boundedcounter.increment", "stock", argument=10),
        operation("boundedcounter.load", "stock", argument=make_value([10])),
        operation("boundedcounter.decrement", "stock", argument=1),
        *(operation("boundedcounter.reserve", "stock", arguments=[id, 2, 100]) for id in "ab"),
        operation("boundedcounter.commit", "stock", argument="a"),
        operation("boundedcounter.release", "stock", argument="b"),
        operation("boundedcounter.reclaim", "stock", argument="stranger"),
        operation("decimalcounter.add", "sum", argument=0.5),
        operation("decimalcounter.load", "sum", argument=make_value([2])),
        operation("sortedset.load", "ranks", argument=make_value([["a", 1], ["b", 2]])),
        operation("sortedset.add", "ranks", arguments=["c", 3]),
        operation("sortedset.increment", "ranks", arguments=["a", 2.5]),
        operation("sortedset.discard", "ranks", argument="b"),
        operation("flag.enable", "stepwise"),
        pb.Operation(place=pb.Place(key="stepwise"), verb="delete_step", argument=pb.Value(none=True)),
        pb.Operation(place=pb.Place(key="g"), verb="require", argument=pb.Value(boolean=True)),
        operation("lwwregister.set", "start", argument=5),
        pb.Operation(place=pb.Place(key="start"), verb="increment", argument=pb.Value(integer=2)),
        pb.Operation(place=pb.Place(key="g"), verb="expire", argument=pb.Value(integer=100)),
    ]
    assert {each.verb for each in operations} == set(VERBS)
    assert caller.apply(*operations).result.boolean
    assert node.get_many(["g2", "p2", "cas", "r", "gone", "forms", "ledger", "stock", "stepwise"]) == [
        2, -2, "v", {"b": 1, "e": {}}, None, {"ranked": "v", "max": 1, "min": 1, "fww": "v"}, 7, 17, None,
    ]  # fmt: skip
    assert node.get_many(["sum", "ranks"]) == [2.5, [["c", 3], ["a", 3.5]]]
    assert node.ttl("g") is not None
    assert node.get("start") == {"lwwregister": 5, "pncounter": 2}
    assert (node.gcounter("g").value, node.gset("s").value) == (3, {"one", "two", "three"})
    assert node.orset("o").value == {1, 4}
    assert (node.lwwregister("l").value, node.mvregister("v").value, node.flag("f").value) == ("v", [2.5], True)
    assert node.map("m").value == {"a": {"b": None}}
    assert not node.pncounter("p").exists


def test_delete_removes_one_type_or_all_types_of_a_key_or_field(node: crdtsync.Node, caller: Caller) -> None:
    for key in ("k", "j"):
        node.flag(key).enable()
        node.gcounter(key).increment()
        node.map(key).gcounter("x").increment()
        node.map(key).flag("y").enable()
    caller.apply(pb.Operation(place=place("flag", "k"), verb="delete"))
    assert (node.flag("k").value, node.gcounter("k").value) == (False, 1)
    caller.apply(pb.Operation(place=place("", "k", "x"), verb="delete"))
    assert node.map("k").value == {"y": True}
    caller.apply(pb.Operation(place=place("gcounter", "j", "y"), verb="delete"))
    assert node.map("j").value == {"x": 1, "y": True}
    caller.apply(pb.Operation(place=place("", "j"), verb="delete"))
    assert list(node.keys()) == ["k"]


def test_batch_is_atomic_and_its_token_covers_its_last_event(node: crdtsync.Node, caller: Caller) -> None:
    token = caller.apply(add("x", 2), add("y"), bucket="b", sync=True).token
    assert node.sessions.read(token) == {"b": node.bucket("b").clock()}
    caller.call("WaitFor", pb.WaitForRequest(token=token))
    before = node.digest()
    with pytest.raises(Refused, match="not in the set"):
        caller.apply(add("x"), operation("orset.remove", "o", argument="absent"), bucket="b")
    assert node.digest() == before
    assert caller.apply(operation("orset.discard", "o", argument="absent")).token == ""
    assert caller.apply(operation("pncounter.add", "x", argument=0)).token == ""
    assert caller.apply().token == ""


def test_key_error_carries_the_missing_element(caller: Caller) -> None:
    with pytest.raises(Refused) as refused:
        caller.apply(operation("orset.remove", "o", argument="absent"))
    assert (refused.value.name, refused.value.code) == ("KeyError", grpc.StatusCode.NOT_FOUND)
    assert refused.value.error.argument.text == "absent"


def test_every_query_matches_its_handle_method(node: crdtsync.Node, caller: Caller) -> None:
    node.orset("o").update(SET)
    node.map("m").gset("s").update(["a"])
    node.map("m").mvregister("v").set([1, (2, {"k": None})])
    node.flag("o").enable()
    a_map, a_set = place("map", "m"), place("orset", "o")
    answers = caller.read(
        pb.Query(place=a_map, value=True),
        pb.Query(place=a_map, fields=True),
        pb.Query(place=a_set, count=True),
        pb.Query(place=a_set, contains=value("x")),
        pb.Query(place=a_set, contains=value("1")),
        pb.Query(place=a_set, exists=True),
        pb.Query(place=place("", "m", "s"), exists=True),
        pb.Query(place=place("", "m", "t"), exists=True),
        pb.Query(place=place("", "o"), value=True),
        pb.Query(place=a_set, elements=pb.Page(limit=2)),
        pb.Query(place=place("lwwregister", "absent"), value=True),
    )
    assert set(answers[0].value.dict.fields) == {"s", "v"}
    tuple_of = answers[0].value.dict.fields["v"].list.values[0].list.values[1].tuple.values
    assert (tuple_of[0].integer, tuple_of[1].dict.fields["k"].none) == (2, True)
    assert list(answers[1].fields.names) == ["s", "v"]
    assert [answers[2].count, *(each.truth for each in answers[3:8])] == [3, True, False, True, True, False]
    assert [item.type for item in answers[8].objects.items] == ["flag", "orset"]
    assert len(answers[9].elements.elements) == 2 and answers[9].elements.cursor
    assert answers[10].value.none


def test_sets_are_returned_exactly_in_full_or_in_pages(node: crdtsync.Node, caller: Caller) -> None:
    node.orset("o").update([1, 1.0, True, *range(2, 300)])
    full = caller.value("orset", "o").set.values
    assert len(full) == 301
    paged: list[Any] = []
    cursor = b""
    while cursor or not paged:
        (page,) = caller.read(pb.Query(place=place("orset", "o"), elements=pb.Page(after=cursor, limit=100)))
        paged += page.elements.elements
        cursor = page.elements.cursor
    assert paged == list(full)


def test_packed_values_are_the_canonical_bytes(node: crdtsync.Node, caller: Caller) -> None:
    from crdtsync.rows.values import encode

    node.lwwregister("l").set({"a": (1, 2)})
    node.map("m").orset("s").add("x")
    assert caller.value("lwwregister", "l", packed=True).packed == encode({"a": (1, 2)})
    response = caller.value("map", "m", packed=True).dict.fields["s"].set.values
    assert [each.packed for each in response] == [encode("x")]
    caller.apply(operation("lwwregister.set", "l", argument=pb.Value(packed=encode([None, 2**70]))))
    assert node.lwwregister("l").value == [None, 2**70]


def test_position_returns_the_digests_token_and_version_vectors(node: crdtsync.Node, caller: Caller) -> None:
    node.flag("f").enable()
    node.bucket("b").flag("f").enable()
    response = caller.call("Position", pb.PositionRequest(sync=True))
    assert response.digest.hex() == node.digest()
    assert response.token == node.token()
    assert [(each.bucket, each.digest.hex()) for each in response.buckets] == [
        ("b", node.bucket("b").digest()), ("default", node.bucket("default").digest()),
    ]  # fmt: skip
    assert dict(zip(response.buckets[1].actors, response.buckets[1].seqs, strict=True)) == node.clock()
    only = caller.call("Position", pb.PositionRequest(buckets=["b"]))
    assert only.token == node.bucket("b").token() and len(only.buckets) == 1


def test_wait_for_ends_on_the_event_or_the_timeout(node: crdtsync.Node, caller: Caller) -> None:
    elsewhere = node.sessions.token_of({"default": {0: 1}})
    with pytest.raises(Refused) as refused:
        caller.call("WaitFor", pb.WaitForRequest(token=elsewhere, timeout_ms=50))
    assert (refused.value.name, refused.value.code) == ("WaitTimeout", grpc.StatusCode.DEADLINE_EXCEEDED)
    waiting = caller.start("WaitFor", pb.WaitForRequest(token=elsewhere))
    node.flag("f").enable()
    assert waiting.result() == pb.WaitForResponse()
    assert caller.value("flag", "f", after=elsewhere).boolean


def test_call_statistics_are_in_the_status(node: crdtsync.Node, caller: Caller) -> None:
    caller.apply(add("x"), add("y"))
    with pytest.raises(Refused):
        caller.apply(operation("gcounter.increment", "g", argument=-1))
    expected = {"calls": 2, "errors": 1, "running": 0}
    until(lambda: node.status()["service"][0]["methods"]["Data.Apply"] == expected, 10)
    assert node.status()["service"][0]["operations"] == 2
    assert node.status()["counters"]["negative_step"] == 1


def test_request_id_makes_a_retry_idempotent(node: crdtsync.Node, caller: Caller) -> None:
    first = caller.apply(add("x"), request_id="r1", sync=True)
    again = caller.apply(add("x"), request_id="r1")
    assert (first.repeated, again.repeated, again.token) == (False, True, first.token)
    streamed = caller.call("ApplyStream", iter([pb.ApplyRequest(operations=[add("x")], request_id="r1")] * 3))
    assert [(each.repeated, each.token) for each in streamed] == [(True, first.token)] * 3
    assert node.pncounter("x").value == 1
    with pytest.raises(Refused) as refused:
        caller.apply(add("x", 2), request_id="r1")
    assert (refused.value.name, refused.value.code) == ("BatchMisuse", grpc.StatusCode.FAILED_PRECONDITION)
    assert node.pncounter("x").value == 1


REQUESTS = [
    ("Describe", pb.DescribeRequest()), ("Apply", pb.ApplyRequest(operations=[add("x")])),
    ("Read", pb.ReadRequest()), ("Scan", pb.ScanRequest()), ("WaitFor", pb.WaitForRequest(timeout_ms=1)),
    ("Position", pb.PositionRequest()),
]  # fmt: skip


@pytest.mark.parametrize(("name", "request_"), REQUESTS, ids=[name for name, _ in REQUESTS])
def test_call_for_another_instance_is_rejected(node: crdtsync.Node, caller: Caller, name: str, request_: Any) -> None:
    request_.instance = caller.call("Describe", pb.DescribeRequest()).instance
    if name == "WaitFor":
        request_.token = node.token()
    assert caller.call(name, request_)
    before = node.digest()
    request_.instance += 1
    with pytest.raises(Refused) as refused:
        caller.call(name, request_)
    assert (refused.value.name, refused.value.code) == ("OtherInstance", grpc.StatusCode.ABORTED)
    assert (node.digest(), node.status()["counters"]["other_instance"]) == (before, 1)


def test_stream_for_another_instance_is_rejected(node: crdtsync.Node, caller: Caller) -> None:
    other = caller.call("Describe", pb.DescribeRequest()).instance + 1
    with pytest.raises(Refused, match="another node or an earlier run of a"):
        caller.call("Watch", pb.WatchRequest(instance=other))
    requests = [pb.ApplyRequest(operations=[add("x")], instance=each) for each in (other, 0)]
    answers = caller.call("ApplyStream", iter(requests))
    assert [answer.error.name for answer in answers] == ["OtherInstance", "OtherInstance"], "later batches fail too"
    assert not node.pncounter("x").value


def test_restart_keeps_the_store_id_and_changes_the_instance(tmp_path: Path) -> None:
    seen = []
    for directory in ("a", "a", "b"):
        with (
            crdtsync.open(tmp_path / directory, name="n") as node,
            crdtsync.serve(node) as server,
            Caller(server.address) as caller,
        ):
            described = caller.call("Describe", pb.DescribeRequest())
        seen.append((described.store, described.instance))
    assert seen[0][0] == seen[1][0] != seen[2][0]
    assert len({instance for _, instance in seen}) == 3 and 0 not in (part for each in seen for part in each)


def test_many_queries_are_answered_in_one_pass(
    node: crdtsync.Node, caller: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.orset("large").update(range(VALUE_ROWS + 1))
    keys, read, real = [*map(str, range(QUICK_QUERIES)), "large"], [], crdtsync.Bucket.rows
    monkeypatch.setattr(
        crdtsync.Bucket, "rows", lambda self, at, *limit: read.append(at.name) or real(self, at, *limit)
    )
    answers = caller.read(*(pb.Query(place=place("orset", key), value=True) for key in keys))
    assert len(answers[-1].value.set.values) == VALUE_ROWS + 1
    assert [name for name in read if name in keys] == keys
