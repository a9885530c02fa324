"""On a directory's socket, a small call runs on the thread that has read it, and any other is left to its handler."""

from __future__ import annotations

import time
from unittest import mock

import pytest

import crdtsync
from crdtsync.client.core.retry import Call
from crdtsync.errors import Denied, FieldTypeError, InvalidKey
from crdtsync.rows import keys
from crdtsync.service.local.listener import LocalListener
from crdtsync.service.read import QUICK_ROWS, VALUE_ROWS
from crdtsync.transport.pb import data_pb2 as pb
from tests.system.integration.waiting import until


@pytest.fixture
def served(tmp_path):
    """A node, a client of its directory, and the list of the calls that were left to a handler."""
    with crdtsync.open(None) as node:
        config = crdtsync.ServeConfig(serve="", stop_grace=0.1)
        with crdtsync.Server(node, config, local=LocalListener(node, str(tmp_path), pytest.fail)) as server:
            server.start()
            with crdtsync.connect(tmp_path, session="none") as client:
                client.flag("first").enable()
                handled, begin = [], server._calls._begin
                server._calls._begin = lambda stats: (handled.append(stats.name), begin(stats))
                yield node, client, handled


@pytest.mark.parametrize("call", [
    lambda client: client.lwwregister("session").set("x" * 10_000, ttl=3600),
    lambda client: client.get_many(["first", "second"]),
    lambda client: client.pncounter("requests").add(-1),
    lambda client: client.map("user").replace({"name": "Ann", "address": {"town": "Ayr"}}),
    lambda client: (client.orset("tags").update("abc"), len(client.orset("tags")), client.delete("tags")),
    lambda client: (client.set_many(["k1", "k2"], [1, 2]), list(client.items("k")), client.delete_prefix("k")),
    lambda client: (client.ledger("stock").post("sale", -1), client.ledger("stock").entries),
])  # fmt: skip
def test_an_everyday_call_needs_no_handler(served, call):
    _, client, handled = served
    until(lambda: not (handled.clear(), call(client), handled)[2])  # another thread may have the store's lock


def test_a_large_set_is_counted_and_listed_without_a_handler(served):
    node, client, handled = served
    node.orset("ids").update(range(3000))
    until(lambda: (handled.clear(), len(client.orset("ids")), handled[:]) == (None, 3000, []))
    until(lambda: (handled.clear(), set(client.orset("ids")), handled[:]) == (None, set(range(3000)), []))


def test_a_long_scan_does_not_hold_up_other_connections(served):
    node, client, handled = served
    keys = [f"k{number:04}" for number in range(QUICK_ROWS + 1)]
    node.set_many(keys, keys)
    assert (list(client.keys("k")), handled) == (keys, ["Data.Scan"])


@pytest.mark.parametrize("record", [{"name": "Ann", "age": 3}, {"name": "Ann", "address": {"town": "Ayr"}}])
def test_replacing_plain_values_is_one_round_trip(served, record):
    _, client, _ = served
    client.map("user").update({"name": "Bo", "old": 1, "address": {"street": "Main"}})
    with mock.patch.object(client._conn, "_exchange", wraps=client._conn._exchange) as exchange:
        client.map("user").replace(record)
    assert (exchange.call_count, client.get("user")) == (1, record)


def test_a_large_object_does_not_hold_up_other_connections(served):
    node, client, handled = served
    node.orset("large").update(range(VALUE_ROWS + 1))
    assert client.orset("large").value == set(range(VALUE_ROWS + 1))
    client.delete("large")
    assert handled == ["Data.Read", "Data.Apply"] and "large" not in node


def test_an_error_is_raised_and_counted_once(served):
    node, client, _ = served
    client.map("user").pncounter("visits").increment()
    with pytest.raises(FieldTypeError):
        client.map("user").orset("visits").add(1)
    with pytest.raises(KeyError, match="absent"):
        client.orset("tags").remove("absent")
    counters = node.status()["counters"]
    assert (counters["field_type_error"], counters["key_error"]) == (1, 1)


def test_a_known_verb_is_checked_for_each_new_key(served):
    node, client, _ = served
    for key in ("a", "é", "x" * 255):
        client.lwwregister(key).set(key, ttl=60)
        client.map(key + "m" if len(key) < 255 else "m").lwwregister("lwwregister").set(1)
        assert (client.get(key), node.get(key)) == (key, key)
    for key in ("", "x" * 256, "a\0b"):
        operation = pb.Operation(place=pb.Place(key=key, type="lwwregister"), verb="lwwregister.set")
        operation.argument.text = "a"
        request = pb.ApplyRequest(operations=[operation]).SerializeToString()
        with pytest.raises(InvalidKey):
            client._conn.run(client._caller.make(Call("Apply", request)))
    assert node.get("am") == {"lwwregister": 1}


def test_an_expired_value_is_hidden_and_written_afresh(served):
    node, client, _ = served
    client.lwwregister("session").set("old", ttl=0.01)
    client.pncounter("rate").add(5), client.expire("rate", 0.01)
    time.sleep(0.02)
    assert (client.lwwregister("session").value, client.get("session")) == (None, None)
    assert client.pncounter("rate").add() == 1
    client.lwwregister("session").set("new")
    assert (client.get("session"), node.ttl("session")) == ("new", None)


def test_a_deadline_that_a_client_has_set_is_swept(served):
    node, client, _ = served
    client.lwwregister("long").set(1, ttl=3600)
    client.lwwregister("short").set(1, ttl=0.05)
    until(lambda: "short" not in node.local.store.buckets.get("default").expiring, what="the removal")


def test_reserved_buckets_stay_closed(served):
    _, client, _ = served
    with pytest.raises(Denied):
        client.bucket(keys.POLICY_BUCKET).lwwregister("user").set(1)
    with pytest.raises(Denied):
        client.bucket(keys.POLICY_BUCKET).get("user")
