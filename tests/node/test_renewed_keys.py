"""A key that is alive keeps its contents when a node that takes it for expired writes to it."""

import pytest

from tests.node.test_renewals import QUICK, quick_rounds, set_ahead  # noqa: F401
from tests.system.integration.waiting import until


def mistaken(crdtsync_cluster, monkeypatch, way="renewal", before_expiry=lambda cart: None, counted=(0, 0)):
    """Return a cluster, a node at which "cart" is alive, and one that is cut off and sees it as expired."""
    if way.startswith("edge"):
        cluster = crdtsync_cluster(1, **QUICK)
        cluster.add_edge()
    else:
        cluster = crdtsync_cluster(2, **QUICK, transfer_bytes_max=1 if way == "snapshot" else 2**26)
    right, wrong = cluster[::-1] if way == "edge renews" else cluster
    cart = right.map("cart")
    cart.update({"owner": "ada", "note": "old"})
    cart.orset("items").update({"jam", "tea"})
    cart.ledger("paid").post("first", 5)
    for node, amount in zip((right, wrong), counted, strict=True):
        node.map("cart").pncounter("count").increment(amount)
    right.expire("cart", 100)
    cluster.wait_converged()
    cluster.partition(0)
    if "fast clock" not in way:
        right.expire("cart", 9000)
    before_expiry(wrong.map("cart"))
    if way == "snapshot":
        wrong.update_many({f"other{number}": {"text": "x" * 15_000} for number in range(100)})
    set_ahead(wrong, monkeypatch, 200)
    return cluster, right, wrong


def healed(cluster, monkeypatch):
    monkeypatch.undo()
    cluster.heal()
    cluster.wait_converged(30)
    assert cluster[0].get("cart") == cluster[1].get("cart")
    return cluster[0].get("cart")


@pytest.mark.parametrize("way", ["renewal", "snapshot", "edge renews", "fast clock", "edge with a fast clock"])
def test_the_contents_stay_with_their_deadline(crdtsync_cluster, monkeypatch, way):
    cluster, right, wrong = mistaken(crdtsync_cluster, monkeypatch, way)
    left = right.ttl("cart")
    wrong.map("cart").orset("items").add("salt")
    wrong.map("cart").update({"note": "new"})
    assert wrong.get("cart") == {"items": {"salt"}, "note": "new"}
    assert healed(cluster, monkeypatch) == {"owner": "ada", "note": "new", "items": {"jam", "tea", "salt"}, "paid": 5}
    assert 0 < wrong.ttl("cart") <= left


def test_what_was_deleted_before_the_deadline_stays_deleted(crdtsync_cluster, monkeypatch):
    def remove(cart):
        cart.remove("note")
        cart.orset("items").discard("jam")

    cluster, _, wrong = mistaken(crdtsync_cluster, monkeypatch, before_expiry=remove)
    wrong.map("cart").orset("items").add("salt")
    assert healed(cluster, monkeypatch) == {"owner": "ada", "items": {"tea", "salt"}, "paid": 5}


@pytest.mark.parametrize("ending", ["delete", "write and delete", "clear", "replace"])
def test_a_key_that_was_deleted_or_replaced_gets_nothing_back(crdtsync_cluster, monkeypatch, ending):
    cluster, _, wrong = mistaken(crdtsync_cluster, monkeypatch)
    if ending == "write and delete":
        wrong.map("cart").update({"other": 1})
    if ending == "clear":
        wrong.map("cart").clear()
    elif ending != "replace":
        wrong.delete("cart")
    (wrong.map("cart").replace if ending == "replace" else wrong.map("cart").update)({"user": "bob"})
    assert healed(cluster, monkeypatch) == {"user": "bob"}


def test_a_key_that_was_replaced_by_a_nested_record_gets_nothing_back(crdtsync_cluster, monkeypatch):
    cluster, _, wrong = mistaken(crdtsync_cluster, monkeypatch, before_expiry=keep_only_registers)
    wrong.map("cart").replace({"user": {"name": "bob"}})
    assert healed(cluster, monkeypatch) == {"user": {"name": "bob"}}


def keep_only_registers(cart):
    for field in ("items", "paid", "count"):
        cart.remove(field)


def test_a_deadline_that_the_writer_has_shortened_ends_the_key(crdtsync_cluster, monkeypatch):
    cluster, _, wrong = mistaken(crdtsync_cluster, monkeypatch, "fast clock")
    monkeypatch.undo()
    wrong.expire("cart", 0)
    wrong.map("cart").update({"user": "bob"})
    assert healed(cluster, monkeypatch) == {"user": "bob"}


@pytest.mark.parametrize("way", ["renewal", "snapshot", "edge renews", "fast clock", "edge with a fast clock"])
def test_a_counter_keeps_its_amounts(crdtsync_cluster, monkeypatch, way):
    cluster, right, wrong = mistaken(crdtsync_cluster, monkeypatch, way, counted=(5, -2))
    right.map("cart").pncounter("count").increment(100)
    wrong.map("cart").pncounter("count").increment(10)
    assert wrong.get("cart") == {"count": 10}
    assert healed(cluster, monkeypatch)["count"] == 113


@pytest.mark.parametrize("then", [0, 1])
def test_a_counter_that_was_reset_before_the_deadline_gets_nothing_of_the_resetter_back(
    crdtsync_cluster, monkeypatch, then
):
    def reset(cart):
        cart.pncounter("count").reset()
        cart.pncounter("count").increment(then)

    cluster, _, wrong = mistaken(crdtsync_cluster, monkeypatch, before_expiry=reset, counted=(5, 200))
    wrong.map("cart").pncounter("count").increment(10)
    assert healed(cluster, monkeypatch)["count"] == 10


def test_a_counter_that_two_nodes_keep_counts_once(crdtsync_cluster, monkeypatch):
    cluster = crdtsync_cluster(3, **QUICK)
    wrong, *others = cluster
    wrong.pncounter("visits").increment(5)
    wrong.expire("visits", 100)
    cluster.wait_converged()
    cluster.partition(0)
    for each in others:
        each.expire("visits", 9000)
    set_ahead(wrong, monkeypatch, 200)
    wrong.pncounter("visits").increment()
    monkeypatch.undo()
    cluster.heal()
    until(lambda: [each.pncounter("visits").value for each in cluster] == [6] * 3)
    cluster.wait_converged(30)
    assert [each.pncounter("visits").value for each in cluster] == [6] * 3
