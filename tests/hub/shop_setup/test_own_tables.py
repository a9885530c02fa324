"""A hub runs on the tables that `hub init` has adopted."""

import re
from decimal import Decimal
from functools import partial

import pytest

from crdtsync.hub.operations import verify
from crdtsync.hub.operations.letters import replay
from crdtsync.hub.operations.status import status
from crdtsync.hub.operations.views import sync_state
from tests.hub.orders.cycle import Erp, letters
from tests.system.integration.waiting import eventually

pytestmark = pytest.mark.long

SITES = ["woo-sqlite", "shopify-mariadb", "woo-postgres"]
TABLES = """
article (id {id}, code varchar(20) UNIQUE, name varchar(80) NOT NULL, description varchar(200) NOT NULL,
    list_price decimal(10, 2), active boolean NOT NULL DEFAULT true);
stock (article_id integer NOT NULL, warehouse_id integer NOT NULL, on_hand integer NOT NULL DEFAULT 0,
    PRIMARY KEY (article_id, warehouse_id), FOREIGN KEY (article_id) REFERENCES article (id) ON DELETE CASCADE);
client (id {id}, name varchar(80) NOT NULL, email varchar(80) UNIQUE);
sales_order (no {id}, web_no varchar(20), client_id integer NOT NULL, branch_id integer NOT NULL,
    state integer NOT NULL, gross decimal(10, 2), vat decimal(10, 2), FOREIGN KEY (client_id) REFERENCES client (id));
sales_line (id {id}, sales_no integer NOT NULL, article_id integer NOT NULL, qty integer NOT NULL, net decimal(10, 2),
    FOREIGN KEY (sales_no) REFERENCES sales_order (no), FOREIGN KEY (article_id) REFERENCES article (id))"""
ANSWERS = {
    "only.warehouse_id": "1",
    "codes.status": "{ open = 10, shipped = 30, cancelled = 90 }",
    "defaults.branch_id": "7",
}
LEVELS = "SELECT code, warehouse_id, on_hand FROM stock JOIN article ON id = article_id WHERE code <> '' ORDER BY 1, 2"
LINES = "SELECT article_id, qty FROM sales_line WHERE sale = {} ORDER BY 1, 2"
SALES = (
    "SELECT c.name, branch_id, state, code, qty FROM sales_order o JOIN client c ON c.id = client_id "
    "JOIN sales_line ON sales_no = o.no JOIN article a ON a.id = article_id ORDER BY code"
)


def create(site, tables=TABLES):
    for table in tables.format(id=site.db.id).split(";"):
        site(f"CREATE TABLE {table}")


def settle(site, answers):
    text = re.sub(r'(?m)^([\w.]+) = .*"\?".*', lambda line: f"{line[1]} = {answers[line[1]]}", site.file.read_text())
    site.file.write_text(text)


def in_shop(site, name):
    return {sku: each[name] for sku, each in site.shop.products().items()}


def start(site, hub, *edits):
    create(site)
    site("INSERT INTO article (code, name, description, list_price) VALUES ('MUG', 'Mug', '', 8.5), (NULL, 'x', '', 1)")
    site("INSERT INTO stock VALUES (1, 1, 40), (1, 2, 500), (2, 1, 3)")
    site("INSERT INTO client (name) VALUES ('Walk-in')")
    site("INSERT INTO client (name, email) VALUES ('Ada Ltd', 'ada@shop.example')")
    assert site.call_init().code == 0
    settle(site, ANSWERS)
    site.poll_often()
    for old, new in edits:
        site.edit(old, new)
    site.plan()
    running = site.start(hub)
    eventually(lambda: in_shop(site, "stock").get("MUG"), 40)
    site.await_next_second()
    return running


def assert_all_agrees(running):
    rows = verify.verify(running.pipeline.state, next(iter(running.config.systems)))
    assert [row for row in rows if row["drift"] or row["repaired"] or row["state"] != "verified"] == []
    assert letters(running) == []


