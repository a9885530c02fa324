"""A hub from the file of `hub init`, between SQLite and a folder, on the virtual clock."""

import shutil
from decimal import Decimal
from functools import partial

import polars
import pyarrow as pa
import pytest
from deltalake import write_deltalake

from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.store import state
from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.helpers import rows, until
from tests.hub.privacy.shop import amended
from tests.hub.whole_databases.copying import is_in_step
from tests.hub.whole_databases.databases import SQLite, init, status_of


def has(lake, name, columns, expected):
    read = partial(lake.rows, name, *columns.split())
    until(lambda: read() == expected, 40, every=1, what=read)


@pytest.mark.long
def test_a_database_is_copied_and_followed_through_migrations(hub, written, shop, lake):
    shop.run(
        'CREATE TABLE "order lines" (a INTEGER, b TEXT, at DATETIME, PRIMARY KEY (a, b))',
        """INSERT INTO "order lines" VALUES (1, 'x/y', '2026-01-02 03:04:05')""",
        "CREATE TABLE visit (page TEXT)",
        "INSERT INTO visit VALUES ('home'), ('home'), ('cart')",
    )
    running = hub(written(shop, lake))
    has(lake, "customer", "id name credit", [(1, "Ada", Decimal("10.50")), (2, "Grace", None)])
    assert lake.frame("customer").schema["credit"] == polars.Decimal(8, 2)
    has(lake, "order_lines", "a b", [(1, "x/y")])
    has(lake, "visit", "page", [("cart",), ("home",), ("home",)])
    shop.run(
        "ALTER TABLE customer ADD COLUMN born DATE",
        "UPDATE customer SET born = '1815-12-10', id = 3 WHERE id = 1",
        "DELETE FROM customer WHERE id = 2",
        "UPDATE visit SET page = 'cart' WHERE rowid = 1",
        "CREATE TABLE coupon (code TEXT PRIMARY KEY)",
        "INSERT INTO coupon VALUES ('ten')",
    )
    has(lake, "coupon", "code", [("ten",)])
    has(lake, "customer", "id name", [(3, "Ada")])
    assert str(lake.frame("customer")["born"][0]) == "1815-12-10"
    has(lake, "visit", "page", [("cart",), ("cart",), ("home",)])
    assert is_in_step(running)


@pytest.mark.long
@pytest.mark.parametrize("mode", ["current", "history"])
def test_quotients_are_rounded_and_verification_accepts_them(hub, written, shop, lake, mode):
    shop.run("ALTER TABLE customer ADD share NUMERIC")
    running = hub(written(shop, lake, mode))
    has(lake, "customer", "name", [("Ada",), ("Grace",)])
    shop.run("INSERT INTO customer VALUES (3, 'Mary', 0.99 / 1.19, 1e-5 / 7)")
    expected = [(Decimal("0.83"), Decimal("0.000001428571428571")), (Decimal("10.50"), None), (None, None)]
    has(lake, "customer", "credit share", expected)
    assert is_in_step(running) and is_in_step(running) and lake.rows("customer", "credit", "share") == expected


@pytest.mark.long
def test_a_folder_gets_personal_fields_by_its_region(hub, written, shop, lake):
    rule = "regions = { eu = true, us = \"home == 'US'\" }\nfields.name = { pii = true }"
    shop.run("ALTER TABLE customer ADD home TEXT", "UPDATE customer SET home = iif(id = 1, 'UK', 'US')")
    lines = {"entities.customer": rule, "systems.lake": 'region = "us"', "flow": "pii = true"}
    hub(amended(written(shop, lake), lines, "lake"))
    has(lake, "customer", "id name", [(1, None), (2, "Grace")])


@pytest.mark.long
def test_a_history_begins_with_the_rows_that_exist_and_has_every_version(hub, written, shop, lake, tmp_path):
    text = written(shop, lake, "history")
    with hub(text.replace('entity = "*"\ndirection = "out"', 'entity = "*"\nexcept = ["customer"]\ndirection = "out"')):
        clock.sleep(3)
    running = hub(text)
    has(lake, "customer", "name _current", [("Ada", True), ("Grace", True)])
    commits = lake.table("customer").version()
    shop.run(*(f"UPDATE customer SET credit = {credit} WHERE id = 2" for credit in (1, 2, 3, 4, 5, 6)))
    has(
        lake,
        "customer",
        "credit",
        sorted([(Decimal(f"{each:.2f}"),) for each in (10.5, *range(1, 7))] + [(None,)], key=repr),
    )
    assert lake.table("customer").version() == commits + 1

    shop.run("ALTER TABLE customer ADD COLUMN city TEXT")
    clock.sleep(10)
    shop.run("UPDATE customer SET city = 'London' WHERE id = 1", "DELETE FROM customer WHERE id = 2")
    until(lambda: lake.frame("customer")["_deleted"].any())
    versions = lake.frame("customer").sort("id", "_valid_from")
    assert versions.select("city", "_current").rows()[:2] == [(None, False), ("London", True)]
    assert versions["_deleted"].to_list() == [False] * 8 + [True]
    assert versions["_valid_to"][2:-1].to_list() == versions["_valid_from"][3:].to_list()
    assert is_in_step(running)


