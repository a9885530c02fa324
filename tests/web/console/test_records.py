"""The pages Records and SQL in Chromium."""

import csv
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from crdtsync.access import guard_of
from crdtsync.access.policy import Rule
from tests.system.integration.waiting import until
from tests.web.console.tab import HOSTILE
from tests.web.hub_world import token_for

pytestmark = pytest.mark.long

PRODUCTS = {
    "D1": ("GLAZED DONUTS", "9.50"),
    "D2": ("Mini donuts, 100%", "10.25"),
    "F": ('=HYPERLINK("x");=1', "-2.00"),
    "H": (HOSTILE, "3.00"),
    "O": ("ÖL [kalt]", "120.00"),
}


@pytest.fixture(scope="module", autouse=True)
def catalogue(world):
    for key, (name, price) in PRODUCTS.items():
        world.systems["erp"].put(key, name=name, price=price, weight=2)
    for age in range(60):
        world.systems["crm"].put(f"c{age:02}", email="ann@example.com", age=age)
    bucket = world.node.bucket("shop")
    until(lambda: len(bucket.sql("select _key from product union all select _key from customer")) == 66, 60)


@pytest.fixture
def add_product(world):
    """Write the product X as a service does, and remove it after the test."""
    bucket, cache = world.node.bucket("shop"), world.systems["cache"]

    def add(**fields):
        bucket.map("product:X").update({"title": "Extra", "price": Decimal("1234.50")} | fields)
        until(lambda: cache.get("X") and world.systems["erp"].get("X"), 60)

    yield add
    bucket.map("product:X").clear()
    until(lambda: not cache.get("X") and not bucket.get("product:X"), 60)


def shows(tab, *keys):
    tab.page.locator("main .card").first.wait_for()
    until(lambda: tab.page.locator("main td:first-child").all_inner_texts() == list(keys), 60)


def search(tab, text):
    tab.page.locator("[name=search]").fill(text)
    tab.page.keyboard.press("Enter")


def add_filter(tab, field, condition, text=""):
    tab.page.locator("[name=column]").select_option(field)
    tab.page.locator("[name=condition]").select_option(condition)
    tab.page.locator("[name=text]").fill(text)
    tab.click("Add filter", "button")
    tab.see(f"{field} {condition}", within=".condition")


def exported(tab):
    with tab.page.expect_download() as download:
        tab.click("Export CSV", "button")
    with open(download.value.path(), encoding="utf-8-sig", newline="") as file:
        return list(csv.DictReader(file))


def test_records_are_searched_filtered_and_sorted(tab, url):
    tab.page.goto(f"{url}/#/records")
    shows(tab, "A", *PRODUCTS)
    assert not tab.page.locator("main img, main script").count()
    for text, keys in {
        "donuts": ["D1", "D2"],
        "%": ["D2", "H"],
        "donuts 9.5": ["D1"],
        "öl [k": ["O"],
        "' or 1=1 --": [],
        HOSTILE: ["H"],
        "": ["A", *PRODUCTS],
    }.items():
        search(tab, text)
        shows(tab, *keys)
    tab.click("price", within="thead")
    shows(tab, "F", "H", "D1", "A", "D2", "O")
    tab.click("price", within="thead")
    shows(tab, "O", "D2", "A", "D1", "H", "F")
    add_filter(tab, "price", "is at least", "9.5")
    shows(tab, "O", "D2", "A", "D1")
    add_filter(tab, "weight", "is not", "1")
    shows(tab, "O", "D2", "D1")
    tab.click("price is at least")
    shows(tab, "O", "D2", "D1", "H", "F")
    add_filter(tab, "price", "is not empty")
    shows(tab, "O", "D2", "D1", "H", "F")
    add_filter(tab, "title", "is empty")
    tab.see("No record matches")
    tab.page.goto(f"{url}/#/records?filters=[1]")
    tab.see("The filters in this address are damaged")


def test_an_export_has_all_pages_and_no_formula_or_personal_data(tab, url):
    tab.page.goto(f"{url}/#/records/product")
    rows = {row["id"]: (row["title"], row["price"]) for row in exported(tab)}
    assert rows == PRODUCTS | {"A": ("Kettle", "10.00"), "F": ("'" + PRODUCTS["F"][0], "-2.00")}
    tab.click("customer")
    tab.see("60 records")
    tab.click("Next page")
    shows(tab, *(f"c{age}" for age in range(50, 60)))
    assert [row["email"] for row in exported(tab)] == ["***"] * 60
    search(tab, "ann@")
    tab.see("No record matches")


