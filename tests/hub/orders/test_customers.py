"""One person is one customer, wherever and in whichever order the hub meets them."""

import base64
import time

import pytest

from crdtsync.hub.operations import actions, verify
from tests.hub.orders.cycle import DATABASES, HUB_FILE, OPENS_ACCOUNTS, letters
from tests.system.integration.waiting import eventually

GUEST = "ada@shop.example"  # of the WooCommerce stand-in
ERP_FLOW = 'entity = ["customer", "order", "order_line", "refund"]\ndirection = "both"\n'
ACCOUNTS = 'entity = "customer"\ndirection = "both"\nresource = "customers"\n'


def erp_customers(keys):
    """The change that gives the ERP's customers a flow of their own."""
    own = f'\n[[flows]]\nsystem = "erp"\nentity = "customer"\n{keys}\n'
    return ERP_FLOW, ERP_FLOW.replace('"customer", ', "") + own


PERSONAL = [
    ("[hub]\n", f'[hub]\npii_key = "{base64.b64encode(bytes(range(32))).decode()}"\n'),
    ('match = "email"\n', 'match = "email"\nfields = { email.pii = true, first_name.pii = true, last_name = {} }\n'),
    erp_customers('direction = "both"\npii = true'),
    (ACCOUNTS, ACCOUNTS + "pii = true\n"),
]


def emails(shop):
    return sorted(customer["email"].lower() for customer in shop.customers())


@pytest.mark.long
def test_a_guest_buys_twice_then_registers_and_is_forgotten(start, erp, shops, woo, shopify, caplog):
    running = start(shops, OPENS_ACCOUNTS, *PERSONAL)
    first = woo.sell({"A": 1})
    woo.sell({"A": 2})
    shopify.sell({"A": 3})
    orders = [erp.await_order({"A": quantity}) for quantity in (1, 2, 3)]
    assert erp.buyer(orders[0]) == erp.buyer(orders[1]) == (1, GUEST)
    assert erp.column(orders[2], "customer_id") is None
    assert emails(woo) == emails(shopify) == []
    store = running.pipeline.state
    assert not any(GUEST in f"{item.key} {item.value}" for item in store.bucket.items(""))

    shopify.sell({"A": 4}, customer=shopify.add_customer(GUEST, "Ada", "Lovelace"))
    assert erp.buyer(erp.await_order({"A": 4})) == (1, GUEST)
    eventually(lambda: erp("SELECT last_name FROM customers"), [("Lovelace",)])

    (name,) = running.node.keys("customer:")
    places = actions.forget(store, "customer", name.removeprefix("customer:"))
    named = [(row["place"], len(row["keys"])) for row in places if "keys" in row]
    assert named == [("order_line", 3), ("order", 3)]  # without the order of Shopify's guest
    eventually(erp.emails, [])
    woo.edit_order(first, {"A": 5})
    assert erp.column(erp.await_order({"A": 5}), "customer_id") is None
    assert erp.emails() == []
    woo.sell({"A": 6})
    assert erp.buyer(erp.await_order({"A": 6}))[1] == GUEST
    eventually(lambda: [letter["system"] for letter in letters(running)], ["shopify"])  # it keeps those who have orders
    assert caplog.text.count("is dead letter") == 1


@pytest.mark.long
def test_a_customer_of_the_erp_gets_one_account_though_the_webhook_overtakes_the_answer(start, erp, shops):
    running = start(shops, OPENS_ACCOUNTS, (ACCOUNTS, ACCOUNTS + "backoff = 1\n"))
    for shop in shops.values():
        shop.lose_answers(1)
    erp("INSERT INTO customers (email, first_name) VALUES ('bo@example.com', 'Bo'), (NULL, 'Walk-in')")
    eventually(lambda: [emails(shop) for shop in shops.values()], [["bo@example.com"]] * 2)
    erp("UPDATE customers SET email = 'bob@example.com' WHERE id = 1")
    eventually(lambda: [emails(shop) for shop in shops.values()], [["bob@example.com"]] * 2)
    for quantity, shop in enumerate(shops.values(), 1):
        shop.sell({"A": quantity}, customer=shop.customers()[0]["id"])
        assert erp.buyer(erp.await_order({"A": quantity})) == (1, "bob@example.com")
    assert len(list(running.node.keys("customer:"))) == len(erp("SELECT id FROM customers")) == 2
    assert letters(running) == []


@pytest.mark.long
@pytest.mark.parametrize("erp", DATABASES, indirect=True)
@pytest.mark.parametrize("direction", ["both", "out"])
def test_the_erp_has_a_customer_that_the_hub_has_not_read(start, erp, woo, direction):
    running = start({"woo": woo}, erp_customers(f'direction = "{direction}"'))
    woo.sell({"A": 1}, customer=woo.add_customer("first@example.com"))
    erp.await_order({"A": 1})
    actions.pause(running.pipeline.state, "erp.note.order_notes")  # and with it all reading of the ERP
    eventually(lambda: running.workers()["stream/erp"]["state"], "paused")
    ((id,),) = erp(f"INSERT INTO customers (email, first_name) VALUES ('{GUEST}', 'Augusta') RETURNING id")
    woo.sell({"A": 2})
    assert erp.buyer(erp.await_order({"A": 2})) == (id, GUEST)
    actions.resume(running.pipeline.state, "erp.note.order_notes")
    assert all(not report["drift"] for report in verify.verify(running.pipeline.state, "erp"))
    assert len(list(running.node.keys("customer:"))) == len(erp.emails()) == 2
    if direction == "both":
        assert erp(f"SELECT first_name FROM customers WHERE id = {id}") == [("Augusta",)]
    assert letters(running) == []


