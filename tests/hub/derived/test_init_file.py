"""Derived entities that are appended to a file which `hub init` wrote."""

import random
import re
from contextlib import closing

import pytest

from crdtsync.hub import parse
from crdtsync.hub.operations.check import check
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.operations.why import why
from tests.hub.clock import clock
from tests.hub.derived import chinook
from tests.hub.derived.queries import entity
from tests.hub.helpers import flow, system, until
from tests.hub.whole_databases.databases import Postgres, SQLite, call, has, init, status_of
from tests.test_docs import ROOT, fenced

SHOP = (
    'CREATE TABLE "Sales Order" (id INTEGER PRIMARY KEY, shop TEXT)',
    "CREATE TABLE tag (order_id INTEGER, name TEXT, PRIMARY KEY (order_id, name))",
    "CREATE TABLE visit (shop TEXT)",
    """INSERT INTO "Sales Order" VALUES (9, 'north'), (10, 'north'), (11, 'south')""",
    "INSERT INTO tag VALUES (9, 'gift'), (9, 'a/b'), (11, 'gift')",
    "INSERT INTO visit VALUES ('north'), ('north'), ('north'), ('south')",
)
SHOPS = """select o.shop, max(o.id) as latest, min(t.name) as first_tag, count(t.order_id) as tags,
               (select count(*) from visit v where v.shop = o.shop) as visits
           from "sales order" o left join tag t on t.order_id = o.id group by o.shop"""
DELIVERY = '[[flows]]\nsystem = "copy"\nentity = "shops"\ndirection = "out"\n'
COLUMNS = (
    'create_table = { shop = "text", latest = "integer", first_tag = "text", tags = "integer", visits = "float" }\n'
)


def written_file(folder, source, options=()):
    done = init(folder, source, SQLite(folder / "copy.db"), options=options)
    assert done.code == 0, done.err
    return (folder / "hub.toml").read_text()


@pytest.fixture
def erp(tmp_path):
    database = SQLite(tmp_path / "erp.db")
    database.run("PRAGMA journal_mode = WAL", *SHOP)
    return database


@pytest.mark.long
@pytest.mark.parametrize("options", [(), ["--two-way"]])
def test_it_reads_the_databases_own_names_and_reaches_only_the_target_that_asks(hub, tmp_path, erp, options):
    copy, text = SQLite(tmp_path / "copy.db"), written_file(tmp_path, erp, options)
    text += entity("shops", '"shop"', SHOPS) + DELIVERY + COLUMNS
    running = hub(text)
    has(copy, "SELECT * FROM shops ORDER BY 1", [("north", 10, "a/b", 2, 3), ("south", 11, "gift", 1, 1)])
    erp.run("DELETE FROM tag WHERE name = 'a/b'", "DELETE FROM visit WHERE rowid = 1")
    has(copy, "SELECT * FROM shops ORDER BY 1", [("north", 10, "gift", 1, 2), ("south", 11, "gift", 1, 1)])
    running.stop()
    erp.run("""UPDATE "Sales Order" SET shop = 'north'""", "DELETE FROM visit")
    running = hub(text)
    has(copy, "SELECT * FROM shops ORDER BY 1", [("north", 11, "gift", 2, 0)])
    until(lambda: status_of(running)["healthy"])
    assert not erp.run("SELECT name FROM sqlite_master WHERE name = 'shops'")


@pytest.mark.long
@pytest.mark.threads
def test_why_follows_the_columns_of_keys_and_says_what_it_cannot_list(hub, tmp_path, erp):
    query = """select o.id, count(*) as tags, (select count(*) from visit) as visits
               from tag t join "Sales Order" o on o.id = t.order_id group by o.id"""
    running = hub(written_file(tmp_path, erp) + entity("tagged", '"id"', query))
    until(lambda: running.node.get("tagged:9") == {"id": 9, "tags": 2, "visits": 4}, 120)
    behind = why(running.pipeline.state, "tagged:9")["derived_from"]
    assert [each["keys"] for each in behind] == [["9"], ["9/a%2Fb", "9/gift"], []]
    assert "not listed" in behind[-1]["error"]


def test_the_check_says_how_to_get_the_missing_table(tmp_path, erp):
    SQLite(tmp_path / "copy.db").run("PRAGMA journal_mode = WAL")
    text = written_file(tmp_path, erp) + entity("shops", '"shop"', SHOPS) + DELIVERY
    (tmp_path / "hub.toml").write_text(text)
    (error,) = [each["message"] for each in check(tmp_path / "hub.toml") if each["level"] == "error"]
    (tmp_path / "hub.toml").write_text(text + re.search(r"create_table = {.*}", error)[0].replace("TYPE", "text"))
    assert not [each for each in check(tmp_path / "hub.toml") if each["level"] == "error"]


