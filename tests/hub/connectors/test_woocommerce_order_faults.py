"""What went wrong with orders and customers when release 0.3.0 ran against a real shop."""

import json
from decimal import Decimal

import pytest

from crdtsync.hub.connector import Unavailable, Write
from crdtsync.testing.webhooks import Response
from tests.hub.connectors.test_woocommerce import CUSTOMERS, connect, events_of, start_of, webhook  # noqa: F401
from tests.hub.connectors.test_woocommerce_orders import ORDERS, TRACKING, read, refused, send, shop  # noqa: F401
from tests.hub.connectors.woocommerce_support import recording

# ruff: noqa: F811

SHIPMENTS = {"entity": "customer", "direction": "out", "resource": "shipments"}
TEA = [{"sku": "TEA", "quantity": 2}]


def kinds(shop):
    return [email["kind"] for email in shop.emails()]


def stored(shop, order):
    return shop.shop.posts["order"][order]


def warnings(connector):
    return {problem.key: problem.message for problem in connector.check() if problem.key != "webhook_secret"}


def last_webhook(name, **fields):
    bodies = (json.loads(step["webhook"]["body"]) for step in recording(name)["steps"] if "webhook" in step)
    return [body for body in bodies if fields.items() <= body.items()][-1]


# -- accounts


def test_staff_are_not_customers(shop, connect):
    woo = connect(CUSTOMERS, sweep_interval=0)
    position, ann = start_of(woo), shop.add_customer("ann@example.com")
    manager = shop.add_customer("boss@example.com", role="shop_manager")
    wholesaler = shop.add_customer("bulk@example.com", role="wholesale")
    for pages in (woo.scan(woo.flows[0], None), woo.poll(position)):
        assert [event.data["id"] for event in events_of(pages)] == [ann, wholesaler]
    assert not woo.receive(webhook(shop, "customer.updated", woo.api.call("GET", f"customers/{manager}"))).events
    assert not woo.fetch(woo.flows[0], [[0, manager]])[0].deleted  # so a row that an earlier release made is kept


def test_a_customer_with_the_address_of_staff_needs_no_account(shop, send):
    data = {"email": "admin@shop.example", "first_name": "Owner"}
    assert (send("customers", "erp-1", data, creates=False).status, shop.writes) == ("ok", 0)


def test_check_says_that_new_accounts_are_emailed(connect):
    accounts = CUSTOMERS | {"direction": "both"}
    assert "emails each" in warnings(connect(accounts))["creates"]
    assert not warnings(connect(accounts | {"creates": False})) | warnings(connect(CUSTOMERS))


# -- fulfillments


def test_a_recorded_fulfilled_order_is_shipped(shop, connect):
    body = last_webhook("orders-fulfilled-then-cancelled", status="processing")
    (event,) = connect(ORDERS).receive(webhook(shop, "order.updated", body)).events
    assert event.data["order"]["status"] == "shipped"


@pytest.mark.parametrize("is_still_on", [True, False])
def test_a_fulfilled_order_is_neither_cancelled_nor_shipped_again(shop, send, is_still_on):
    whole, part = (shop.sell({"TEA": 3}, payment="cod") for _ in range(2))
    shop.fulfil(whole, {"TEA": 3})
    shop.fulfil(part, {"TEA": 1})
    shop.has_fulfillments = is_still_on
    assert all(refused(send("cancellations", "1", {"order_id": each}), "has shipped") for each in (whole, part))
    assert refused(send("shipments", "1", {"order_id": whole}), "nothing left")
    assert refused(send("shipments", "1", {"order_id": whole, "lines": TEA}), "0 left to ship")
    assert (shop.writes, shop.products()["TEA"]["stock"]) == (0, 4)


def test_only_what_staff_have_not_fulfilled_is_shipped(shop, send, read):
    order = shop.sell({"TEA": 3, "MUG": 1})
    shop.fulfil(order, {"TEA": 1})
    shop.fulfil(order, {"MUG": 1}, is_draft=True)
    assert read(order)["status"] == "open"
    assert send("shipments", "1", {"order_id": order}).status == "ok"
    assert (shop.shipments(order)[0]["lines"], shop.order_status(order)) == ({"TEA": 2, "MUG": 1}, "shipped")