def test_a_writer_edits_a_record_and_the_systems_get_it(tab, world, url):
    tab.log_in(f"{url}/#/records", token_for(world.node, "eve", "hub-viewer"))
    tab.see("Kettle")
    assert not tab.page.locator("tbody button").count()
    guard_of(world.node).registry.grant("eve", ["writer"])
    tab.page.reload()
    tab.page.set_viewport_size({"width": 360, "height": 700})
    tab.click("Edit A", "button")
    tab.page.locator("dialog").get_by_label("title").fill("Red kettle")
    tab.page.locator("dialog").get_by_label("weight").fill("heavy")
    tab.click("Save", "button")
    tab.see("'heavy' of `weight` is not a whole number", within="dialog")
    assert not tab.cut_off("dialog")
    tab.expect_errors(409)
    tab.page.locator("dialog").get_by_label("weight").fill("3")
    tab.click("Save", "button")
    tab.see("Red kettle")
    erp = world.systems["erp"]
    until(lambda: (erp.get("A", "name"), erp.get("A", "weight")) == ("Red kettle", 3), 60)
    assert world.node.bucket("shop").get("product:A")["price"] == Decimal("10.00")
    erp.put("A", name="Kettle")
    until(lambda: world.systems["shop"].get("A", "title") == "Kettle", 60)


def test_a_role_limits_the_table_and_sql(tab, world, url):
    guard_of(world.node).registry.allow("baker", [Rule("hub.view", "", ""), Rule("read", "", "product:D")])
    tab.log_in(f"{url}/#/records", token_for(world.node, "bo", "baker"))
    shows(tab, "D1", "D2")
    assert tab.page.locator("main .tabs a").all_inner_texts() == ["product"]
    tab.page.goto(f"{url}/#/records/customer")
    tab.see("There is no table customer that you may read")
    tab.page.goto(f"{url}/#/sql?query=select _key from product order by 1")
    shows(tab, "D1", "D2")
    assert tab.page.locator(".table-list summary").all_inner_texts() == ["product"]
    tab.page.goto(f"{url}/#/sql?query=select * from customer")
    tab.see("may not read", within=".notice.bad")
    tab.expect_errors(403)


def test_a_query_is_corrected_run_and_exported(tab, url):
    tab.page.goto(f"{url}/#/sql")
    tab.page.get_by_label("Query").fill("select titel\nfrom product")
    tab.page.keyboard.press("Control+Enter")
    tab.see("Line 1, column 8", "Did you mean 'title'?")
    tab.expect_errors(400)
    assert tab.page.get_by_label("Query").input_value() == "select titel\nfrom product"
    query = """select title as "=<b>", 9007199254740993 as n, json_array(price) as j, null as z
        from product where _key = 'H'"""
    tab.page.get_by_label("Query").fill(query)
    tab.click("Run", "button")
    tab.see(HOSTILE, "9007199254740993", within="tbody")
    assert not tab.page.locator("main img, main script, main b").count()
    assert exported(tab) == [{"'=<b>": HOSTILE, "n": "9007199254740993", "j": '["3.00"]', "z": ""}]


def test_a_wide_table_keeps_each_number_on_one_line(tab, url):
    texts = ", ".join(f"'A text that takes some room' as text{number}" for number in range(9))
    tab.page.goto(f"{url}/#/sql?query=select price as p, {texts} from product where _key = 'O'")
    assert tab.page.get_by_text("120.00").evaluate("number => number.getClientRects().length") == 1


def test_a_long_value_can_be_read_to_its_end(tab, url):
    tab.page.goto(f"{url}/#/sql?query=select '{'word ' * 80}' || upper('finish') as text")
    tab.see("word", within="tbody")
    assert "FINISH" not in tab.page.inner_text("tbody")
    tab.click("Show all", "button")
    assert "FINISH" in tab.page.inner_text("tbody")


def test_a_time_is_found_as_the_table_shows_it(tab, url, add_product):
    add_product(counted=datetime(2026, 3, 1, 12, 30, tzinfo=UTC))
    tab.page.goto(f"{url}/#/records")
    tab.see("2026-03-01T12:30:00+00:00")
    search(tab, "2026-03-01T12:30:00+00:00")
    shows(tab, "X")


def test_a_filter_on_numbers_needs_a_number(tab, url):
    tab.page.goto(f"{url}/#/records")
    tab.page.locator("[name=column]").select_option("price")
    tab.page.locator("[name=condition]").select_option("is below")
    tab.page.locator("[name=text]").fill("9,60")  # as text, it would be above every number
    tab.click("Add filter", "button")
    tab.see("price holds numbers", within="#toasts")
    add_filter(tab, "price", "is below", " 9.60 ")
    shows(tab, "D1", "F", "H")


def test_a_large_value_is_not_passed_off_as_its_reference(tab, world, url, add_product):
    add_product()
    world.systems["erp"].put("X", name="x" * 300_000)
    until(lambda: world.node.bucket("shop").get("product:X")["title"].startswith("large:"), 60)
    tab.page.goto(f"{url}/#/records")
    tab.see("large value, 293 KiB", within="[data-key=X]")
    assert len(exported(tab)) == 7
    tab.see("The file lacks 1 large value", within="#toasts")
    tab.click("Edit X", "button")
    assert tab.page.locator("dialog").get_by_label("title").is_disabled()


def test_derived_records_offer_no_edit(tab, world, url):
    until(lambda: world.node.bucket("shop").get("label:D1"), 60)
    tab.page.goto(f"{url}/#/records/label")
    tab.see("GLAZED DONUTS")
    assert not tab.page.locator("tbody").get_by_role("button", name="Edit").count()