@pytest.mark.long
def test_a_version_that_does_not_fit_is_the_only_dead_letter(hub, written, shop, lake):
    running = hub(written(shop, lake, "history"))
    has(lake, "customer", "name", [("Ada",), ("Grace",)])
    shop.run(*(f"UPDATE customer SET credit = {credit} WHERE id = 1" for credit in (1, 1e6, 3)))
    has(lake, "customer", "credit", [(Decimal("1.00"),), (Decimal("10.50"),), (Decimal("3.00"),), (None,)])
    (letter,) = views.dead_letters(running.pipeline.state)
    assert "decimal(8,2)" in letter["reason"]


@pytest.mark.long
@pytest.mark.parametrize("mode", ["current", "history"])
def test_verification_repairs_a_table_and_forget_reaches_its_old_files(hub, written, shop, lake, tmp_path, mode):
    shop.run("INSERT INTO customer VALUES (3, 'Gone', 0)")
    running = hub(written(shop, lake, mode))
    has(lake, "customer", "name", [("Ada",), ("Gone",), ("Grace",)])
    before = lake.table("customer").version()
    shop.run("UPDATE customer SET name = 'Ada Lovelace' WHERE id = 1", "DELETE FROM customer WHERE id = 3")
    clock.sleep(5)
    lake.table("customer").restore(before)
    lake.table("customer").delete("id = 2")
    verify(running.pipeline.state, wait=60)
    clock.sleep(5)
    present = lake.frame("customer").filter(polars.col("_current") if mode == "history" else True)
    assert sorted(present["name"]) == ["Ada Lovelace", "Grace"]

    places = actions.forget(running.pipeline.state, "customer", "1")
    assert [each["status"] for each in places if each["place"] == "lake"] == ["erased"]
    assert lake.mentions("customer", "Ada") == [] and lake.mentions("customer", "Grace")

    shutil.rmtree(tmp_path / "lake/customer")
    has(lake, "customer", "id name", [(2, "Grace")])


DERIVED = """
[entities.names]
key = "id"
sql = "select id, name from customer"

[entities.first]
key = "everybody"
sql = "select 1 as everybody, min(name) as name from names group by 1"
"""
TO_LAKE = '[[flows]]\nsystem = "lake"\nentity = "{}"\ndirection = "out"\nevery = "5s"\n'


def with_derived(text, more=""):
    return text + DERIVED + TO_LAKE.format("names") + TO_LAKE.format("first") + more


def forgotten(running, **options):
    places = actions.forget(running.pipeline.state, "customer", "1", **options)
    return {name: each["status"] for each in places if (name := each["flow"].rpartition(".")[2]) in ("names", "first")}


@pytest.mark.long
def test_forget_reaches_the_old_files_of_derived_entities(hub, written, shop, lake):
    running = hub(with_derived(written(shop, lake)))
    has(lake, "first", "name", [("Ada",)])
    assert forgotten(running) == {"names": "erased", "first": "erased"}
    assert lake.mentions("names", "Ada") == lake.mentions("first", "Ada") == []
    assert lake.rows("names", "name") == lake.rows("first", "name") == [("Grace",)]


@pytest.mark.long
def test_the_old_files_of_a_derived_entity_go_after_a_pause_and_a_restart(hub, written, shop, lake):
    text = with_derived(written(shop, lake))
    with hub(text) as running:
        has(lake, "first", "name", [("Ada",)])
        actions.pause(running.pipeline.state, "lake.first.first")
        assert forgotten(running, wait=10) == {"names": "erased", "first": "pending"}
    running = hub(text)
    actions.resume(running.pipeline.state, "lake.first.first")
    has(lake, "first", "name", [("Grace",)])
    assert lake.mentions("first", "Ada") == []
    assert forgotten(running, wait=1) == {"names": "erased", "first": "erased"}


