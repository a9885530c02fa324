"""The console speaks of a database in its own names. In Chromium, with a file from `hub init`."""

import re

import pytest

import crdtsync
import crdtsync.hub
from tests.hub.test_operations import KEY
from tests.hub.whole_databases.databases import SQLite, has, init
from tests.system.integration.waiting import until
from tests.web.console.tab import HOSTILE
from tests.web.console.test_records import add_filter, exported, search, shows
from tests.web.hub_world import World, token_for

pytestmark = pytest.mark.long

COLUMN = "<img src=x onerror=alert(1)>"
SCHEMA = (
    "CREATE TABLE product (product_id INTEGER PRIMARY KEY, name text, price DECIMAL(8, 2), weight REAL, Lag int)",
    "CREATE TABLE customer (id INTEGER PRIMARY KEY, name text, email text, newsletter BOOLEAN)",
    f'CREATE TABLE "Order Lines" (order_no int, line int, "{COLUMN}" text, PRIMARY KEY (order_no, line))',
    "CREATE TABLE visit (page text)",
    "INSERT INTO product VALUES (2, 'Tea', 3.60, 0.25, 1), (10, 'Mug', 12, 1.5, 1), (1, 'Pot', 30.5, 2, 1)",
    "INSERT INTO customer VALUES (1, 'Zoe', 'z@example.com', 1), (2, 'Ann', 'a@example.com', 0), (3, 'Bo', NULL, 1)",
    "INSERT INTO \"Order Lines\" VALUES (7, 10, 'b'), (7, 2, 'a')",
    "INSERT INTO visit VALUES ('home'), ('home')",
)
CUSTOMER = '[entities.customer]\nconsent = "newsletter"\nfields.email = { pii = true }\n'
ADDED = f"""
[hub]
pii_key = "{KEY}"

[entities.dear]
key = "product_id"
sql = "select product_id, price from product where price > 10"

[entities.audience]
key = "id"
sql = "select id, name from customer"

[[flows]]
system = "mail"
entity = "audience"
direction = "out"
resource = "audience"

[systems.mail]
type = "files"
path = "."

[[flows]]
system = "mail"
entity = "customer"
direction = "out"
resource = "list"
purpose = "marketing"
schedule = "30 6 * * MON-FRI"
time_zone = "Europe/Berlin"
"""


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    folder = tmp_path_factory.mktemp("hub")
    erp, branch, file = SQLite(folder / "erp.db"), SQLite(folder / "branch.db"), folder / "hub.toml"
    erp.run(*SCHEMA)
    assert init(folder, erp, branch).code == 0
    file.write_text(file.read_text().replace("[entities.customer]\n", CUSTOMER) + ADDED)
    with crdtsync.open(None) as node, crdtsync.hub.run(node, file) as hub:
        for table, rows in {"product": 3, "customer": 3, '"Order Lines"': 2, "visit": 2}.items():
            has(branch, f"SELECT count(*) FROM {table}", [(rows,)])
        until(lambda: len(node.sql("select * from dear")) == 2, 60)
        yield World(node, hub, hub.pipeline.state, {"erp": erp})


def headers(tab):
    return [text.strip(" ↑↓") for text in tab.page.locator("main th").all_inner_texts() if text]


def test_records_have_the_tables_own_columns(tab, url):
    tab.page.goto(f"{url}/#/records/product")
    shows(tab, "1", "2", "10")
    assert headers(tab) == ["product_id", "name", "price", "weight", "Lag"]
    assert not tab.page.locator("th abbr").count()  # the user's Lag is not the console's
    assert list(exported(tab)[0]) == headers(tab)
    tab.click("Edit 2", "button")
    tab.see("price (decimal, 2 places)", within="dialog")
    assert "product_id" not in tab.page.inner_text("dialog")
    tab.click("Cancel", "button")
    tab.click("Order Lines")
    shows(tab, "7", "7")
    assert headers(tab) == ["order_no", "line", COLUMN]
    tab.click("2", within="tbody")
    tab.see("The record of Order Lines with order_no 7 and line 2")
    tab.page.goto(f"{url}/#/records/visit")
    shows(tab, "home", "home")
    assert headers(tab) == ["page"]
    tab.click("dear")
    shows(tab, "1", "10")
    assert headers(tab) == ["product_id", "price"]
    tab.click("10", within="tbody")
    tab.see("product:10", within="[data-key='Derived from']")


def test_money_has_its_decimals_and_is_found_by_them(tab, url):
    tab.page.goto(f"{url}/#/records/product")
    shows(tab, "1", "2", "10")
    assert tab.page.locator("td[data-label=price]").all_inner_texts() == ["30.50", "3.60", "12.00"]
    for text, key in {"3.60": "2", "12.00": "10", "0.250": "2"}.items():
        search(tab, text)
        shows(tab, key)
    tab.click("2", within="tbody")
    tab.see("3.60", "the latest edit wins", within=".why[data-key=price]")
    tab.see("3.60", within=".timeline")
    tab.page.goto(f"{url}/#/keys?prefix=product:2")
    tab.see("3.60")


