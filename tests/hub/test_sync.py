"""Records on their way between systems."""

from decimal import Decimal

import pytest

from crdtsync.hub.connector import Event, Result
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle

TWO_WAY = """
[entities.product.fields]
title = "lww"
price = { merge = "rank", order = ["erp", "shop"], type = "decimal" }
stock = { merge = "ledger", min = 0 }

[systems.erp]
type = "tests.hub.fakes:Log"
[systems.shop]
type = "tests.hub.fakes:Shop"
[systems.cache]
type = "tests.hub.fakes:Log"

[[flows]]
system = "erp"
entity = "product"
direction = "both"
resource = "products"
map = { title = "name", price = "list_price", stock = "on_hand" }

[[flows]]
system = "shop"
entity = "product"
direction = "both"
resource = "products"
counts = false

[[flows]]
system = "shop"
entity = "product"
direction = "in"
resource = "orders"
key = "sku"
movements = { field = "stock", lines = "lines", amount = "quantity", sign = -1 }

[[flows]]
system = "cache"
entity = "product"
direction = "out"
tier = "critical"
"""


def start(hub, systems):
    systems["erp"].put("A", "products", name="Kettle", list_price="25.00", on_hand=10)
    running = hub(TWO_WAY)
    wanted = {"id": "A", "title": "Kettle", "price": Decimal("25.00"), "stock": 10}
    until(lambda: systems["shop"].get("A", None, "products") == systems["cache"].get("A") == wanted)
    settle(running)
    return running


def test_backfill_reaches_every_system_and_nothing_echoes(hub, systems):
    running = start(hub, systems)
    assert running.node.get("product:A") == {"title": "Kettle", "price": Decimal("25.00"), "stock": 10}
    assert (len(systems["erp"].writes), len(systems["shop"].writes)) == (0, 1)


def test_an_edit_reaches_the_others_with_only_its_field(hub, systems):
    running = start(hub, systems)
    systems["shop"].put("A", "products", title="Red kettle")
    until(lambda: systems["erp"].get("A", "name", "products") == "Red kettle")
    settle(running)
    assert [write.changed for write in systems["erp"].writes] == [{"name": "Red kettle"}]
    assert len(systems["shop"].writes) == 1


def test_an_edit_that_loses_is_undone_and_logged(hub, systems):
    running = start(hub, systems)
    systems["shop"].put("A", "products", price=Decimal(1))
    until(lambda: systems["shop"].get("A", "price", "products") == 25)
    ((_, conflict),) = running.pipeline.state.rows.items("~hub/conflicts/")
    assert [(side["system"], side["value"]) for side in conflict["sides"]] == [("erp", 25), ("shop", 1)]
    assert (conflict["winner"], systems["erp"].writes) == ("erp", [])


def test_a_write_through_the_api_is_an_edit(hub, systems):
    node = start(hub, systems).node
    node.map("product:A").update({"title": "Steel kettle", "price": 2})
    until(lambda: systems["erp"].get("A", "name", "products") == "Steel kettle")
    assert node.map("product:A")["price"] == 25  # the ERP ranks higher
    node.map("product:B").update({"title": "Cup"})
    until(lambda: systems["shop"].get("B", "title", "products") == "Cup")
    node.delete("product:B")
    until(lambda: not systems["shop"].get("B", None, "products") and not systems["erp"].get("B", None, "products"))


@pytest.mark.long
def test_orders_count_once_and_can_be_revised(hub, systems):
    running, shop = start(hub, systems), systems["shop"]

    def levels():
        return systems["erp"].get("A", "on_hand", "products"), shop.get("A", "stock", "products")

    order = shop.put(7, "orders", lines=[{"id": 1, "sku": "A", "quantity": 3}])
    shop.emit(order)
    running.node.map("product:A").ledger("stock").post("till/1", -1)
    until(lambda: levels() == (6, 6))
    systems["erp"].put("A", "products", on_hand=50)  # a stock-take
    until(lambda: levels() == (50, 50))
    shop.put(7, "orders", lines=[])  # cancelled after the count
    shop.emit(order)  # late
    until(lambda: levels() == (53, 53))
    shop.put("A", "products", stock=99)  # a shop's level is only compared
    until(lambda: levels() == (53, 53))
    shop.put(8, "orders", lines=[{"id": 1, "sku": "A", "quantity": 60}])
    until(lambda: levels() == (0, 0))
    ((_, conflict),) = running.pipeline.state.rows.items("~hub/open/")
    assert (conflict["kind"], conflict["sides"][0]["value"]) == ("negative", -7)


def test_a_deletion_stays_and_a_new_record_starts_from_nothing(hub, systems):
    running, shop = start(hub, systems), systems["shop"]
    late = Event("products", {"id": "A", "title": "Late", "price": 25, "stock": 10}, version=1.5, time=clock.time())
    systems["erp"].delete("A", "products")
    until(lambda: shop.get("A", None, "products") is None and systems["cache"].get("A") is None)
    shop.emit(late)
    settle(running)
    assert "product:A" not in running.node
    shop.put("A", "products", title="Another")
    until(lambda: systems["erp"].get("A", None, "products") == {"id": "A", "name": "Another"})
    assert running.node.get("product:A") == {"title": "Another"}


def test_fields_of_other_types_in_a_record_pass_through(hub, systems, caplog):
    node = start(hub, systems).node
    node.map("product:A").orset("labels").update(["b", "a"])
    node.map("product:A").pncounter("views").increment(3)
    until(lambda: (systems["cache"].get("A", "labels"), systems["cache"].get("A", "views")) == (["a", "b"], 3))
    node.map("product:B").pncounter("price").increment()  # the hub would have to overwrite it
    until(lambda: systems["cache"].get("B", "price") == 1)
    systems["erp"].put("B", "products", list_price=5)
    node.map("product:C")["title"] = "Cup"
    until(lambda: systems["cache"].get("C") and "The store refuses the record" in caplog.text)


def test_what_a_system_computes_during_the_hubs_write_is_its_edit(hub, systems):
    erp = systems["erp"]
    erp.put("K", net=10, gross=20)
    erp.answer = lambda write: Result(event=erp.put("K", own=True, **write.changed, gross=write.changed["net"] * 2))
    node = ready(hub("[entities.item]" + system("erp") + flow("erp", "both"))).node
    node.map("item:K")["net"] = 20
    until(lambda: node.get("item:K") == {"net": 20, "gross": 40})


def test_deleting_a_row_that_the_flow_skips_deletes_nothing(hub, systems):
    systems["a"].put("K", x=1)
    systems["b"].put("K", live=False)
    flows = flow("a", "in") + flow("b", "in", 'where = "live"')
    running = ready(hub("[entities.item]" + system("a") + system("b") + flows))
    systems["b"].delete("K")
    settle(running)
    assert running.node.get("item:K") == {"x": 1}


def test_a_reload_of_a_table_is_an_update(hub, systems):
    a = systems["a"]
    a.put("K", x=10)
    running = ready(hub('[entities.item.fields]\nx = "sum"' + system("a") + flow("a", "both")))
    running.node.map("item:K")["x"] = 15
    until(lambda: a.get("K", "x") == 15)
    version = len(a.log)
    a.log += [
        Event("", {"id": "K"}, deleted=True, version=version + 1),
        Event("", {"id": "K", "x": 15}, version=version + 2),
    ]
    settle(running)
    assert running.node.get("item:K") == {"x": 15}