@pytest.mark.long
def test_a_plan_has_the_columns_of_the_keys(tmp_path, erp):
    text = written_file(tmp_path, erp) + entity("shops", '"id"', 'select id from "Sales Order" where id > 9')
    (tmp_path / "hub.toml").write_text(text + DELIVERY + 'create_table = { id = "integer" }')
    done = call("hub", "plan", str(tmp_path / "hub.toml"), "--first-start")
    assert re.search(r"shops +create +2 +10, 11", done.out), done.out + done.err


def test_a_flow_of_all_entities_that_only_writes_still_delivers_it():
    text = "[entities.a]" + entity("d", '"x"', "select x from a") + system("out") + flow("out", "out", entity="*")
    assert [each.entity for each in parse(text).flows] == ["a", "d"]


def records(node, name):
    return {item.key.partition(":")[2]: chinook.comparable(item.value) for item in node.items(f"{name}:")}


@pytest.mark.long
@pytest.mark.timeout(900)
def test_an_analysts_entities_and_the_guides_on_chinook_under_random_changes_and_restarts(hub, tmp_path):
    chance, source = random.Random(3), SQLite(tmp_path / "chinook.db")
    with closing(source.connect()) as database:
        database.executescript(f"PRAGMA journal_mode = WAL; {chinook.script()}")
        on_chinook = (ROOT / "docs/guide/hub-derived.md").read_text()
        on_chinook += (ROOT / "examples/derived.md").read_text().partition("\n## For a shop\n")[0]
        text = written_file(tmp_path, source) + "".join(fenced(on_chinook, "toml"))
        text += "".join(entity(f"own_{name}", key, sql) for name, (key, sql) in chinook.ENTITIES.items())
        running = hub(text)
        derived = {name: each for name, each in running.pipeline.config.entities.items() if each.sql}
        database.execute("PRAGMA foreign_keys = OFF")
        for turn in range(4):
            until(lambda running=running: running.node.get("own_figures:1"), 600)
            clock.sleep(15)
            for name, each in derived.items():
                expected = chinook.answer(database, [each.key] if isinstance(each.key, str) else each.key, each.sql)
                assert records(running.node, name) == expected, name
            query = "SELECT BillingCountry, count(*), round(sum(Total), 2) FROM Invoice GROUP BY 1"
            has(
                SQLite(tmp_path / "copy.db"),
                "SELECT country, invoices, revenue + 0 FROM country_sales ORDER BY 1",
                source.run(query),
            )
            if turn == 1:
                running.stop()
            for _ in range(40):
                chinook.change_at_random(database, chance)
            if turn == 1:
                running = hub(text)


@pytest.mark.long
def test_from_postgres_to_a_table_of_its_own_database(hub, tmp_path, postgres_dsn):
    erp = Postgres(postgres_dsn)
    erp.run(*SHOP[:2], *SHOP[3:5])
    query = """select 1 as id, max(id) as latest, avg(id) as mean from public."Sales Order"
               where id not in (select order_id from tag)"""
    text = written_file(tmp_path, erp) + entity("shops", '"id"', query)
    source = next(iter(parse(text).systems))
    text += DELIVERY.replace("copy", source) + 'create_table = { id = "integer", latest = "integer", mean = "float" }'
    running = hub(text)
    has(erp, "SELECT * FROM shops", [(1, 10, 10.0)])
    erp.run("DELETE FROM tag WHERE order_id = 11")
    has(erp, "SELECT * FROM shops", [(1, 11, 10.5)])
    until(lambda: status_of(running)["healthy"])
    running.stop()


@pytest.mark.long
def test_a_total_reads_the_key_of_an_entity_with_partitions_and_passes_its_verification(hub, erp):
    text = f'[systems.erp]\ntype = "sqlite"\npath = "{erp.path}"\n[entities.sale]\npartitions = 2\n'
    text += flow("erp", "in", 'resource = "Sales Order"', "sale")
    running = hub(text + entity("total", '"k"', "select 1 as k, sum(id) as ids, max(id) as latest from sale"))
    until(lambda: running.node.get("total:1") == {"k": 1, "ids": 30, "latest": 11}, 120)
    erp.run('DELETE FROM "Sales Order" WHERE id = 11')
    until(lambda: running.node.get("total:1") == {"k": 1, "ids": 19, "latest": 10}, 120)
    store = running.pipeline.state
    assert [(row["done"], row["repaired"]) for row in verify(store, "total", wait=120)] == [(True, 0)]
    assert [(row["read"], row["different"]) for row in Reconciler(store, running.config).with_store("total")] == [
        (1, 0)
    ]
