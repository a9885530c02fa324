"""A file that names only its systems, its flows and its counters gets the safe value of each other key."""

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import parse
from crdtsync.hub.operations import views
from crdtsync.hub.operations.check import check
from crdtsync.hub.operations.status import status
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import SQLite, has

STOCK = "SELECT sku, name, quantity FROM stock ORDER BY sku"
COUNTER, LISTED = 'fields.quantity = "sum"', 'fields.quantity = { type = "integer" }'


@pytest.fixture
def database(tmp_path):
    def create(name, *rows):
        created = SQLite(tmp_path / f"{name}.db")
        created.run("CREATE TABLE stock (sku text PRIMARY KEY, name text, quantity integer)")
        created.run("SELECT 1", *(f"INSERT INTO stock VALUES {row}" for row in rows))
        return created

    return create


def file(entity="", keys="", **directions):
    text = f'[entities.stock]\nresource = "stock"\nkey = "sku"\n{entity}\n'
    for name, direction in directions.items():
        text += f'[systems.{name}]\ntype = "sqlite"\npath = "{name}.db"\n'
        text += f'[[flows]]\nsystem = "{name}"\nentity = "stock"\ndirection = "{direction}"\n{keys}\n'
    return text


def assert_asks(running, kind):
    until(lambda: [row["kind"] for row in views.conflict_log(running.pipeline.state, status="open")] == [kind])
    clock.sleep(5)


def test_a_targets_own_row_stays_until_a_person_has_answered(hub, database):
    database("erp", ("a", "Lamp", 1), ("b", "Desk", 2))
    copy = database("copy", ("a", "Own", 9))
    running = hub(file(erp="in", copy="out"))
    assert_asks(running, "existing")
    assert copy.run(STOCK) == [("a", "Own", 9), ("b", "Desk", 2)]
    assert status(running.pipeline.state)["state"] == "degraded"


def test_a_deletion_of_all_rows_waits_for_an_answer(hub, database):
    erp, copy = database("erp"), database("copy")
    erp.run("INSERT INTO stock VALUES " + ", ".join(f"('{sku}', 'Lamp', 1)" for sku in range(150)))
    running = hub(file(erp="in", copy="out"))
    has(copy, "SELECT count(*) FROM stock", [(150,)])
    erp.run("DELETE FROM stock")
    assert_asks(running, "deletions")
    assert len(copy.run(STOCK)) == 150


def test_first_values_of_a_counter_that_differ_are_not_added(hub, database):
    east, west = database("east", ("a", "Lamp", 98)), database("west", ("a", "Lamp", 100))
    assert_asks(hub(file(COUNTER, east="both", west="both")), "start")
    assert (east.run(STOCK), west.run(STOCK)) == ([("a", "Lamp", 98)], [("a", "Lamp", 100)])


def test_a_sum_over_databases_that_are_only_read_is_their_total(hub, database):
    database("east", ("a", "Lamp", 10), ("b", "Desk", 1))
    database("west", ("a", "Lamp", 10), ("b", "Desk", 2))
    report = database("report")
    hub(file(COUNTER, east="in", west="in", report="out"))
    has(report, STOCK, [("a", "Lamp", 20), ("b", "Desk", 3)])


def test_a_trigger_of_both_databases_has_its_effect_once(hub, database):
    east, west = both = [database(name, ("a", "Lamp", 100)) for name in ("east", "west")]
    for each in both:
        each.run(
            "CREATE TABLE sale (id text PRIMARY KEY, units integer)",
            "CREATE TRIGGER take AFTER INSERT ON sale BEGIN UPDATE stock SET quantity = quantity - new.units; END",
        )
    sales = (
        '[entities.sale]\nresource = "sale"\n[[flows]]\nsystem = ["east", "west"]\nentity = "sale"\ndirection = "both"'
    )
    running = hub(file(COUNTER, east="both", west="both") + sales)
    until(lambda: all(row["phase"] == "following" for row in status(running.pipeline.state)["flows"]))
    east.run("INSERT INTO sale VALUES ('first', 3)")
    has(west, "SELECT units FROM sale", [(3,)])
    clock.sleep(5)
    assert east.run(STOCK) == west.run(STOCK) == [("a", "Lamp", 97)]