@pytest.mark.parametrize("site", SITES, indirect=True)
def test_orders_get_the_erps_ids_codes_and_required_values_and_stock_stays_in_its_warehouse(site, hub):
    site.shop.add_product("CAP", "Cap", "12", 5)
    walk_in = '# defaults.client_id = "?"', "defaults.client_id = 1"  # Shopify's order has no buyer
    running = start(site, hub, ('["products"', '["cancellations", "products"'), walk_in)
    eventually(lambda: site(LEVELS), [("CAP", 1, 5), ("MUG", 1, 40), ("MUG", 2, 500)])
    site.await_next_second()
    order = site.shop.sell({"MUG": 2, "CAP": 1})
    eventually(lambda: [row[1:] for row in site(SALES)], [(7, 10, "CAP", 1), (7, 10, "MUG", 2)])
    eventually(lambda: site("SELECT on_hand FROM stock WHERE article_id = 1 ORDER BY warehouse_id"), [(38,), (500,)])
    assert site(SALES)[0][0] == ("Ada Ltd" if site.name == "woo" else "Walk-in")

    site("UPDATE sales_order SET state = 20, branch_id = 8")  # a code that only the ERP has
    site("UPDATE stock SET on_hand = 499 WHERE warehouse_id = 2")
    site("UPDATE article SET list_price = 9, active = false WHERE code = 'MUG'")
    eventually(lambda: in_shop(site, "price")["MUG"], 9)
    eventually(lambda: site.shop.catalogue()["MUG"]["status"], "draft")
    site("UPDATE sales_order SET state = 90")
    eventually(lambda: site.shop.order_status(order), "cancelled")
    eventually(lambda: in_shop(site, "stock"), {"CAP": 5, "MUG": 40})
    assert site("SELECT state, branch_id FROM sales_order") == [(90, 8)]
    assert_all_agrees(running)


@pytest.mark.parametrize("site", ["woo-sqlite", "woo-postgres", "woo-mariadb"], indirect=True)
def test_stock_follows_a_product_that_is_renamed_gets_its_first_sku_or_is_deleted(site, hub):
    running = start(site, hub)
    site("UPDATE article SET code = 'POT' WHERE code = 'MUG'")
    eventually(lambda: in_shop(site, "stock"), {"POT": 40})
    running.stop()
    site("UPDATE stock SET on_hand = 45 WHERE article_id = 1 AND warehouse_id = 1")
    site("UPDATE article SET code = 'CUP' WHERE code = 'POT'")
    site("UPDATE stock SET on_hand = 41 WHERE article_id = 1 AND warehouse_id = 1")
    running = hub(running.config)
    eventually(lambda: in_shop(site, "stock"), {"CUP": 41})
    site.await_next_second()
    site.shop.rename("CUP", "JUG")
    eventually(lambda: site("SELECT code FROM article WHERE id = 1"), [("JUG",)])
    site.shop.sell({"JUG": 2})
    eventually(lambda: site("SELECT on_hand FROM stock WHERE article_id = 1 AND warehouse_id = 1"), [(39,)])
    site.await_next_second()
    site("UPDATE stock SET on_hand = 30 WHERE article_id = 1 AND warehouse_id = 1")
    site("UPDATE article SET code = 'NEW' WHERE id = 2")
    eventually(lambda: in_shop(site, "stock"), {"JUG": 30, "NEW": 3})
    site("DELETE FROM article WHERE id = 2")
    eventually(lambda: in_shop(site, "stock"), {"JUG": 30})
    assert_all_agrees(running)


def test_the_first_start_does_not_empty_what_only_the_shop_has(site, hub):
    site.shop.add_product("MUG", "Blue mug", "7", 40, description="Holds tea.")
    running = start(site, hub)
    eventually(lambda: in_shop(site, "title"), {"MUG": "Mug"})
    eventually(lambda: site("SELECT description FROM article WHERE id = 1"), [("Holds tea.",)])
    assert_all_agrees(running)


def start_with_lines(site, hub, key):
    position = "line_no integer NOT NULL," if key == "line_no" else ""
    create(
        site,
        f"""article (id {{id}}, code text UNIQUE, name text, price decimal(9, 2), stock integer);
        sales_order (id {{id}}, web_no text, gross decimal(9, 2));
        sales_line (sale integer REFERENCES sales_order, article_id integer NOT NULL REFERENCES article, {position}
            qty integer NOT NULL, price decimal(9, 2), PRIMARY KEY (sale, {key}))""",
    )
    site("INSERT INTO article (code, name, price, stock) VALUES ('MUG', 'Mug', 8.5, 40), ('CAP', 'Cap', 12, 5)")
    site("INSERT INTO sales_order (gross) VALUES (12)")
    site(f"INSERT INTO sales_line VALUES (1, 2, {'1, ' * bool(position)}9, 12)")
    site.init()
    site.poll_often()
    site.plan()
    running = site.start(hub)
    eventually(lambda: in_shop(site, "stock"), {"MUG": 40, "CAP": 5})
    site.await_next_second()
    return running


