"""`crdtsync demo shop`: its expected values, its verdict, and complete runs."""

import io
import re
import signal
import subprocess
import sys
from collections import Counter
from contextlib import closing
from decimal import Decimal

import pytest
from rich.console import Console

from crdtsync.cli.main import main
from crdtsync.devtools.demo.process import environment
from crdtsync.devtools.demo.shop import narrator
from crdtsync.devtools.demo.shop.erp import SQLiteErp
from crdtsync.devtools.demo.shop.groceries import Groceries, Product, data_file
from crdtsync.devtools.demo.shop.orders import Order, OrderBook, Shipment
from crdtsync.devtools.demo.shop.report import print_orders, print_products
from crdtsync.devtools.demo.shop.waiting import Standing, wait_for
from crdtsync.devtools.demo.shop.warehouse import Warehouse
from crdtsync.errors import EnvironmentFault
from tests.hub.servers import absent
from tests.hub.servers.postgres import execute, postgres_dsn, postgres_server  # noqa: F401
from tests.lengths import long_cases
from tests.system.integration.waiting import until
from tests.web.serving import client_of

LONG_RUN_LINES = long_cases(20_001, at_least=1501)
LONG_RUN = f"""
import sys
from crdtsync.cli.main import main
from crdtsync.devtools.demo.shop import scale
scale.SHORT_LINES_MAX = {LONG_RUN_LINES - 1}
sys.exit(main())
"""


@pytest.fixture
def data():
    try:
        data_file("transactions")
    except EnvironmentFault as error:
        absent(f"{error.message} {error.hint}")


def demo(*arguments, cwd, program=("-m", "crdtsync")):
    command = [sys.executable, *program, "demo", "shop", *map(str, arguments)]
    done = subprocess.run(command, cwd=cwd, env=environment(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "All five systems match the file." in done.stdout
    assert "Each order is in the ERP once and whole, and each shipment in its shop once." in done.stdout
    return done.stdout


@pytest.mark.long
def test_the_baskets_add_up_to_the_expected_stock(data):
    groceries, sold = Groceries(20_000, None), Counter()
    baskets = list(groceries.baskets())
    for basket in baskets:
        sold.update(basket.units)
    assert sum(basket.lines for basket in baskets) == 20_000
    assert len({basket.id for basket in baskets}) == len(baskets)
    expected = groceries.expected()
    assert all(0 < expected[sku].stock == item.stock - sold[sku] for sku, item in groceries.catalogue.items())
    rises = Counter(str(expected[sku].price - item.price) for sku, item in groceries.catalogue.items())
    assert rises == {"0.30": 15, "0.00": len(expected) - 15}


@pytest.mark.parametrize(
    "change",
    [
        {"A": Product("Tea", Decimal(2), 4), "B": Product("Mug", Decimal(3), 8)},  # the totals are equal
        {"A": Product("Tea", Decimal("2.01"), 5)},
        {"A": Product("[tea]", Decimal(2), 5)},
        {"A": Product(None, None, None)},
        {"C": Product("Pot", Decimal(0), 0)},
    ],
)
def test_any_difference_fails(change):
    expected = {"A": Product("Tea", Decimal(2), 5), "B": Product("Mug", Decimal(3), 7)}
    console = Console(file=io.StringIO(), markup=False)
    assert print_products(console, expected, {"ERP": dict(expected)})
    assert not print_products(console, expected, {"ERP": dict(expected), "till": expected | change})
    assert f"till: {next(iter(change))} is " in console.file.getvalue()
    assert not print_products(console, expected, {"till": {}})


ORDER = Order("7", "1@households.example", (("A", 3), ("B", 1)))
FIRST = Shipment("7", "DHL", "PK1", (("A", 2),))
SECOND = Shipment("7", "DHL", "PK2", (("A", 1), ("B", 1)))
BOOK = OrderBook([ORDER], [ORDER], [FIRST, SECOND], [SECOND, FIRST])


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"in_erp": []}, "the ERP lacks"),
        ({"in_erp": [ORDER, ORDER]}, "the ERP has an extra"),
        ({"in_erp": [ORDER._replace(lines=(("A", 3),))]}, "the ERP lacks"),
        ({"in_erp": [ORDER._replace(lines=(("A", 3), ("B", 1), ("B", 1)))]}, "the ERP lacks"),
        ({"in_erp": [ORDER._replace(customer="2@households.example")]}, "the ERP lacks"),
        ({"in_erp": [ORDER._replace(status="open")]}, "the ERP lacks"),
        ({"in_shop": [FIRST]}, "the shop lacks"),
        ({"in_shop": [FIRST, SECOND, SECOND]}, "the shop has an extra"),
        ({"in_shop": [FIRST, SECOND._replace(tracking_number="PK1")]}, "the shop lacks"),
        ({"in_shop": [FIRST, SECOND._replace(order="8")]}, "the shop lacks"),
        ({"sent": [FIRST], "in_shop": [FIRST]}, "order 7 has shipped"),  # the ERP and the shop agree
    ],
)
def test_any_fault_of_an_order_or_shipment_fails(change, words):
    console = Console(file=io.StringIO(), markup=False, width=300)
    assert print_orders(console, {"Shop": BOOK}, [ORDER.customer])
    assert not print_orders(console, {"Shop": BOOK._replace(**change), "Other": BOOK}, [ORDER.customer])
    assert f"Shop: {words}" in console.file.getvalue()