@pytest.mark.parametrize(
    "entity", [LISTED, pytest.param(f"{LISTED}\npartitions = 2", marks=[pytest.mark.threads, pytest.mark.long])]
)
def test_listing_a_field_leaves_out_no_column(hub, database, entity):
    erp, copy = database("erp", ("a", "Lamp", 1)), database("copy")
    copy.run("ALTER TABLE stock ADD note text")
    erp.run("ALTER TABLE stock ADD cost integer DEFAULT 5")
    hub(file(entity, erp="in", copy="out"))
    has(copy, STOCK, [("a", "Lamp", 1)])
    erp.run("UPDATE stock SET name = 'Desk'")
    has(copy, STOCK, [("a", "Desk", 1)])


def test_listing_a_field_leaves_out_no_column_of_a_file(hub, database, tmp_path):
    copy = database("copy")
    (tmp_path / "drop").mkdir()
    (tmp_path / "drop/stock.csv").write_text("sku,name,quantity,remark\na,Lamp,1,new\n")
    reading = '[[flows]]\nsystem = "drop"\nentity = "stock"\ndirection = "in"\nresource = "*.csv"\n'
    hub(f'{file(LISTED, copy="out")}[systems.drop]\ntype = "files"\npath = "drop"\n{reading}')
    has(copy, STOCK, [("a", "Lamp", 1)])


def test_an_entity_that_has_run_with_only_its_listed_fields_keeps_them(hub, database):
    erp, copy = database("erp", ("a", "Secret", 1)), database("copy")
    with hub(file(LISTED, "all_columns = false", erp="in", copy="out")):
        has(copy, STOCK, [("a", None, 1)])
    for quantity in (2, 3):
        with hub(file(LISTED, erp="in", copy="out")):
            erp.run(f"UPDATE stock SET quantity = {quantity}")
            has(copy, STOCK, [("a", None, quantity)])
    hub(file(LISTED, "all_columns = true", erp="in", copy="out"))
    has(copy, STOCK, [("a", "Secret", 3)])


def test_a_new_copy_gets_a_listed_field_that_its_model_lacks(hub, database, tmp_path):
    database("erp", ("a", "Lamp", 1))
    database("shop", ("a", "Lamp", 7))
    text = file('fields.sold = { type = "integer" }', erp="in", shop="in", copy="out")
    text = text.replace('system = "shop"', 'system = "shop"\nmap = { sold = "quantity" }')
    hub(text.replace('system = "copy"', 'system = "copy"\ntable_like = "erp"'))
    copy = SQLite(tmp_path / "copy.db")
    until(lambda: copy.run("SELECT 1 FROM sqlite_master WHERE name = 'stock'"))
    has(copy, "SELECT * FROM stock", [("a", "Lamp", 1, 7)])


def test_a_listed_field_needs_a_column_unless_the_hub_follows_the_schema(database, tmp_path):
    def errors(text):
        (path := tmp_path / "hub.toml").write_text(text)
        return " ".join(row["message"] for row in check(path) if row["level"] == "error")

    database("erp")
    text = file('fields.price = { type = "decimal" }', erp="both", copy="both") + 'table_like = "erp"\n'
    assert "no column for the field 'price'" in errors(text)
    assert errors(text + 'schema = "whole"') == ""


def test_an_api_without_a_map_carries_the_listed_fields_unless_they_only_describe_columns():
    api = '[systems.crm]\ntype = "http"\nurl = "https://crm.example"\n'
    api += '[[flows]]\nsystem = "crm"\nentity = "stock"\ndirection = "both"\nformat = "rest"\npath = "stock"\n'
    text = file('fields.name = "lww"', erp="both")
    assert not parse(text + api).flows[-1].all_columns
    with pytest.raises(ConfigError, match="would carry only `name`"):
        parse(text.replace('entity = "stock"', 'entity = "*"\nnew_tables = true') + api)