def test_a_download_that_the_shop_has_fulfilled_is_no_shipment(shop, send, connect):
    shop.has_fulfillments, api = True, connect(ORDERS).api
    shop.add_product("BOOK", "Book", "5", None, virtual=True)
    cancelled, shipped = (shop.sell({"TEA": 2, "BOOK": 1}) for _ in range(2))
    for order in (cancelled, shipped):
        items = {"key": "_items", "value": [{"item_id": stored(shop, order).lines[1].id, "qty": 1}]}
        api.call("POST", f"orders/{order}/fulfillments", body={"status": "fulfilled", "meta_data": [items]})
    assert send("cancellations", "1", {"order_id": cancelled}).status == "ok"
    assert send("shipments", "1", {"order_id": shipped, "lines": [*TEA, {"sku": "BOOK", "quantity": 1}]}).status == "ok"
    assert [each.units.total() for each in stored(shop, shipped).fulfillments] == [1, 2]


def test_a_shipment_is_one_fulfillment_and_one_email(shop, send, read):
    shop.has_fulfillments = True
    order = shop.sell({"TEA": 2, "MUG": 1})
    first, options = {"order_id": order, **TRACKING, "lines": TEA}, {"notify_customer": True, "complete": False}
    for key, data in (("1", first), ("2", {"order_id": order, "tracking_number": "JD2"}), ("1", first)):
        shop.lose_answers(2)
        assert send("shipments", key, data, **options).status == "ok"
    assert [each.units.total() for each in stored(shop, order).fulfillments] == [2, 1]
    assert (stored(shop, order).meta["_fulfillment_status"], read(order)["status"]) == ("fulfilled", "shipped")
    shop.lose_answers(2)
    assert send("shipments", "1", first | {"tracking_number": "JD3"}, **options).status == "ok"
    assert [email["text"].split()[2] for email in shop.emails()] == ["JD1", "JD2", "JD3"]
    assert [each.meta["_tracking_number"] for each in stored(shop, order).fulfillments] == ["JD3", "JD2"]


@pytest.mark.parametrize("arrives", [True, False])
@pytest.mark.parametrize("has_fulfillments", [True, False])
def test_only_a_replay_repeats_a_request_that_the_shop_may_still_work_on(shop, connect, has_fulfillments, arrives):
    shop.has_fulfillments, handle, slow = has_fulfillments, shop.handle, []
    data = {"order_id": shop.sell({"TEA": 1}), **TRACKING}
    woo = connect(SHIPMENTS | {"notify_customer": True, "complete": False})

    def give_up_on_a_post(request):
        if request.method != "POST" or slow:
            return handle(request)
        slow.append(request)
        return Response(504, b"Gateway Timeout")

    def send():
        return woo.write(woo.flows[0], [Write("1", {}, data, data)])[0]

    shop.handle = give_up_on_a_post
    with pytest.raises(Unavailable):
        send()
    assert "may still be working" in send().reason
    if arrives:
        handle(slow[0])
    assert (send().status, len(shop.shipments()), len(shop.emails())) == ("ok", 1, 1)


@pytest.mark.parametrize("arrives", [True, False])
def test_after_a_kill_the_hub_waits_for_a_request_that_the_shop_may_still_work_on(shop, connect, monkeypatch, arrives):
    handle, slow, data = shop.handle, [], {"order_id": shop.sell({"TEA": 1}), **TRACKING}
    woo, noted = connect(SHIPMENTS | {"notify_customer": True, "complete": False}), {}

    def kill_during_a_post(request):
        if request.method != "POST" or slow:
            return handle(request)
        slow.append(request)
        noted.update(woo.api.notes._values)
        return Response(504, b"Gateway Timeout")

    def send():
        return woo.write(woo.flows[0], [Write("1", {}, data, data)])[0]

    shop.handle = kill_during_a_post
    with pytest.raises(Unavailable):
        send()
    woo.api.notes._values = noted  # the next run has only the notes from before the kill
    with pytest.raises(Unavailable, match="may still be adding"):
        send()
    if arrives:
        handle(slow[0])
    else:
        monkeypatch.setattr("crdtsync.hub.connectors.woocommerce.api.WORKING_SECONDS", 0)
        assert ("may still be working" in send().reason, shop.emails()) == (True, [])  # only a replay repeats it
    assert (send().status, len(shop.shipments()), len(shop.emails())) == ("ok", 1, 1)


