"""Bounded counters in a cluster: rights are rebalanced automatically, and nothing is oversold."""

import asyncio
import shutil
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

import crdtsync
from crdtsync.backup import restore
from crdtsync.datatypes import rights
from crdtsync.errors import Insufficient, MembershipMisuse, ReservationElsewhere, RightsElsewhere, WaitTimeout
from tests.node.held_rescues import hold_rescue_files
from tests.system.integration.waiting import until


def stocked(crdtsync_cluster, nodes, amount):
    """Return a cluster whose members each hold a share of a counter, and their handles."""
    cluster = crdtsync_cluster(nodes)
    counters = [node.boundedcounter("stock") for node in cluster]
    counters[0].increment(amount)
    until(lambda: len(counters[0].rights) == nodes, 30)
    cluster.wait_converged()
    return cluster, counters


def sell_out(counter):
    sold = 0
    while True:
        try:
            counter.decrement(timeout=0)
        except Insufficient:
            return sold
        sold += 1


def test_rights_are_spread_in_advance_and_each_partition_sells_its_share(crdtsync_cluster):
    cluster, counters = stocked(crdtsync_cluster, 3, 10)
    assert counters[0].rights == {"node0": 4, "node1": 3, "node2": 3}
    cluster.partition(0, 1, 2)
    assert [sell_out(counter) for counter in counters] == [4, 3, 3]
    with pytest.raises(RightsElsewhere, match="rights to 0 of the 6"):
        counters[0].decrement(timeout=0.05)
    cluster.heal()
    until(lambda: [counter.value for counter in counters] == [0, 0, 0], 30)


def test_a_node_that_runs_low_is_topped_up(crdtsync_cluster):
    _, (a, b) = stocked(crdtsync_cluster, 2, 100)
    b.decrement(45)
    until(lambda: b.rights == {"node0": 28, "node1": 27}, 30)
    assert a.value == 55


def test_one_node_can_take_everything(crdtsync_cluster):
    _, counters = stocked(crdtsync_cluster, 3, 10)
    counters[2].decrement(10, timeout=30)
    assert counters[2].value == 0


def test_buyers_on_all_nodes_get_exactly_the_stock(crdtsync_cluster):
    _, counters = stocked(crdtsync_cluster, 3, 10)

    def buy(counter, amount):
        while True:
            try:
                counter.decrement(amount)
            except RightsElsewhere:  # on a machine too busy for the default wait
                continue
            except Insufficient:
                return 0
            return amount

    with ThreadPoolExecutor(40) as pool:
        assert sum(pool.map(buy, counters[:2], [6, 6])) == 6
        assert sum(pool.map(buy, (counters * 14)[:40], [1] * 40)) == 4


def test_a_reservation_belongs_to_its_node(crdtsync_cluster):
    cluster, (a, b) = stocked(crdtsync_cluster, 2, 10)
    held = a.reserve(2)
    cluster.wait_converged()
    b.reserve(2, id=held.id)
    for end in b.release, b.commit:
        with pytest.raises(ReservationElsewhere, match="node0"):
            end(held.id)
    assert (b.value, b.reserved) == (8, 2)
    held.commit()
    cluster.wait_converged()
    b.commit(held.id)


def test_a_batch_commit_waits_for_rights(crdtsync_cluster):
    (a, b), _ = stocked(crdtsync_cluster, 2, 10)
    with b.batch():
        b.boundedcounter("stock").decrement(7, timeout=30)
        b.flag("ordered").enable()

    async def order():
        async with a.aio.batch():
            a.boundedcounter("stock").decrement(3, timeout=30)

    asyncio.run(order())
    a.wait_for(b.token(), 30)
    assert (a.get("stock"), a.get("ordered")) == (0, True)


def test_a_node_that_leaves_hands_its_rights_over(crdtsync_cluster):
    cluster, (a, b) = stocked(crdtsync_cluster, 2, 10)
    b.reserve(1)
    cluster[1].leave(30)
    assert a.rights == {"node0": 10}


def test_a_node_that_drops_the_bucket_hands_its_rights_over_and_gets_no_more(crdtsync_cluster):
    cluster, (a, b) = stocked(crdtsync_cluster, 2, 10)
    b.reserve(1)
    cluster[1].set_buckets("other")
    until(lambda: a.rights == {"node0": 10}, 30)
    until(lambda: cluster[0].local.escrow._cluster("default").members == {"node0"}, 30)
    cluster[1].set_buckets("*")
    until(lambda: a.rights == {"node0": 5, "node1": 5}, 30)


