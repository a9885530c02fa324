"""A key that is alive keeps its contents when a node that takes it for expired writes to it."""

import pytest

from tests.node.test_renewals import QUICK, quick_rounds, set_ahead  # noqa: F401


def mistaken(crdtsync_cluster, monkeypatch, way="renewal", before_expiry=lambda cart: None):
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


def test_a_deadline_that_the_writer_has_shortened_ends_the_key(crdtsync_cluster, monkeypatch):
    cluster, _, wrong = mistaken(crdtsync_cluster, monkeypatch, "fast clock")
    monkeypatch.undo()
    wrong.expire("cart", 0)
    wrong.map("cart").update({"user": "bob"})
    assert healed(cluster, monkeypatch) == {"user": "bob"}