@pytest.mark.parametrize("customers", [[], [ORDER.customer] * 2, [ORDER.customer, "2@households.example"]])
def test_the_erp_must_have_each_buyer_once(customers):
    assert not print_orders(Console(file=io.StringIO()), {"Shop": BOOK, "Other": BOOK}, customers)


def test_the_warehouse_sends_a_large_order_in_two_parcels(tmp_path):
    with closing(SQLiteErp(tmp_path)) as erp:
        erp.db.executescript("""
            CREATE TABLE customers (id INTEGER PRIMARY KEY, email);
            CREATE TABLE orders (id INTEGER PRIMARY KEY, customer_id, shop, reference, status);
            CREATE TABLE order_lines (id INTEGER PRIMARY KEY, order_id, sku, quantity, price);
            CREATE TABLE shipments (id INTEGER PRIMARY KEY, order_id, carrier, tracking_number);
            CREATE TABLE shipment_lines (id INTEGER PRIMARY KEY, shipment_id, line_id, quantity);
            INSERT INTO customers (id, email) VALUES (1, 'a@households.example');
            INSERT INTO orders VALUES (1, 1, 'woo', '70', 'open'), (2, 1, 'woo', '71', 'open');
            INSERT INTO order_lines VALUES (1, 1, 'A', 2, 2), (2, 1, 'B', 6, 2), (3, 2, 'A', 5, 2);
        """)
        warehouse = Warehouse(erp)
        for _ in range(3):
            warehouse.ship()
        assert [(one.order, one.lines) for one in erp.shipments("woo")] == [
            ("70", (("A", 2), ("B", 2))),
            ("71", (("A", 5),)),
            ("70", (("B", 4),)),
        ]
        assert erp.orders("woo")[0] == Order("70", "a@households.example", (("A", 2), ("B", 6)), "open")
        assert erp.orders("shopify") == erp.shipments("shopify") == []


def test_a_wait_ends_without_progress_and_a_log_shows_how_far_it_got(monkeypatch):
    monkeypatch.setattr(narrator, "LOG_SECONDS", 0)
    console = Console(file=io.StringIO(), force_terminal=False)
    checks = [lambda: Standing("orders", 5, 0), lambda: Standing("products", 2000, 1)]
    with narrator.Narrator(console).step("Settling") as advance:
        assert wait_for(checks[:1], advance, lambda: None, hold=0, patience=0)
        assert not wait_for(checks, advance, lambda: None, hold=0, patience=0)
    assert "Settling: 1,999 of 2,000 products" in console.file.getvalue()