@pytest.mark.long
@pytest.mark.parametrize("erp", DATABASES, indirect=True)
def test_an_order_never_changes_a_customer_and_only_a_new_one_brings_them_back(start, erp, woo):
    running = start({"woo": woo})
    sale = woo.sell({"A": 1})
    id, _ = erp.buyer(erp.await_order({"A": 1}))
    erp("UPDATE customers SET email = 'corrected@example.com'")
    eventually(lambda: [item.value["email"] for item in running.node.items("customer:")], ["corrected@example.com"])
    woo.edit_order(sale, {"A": 2})
    assert erp.buyer(erp.await_order({"A": 2})) == (id, "corrected@example.com")

    erp("DELETE FROM customers")
    eventually(lambda: list(running.node.keys("customer:")), [])
    woo.edit_order(sale, {"A": 3})
    erp.await_order({"A": 3})
    assert erp.emails() == []
    woo.sell({"A": 4})
    assert erp.buyer(erp.await_order({"A": 4}))[1] == GUEST

    erp.commit("DELETE FROM customers", f"INSERT INTO customers (email, first_name) VALUES ('{GUEST}', 'Again')")
    eventually(lambda: [item.value["first_name"] for item in running.node.items("customer:")], ["Again"])
    woo.sell({"A": 5})
    assert erp.buyer(erp.await_order({"A": 5}))[1] == GUEST
    assert erp("SELECT first_name FROM customers") == [("Again",)]
    assert letters(running) == []


@pytest.mark.long
@pytest.mark.parametrize("is_guest", [True, False])
def test_an_order_is_not_stranded_when_the_erp_has_just_given_its_address_to_a_customer(start, erp, woo, is_guest):
    erp("INSERT INTO customers (email, first_name) VALUES ('typo@example.com', 'Ada')")
    running = start({"woo": woo}, (ACCOUNTS, ACCOUNTS.replace("both", "in")))
    actions.pause(running.pipeline.state, "erp")
    eventually(lambda: running.workers()["stream/erp"]["state"], "paused")
    erp(f"UPDATE customers SET email = '{GUEST}'")
    account = None if is_guest else woo.add_customer(GUEST)
    woo.sell({"A": 1}, customer=account)
    eventually(lambda: len(list(running.node.keys("order:"))), 1)
    actions.resume(running.pipeline.state, "erp")
    assert erp.buyer(erp.await_order({"A": 1})) == (1, GUEST)
    woo.sell({"A": 2}, customer=account)
    assert erp.buyer(erp.await_order({"A": 2})) == (1, GUEST)
    if is_guest:
        eventually(lambda: (list(running.node.keys("customer:")), letters(running)), (["customer:1"], []))
        assert all(not report["drift"] for report in verify.verify(running.pipeline.state, "erp"))
    else:
        eventually(lambda: ["customer:1 has the same" in letter["reason"] for letter in letters(running)], [True])


@pytest.mark.long
def test_two_customers_of_the_erp_with_one_address_do_not_share_an_account(start, erp, woo):
    running = start({"woo": woo}, OPENS_ACCOUNTS)
    erp("INSERT INTO customers (email, first_name) VALUES ('cy@example.com', 'Cy'), ('CY@example.com', 'Cyril')")
    eventually(lambda: ["has the same email" in letter["reason"] for letter in letters(running)], [True])
    eventually(lambda: [customer["first_name"] for customer in woo.customers()], ["Cy"])
    erp("UPDATE customers SET email = 'cyril@example.com' WHERE id = 2")
    eventually(lambda: emails(woo), ["cy@example.com", "cyril@example.com"])
    eventually(lambda: letters(running), [])


@pytest.mark.long
def test_shopifys_request_to_forget_erases_the_customer(start, erp, shopify):
    running = start({"shopify": shopify}, *PERSONAL)
    account = shopify.add_customer("di@example.com", "Di")
    shopify.sell({"A": 1}, customer=account)
    erp.await_order({"A": 1})
    shopify.redact(account)
    eventually(erp.emails, [])
    eventually(lambda: letters(running), [])


@pytest.mark.long
def test_the_first_start_knows_accounts_whose_orders_have_other_addresses(start, erp, woo):
    erp("INSERT INTO customers (email) VALUES ('ann@example.com'), ('bo@example.com')")
    account = woo.add_customer("former@example.com")
    woo.sell({"A": 1}, customer=account)
    woo.accounts.save(woo.shop.posts["customer"][account], {"email": "ann@example.com"})
    sold = int(time.time())
    eventually(lambda: int(time.time()) > sold + 2, True)  # so that the first poll does not bring the order
    running = start({"woo": woo}, settings={"overlap": 1})
    assert erp.buyer(erp.await_order({"A": 1})) == (1, "ann@example.com")
    assert (erp.emails(), letters(running)) == (["ann@example.com", "bo@example.com"], [])


@pytest.mark.long
def test_an_order_that_is_read_before_its_account_does_not_change_it(start, erp, woo):
    account = woo.add_customer("former@example.com", "Former")
    woo.sell({"A": 1}, customer=account)
    woo.accounts.save(woo.shop.posts["customer"][account], {"email": "ann@example.com", "first_name": "Ann"})
    running = start({"woo": woo}, (HUB_FILE[HUB_FILE.rindex("[[flows]]") :], ""))
    order = erp.await_order({"A": 1})
    running.stop()
    start({"woo": woo}, OPENS_ACCOUNTS)
    eventually(lambda: erp("SELECT email, first_name FROM customers"), [("ann@example.com", "Ann")])
    assert (erp.buyer(order)[1], emails(woo)) == ("ann@example.com", ["ann@example.com"])
