"""A lock stays held on the node that has granted it, whatever another node's holder does with the same lock."""

import time

import pytest

from crdtsync.redis import claims
from tests.node.test_renewals import set_ahead
from tests.redis.wire import NULL, OK

RELEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0"
TAKE = "if redis.call('EXISTS', KEYS[1]) == 0 then return redis.call('SET', KEYS[1], ARGV[1], 'EX', 600) end"


def take(wire, key, token):
    """The key's name chooses among the ways in which libraries take a lock."""
    if key == "script":
        return wire("EVAL", TAKE, 1, key, token) == OK
    if key == "setnx":
        return wire("SETNX", key, token) == 1 and wire("EXPIRE", key, 600) == 1
    return wire("SET", key, token, "NX", "EX", 600) == OK


def release(wire, key, token):
    if key == "watch" and wire.pipeline(f"WATCH {key}", f"GET {key}")[1] == token.encode():
        return wire.pipeline("MULTI", f"DEL {key}", "EXEC")[-1] == [1]
    return wire("EVAL", RELEASE, 1, key, token) == 1


@pytest.fixture
def cluster(crdtsync_cluster):
    return crdtsync_cluster(2)


@pytest.fixture
def sites(cluster, wire_to):
    return [wire_to(node) for node in cluster]


def take_at_both(cluster, sites, keys):
    """The second site takes each lock later, so that its value wins."""
    cluster.partition(0)
    for wire, token in zip(sites, ("first", "second"), strict=True):
        assert all(take(wire, key, token) for key in keys)
        time.sleep(0.005)


def heal(cluster):
    cluster.heal()
    cluster.wait_converged(60)


@pytest.mark.parametrize("releaser", [0, 1])
@pytest.mark.parametrize("is_healed_first", [False, True])
def test_a_release_leaves_the_other_nodes_lock(cluster, sites, releaser, is_healed_first):
    keys, tokens = ["nx", "script", "setnx", "watch"], ["first", "second"]
    take_at_both(cluster, sites, keys)
    if is_healed_first:
        heal(cluster)
    is_refused = is_healed_first and releaser == 0  # the key shows the other holder
    assert [release(sites[releaser], key, tokens[releaser]) for key in keys] == [not is_refused] * 4
    heal(cluster)
    holder = sites[1 - releaser]
    for key in keys:
        assert not take(holder, key, "third") and 500 < holder("TTL", key) <= 600, key
        assert release(holder, key, tokens[1 - releaser]), key
    heal(cluster)
    assert all(take(sites[releaser], key, "fourth") for key in keys)


def test_a_lock_outlasts_the_other_nodes_but_not_its_own_time(cluster, sites, monkeypatch):
    take_at_both(cluster, sites, ["a", "b"])
    sites[1].pipeline("EXPIRE a 100", "EXPIRE b 100")
    heal(cluster)
    set_ahead(cluster[0], monkeypatch, 200)
    assert not take(sites[0], "a", "third") and sites[0]("GET a") == b"first"
    set_ahead(cluster[0], monkeypatch, 700)
    assert take(sites[0], "b", "third")


def test_a_plain_deletion_and_a_release_that_has_seen_it_end_a_lock(cluster, sites):
    one, other = sites
    assert take(one, "seen", "first")
    cluster.wait_converged(60)
    take_at_both(cluster, sites, ["before", "after", "here", "batch"])
    assert release(other, "seen", "first") and take(other, "seen", "second") and release(other, "seen", "second")
    assert release(other, "here", "second") and release(other, "batch", "second")
    other("DEL before")
    heal(cluster)
    other("DEL after")
    one("DEL here")
    assert one.pipeline("DEL batch", "SET batch third NX")[1] == OK
    heal(cluster)
    assert all(take(one, key, "third") for key in ("seen", "before", "after", "here"))


def test_a_restored_lock_can_be_released_and_taken_in_one_batch(cluster, sites):
    take_at_both(cluster, sites, ["a"])
    assert release(sites[1], "a", "second")
    heal(cluster)
    commands = "SET a x NX", ["EVAL", RELEASE, 1, "a", "first"], "SET a third NX", "GET a", "TTL a"
    assert sites[0].pipeline("MULTI", *commands, "EXEC")[-1] == [NULL, 1, OK, b"third", -1]


def test_the_node_stops_listening_when_its_claims_have_ended(cluster, sites, monkeypatch):
    monkeypatch.setattr(claims, "CLAIMS_MAX", 3)
    listeners = cluster[0].local.store.core.on_change
    before = list(listeners)
    assert all(take(sites[0], f"k{number}", "first") for number in range(5)) and sites[0]("SETNX forever 1") == 1
    assert len(listeners) == len(before) + 1
    set_ahead(cluster[0], monkeypatch, 700)
    sites[0]("SET other 1")
    assert listeners == before
