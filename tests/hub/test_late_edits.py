"""A write that reaches the hub late, as from a till that was offline, is weighed against a deletion by its time."""

from crdtsync.clocks.hybrid import lifted, stamp_of_ms
from crdtsync.kernels import latest_set
from crdtsync.rows import values
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle


def test_an_edit_from_before_a_deletion_is_taken_back_and_a_later_one_is_not(hub, systems):
    running = ready(hub("[entities.item]" + system("erp") + flow("erp", "both")))
    node, erp = running.node, systems["erp"]
    node.map("item:K")["x"] = 1
    until(lambda: erp.records)
    node.delete("item:K")
    until(lambda: not erp.records)

    def replayed_edit(txn):
        key, now = b"item:K\0mx\0l", int(clock.time() * 1000)
        stamp = lifted(stamp_of_ms(now - 60_000), stamp_of_ms(now))
        txn.put(key, latest_set(txn.get(key), *txn.next_event(), stamp, values.encode(2)))

    node.local.store.transact("default", replayed_edit)
    until(lambda: node.get("item:K") is None)
    settle(running)
    assert not erp.records
    node.map("item:K")["x"] = 3
    until(lambda: erp.get("K", "x") == 3)
