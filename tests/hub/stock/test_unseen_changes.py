"""What staff do in WooCommerce and in an ERP while the hub cannot read one of them."""

import pytest

from crdtsync.devtools.hub_sim.scenarios.shop import stock
from crdtsync.hub.operations import actions, views
from tests.hub.losses.site import execute
from tests.hub.losses.test_shops import business  # noqa: F401

UNREAD_SHOP = ("poll/woo", "verif", "out/woo", "writer/woo")


@pytest.fixture
def start(business):  # noqa: F811
    def start(counts="true"):
        flows = stock.FLOWS % {"direction": "both", "unexplained": "adjust", "dates": ""}
        business.start(stock.SCHEMA, flows.replace('"counted" }', f'"counted" }}\ncounts = {counts}'))
        business.time.sleep(3)
        return business

    return start


def outcome(day):
    """Return the levels in the ERP and the shop, and the open conflicts."""
    day.hold()
    day.time.sleep(20)
    (row,) = (each for each in day.erp.rows("products") if each["sku"] == "A")
    conflicts = list(views.conflict_log(day.hubs["a"].pipeline.state, status="open"))
    return row["counted"], day.site.products()["A"]["stock"], conflicts


def count(day, level):
    day.time.sleep(2)
    execute(day.erp, f"UPDATE products SET counted = {level} WHERE sku = 'A'")
    day.time.sleep(2)


def save(day, order):
    day.site.shop.save("order", day.site.shop.posts["order"][order])


@pytest.mark.parametrize("is_known", [True, False])
@pytest.mark.parametrize("change", ["cancellation", "cancellation and trash", "failure", "refund"])
def test_a_count_includes_the_units_that_an_order_has_returned_before_its_last_edit(start, is_known, change):
    day = start()
    day.hold(*() if is_known else UNREAD_SHOP)
    order = day.site.sell({"A": 3})
    day.time.sleep(3)
    day.hold(*UNREAD_SHOP)
    if change == "refund":
        day.site.refund(order, {"A": 2}, restock=True)
    else:
        day.site.set_status(order, "failed" if change == "failure" else "cancelled")
    count(day, 40)
    day.site.delete_order(order) if "trash" in change else save(day, order)
    assert outcome(day) == (40, 40, [])


@pytest.mark.parametrize(("paid", "level"), [("before the count", 43), ("after the count", 40), ("never", 40)])
@pytest.mark.parametrize("is_known", [True, False])
def test_a_cancellation_after_a_count_returns_what_the_order_had_taken_by_then(start, is_known, paid, level):
    day = start()
    day.hold(*() if is_known else UNREAD_SHOP)
    order = day.site.sell({"A": 3}, status="pending", payment="bacs")
    day.time.sleep(3)
    day.hold(*UNREAD_SHOP)
    if paid == "before the count":
        day.site.set_status(order, "on-hold")
    count(day, 40)
    if paid == "after the count":
        day.site.set_status(order, "on-hold")
    day.site.cancel(order)
    day.time.sleep(2)
    assert outcome(day) == (level, level, [])


@pytest.mark.parametrize("counts", ["true", '"differences"'])
def test_a_level_that_is_typed_into_both_systems_during_an_outage_of_the_erp_counts_once(start, counts):
    day = start(counts)
    day.hold("stream/erp", "out/erp", "writer/erp", "verif")
    count(day, 60)
    day.site.edit("A", stock=60)
    day.time.sleep(90)
    *levels, conflicts = outcome(day)
    assert levels == [60, 60] and len(conflicts) == (counts != "true")
    for conflict in conflicts:
        actions.resolve(day.hubs["a"].pipeline.state, conflict["id"], side="hub", by="ada", reason="Once", wait=0)
    assert outcome(day) == (60, 60, [])


def test_a_level_that_is_typed_into_the_shop_alone_is_booked_after_the_outage(start):
    day = start('"differences"')
    day.hold("stream/erp", "out/erp", "writer/erp", "verif")
    day.site.edit("A", stock=60)
    day.time.sleep(90)
    day.site.sell({"A": 1})
    assert outcome(day) == (59, 59, [])
