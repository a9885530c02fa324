"""Ledgers: what counts as a movement, and what does not."""

import pytest

from crdtsync.hub.connector import Event, Result
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, rows, system, until
from tests.hub.idleness import settle

ITEMS = (
    '[entities.item.fields]\ntitle = "lww"\nstock = "ledger"\n' + system("a") + flow("a", "both", 'resource = "items"')
)


def with_orders(hub, options=""):
    movements = f'resource = "orders"\nkey = "sku"\nmovements = {{ field = "stock", sign = -1 }}\n{options}'
    return ready(hub(ITEMS + flow("a", "in", movements)))


def level(running, systems):
    settle(running)
    return systems["a"].get("K", "stock", "items")


def test_orders_from_before_the_hub_are_part_of_the_opening_count(hub, systems):
    a = systems["a"]
    a.put("K", "items", stock=10)
    a.put("1", "orders", sku="K", amount=100)
    running = with_orders(hub)
    assert level(running, systems) == 10
    a.put("1", "orders", note="shipped")
    a.put("2", "orders", sku="K", amount=3)
    assert level(running, systems) == 7
    a.delete("1", "orders")  # archived
    a.delete("2", "orders")
    assert level(running, systems) == 7


def test_an_order_that_stops_matching_returns_its_stock(hub, systems):
    a = systems["a"]
    a.put("K", "items", stock=10)
    running = with_orders(hub, "where = \"status == 'paid'\"")
    for status, expected in (("new", 10), ("paid", 7), ("cancelled", 10)):
        a.put("1", "orders", sku="K", amount=3, status=status)
        assert level(running, systems) == expected


def test_a_service_can_create_a_record_with_a_level_and_delete_it(hub, systems):
    running = ready(hub(ITEMS))
    running.node.map("item:K").update({"title": "Kettle", "stock": 5})
    assert level(running, systems) == 5
    running.node.map("item:K").ledger("stock").post("sale", -1)
    assert level(running, systems) == 4
    systems["a"].put("L", "items", stock=1)
    until(lambda: "item:L" in running.node)
    running.node.delete("item:L")
    until(lambda: systems["a"].get("L", None, "items") is None)


@pytest.mark.parametrize("has_locations", [False, True])
def test_a_new_record_does_not_show_with_its_stock_alone(hub, systems, monkeypatch, has_locations):
    text = ITEMS.replace('"ledger"', '{ merge = "ledger", locations = ["north", "south"] }')
    text += 'map = { title = "title", stock_north = "stock" }'
    running, commit, shown = ready(hub(text if has_locations else ITEMS)), Committer.commit, []

    def look_and_commit(*args, **options):
        shown.append(running.node.get("item:K"))
        commit(*args, **options)

    monkeypatch.setattr(Committer, "commit", look_and_commit)
    systems["a"].put("K", "items", title="Kettle", stock=10)
    assert level(running, systems) == running.node.get("item:K")["stock"] == 10
    assert None in shown and all(each is None or each.get("title") == "Kettle" for each in shown), shown


def test_a_refused_field_does_not_hold_up_the_stock(hub, systems):
    a = systems["a"]
    a.put("K", "items", title="Kettle", stock=10)
    running = ready(hub(ITEMS))
    a.answer = lambda write: Result("rejected", "too long") if "title" in write.changed else None
    with running.node.batch():
        running.node.map("item:K")["title"] = "A very long title"
        running.node.map("item:K").ledger("stock").post("1", -1)
    assert level(running, systems) == 9
    running.node.map("item:K").ledger("stock").post("2", -1)
    assert level(running, systems) == 8
    assert [letter["reason"] for letter in rows(running, state.DEAD_LETTERS)] == ["too long"]


def test_an_order_that_is_cancelled_after_a_crash_returns_its_stock(hub, systems, monkeypatch):
    systems["a"].put("K", "items", stock=10)
    running = with_orders(hub)
    settle(running)
    running.stop()
    intake = Intake(running.pipeline, "a")

    def order(version, amount):
        intake.apply(
            [Event("orders", {"id": 1, "sku": "K", "amount": amount}, version=version)], Origin("inbox", clock.time())
        )

    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(Committer, "commit", lambda *_, **__: 1 / 0)  # the hub dies right after posting
        order(1, 3)
    assert running.node.get("item:K")["stock"] == 7
    order(2, 0)
    assert running.node.get("item:K")["stock"] == 10


def test_a_record_that_a_service_deletes_during_its_first_merge_is_deleted(hub, systems, monkeypatch):
    """Its count is in the store before the rest of the record is."""
    running, commit = ready(hub(ITEMS)), Committer.commit
    settle(running)

    def delete_first(*arguments, **options):
        if "item:L" in running.node:
            monkeypatch.undo()
            running.node.delete("item:L")
            clock.sleep(0.3)  # for the thread that follows services' writes
        commit(*arguments, **options)

    monkeypatch.setattr(Committer, "commit", delete_first)
    systems["a"].put("L", "items", stock=1)
    until(lambda: systems["a"].get("L", None, "items") is None)