def test_a_wait_goes_on_while_a_later_check_gets_closer():
    products = [3]

    def check_products():
        products[0] = max(products[0] - 1, 0)
        return Standing("products", 3, products[0])

    checks = [lambda: Standing("orders", 1, int(products[0] > 0)), check_products]
    assert wait_for(checks, lambda *_: None, lambda: None, hold=0, patience=0)


@pytest.mark.parametrize("arguments", ["shop --lines 0", "shop --lines 5 --full", "--rows 5 shop", "shops"])
def test_usage_error_exits_2(arguments):
    assert main(["demo", *arguments.split()]) == 2


@pytest.mark.long
def test_a_directory_in_use_is_refused(data, tmp_path, capsys):
    (tmp_path / "hub.toml").write_text("mine")
    assert main(["demo", "shop", "--lines", "1", "--keep", str(tmp_path)]) != 0
    assert "not empty" in capsys.readouterr().err
    assert (tmp_path / "hub.toml").read_text() == "mine"


@pytest.mark.long
@pytest.mark.timeout(240)
def test_a_small_slice(data, tmp_path):
    output = demo("--lines", 200, "--products", 40, "--keep", tmp_path / "kept", cwd=tmp_path)
    for words in (
        "Invented",
        "Stand-ins",
        "crdtsync hub init hub.toml --from http://",
        "WooCommerce: goods 57.00 - coupon 5.70 + fee 3.00",
        "SIGKILL",
        "offline",
        "is down",
        "bad event",
        "three places",
        "console: http://",
        "have the zeros",
        "crdtsync hub undo --system erp",
        "have their prices back",
        "CPU: the hub",
    ):
        assert words in output
    assert re.search(r"The hub is started again. Shipments made meanwhile: [1-9]", output)
    assert re.search(r"WooCommerce is back. Shipments made meanwhile: [1-9]", output)
    assert (tmp_path / "kept" / "hub.toml").exists()


@pytest.mark.long
@pytest.mark.timeout(600)
def test_stay_leaves_work_and_traffic_until_interrupted(data, tmp_path):
    command = [sys.executable, "-m", "crdtsync", "demo", "shop", "--lines", "100", "--products", "20", "--stay"]
    with subprocess.Popen(command, cwd=tmp_path, env=environment(), stdout=subprocess.PIPE, text=True) as process:
        try:
            url = next(found[1] for line in process.stdout if (found := re.match(r"Console: (\S+)/", line)))
            with client_of(url) as api:
                kinds = [row["kind"] for row in api.get("hub/conflicts?status=open").json()["items"]]
                assert kinds == ["review", "manual", "manual"]
                ids = [row["id"] for row in api.get("hub/dead-letters").json()["items"]]
                outcomes = api.post("hub/dead-letters/replay?wait=30", json={"ids": ids}).json()["items"]
                assert [row["status"] for row in outcomes] == ["failed", "replayed"]
                stock = api.get("objects?prefix=product:1").json()
                until(lambda: api.get("objects?prefix=product:1").json() != stock, 60)
        finally:
            process.send_signal(signal.SIGINT)
            process.communicate()
    assert process.returncode == 0


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_default_slice(data, tmp_path):
    assert "3,000 lines" in demo(cwd=tmp_path)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_long_run_takes_a_share_of_the_orders_through_the_erp(data, tmp_path):
    output = demo("--lines", LONG_RUN_LINES, "--products", 300, cwd=tmp_path, program=("-c", LONG_RUN))
    assert "whose number ends in 0 go to the ERP" in output


@pytest.mark.long
@pytest.mark.timeout(600)
def test_with_postgres(data, tmp_path, postgres_dsn):  # noqa: F811
    assert "ERP (PostgreSQL)" in demo(
        "--lines", long_cases(2000, at_least=300), "--products", 60, "--postgres", postgres_dsn, cwd=tmp_path
    )
    for left in ("pg_replication_slots", "pg_publication", "pg_stat_user_tables"):
        assert execute(postgres_dsn, f"SELECT count(*) FROM {left}") == [(0,)]