def test_a_table_with_personal_data_is_searched_and_sorted(tab, url):
    tab.page.goto(f"{url}/#/records/customer?sort=email")
    shows(tab, "1", "2", "3")
    assert not tab.page.locator("thead").get_by_role("link", name="email").count()
    tab.click("name", within="thead")
    shows(tab, "2", "3", "1")
    for text, keys in {"zoe": ["1"], "*": [], "": ["2", "3", "1"]}.items():
        search(tab, text)
        shows(tab, *keys)
    tab.page.locator("[name=column]").select_option("email")
    tab.click("Add filter", "button")
    tab.see("email holds personal data", within="#toasts")
    add_filter(tab, "email", "is empty")
    shows(tab, "3")


def test_a_reader_has_the_records(tab, world, url):
    tab.log_in(url, token_for(world.node, "rita", "reader"))
    tab.click("Order Lines")
    shows(tab, "7", "7")
    tab.click("customer")
    shows(tab, "1", "2", "3")
    search(tab, "ann")
    shows(tab, "2")
    assert not tab.page.locator("tbody button, tbody a").count()


def test_the_sql_page_lists_tables_and_columns_and_suggests_a_name(tab, url):
    tab.page.goto(f"{url}/#/sql?query=select name from prodcut")
    tab.see("Did you mean 'product'?", within=".notice.warn")
    names = tab.page.locator(".table-list summary").all_inner_texts()
    assert sorted(names) == ["Order Lines", "audience derived", "customer", "dear derived", "product", "visit"]
    tab.page.get_by_label("Query").fill("select")
    tab.page.locator("summary", has_text="Order Lines").click()
    tab.see("integer, key", within=".table-list li")
    tab.click(COLUMN, "button")
    assert tab.page.get_by_label("Query").input_value() == f'select "{COLUMN}"'
    tab.click("Show its first rows")
    shows(tab, "7", "7")
    tab.see(COLUMN, within="details[open]")
    assert not tab.page.locator(".notice").count()
    tab.page.get_by_label("Query").fill('select * from "{}"'.format(HOSTILE.replace('"', '""')))
    tab.click("Run", "button")
    tab.see("<script>", within=".notice.warn")
    assert not tab.page.locator("main img, main script").count()


def test_the_sql_pages_example_has_rows(tab, url):
    requests = []
    tab.page.on("request", lambda request: requests.append(request.post_data or ""))
    tab.page.goto(f"{url}/#/sql")
    assert re.fullmatch(r"select \* from .+ limit 20", tab.page.get_by_label("Query").get_attribute("placeholder"))
    script = "async (tables) => (await import('./console/pages/table_list.js')).exampleQuery(tables, 'default')"
    empty, product = ({"name": name, "own_name": name} for name in ("empty", "product"))
    assert tab.page.evaluate(script, [empty, product]) == "select * from product limit 20"
    assert tab.page.evaluate(script, [empty]) == "show tables"
    assert not any("select" in body for body in requests)  # which would copy a whole table


def test_the_overview_has_tables_derived_tables_and_schedules(tab, url):
    tab.page.goto(url)
    tab.see("dear", "where price > 10", "no system", within="[data-key='Derived tables']")
    tab.see("to mail (list)", "Every Monday to Friday at 06:30", "Europe/Berlin", within="[data-key=Schedules]")
    assert tab.page.locator("td[data-label='Next run']").inner_text().endswith(" 06:30")
    assert not re.search(r"(erp|branch|mail)\.\w", tab.page.inner_text("main"))
    tab.click("branch", within=".system-rows")
    tab.see("Order Lines", "to branch", within="[data-key=Flows]")
    tab.click("Pause product to branch", "button")
    tab.see("Paused: product to branch.", within=".finding")
    assert not re.search(r"(erp|branch|mail)\.\w", tab.page.inner_text("main"))
    tab.click("Resume product to branch", "button")
    tab.see("Resumed product to branch", within="#toasts")
    tab.click("Explain this page", "button")
    terms = set(tab.page.locator("dialog dt").all_inner_texts())
    assert {"Backfill", "Dead letter", "Flow", "Freshness", "Hub", "Lag", "Latency, p95", "Source backlog"} <= terms


def test_a_record_says_from_which_system_it_is_withheld(tab, url):
    tab.page.goto(f"{url}/#/keys/customer:2")
    tab.see("mail", "the whole record", "no consent for marketing", within="[data-key=Withheld]")
    tab.page.goto(f"{url}/#/records/audience")
    tab.see("only from records with consent for marketing")
    shows(tab, "1", "3")
    tab.page.goto(f"{url}/#/keys/customer:1")
    tab.see("Zoe")
    assert not tab.page.locator("[data-key=Withheld]").count()


def test_a_schedule_is_put_into_words_only_if_they_are_right(tab, url):
    tab.page.goto(url)
    phrases = {
        "0 2 * * *": "Every day at 02:00",
        "*/15 * * * *": "Every 15 minutes",
        "5 * * * *": "Every hour at minute 5",
        "0 9 1 * *": "On day 1 of each month at 09:00",
        "0 9 * * 6,0": "Every Saturday and Sunday at 09:00",
        "*/7 * * * *": "",  # it starts again at each full hour
        "0 9 1 * MON": "",
        "0 9 * JAN *": "",
        "0 9 * * 1#2": "",
    }
    script = "async (all) => all.map((await import('./console/pages/schedules.js')).inWords)"
    assert tab.page.evaluate(script, list(phrases)) == list(phrases.values())
