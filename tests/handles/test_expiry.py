"""Expiry on one node, embedded and remote."""

from datetime import timedelta

import pytest

from crdtsync.errors import InvalidValue, Overloaded
from tests.system.integration.waiting import until

WRITES = {
    "gcounter": lambda it: it.increment(),
    "pncounter": lambda it: it.increment(),
    "gset": lambda it: it.add(1),
    "orset": lambda it: it.add(1),
    "flag": lambda it: it.enable(),
    "lwwregister": lambda it: it.set(1),
    "mvregister": lambda it: it.set(1),
    "map": lambda it: it.update({"a": {"b": 1}}),
    "rankedregister": lambda it: it.set(1, rank=1),
    "maxregister": lambda it: it.set(1),
    "minregister": lambda it: it.set(1),
    "fwwregister": lambda it: it.set(1),
    "ledger": lambda it: it.post("a", 1),
    "boundedcounter": lambda it: it.increment(),
}


@pytest.fixture
def unreaped(node, backing):
    """Return a node whose maintenance thread is stopped, so expired keys are hidden but not removed."""
    backing._maintenance.stop()
    return node


@pytest.mark.parametrize("type", WRITES)
def test_an_expired_key_reads_as_absent_and_is_rewritten_from_empty(unreaped, type):
    node, handle = unreaped, getattr(unreaped, type)("k")
    empty = handle.value
    WRITES[type](handle)
    once = handle.value
    node.expire("k", 1000)
    assert handle.value == once and 990 < node.ttl("k") <= 1000
    node.expire("k", 0)
    assert (handle.value, handle.exists, "k" in node, node.get("k"), node.ttl("k")) == (empty, False, False, None, None)
    assert list(node.keys()) == list(node.items()) == list(node.columns(type=type)) == []
    assert node.read_many(["k"], type=type).tolist() == [empty]
    if hasattr(handle, "__len__"):
        assert (len(handle), list(handle), bool(handle)) == (0, [], False)
    WRITES[type](handle)
    assert (handle.value, node.ttl("k")) == (once, None)


def test_watchers_see_a_delete_and_the_rows_are_freed(node, backing):
    with node.watch() as changes:
        node.lwwregister("session").set("x", ttl=timedelta(milliseconds=20))
        while not (change := changes.next(30)).deleted:
            assert change.key == "session"
    assert change.key == "session"
    rows = backing.local.store.buckets.get("default")
    until(lambda: not list(rows.all_rows()), 30)
    assert not rows.expiring


def test_set_clears_a_deadline_and_other_writes_keep_it(node):
    node.lwwregister("r").set(1, ttl=100)
    node.map("m").update({"a": 1}, ttl=100)
    node.update_many({"many": {"a": 1}}, ttl=100)
    node.pncounter("c").increment()
    node.expire("c", 100)
    node.lwwregister("r").set(2)
    node.map("m")["b"] = 2
    node.increment_many(["c"])
    assert [node.ttl(key) is not None for key in ("r", "m", "many", "c")] == [False, True, True, True]
    assert node.expire("m", None) is True
    assert node.ttl("m") is None
    with node.batch():
        node.lwwregister("r").set(1, ttl=100)
        node.lwwregister("r").set(2)
        assert node.expire("m", 100) is None
    assert node.ttl("r") is None and node.ttl("m") > 0


def test_a_deadline_does_not_outlive_its_data(node):
    assert node.expire("absent", 100) is False
    for key in "deleted", "cleared":
        node.orset(key).add(1)
        node.expire(key, 100)
    node.delete("deleted")
    node.orset("cleared").clear()
    for key in "absent", "deleted", "cleared":
        assert node.ttl(key) is None
        node.orset(key).add(2)
        assert node.ttl(key) is None


def test_a_field_expires_without_its_map(unreaped):
    record = unreaped.map("m")
    record.update({"a": 1})
    record.lwwregister("code").set(1234, ttl=0)
    record.map("inner").update({"x": 1}, ttl=0)
    assert (record.value, record.fields(), record.get("code")) == ({"a": 1}, ["a"], None)
    assert unreaped.ttl("m") is None
    record.update({"code": 1234, "inner": {"y": 2}})
    assert record.value == {"a": 1, "code": 1234, "inner": {"y": 2}}


def test_bulk_and_atomic_writes_ignore_expired_values(unreaped):
    node = unreaped
    for key in "ab":
        node.pncounter(key).increment(5)
        node.expire(key, 0)
    node.lwwregister("lease").set("me", ttl=0)
    node.increment_many(["a"])
    assert (node.get("a"), node.pncounter("b").add(1)) == (1, 1)
    assert node.lwwregister("lease").compare_and_set(None, "you")


@pytest.mark.long
def test_a_key_larger_than_a_batch_expires(open_data, deployment):
    node = open_data(cluster={"value_bytes_max": 4096, "batch_bytes_max": 16384})
    for start in range(0, 2500, 100):
        node.orset("s").update(range(start, start + 100))
    node.expire("s", 0)
    until(lambda: deployment.nodes[0].status()["counters"].get("keys_expired"), 30)
    assert len(node.orset("s")) == 0


@pytest.mark.parametrize("ttl", [-1, "1", True, float("nan"), float("inf")])
def test_a_bad_ttl_writes_nothing(node, ttl):
    with pytest.raises(InvalidValue, match="ttl"):
        node.lwwregister("r").set(1, ttl=ttl)
    assert "r" not in node


def test_a_write_that_loses_sets_no_deadline(node):
    node.rankedregister("r").set("new", rank=2)
    node.rankedregister("r").set("stale", rank=1, ttl=0)
    node.fwwregister("lease").set("me", ttl=100)
    node.fwwregister("lease").set("you", ttl=9000)
    node.maxregister("max").set(1, ttl=100)
    assert (node.get("r"), node.ttl("r")) == ("new", None)
    assert node.ttl("lease") <= 100 and node.ttl("max") <= 100


def test_compare_and_set_and_record_writes_keep_a_registers_deadline(node):
    node.lwwregister("r").set(1, ttl=100)
    node.map("m").lwwregister("code").set(1, ttl=100)
    assert node.lwwregister("r").compare_and_set(1, 2)
    node.map("m").update({"code": 2})
    assert node.ttl("r") > 0 and node.bucket("default").view(node.map("m").lwwregister("code")._place, "ttl") > 0


def test_a_large_expired_key_can_be_deleted_but_not_yet_written(crdtsync_node, monkeypatch):
    monkeypatch.setattr("crdtsync.datatypes.expiry.SETTLED_MAX", 5)
    node = crdtsync_node
    node._maintenance.stop()
    node.orset("s").update(range(6))
    node.expire("s", 0)
    with pytest.raises(Overloaded, match="being removed"):
        node.orset("s").add(9)
    node.delete("s")
    node.orset("s").add(9)
    assert node.get("s") == {9}