@pytest.mark.parametrize("site", ["woo-sqlite", "woo-postgres"], indirect=True)
@pytest.mark.parametrize(("key", "lines"), [("article_id", [(1, 3), (2, 1)]), ("line_no", [(1, 1), (1, 2), (2, 1)])])
def test_lines_without_ids_are_written_under_their_order_and_product_or_position(site, hub, key, lines):
    running = start_with_lines(site, hub, key)
    order = site.shop.sell([("MUG", 2, {"Print": "Ann"}), ("MUG", 1, {}), ("CAP", 1, {})])
    eventually(lambda: site(LINES.format(2)), lines)
    site.shop.edit_order(order, {"CAP": 0})
    eventually(lambda: site(LINES.format(2)), lines[:-1])
    assert_all_agrees(running)
    assert site(LINES.format(1)) == [(2, 9)]


@pytest.mark.parametrize("site", ["woo-sqlite", "woo-postgres"], indirect=True)
def test_a_second_row_with_a_products_sku_is_set_aside_and_does_not_take_the_product_along(site, hub):
    create(site, "article (id {id}, code text, name text, price decimal(9, 2), stock integer)")
    site("INSERT INTO article (code, name, price, stock) VALUES ('MUG', 'Mug', 8.5, 40)")
    site.init()
    running = site.start(hub)
    eventually(lambda: in_shop(site, "stock"), {"MUG": 40})
    site("INSERT INTO article (code, name, price, stock) VALUES ('MUG', 'Cup', 3, 7)")
    eventually(lambda: ["Several rows of article" in each["reason"] for each in letters(running)], [True])
    site("UPDATE article SET code = 'CUP' WHERE id = 2")
    eventually(lambda: in_shop(site, "stock"), {"MUG": 40, "CUP": 7})
    assert in_shop(site, "title") == {"MUG": "Mug", "CUP": "Cup"}
    assert letters(running) == []


@pytest.mark.parametrize("site", ["woo-postgres"], indirect=True)
def test_numbers_serve_as_skus_and_amounts_are_cents_and_a_second_init_writes_the_same(site, hub):
    create(
        site,
        """products (id smallserial PRIMARY KEY, name text, price_cents integer, stock smallint);
        orders (id {id}, number text, total integer, created_at date NOT NULL);
        order_items (id {id}, order_id integer REFERENCES orders, product_id smallint NOT NULL REFERENCES products,
            quantity integer)""",
    )
    site("INSERT INTO products (name, price_cents, stock) VALUES ('Mug', 850, 40)")
    site.shop.add_product("CAP", "Cap", "12", 5)
    site.call_init()
    written = site.file.read_text()
    settle(site, {"sku": '"id"', "cents": "true"})
    site.edit('sku = "id"', 'sku = "id"\ncreates = false')
    site.poll_often()
    running = site.start(hub)
    eventually(lambda: in_shop(site, "price"), {"1": Decimal("8.50"), "CAP": 12})
    site.shop.sell({"CAP": 1})
    site.shop.sell({"1": 2})
    site.shop.edit("1", price="9.99")
    eventually(lambda: site("SELECT total, product_id FROM orders o JOIN order_items ON order_id = o.id"), [(1700, 1)])
    eventually(lambda: site("SELECT price_cents FROM products"), [(999,)])
    eventually(lambda: ["id is 'CAP', but there is none" in each["reason"] for each in letters(running)], [True])
    site.call_init("--force")
    assert site.file.read_text() == written