# -- telling the buyer, and completing the order


def test_check_points_out_hidden_tracking_and_gateways(shop, connect):
    shop.add_gateway("example_card", "Card")
    found = warnings(connect(SHIPMENTS))
    assert "tracking number" in found["notify_customer"]
    assert "paid with 'example_card'," in found["complete"]
    chosen = SHIPMENTS | {"notify_customer": False}
    assert not warnings(connect(chosen, passive_gateways=["bacs", "cod", "example_card"]))
    assert not warnings(connect(chosen | {"capture": True})) | warnings(connect(chosen | {"complete": False}))


def test_a_completion_that_is_held_back_names_the_gateway(shop, send, caplog):
    order = shop.sell({"TEA": 1}, payment="klarna")
    shop.lose_answers(3)
    assert send("shipments", "1", {"order_id": order, **TRACKING}, notify_customer=True).status == "ok"
    _, note = shop.notes(order, everything=True)
    assert "gateway 'klarna'" in note
    assert caplog.messages == [f"woo: {note}"]
    (email,) = shop.emails()
    assert ("JD1" in email["text"], shop.order_status(order), shop.money_moved) == (True, "open", 0)


def test_a_recorded_order_whose_rest_is_refunded_is_shipped(connect):
    steps = recording("orders-rest-refunded")["steps"]
    event = connect(ORDERS).reader.orders.event(last_webhook("orders-rest-refunded"), steps[11]["response"]["body"])
    assert event.data["order"]["status"] == "shipped"


@pytest.mark.parametrize(
    "settle",
    [
        lambda shop, order: shop.refund(order, {"MUG": 1}),
        lambda shop, order: shop.edit_order(order, {"MUG": 0}),
        lambda shop, order: shop.fulfil(order, {"MUG": 1}),
    ],
    ids=["refunded", "removed", "fulfilled"],
)
def test_an_order_is_completed_once_when_its_rest_is_settled(shop, connect, send, read, settle):
    woo = connect(ORDERS, SHIPMENTS)
    position, order = start_of(woo), shop.sell({"TEA": 2, "MUG": 1}, payment="cod")
    send("shipments", "1", {"order_id": order, "lines": TEA})
    shop.refund(order, {}, amount="1.00")
    events_of(woo.poll(position))
    assert (shop.order_status(order), read(order)["status"]) == ("open", "open")
    settle(shop, order)
    events_of(woo.poll(position))
    assert (shop.order_status(order), read(order)["status"]) == ("shipped", "shipped")
    shop.set_status(order, "processing")
    events_of(woo.poll(position))
    assert (shop.order_status(order), kinds(shop)) == ("open", ["completion"])


@pytest.mark.parametrize(
    ("payment", "keys"), [("klarna", {}), ("cod", {"complete": False}), ("cod", {"dry_run": True})]
)
def test_a_refunded_rest_completes_no_order_that_a_shipment_would_not(shop, connect, send, read, payment, keys):
    woo = connect(ORDERS, SHIPMENTS | keys)
    position, order = start_of(woo), shop.sell({"TEA": 2, "MUG": 1}, payment=payment)
    send("shipments", "1", {"order_id": order, "lines": TEA})
    shop.refund(order, {"MUG": 1})
    events_of(woo.poll(position))
    assert (shop.order_status(order), read(order)["status"], shop.money_moved) == ("open", "shipped", 0)


def test_an_order_that_is_paid_after_its_shipment_is_completed_then(shop, connect, send):
    woo = connect(ORDERS, SHIPMENTS)
    position, order = start_of(woo), shop.sell({"TEA": 2}, payment="bacs", status="on-hold")
    send("shipments", "1", {"order_id": order})
    for status, expected in (("on-hold", "open"), ("processing", "shipped"), ("processing", "open")):
        shop.set_status(order, status)
        events_of(woo.poll(position))
        assert shop.order_status(order) == expected


