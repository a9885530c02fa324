"""A shop is added to a file that keeps whole databases in step."""

import os
import re
import sqlite3
from contextlib import closing, suppress

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from tests.cli.running import call
from tests.system.integration.waiting import eventually


def init_databases(site, *tables, target=None):
    for table in tables:
        site(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, name TEXT)")
    targets = [target] if target else [f"sqlite:///{site.file.with_name('branch.db')}", "--two-way"]
    done = call("hub", "init", str(site.file), "--from", site.url, "--to", *targets)
    assert done.code == 0, done.err


def add(site, *flags, database=None):
    return call("hub", "init", str(site.file), "--from", site.shop.url, "--to", database or site.url, *flags)


def tables(site, system):
    return {flow.resource: flow.entity for flow in crdtsync.hub.load(site.file).flows_of(system)}


def test_the_users_tables_keep_their_entities_and_the_copy_gets_no_others(site):
    init_databases(site, "customer", "shipment_line", "orders")
    before = site.file.read_text()
    done = add(site, "--add")
    assert done.code == 0 and "error" not in done.err and site.file.read_text().startswith(before), done.err
    own = {name: name for name in ("customer", "shipment_line", "orders")}
    assert tables(site, "branch") == own
    config = crdtsync.hub.load(site.file)
    of_the_shop = {"customers": "shop_customer", "shipment_lines": "shop_shipment_line", "shop_orders": "order"}
    assert tables(site, next(iter(config.systems))).items() >= (own | of_the_shop).items()
    assert config.entities["order"].foreign_keys == {"customer_id": "shop_customer"}
    assert [flow.lines for flow in config.flows_of("woo") if flow.entity == "shipment"] == ["shop_shipment_line"]


@pytest.mark.long
@pytest.mark.threads
@pytest.mark.parametrize("site", ["woo-postgres"], indirect=True)
def test_a_hub_that_has_run_gains_a_shop_and_still_follows_new_tables(site, hub):
    def in_branch(query):
        with closing(sqlite3.connect(site.file.with_name("branch.db"), timeout=60)) as db, suppress(sqlite3.Error):
            return db.execute(query).fetchall()

    site.shop.add_product("MUG", "Mug", "8.50", 7)
    init_databases(site, "customer", "product", "shipment_line", "parent_product", '"order"')
    site("INSERT INTO customer VALUES (1, 'own')")
    running = site.start(hub)
    eventually(lambda: in_branch("SELECT name FROM customer"), [("own",)])
    running.stop()

    done = add(site, "--add")
    assert done.code == 0 and "error" not in done.err, done.err
    site.edit('"15s"', '"1s"')
    site.start(hub)
    site.await_next_second()
    site.shop.sell({"MUG": 2})
    eventually(lambda: site("SELECT quantity, stock FROM order_lines JOIN products USING (sku)"), [(2, 5)])
    assert site("SELECT email FROM orders JOIN customers c ON c.id = customer_id") == [("ada@shop.example",)]
    site("CREATE TABLE later (id INTEGER PRIMARY KEY); INSERT INTO later VALUES (7)")
    eventually(lambda: in_branch("SELECT id FROM later"), [(7,)])
    assert in_branch("SELECT name FROM customer") == site("SELECT name FROM customer") == [("own",)]
    assert in_branch("SELECT name FROM sqlite_master WHERE name IN ('orders', 'products')") == []


def test_a_lake_does_not_get_the_shops_tables(site):
    pytest.importorskip("deltalake")
    init_databases(site, "supplier", target=f"delta:///{site.file.with_name('lake')}")
    assert add(site, "--add").code == 0
    assert list(tables(site, "lake").values()) == ["supplier"]


def test_a_table_is_not_taken_for_the_shops_entity_of_its_name(site):
    init_databases(site, "customer")
    add(site, "--add")
    text = re.sub(r"\nentities = .*", "", site.file.read_text())
    with pytest.raises(ConfigError, match="both have the entity customer") as raised:
        crdtsync.hub.parse(text, site.file)
    advice = re.search(r"Add (.*) to \[shop\]", raised.value.message)[1]
    assert "shop_customer" in crdtsync.hub.parse(text + advice, site.file).entities


def test_a_refusal_says_what_to_do_and_leaves_the_file_alone(site):
    init_databases(site, "supplier")
    before = site.file.read_text()
    assert "either --add or --force" in add(site, "--add", "--force").err
    assert "does not have the database of --to" in add(site, "--add", database="sqlite:///other.db").err
    assert site.file.read_text() == before


def test_a_shop_is_added_once_and_a_second_joins_it(site, monkeypatch):
    init_databases(site, "supplier")
    assert "Added the system woo" in add(site).err
    assert "has this shop already" in add(site).err
    site.file.write_text(site.file.read_text().replace(site.shop.url, f"{site.shop.url}/other"))
    assert "Set WOO_2_KEY and WOO_2_KEY_SECRET" in add(site).err
    for name in ("KEY", "KEY_SECRET"):
        monkeypatch.setenv(f"WOO_2_{name}", os.environ[f"WOO_{name}"])
    assert "have their tables in" in add(site, database="branch").err
    assert add(site).code == 0
    assert tables(site, "woo_2") == tables(site, "woo") != {}


def test_the_file_of_a_shop_gains_a_copy_of_the_users_own_tables(site):
    site("CREATE TABLE customer (id INTEGER PRIMARY KEY, name TEXT)")
    assert site.init().code == 0
    copy = ("hub", "init", str(site.file), "--to", f"sqlite:///{site.file.with_name('branch.db')}", "--two-way")
    assert "Name some with --tables" in call(*copy).err
    done = call(*copy, "--tables", "*")
    assert done.code == 0 and "error" not in done.err, done.err
    assert tables(site, "branch") == {"customer": "customer_2"}
    assert "nothing to change" in call(*copy, "--tables", "*").err


def test_a_command_reports_the_first_of_a_files_errors(site):
    flow = '[[flows]]\nsystem = "erp"\nentity = "{0}"\ndirection = "in"\n[entities.{0}]\n'
    site.file.write_text('[systems.erp]\ntype = "sqlite"\npath = "erp.db"\n' + flow.format("a") + flow.format("b"))
    error, hint = call("hub", "plan", str(site.file), "--first-start").err.splitlines()
    assert "\\u000a" not in error and "hub check" in hint


def test_init_does_not_suggest_a_directory_with_other_files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").mkdir()
    (tmp_path / "data/prices.csv").touch()
    said = call("hub", "init", "hub.toml").err
    assert "hub plan hub.toml --first-start" in said and "crdtsync start crdtsync-data --hub" in said


@pytest.mark.long
def test_init_suggests_a_directory_and_ports_of_its_own_for_a_second_file(tmp_path, monkeypatch, hub):
    monkeypatch.chdir(tmp_path)
    with closing(sqlite3.connect("books.db")) as db:
        db.execute("CREATE TABLE book (id INTEGER PRIMARY KEY)")
    first, second = "start data --hub first.toml --http", "start report-data --hub report.toml --serve 127.0.0.1:7411"
    report = ("hub", "init", "report.toml", "--from", "sqlite:///books.db", "--to", "sqlite:///report.db")
    assert first in call("hub", "init", "first.toml").err
    assert second in call(*report).err
    with crdtsync.open("data") as node:
        hub(crdtsync.hub.load(tmp_path / "first.toml"), node=node).stop()
    assert first in call("hub", "init", "first.toml", "--force").err
    said = call(*report, "--two-way").err
    assert second in said and "hub reload --node report-data" in said and "--node data" not in said