@pytest.mark.parametrize("site", ["woo-sqlite"], indirect=True)
def test_receipts_and_shipments_work_beside_the_erps_tables_and_a_voucher_stays_untracked(site, hub):
    site.shop.add_product("CAP", "Cap", "12", 5)
    site.shop.add_product("GIFT", "Voucher", "20", None)
    running = start(site, hub)
    order = site.shop.sell({"MUG": 2})
    eventually(lambda: len(site(SALES)), 1)
    site("INSERT INTO receipts (sku, quantity) VALUES ('MUG', 10)")
    Erp.commit(
        site,
        "INSERT INTO shipments (order_id, tracking_number) SELECT no, 'T1' FROM sales_order",
        "INSERT INTO shipment_lines (shipment_id, line_id, quantity) SELECT 1, id, qty FROM sales_line",
    )
    eventually(lambda: [each["lines"] for each in site.shop.shipments(order)], [{"MUG": 2}])
    eventually(lambda: site("SELECT state FROM sales_order"), [(30,)])
    eventually(lambda: in_shop(site, "stock"), {"CAP": 5, "GIFT": None, "MUG": 48})
    assert_all_agrees(running)
    assert site(LEVELS) == [("CAP", 1, 5), ("GIFT", 1, 0), ("MUG", 1, 48), ("MUG", 2, 500)]


def await_deletion(running, site, sku):
    shown = partial(sync_state, running.pipeline.state, entity="product", key=sku, system=site.name)
    eventually(lambda: {each["status"] for each in shown()}, {"deleted"})


@pytest.mark.parametrize("site", ["woo-sqlite", "shopify-sqlite"], indirect=True)
def test_a_product_that_staff_delete_is_gone_only_from_their_shop(site, hub):
    site.shop.add_product("CAP", "Cap", "12", 5)
    running = start(site, hub)
    eventually(lambda: len(site(LEVELS)), 3)
    for sku in ("CAP", "MUG"):  # one from the shop, and one that the hub has created there
        site.shop.delete(sku)
    for sku in ("CAP", "MUG"):
        await_deletion(running, site, sku)
    site("UPDATE article SET list_price = 9")
    site("UPDATE stock SET on_hand = 41 WHERE article_id = 1 AND warehouse_id = 1")
    site("UPDATE article SET code = 'NEW' WHERE id = 2")
    eventually(lambda: in_shop(site, "stock"), {"NEW": 3})
    assert_all_agrees(running)
    assert site(LEVELS) == [("CAP", 1, 5), ("MUG", 1, 41), ("MUG", 2, 500), ("NEW", 1, 3)]
    assert in_shop(site, "stock") == {"NEW": 3}

    site("DELETE FROM article WHERE code IN ('CAP', 'NEW')")
    eventually(lambda: in_shop(site, "price"), {})
    site.await_next_second()
    for sku in ("CAP", "NEW"):
        site(f"INSERT INTO article (code, name, description, list_price) VALUES ('{sku}', 'Again', '', 3)")
    eventually(lambda: in_shop(site, "price"), {"CAP": 3, "NEW": 3})
    if site.name == "woo":
        site.shop.restore("MUG")
        eventually(lambda: in_shop(site, "price").get("MUG"), 9)
        assert site("SELECT list_price FROM article WHERE id = 1") == [(9,)]
        eventually(lambda: in_shop(site, "stock")["MUG"], 41)


@pytest.mark.parametrize("site", ["woo-sqlite", "woo-postgres"], indirect=True)
def test_a_shop_sells_on_the_terms_in_the_erps_columns(site, hub):
    site.shop.add_tax_rate(19)
    site.shop.add_tax_rate("7.7", tax_class="reduced-rate")
    columns = "price decimal(9, 2), stock integer, vat_rate decimal(4, 2), on_web integer, promo_price decimal(9, 2)"
    create(site, f"article (id {{id}}, code text UNIQUE, name text, {columns}, promo_from date)")
    site("INSERT INTO article VALUES (8, 'BOOK', 'Book', 10, 5, 7.7, 1, NULL, NULL)")
    site("INSERT INTO article VALUES (9, 'BOX', 'Box', 2, 5, 19, 0, 1, '2099-01-01')")
    assert "It has 7.7" in site.call_init().err
    codes = {"codes.status": "{ published = 1, draft = 0 }", "codes.tax_class": "{ standard = 19, reduced-rate = 7.7 }"}
    settle(site, {"status": '"on_web"', **codes})
    site.poll_often()
    running = site.start(hub)
    statuses = {"BOOK": "published", "BOX": "draft"}
    eventually(lambda: {sku: each["status"] for sku, each in site.shop.catalogue().items()}, statuses)
    box = site.shop.item("BOX")
    assert (Decimal(box["sale_price"]), box["date_on_sale_from_gmt"]) == (1, "2099-01-01T00:00:00")
    site.await_next_second()
    site.shop.sell({"BOOK": 1})
    eventually(lambda: [float(tax) for (tax,) in site("SELECT tax FROM orders")], [0.77])
    site.await_next_second()
    site.shop.edit("BOOK", tax_class="")
    site.shop.edit("BOX", tax_class="reduced-rate")
    eventually(lambda: [float(rate) for (rate,) in site("SELECT vat_rate FROM article ORDER BY id")], [19, 7.7])
    assert_all_agrees(running)


