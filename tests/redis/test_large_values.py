"""A string or field may have 8 MiB, which is more than the store's other values and batches may."""

import random

import pytest

import crdtsync
from crdtsync.config import MIB
from tests.cli.running import call
from tests.redis.wire import OK, refused
from tests.system.integration.waiting import until


@pytest.fixture(scope="module")
def largest():
    return random.Random(0).randbytes(8 * MIB)


def test_the_largest_value_replicates(crdtsync_cluster, wire_to, largest):
    cluster = crdtsync_cluster(2)
    one, other = map(wire_to, cluster)
    replies = one.pipeline("SET k 1 EX 1000", ["SET", "k", largest, "KEEPTTL"], ["HSET", "h", "f", "é" * MIB])
    assert replies == [OK, OK, 1]
    cluster.wait_converged(60)
    assert other.pipeline("GET k", "HSTRLEN h f", "RENAME k new", "DEL new h") == [largest, 2 * MIB, OK, 2]


def test_a_larger_value_gets_an_error_and_the_connection_goes_on(wire, largest):
    replies = wire.pipeline("MULTI", "INCR n", ["SET", "k", largest + b"x", "EX", 9], "EXEC", "EXISTS k n")
    assert refused(replies[2], "the limit is 8,388,608") and refused(replies[3], "EXECABORT") and replies[4] == 0
    assert refused(wire.pipeline(["SET", "k", largest], "APPEND k x")[1], "the limit is 8,388,608")
    filling = [f"SETRANGE k{number} 8000000 x" for number in range(3)]
    assert refused(wire.pipeline("MULTI", *filling, "EXEC")[-1], "16,777,216 bytes")


@pytest.mark.long
def test_it_survives_a_restart_a_join_and_a_backup(tmp_path, wire_to, largest):
    with crdtsync.open(tmp_path / "a") as node:
        assert wire_to(node).pipeline(*(["SET", key, largest] for key in "abc")) == [OK] * 3
        hashes = [["HSET", size, "f", largest[:size]] for size in (2 * MIB, 8 * MIB)]
        assert wire_to(node).pipeline(*hashes) == [1, 1]
    with crdtsync.open(tmp_path / "a", listen="127.0.0.1:0") as node:
        with crdtsync.open(tmp_path / "b", listen="127.0.0.1:0", join=[node.address]) as joined:
            wire_to(node)("SET", "d", largest)
            until(lambda: joined.get_many(list("abcd")) == [largest] * 4, 60)
            assert joined.digest() == node.digest()
        node.backup(tmp_path / "backup")
    assert call("check", str(tmp_path / "b")).code == 0
    done = call("backup", "restore", str(tmp_path / "backup"), str(tmp_path / "c"), "--new-cluster")
    assert done.code == 0, done.err
    with crdtsync.open(tmp_path / "c") as restored:
        assert restored.get("d") == largest


@pytest.mark.long
def test_it_reaches_an_edge_node_and_comes_from_one(stack, tmp_path, wire_to, largest):
    server = stack.enter_context(crdtsync.open(tmp_path / "server", listen="127.0.0.1:0"))
    assert wire_to(server)("SET", "down", largest) == OK
    settings = {"role": "edge", "join": [server.address], "buckets": ["default"]}
    edge = stack.enter_context(crdtsync.open(tmp_path / "edge", **settings))
    until(lambda: edge.get("down") == largest, 60)
    stored, published = wire_to(edge).pipeline(["SET", "up", largest], "PUBLISH news x")
    assert stored == OK and refused(published, "edge node")
    until(lambda: server.get("up") == largest, 60)


@pytest.mark.long
@pytest.mark.parametrize("form", ["ndjson", "csv"])
def test_it_survives_an_export_and_an_import(stack, tmp_path, wire_to, largest, form):
    nodes, file = [stack.enter_context(crdtsync.open(None)) for _ in range(2)], str(tmp_path / f"keys.{form}")
    source, target = (stack.enter_context(crdtsync.serve(node)).address for node in nodes)
    wire_to(nodes[0]).pipeline(["SET", "k", largest, "EX", 9000], ["HSET", "item:1", "a", 1, "f", "é" * MIB])
    for command in ("export", "--to"), ("import", "--dry-run"), ("import",):
        done = call(*command, file, "--node", source if "export" in command else target)
        assert done.code == 0, done.err
    assert list(nodes[1].items()) == list(nodes[0].items()) and wire_to(nodes[1])("TTL k") > 0
    nodes[0].lwwregister("~hub/links/item").set({})
    assert "is a record of the hub" in call("import", file, "--node", source).err