def test_a_node_that_restarts_without_the_bucket_hands_its_rights_over(tmp_path):
    settings = {"listen": "127.0.0.1:0", "heartbeat_interval": 0.1}
    with crdtsync.open(None, name="a", **settings) as a:
        stock = a.boundedcounter("stock")
        with crdtsync.open(tmp_path, name="b", join=a.address, **settings) as b:
            stock.increment(10)
            until(lambda: b.boundedcounter("stock").rights == {"a": 5, "b": 5}, 30)
        with crdtsync.open(tmp_path, buckets="other", **settings) as b:
            until(lambda: b.local.holdings.absent("default"), 30)
            until(lambda: stock.rights == {"a": 10}, 30)


def test_rights_left_with_a_node_that_dropped_the_bucket_are_reported_and_reclaimed(crdtsync_cluster, monkeypatch):
    cluster, (a, _) = stocked(crdtsync_cluster, 2, 10)
    monkeypatch.setattr(rights, "hand_over", lambda *_, **__: None)  # as if they had arrived during the drop
    cluster[1].set_buckets("other")
    until(lambda: any("reclaim('node1')" in each["remedy"] for each in cluster[0].status()["warnings"]), 30)
    assert (a.reclaim("node1"), a.rights) == (5, {"node0": 10})


def test_the_rights_of_an_evicted_node_are_reclaimed_on_request(crdtsync_cluster):
    cluster, (a, b) = stocked(crdtsync_cluster, 2, 10)
    b.reserve(1)
    cluster.wait_converged()
    cluster[1].close()
    with pytest.raises(MembershipMisuse):
        a.reclaim("node1")
    cluster[0].evict("node1", force=True)
    assert [a.reclaim("node1"), a.reclaim("node1")] == [5, 0]
    assert (a.rights, a.reserved) == ({"node0": 10}, 0)


def test_a_deleted_counter_leaves_nothing_behind(crdtsync_cluster):
    cluster, _ = stocked(crdtsync_cluster, 2, 10)
    cluster[0].delete("stock")
    rows = [node.local.store.buckets.get("default") for node in cluster]
    until(lambda: not any(list(bucket.all_rows()) for bucket in rows), 30)


def test_a_rights_transfer_is_durable_before_it_is_visible(crdtsync_cluster):
    a, _ = crdtsync_cluster(2)
    store, order = a.local.store, []
    sync = store.wal.sync_under_lock
    store.wal.sync_under_lock = lambda: (
        sync(),
        order.append((store.lock._is_owned(), a.boundedcounter("stock").rights)),
    )
    a.boundedcounter("stock").increment(10)
    until(lambda: order, 30)
    assert order == [(True, {"node0": 5, "node1": 5})]


def test_a_reservation_expires_after_a_restart(tmp_path):
    with crdtsync.open(tmp_path) as node:
        node._maintenance.stop()
        node.boundedcounter("stock").increment(3)
        node.boundedcounter("stock").reserve(2, ttl=0)
        node.lwwregister("session").set(1, ttl=1000)
        assert node.get("stock") == 1
    with crdtsync.open(tmp_path) as node:
        until(lambda: node.get("stock") == 3, 30)


def test_a_store_restored_under_another_name_inherits_the_rights(tmp_path):
    with crdtsync.open(tmp_path / "old", name="old") as node:
        node.boundedcounter("stock").increment(3)
        node.backup(tmp_path / "file")
    restore([tmp_path / "file"], tmp_path / "new", new_cluster=True)
    with crdtsync.open(tmp_path / "new") as node:
        node.boundedcounter("stock").decrement(3, timeout=30)


def test_an_old_copy_neither_spends_nor_moves_rights_until_it_has_caught_up(tmp_path):
    fast = {"listen": "127.0.0.1:0", "heartbeat_interval": 0.1, "reconnect_max": 0.1}
    with crdtsync.open(tmp_path / "a", name="a", **fast) as a:
        with crdtsync.open(tmp_path / "b", name="b", join=a.address, **fast) as b:
            stock = b.boundedcounter("stock")
            stock.increment(10)
            until(lambda: stock.rights == {"a": 5, "b": 5}, 30)
            stock.reserve(1, id="order")
        shutil.copytree(tmp_path / "b", tmp_path / "copy")
        with crdtsync.open(tmp_path / "b", join=a.address, **fast) as b:
            b.boundedcounter("stock").decrement(9, timeout=30)
            b.boundedcounter("stock").commit("order")
            a.wait_for(b.token(), 30)
        with crdtsync.open(tmp_path / "copy", join_timeout=0.1) as copy:
            stock = copy.boundedcounter("stock")
            for spend in stock.decrement, stock.reserve:
                with pytest.raises(RightsElsewhere, match="has not caught up"):
                    spend(1, timeout=0)
            with pytest.raises(WaitTimeout, match="cannot hand over"):
                copy.leave()
            stock.increment(1)
        with crdtsync.open(tmp_path / "copy", join=a.address, **fast) as copy:
            copy.boundedcounter("stock").decrement(1, timeout=30)
            assert sell_out(copy.boundedcounter("stock")) == 0
            a.wait_for(copy.token(), 30)
            assert a.boundedcounter("stock").rights == {}