@pytest.mark.parametrize("site", ["shopify-sqlite"], indirect=True)
def test_a_shop_gets_no_product_before_all_its_tables_are_read(site, hub):
    create(site)
    site("INSERT INTO article (code, name, description, list_price) VALUES ('MUG', 'Mug', '', 8.5)")
    site("INSERT INTO stock VALUES (1, 1, 40)")
    site.call_init()
    settle(site, ANSWERS)
    site("ALTER TABLE stock RENAME COLUMN on_hand TO away")
    running = hub(site.config())
    eventually(lambda: (running.node.get("product:MUG") or {}).get("title"), "Mug")

    def awaited():
        flows = status(running.pipeline.state)["flows"]
        return {each["waiting_for"]["subject"] for each in flows if each["system"] == "shopify" and each["waiting_for"]}

    eventually(lambda: "erp.product.stock" in awaited())
    assert site.shop.products() == {}
    site("ALTER TABLE stock RENAME COLUMN away TO on_hand")
    eventually(lambda: in_shop(site, "stock"), {"MUG": 40})


@pytest.mark.parametrize(
    ("site", "rule", "none"), [("woo-sqlite", "NOT NULL", 0), ("woo-postgres", "", None)], indirect=["site"]
)
def test_a_sale_price_of_zero_is_no_offer(site, hub, rule, none):
    columns = f"price decimal(9, 2), stock integer, promo_price decimal(9, 2) {rule} DEFAULT 0"
    create(site, f"article (id {{id}}, code text UNIQUE, name text, {columns})")
    site("INSERT INTO article (code, name, price, stock) VALUES ('MUG', 'Mug', 8, 5)")
    site.init()
    site.poll_often()
    running = site.start(hub)
    eventually(lambda: in_shop(site, "stock"), {"MUG": 5})
    assert site.shop.item("MUG")["sale_price"] == ""
    for typed, stored in ((6, 6), ("", none)):
        site.await_next_second()
        site.shop.edit("MUG", sale_price=typed)
        eventually(lambda: site("SELECT promo_price FROM article"), [(stored,)])
    for entered, price in ((5, 5), (0, 8)):
        site.await_next_second()
        site(f"UPDATE article SET promo_price = {entered}")
        eventually(lambda: Decimal(site.shop.item("MUG")["price"]), price)
    assert_all_agrees(running)


def test_the_end_of_an_offer_can_be_in_a_column_for_text(site, hub):
    columns = "price real, stock integer, promo_price real, promo_until text"
    create(site, f"article (id {{id}}, code text UNIQUE, name text, {columns})")
    site("INSERT INTO article VALUES (1, 'MUG', 'Mug', 8, 5, 6, '2099-01-31 23:59:59')")
    site.call_init()
    settle(site, {"sale_ends_at": '"promo_until"'})
    running = site.start(hub)
    eventually(lambda: in_shop(site, "stock"), {"MUG": 5})
    assert site.shop.item("MUG")["date_on_sale_to_gmt"] == "2099-01-31T23:59:59"
    assert_all_agrees(running)