def test_an_order_whose_goods_have_left_is_not_called_cancelled_or_open(shop, send, read):
    by_hub, by_staff = (shop.sell({"TEA": 2, "MUG": 1}) for _ in range(2))
    send("shipments", "1", {"order_id": by_hub, "lines": TEA})
    shop.set_status(by_hub, "refunded")
    shop.fulfil(by_staff, {"TEA": 2})
    shop.refund(by_staff, {"MUG": 1})
    assert [read(order)["status"] for order in (by_hub, by_staff)] == ["shipped", "shipped"]


# -- refunds


@pytest.mark.parametrize(("by_line", "by_amount"), [({}, ""), ({"TEA": 1}, ""), ({"MUG": 1}, "5.00")])
def test_a_refund_has_its_lines_and_taxes(shop, connect, send, by_line, by_amount):
    shop.add_tax_rate("8.875")
    shop.set_shipping("4.90")
    shop.add_coupon("TEN", percent=10)
    order = shop.sell({"TEA": 3, "MUG": 1}, coupons=["TEN"], fees={"Wrapping": "3.00"})
    if by_line:
        shop.refund(order, by_line)
    if by_amount:
        shop.refund(order, {}, amount=by_amount)
    shop.lose_answers(1)
    assert send("cancellations", "1", {"order_id": order}, refund=True).status == "ok"
    item = connect(ORDERS).api.call("GET", f"orders/{order}")
    refunds = sorted(stored(shop, order).refunds, key=lambda refund: refund.id)
    assert sum(each.total + each.tax for each in refunds[-1].items) == -refunds[-1].amount
    assert sum(getattr(each, "quantity", 0) for refund in refunds for each in refund.items) == -4
    unrefunded_tax = Decimal(item["total_tax"]) + sum(Decimal(refund["total_tax"]) for refund in item["refunds"])
    assert unrefunded_tax == (Decimal("0.41") if by_amount else 0)  # 5.00 have so much tax in them
    assert ([each["stock"] for each in shop.products().values()], shop.money_moved) == ([10, 10], 1)


# -- counting emails


@pytest.mark.long
@pytest.mark.parametrize("has_fulfillments", [False, True])
def test_the_emails_that_are_counted_are_those_that_are_sent(shop, connect, has_fulfillments):
    shop.has_fulfillments, ann = has_fulfillments, shop.add_customer("ann@example.com")
    split, held, paid = shop.sell({"TEA": 2, "MUG": 1}), shop.sell({"TEA": 1}, payment="klarna"), shop.sell({"TEA": 1})
    batches = [
        ("customers", {}, [{"email": "bo@example.com"}, {"email": "ann@example.com", "first_name": "Ann"}, {}]),
        ("shipments", {"notify_customer": True}, [{"order_id": split, "lines": TEA}, {"order_id": 999}]),
        ("shipments", {"notify_customer": True}, [{"order_id": split}, {"order_id": held}]),
        ("order_notes", {}, [{"order_id": paid, "text": "a", "to_customer": True}, {"order_id": paid, "text": "b"}]),
        ("cancellations", {"refund": True, "notify_customer": True}, [{"order_id": paid}, {"order_id": held}]),
    ]
    woo = connect(*{name: SHIPMENTS | {"resource": name} | keys for name, keys, _ in batches}.values())
    flows = {flow.resource: flow for flow in woo.flows}
    calls = [(flows[name], [Write(str(data), {}, data, data) for data in some]) for name, _, some in batches]
    new_address = {"email": "ann@example.org"}
    calls.append((flows["customers"], [Write("ann", {}, new_address, new_address, ref=[0, ann])]))
    counted = [kind for call in calls for kind in woo.emails(*call)]
    assert counted == [
        *("account", "shipment", "shipment", "completion", "shipment", "note", "refund", "cancellation", "account")
    ]
    assert not shop.writes
    for call in calls:
        woo.write(*call)
    assert len(shop.emails()) == len(counted)