@pytest.mark.long
def test_forget_does_not_call_a_derived_row_erased_that_may_have_stayed(hub, written, shop, lake):
    text = with_derived(written(shop, lake), 'columns = { name = "integer" }\n')
    running = hub(text.replace(TO_LAKE.format("names"), TO_LAKE.format("names") + 'mode = "history"\n'))
    has(lake, "names", "name", [("Ada",), ("Grace",)])
    assert forgotten(running, wait=15) == {"first": "pending"}  # which has a dead letter


@pytest.mark.long
def test_a_table_of_somebody_elses_holds_up_only_its_own_flow(hub, written, shop, lake, tmp_path):
    shop.run("CREATE TABLE coupon (code TEXT PRIMARY KEY)", "INSERT INTO coupon VALUES ('ten')")
    text = written(shop, lake)
    write_deltalake(tmp_path / "lake/customer", pa.table({"id": [1], "name": ["theirs"]}))
    theirs = lake.files("customer")
    assert "the hub did not create it" in init(tmp_path, shop, lake, options=["--force"]).err
    hub(text)
    has(lake, "coupon", "code", [("ten",)])
    assert lake.files("customer") == theirs
    shutil.move(tmp_path / "lake/customer", tmp_path / "theirs")
    has(lake, "customer", "name credit", [("Ada", Decimal("10.50")), ("Grace", None)])


def test_init_refuses_to_read_a_lake(shop, lake, tmp_path):
    for done in init(tmp_path, lake, shop), init(tmp_path, shop, lake, options=["--two-way"]):
        assert done.code and "only written" in done.err


@pytest.mark.long
def test_a_withdrawal_of_consent_erases_the_versions_before_it(hub, written, shop, lake):
    shop.run("ALTER TABLE customer ADD COLUMN agrees BOOLEAN", "UPDATE customer SET agrees = 1")
    text = written(shop, lake, "history").replace('every = "500ms"', 'every = "500ms"\npurpose = "analytics"')
    hub(text.replace("[entities.customer]", '[entities.customer]\nconsent = "agrees"'))
    has(lake, "customer", "name", [("Ada",), ("Grace",)])
    edits = "name = 'Ada Byron'", "name = 'Ada King'", "agrees = 0", "name = 'Countess'", "agrees = 1", "credit = 1"
    shop.run(*(f"UPDATE customer SET {edit} WHERE id = 1" for edit in edits))
    has(lake, "customer", "name", [("Countess",), ("Countess",), ("Grace",)])
    assert lake.mentions("customer", "Ada") == []


@pytest.mark.long
def test_a_scheduled_flow_loads_only_at_its_times(hub, written, shop, lake):
    hub(written(shop, lake).replace('every = "500ms"', 'schedule = "* * * * *"'))
    has(lake, "customer", "name", [("Ada",), ("Grace",)])
    clock.sleep(65 - clock.time() % 60)
    shop.run("DELETE FROM customer WHERE id = 1")
    clock.sleep(45)
    assert lake.rows("customer", "name") == [("Ada",), ("Grace",)]
    has(lake, "customer", "name", [("Grace",)])


@pytest.mark.long
def test_a_lake_gets_the_rows_of_a_database_that_joins_with_local_ids(hub, written, shop, lake, tmp_path):
    shop.run("CREATE TABLE visit (page TEXT PRIMARY KEY, customer_id INT REFERENCES customer)")
    shop.run("INSERT INTO visit VALUES ('a', 1)")
    file, till = tmp_path / "hub.toml", SQLite(tmp_path / "till.db")
    file.write_text(written(shop, lake))
    with hub(file.read_text()):
        has(lake, "visit", "customer_id", [(1,)])

    said = call("hub", "init", str(file), "--to", till.url, "--two-way").err
    assert "cannot hold: customer, visit. If they exist, move their folders away" in said
    running = hub(file.read_text())
    until(lambda: till.rows("SELECT page FROM visit") and "has numbers in customer_id" in str(status_of(running)))
    till.run("INSERT INTO customer (name) VALUES ('Till')", "INSERT INTO visit VALUES ('b', 3)")
    until(lambda: len(rows(running, state.DEAD_LETTERS)) == 2)
    for name in ("customer", "visit"):
        shutil.move(lake.root / name, tmp_path)
    has(lake, "customer", "id name", [("1", "Ada"), ("2", "Grace"), ("till-3", "Till")])
    has(lake, "visit", "customer_id", [("1",), ("till-3",)])
    until(lambda: not rows(running, state.DEAD_LETTERS) and "has numbers" not in str(status_of(running)))