def test_a_price_of_zero_is_no_price(site, hub):
    create(site, "article (id {id}, code text UNIQUE, name text, price decimal(9, 2) NOT NULL DEFAULT 0, stock int)")
    site("INSERT INTO article (code, name, stock) VALUES ('CUP', 'Cup', 5), ('MUG', 'Mug', 5)")
    site.shop.add_product("MUG", "Mug", 8, 5)
    site.shop.add_product("SAMPLE", "Sample", 0, 5)
    site.init()
    running = site.start(hub)
    eventually(lambda: sorted(site("SELECT code, price FROM article")), [("CUP", 0), ("MUG", 8), ("SAMPLE", 0)])
    eventually(lambda: in_shop(site, "price"), {"CUP": None, "MUG": 8, "SAMPLE": 0})
    assert_all_agrees(running)


@pytest.mark.parametrize(
    ("site", "kind"), [("woo-sqlite", "real"), ("woo-postgres", "numeric(10, 0)")], indirect=["site"]
)
def test_cents_need_not_be_in_a_column_for_integers(site, hub, kind):
    create(site, f"article (id {{id}}, code text UNIQUE, name text, price_cents {kind}, stock integer)")
    site("INSERT INTO article (code, name, price_cents, stock) VALUES ('MUG', 'Mug', 850, 5)")
    site.call_init()
    settle(site, {"cents": "true"})
    site.poll_often()
    site.start(hub)
    eventually(lambda: in_shop(site, "price"), {"MUG": Decimal("8.50")})
    site.await_next_second()
    site.shop.edit("MUG", price="9.99")
    eventually(lambda: site("SELECT price_cents FROM article"), [(999,)])


def test_a_tax_class_without_a_code_is_not_written_into_a_column_for_numbers(site, hub):
    create(site, "article (id {id}, code text UNIQUE, name text, price decimal(9, 2), stock integer, vat_rate real)")
    site("INSERT INTO article (code, name, price, stock, vat_rate) VALUES ('MUG', 'Mug', 8, 5, 19)")
    site.call_init()
    settle(site, {"codes.tax_class": "{ standard = 19, reduced-rate = 7 }"})
    running = site.start(hub)
    eventually(lambda: in_shop(site, "stock"), {"MUG": 5})
    site.await_next_second()
    site.shop.edit("MUG", tax_class="zero-rate")
    eventually(lambda: ["vat_rate has no code for 'zero-rate'" in each["reason"] for each in letters(running)], [True])
    site.shop.sell({"MUG": 2})
    eventually(lambda: site("SELECT vat_rate, stock FROM article"), [(19, 3)])
    running.stop()
    site.edit("reduced-rate = 7", "reduced-rate = 7, zero-rate = 0")
    running = hub(site.config(), node=running.node)
    replay(running.pipeline.state, [each["id"] for each in letters(running)])
    eventually(lambda: (site("SELECT vat_rate, stock FROM article"), letters(running)), ([(0, 3)], []))


@pytest.mark.parametrize("site", ["woo-sqlite", "woo-postgres"], indirect=True)
def test_an_order_for_a_former_sku_gets_the_renamed_product(site, hub):
    running = start(site, hub)
    running.stop()
    site.shop.sell({"MUG": 2})
    site("UPDATE article SET code = 'POT' WHERE code = 'MUG'")
    site("UPDATE article SET code = 'CUP' WHERE code = 'POT'")
    running = hub(site.config(), node=running.node)
    eventually(lambda: [row[3:] for row in site(SALES)], [("CUP", 2)])
    eventually(lambda: (in_shop(site, "stock"), letters(running)), ({"CUP": 38}, []))
    eventually(lambda: site(LEVELS), [("CUP", 1, 38), ("CUP", 2, 500)])
    assert_all_agrees(running)