def test_a_node_that_restarts_alone_sells_once_the_others_are_evicted(tmp_path):
    with crdtsync.open(tmp_path, name="a", listen="127.0.0.1:0") as a:
        crdtsync.open(None, name="b", listen="127.0.0.1:0", join=a.address).close()
        a.boundedcounter("stock").increment(1)
    with crdtsync.open(tmp_path) as a:
        a.evict("b", force=True)
        a.boundedcounter("stock").decrement(timeout=0)
        assert a.get("stock") == 0


def test_rights_that_were_spent_and_reclaimed_raise_an_alarm(crdtsync_cluster, caplog):
    cluster, (a, b) = stocked(crdtsync_cluster, 2, 10)
    cluster.partition(0)
    b.decrement(3)
    cluster[0].evict("node1", force=True)
    a.reclaim("node1")
    a.decrement(10)
    cluster.heal()
    until(lambda: cluster[1].status()["counters"].get("overdrafts") == 1, 30)
    assert b.value == 0
    assert "spent 3 more of the bounded counter 'stock'" in caplog.text


def test_a_node_does_not_sell_again_the_rights_that_it_has_spent_in_a_rescue_file(crdtsync_cluster, monkeypatch):
    hold_rescue_files(monkeypatch)
    cluster, (a, b) = stocked(crdtsync_cluster, 2, 10)
    cluster.partition(0)
    b.decrement(3)
    cluster[0].evict("node1", force=True)
    cluster.heal()
    until(lambda: cluster[1].state == "member" and cluster[1].rescue.names(), 30)
    with pytest.raises(RightsElsewhere, match="rescue file"):
        b.decrement(timeout=0)
    cluster[1].rescue.replay(*cluster[1].rescue.names())
    b.decrement(7, timeout=30)
    until(lambda: a.value == 0, 30)


def test_a_request_that_cannot_be_met_does_not_drain_the_others(crdtsync_cluster):
    cluster, (a, b, _) = stocked(crdtsync_cluster, 3, 9)
    cluster.partition(2)
    until(lambda: all("node2" not in node.local.escrow._cluster("default").reachable for node in cluster[:2]), 30)
    with pytest.raises(RightsElsewhere):
        a.decrement(7, timeout=0.3)
    b.decrement(3, timeout=0)


def test_a_store_renamed_at_join_keeps_its_rights(tmp_path):
    with crdtsync.open(tmp_path) as node:
        node.boundedcounter("stock").increment(3)
    with (
        crdtsync.open(None, listen="127.0.0.1:0") as first,
        crdtsync.open(tmp_path, name="named", listen="127.0.0.1:0", join=first.address) as node,
    ):
        node.boundedcounter("stock").decrement(3, timeout=30)


def test_the_rights_of_an_evicted_member_are_reported_until_they_are_reclaimed(crdtsync_cluster):
    east, west = crdtsync_cluster(2)
    stock = east.boundedcounter("stock")
    stock.increment(100)
    until(lambda: stock.rights.get(west.name), 30)
    west.close()
    east.evict(west.name, force=True)
    [warning] = until(lambda: east.status()["warnings"], 30)
    assert "'stock'" in warning["text"] and f"reclaim({west.name!r})" in warning["remedy"]
    with pytest.raises(RightsElsewhere, match="reclaim"):
        stock.decrement(100, timeout=0)
    stock.reclaim(west.name)
    stock.decrement(100)
    until(lambda: not east.status()["warnings"], 30)


def test_a_reservation_waits_for_one_sync(crdtsync_node):
    stock, wal = crdtsync_node.boundedcounter("stock"), crdtsync_node.local.store.wal
    stock.increment(5)
    with (
        mock.patch.object(wal, "sync_under_lock", wraps=wal.sync_under_lock) as first,
        mock.patch.object(wal, "_waiters", wraps=wal._waiters) as second,
    ):
        stock.reserve()
    assert first.call_count == 1 and not second.wait.called