@pytest.mark.parametrize(
    ("site", "key"),
    [("woo-sqlite", "article_id"), ("woo-postgres", "article_id"), ("woo-sqlite", "line_no")],
    indirect=["site"],
)
def test_lines_without_ids_still_agree_after_a_change_of_their_sku(site, hub, key):
    running = start_with_lines(site, hub, key)
    earlier = site.shop.sell({"CAP": 4, "MUG": 1})
    eventually(lambda: site(LINES.format(2)), [(1, 1), (2, 4)])
    running.stop()
    site.shop.sell({"MUG": 2})
    site("UPDATE article SET code = 'POT' WHERE code = 'MUG'")
    running = hub(site.config(), node=running.node)
    eventually(lambda: (site(LINES.format(3)), in_shop(site, "stock")), ([(1, 2)], {"POT": 37, "CAP": 1}))
    assert_all_agrees(running)
    site("INSERT INTO article (code, name, price, stock) VALUES ('MUG', 'Another mug', 9, 6)")
    eventually(lambda: in_shop(site, "stock").get("MUG"), 6)
    assert_all_agrees(running)
    site("DELETE FROM sales_line WHERE sale = 3")
    verify.verify(running.pipeline.state, next(iter(running.config.systems)))
    eventually(lambda: site(LINES.format(3)), [(1, 2)])
    site.shop.edit_order(earlier, {"POT": 0})
    eventually(lambda: site(LINES.format(2)), [(2, 4)])
    assert_all_agrees(running)


def add_line(site, order, sku, units):
    """WooCommerce's `edit_order` would change the line that the order has for the product."""
    if site.name == "shopify":
        site.shop.edit_order(order, {sku: units})
    else:
        with site.shop.lock:
            site.shop._orders.edit(site.shop._order(order), [], [(site.shop._product(sku), units)])


@pytest.mark.parametrize("site", ["woo-sqlite", "shopify-sqlite", "woo-postgres"], indirect=True)
def test_the_lines_for_a_products_former_and_new_sku_are_one_row(site, hub):
    running = start_with_lines(site, hub, "article_id")
    order = site.shop.sell({"MUG": 2, "CAP": 1})
    eventually(lambda: site(LINES.format(2)), [(1, 2), (2, 1)])
    site("UPDATE article SET code = 'POT' WHERE code = 'MUG'")
    eventually(lambda: in_shop(site, "stock"), {"POT": 38, "CAP": 4})
    add_line(site, order, "POT", 3)
    eventually(lambda: site(LINES.format(2)), [(1, 5), (2, 1)])
    assert_all_agrees(running)
    if site.name == "woo":
        with site.shop.lock:
            edited = site.shop._order(order)
            site.shop._orders.edit(edited, [(edited.lines[0], 0, Decimal(0))])
        eventually(lambda: site(LINES.format(2)), [(1, 3), (2, 1)])
        assert_all_agrees(running)
        assert site(LINES.format(2)) == [(1, 3), (2, 1)]


@pytest.mark.parametrize("site", ["woo-sqlite", "shopify-sqlite"], indirect=True)
def test_the_lines_of_two_products_that_have_had_one_sku_are_two_rows(site, hub):
    running = start_with_lines(site, hub, "article_id")
    order = site.shop.sell({"MUG": 2})
    eventually(lambda: site(LINES.format(2)), [(1, 2)])
    site("UPDATE article SET code = 'POT' WHERE code = 'MUG'")
    eventually(lambda: in_shop(site, "stock"), {"POT": 38, "CAP": 5})
    site("UPDATE article SET code = 'MUG' WHERE code = 'CAP'")
    eventually(lambda: in_shop(site, "stock"), {"POT": 38, "MUG": 5})
    add_line(site, order, "MUG", 3)
    eventually(lambda: site(LINES.format(2)), [(1, 2), (2, 3)])
    assert_all_agrees(running)
    if site.name == "woo":
        with site.shop.lock:
            edited = site.shop._order(order)
            site.shop._orders.edit(edited, [(edited.lines[0], 0, Decimal(0))])
        eventually(lambda: site(LINES.format(2)), [(2, 3)])
        assert_all_agrees(running)


def test_a_line_for_a_product_that_the_shop_has_made_anew_does_not_overwrite_another(site, hub):
    running = start_with_lines(site, hub, "article_id")
    order = site.shop.sell({"MUG": 2})
    eventually(lambda: site(LINES.format(2)), [(1, 2)])
    site("UPDATE article SET code = 'POT' WHERE code = 'MUG'")
    eventually(lambda: in_shop(site, "stock").get("POT"), 38)
    site.shop.delete("POT")
    await_deletion(running, site, "POT")
    site.shop.add_product("POT", "Mug", "8.5", 38)
    add_line(site, order, "POT", 3)
    eventually(lambda: ["stand for the same row of article" in each["reason"] for each in letters(running)], [True])
    assert site(LINES.format(2)) == [(1, 2)]
