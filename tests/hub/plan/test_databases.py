"""The plan for real databases says what a start then does, and changes nothing."""

import gzip

import pytest

from crdtsync.hub.store.first_copies import BEGUN, COPIED
from tests.hub.plan.planning import PATIENCE, counted, kinds
from tests.hub.servers import sample
from tests.system.integration.waiting import until

ID = {"sqlite": "INTEGER PRIMARY KEY", "postgres": "serial PRIMARY KEY", "mariadb": "int AUTO_INCREMENT PRIMARY KEY"}
PAIRS = [
    ("sqlite", "sqlite"),
    pytest.param("postgres", "mariadb", marks=pytest.mark.long),
    pytest.param("mariadb", "postgres", marks=pytest.mark.long),
]
TARGET_FLOW = 'direction = "out"'


def shop(database, kind, name, customers, *, orders=True):
    """`customers` are numbers.  Each has one order."""
    made = database(kind, name)
    made.run(
        f"CREATE TABLE customer (id {ID[kind]}, email varchar(50) NOT NULL UNIQUE, city varchar(50))",
        f"CREATE TABLE sale (id {ID[kind]}, customer_id int NOT NULL, total int,"
        " FOREIGN KEY (customer_id) REFERENCES customer (id) ON DELETE CASCADE)",
    )
    if rows := ", ".join(f"('{number}@example.com', 'Rome')" for number in customers):
        made.run(f"INSERT INTO customer (email, city) VALUES {rows}")
    if orders:
        made.run("INSERT INTO sale (customer_id, total) SELECT id, 5 FROM customer")
    return made


@pytest.fixture
def copied(site, database):
    """A stopped hub that has copied 30 customers from a to b.  The sales of b are its own."""
    source, target = shop(database, "sqlite", "a", range(30)), shop(database, "sqlite", "b", range(30))
    site.init(source, target, options=("--tables", "customer"))
    with site.started(found := site.plan()) as running:  # no row changes, so only the hub can say when it is done
        until(lambda: [mark != BEGUN for _, mark in running.pipeline.state.rows.items(COPIED)] == [True], PATIENCE)
    assert not found["effects"]
    return source, target


@pytest.mark.long
@pytest.mark.parametrize("options", [(), ("--two-way",)], ids=["one-way", "two-way"])
@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_a_first_start_creates_tables_and_rows(site, database, first, second, options):
    done = site.init(shop(database, first, "a", range(12)), database(second, "b"), options=options)
    assert f"crdtsync hub plan {site.file}" in done.err
    _, target = site.databases
    text = site.call().out
    assert "Plan for a first start" in text and f"Tables to create in {target}: customer, sale." in text
    found = site.start()
    assert counted(found) == {(target, "customer", "create"): 12, (target, "sale", "create"): 12}
    assert found["first_start"] and not site.plan()["first_start"]


@pytest.mark.long
@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_the_rows_of_a_full_target_are_adopted_or_wait(site, database, first, second):
    source, full = shop(database, first, "a", range(12)), shop(database, second, "b", range(8), orders=False)
    full.run(
        "UPDATE customer SET city = 'Oslo' WHERE id <= 3",
        "UPDATE customer SET city = NULL WHERE id = 4",
        "INSERT INTO customer VALUES (99, 'own@example.com', 'Bern')",
    )
    site.init(source, full)
    _, target = site.databases
    text = site.call().out
    assert "1: city 'Oslo' becomes 'Rome'" in text and "Rows of customer that stay as they are: 1." in text
    found = site.start(answer="hub")
    assert kinds(found) == ["existing"] and counted(found, waiting=True) == {(target, "customer", "change"): 3}
    assert [(each["action"], each["rows"]) for each in site.asked[0]["effects"]] == [("change", 3)]


@pytest.mark.parametrize(("first", "second"), PAIRS)
@pytest.mark.long
def test_two_full_databases_with_local_ids_are_paired_and_merged(site, database, first, second):
    one, other = shop(database, first, "a", range(10)), shop(database, second, "b", range(13, 5, -1))
    other.run("UPDATE customer SET city = 'Oslo' WHERE email = '7@example.com'")
    site.init(one, other, options=("--two-way",))
    a, b = site.databases
    assert f"sale: Existing rows, compared with {a}: 4 equal in both; 6 only in {a}" in site.call().out
    assert counted(site.start()) == {
        (a, "customer", "create"): 4, (a, "sale", "create"): 4,
        (b, "customer", "create"): 6, (b, "customer", "change"): 1, (b, "sale", "create"): 6,
    }  # fmt: skip
    one.run("UPDATE customer SET city = 'Bern' WHERE email = '8@example.com'", "DELETE FROM sale WHERE id = 1")
    other.run("INSERT INTO customer (email) VALUES ('new@example.com')")
    expected = {(a, "customer", "create"): 1, (b, "customer", "change"): 1, (b, "sale", "delete"): 1}
    assert counted(site.start()) == expected


@pytest.mark.long
def test_changes_since_the_stop_are_planned_with_their_cascades(site, copied):
    copied[0].run(
        "DELETE FROM customer WHERE id <= 2",
        "UPDATE customer SET city = 'Oslo' WHERE id = 5",
        "INSERT INTO customer (email) VALUES ('new@example.com')",
    )
    assert f"from the state of the hub at {site.data}" in site.call().out
    assert counted(site.start(), waiting=False) == {
        ("b", "customer", "create"): 1, ("b", "customer", "change"): 1, ("b", "customer", "delete"): 2,
        ("b", "sale", "cascade"): 2,
    }  # fmt: skip


@pytest.mark.long
def test_a_narrower_filter_waits(site, copied):
    site.edit(TARGET_FLOW, f"{TARGET_FLOW}\nwhere = \"city == 'Roma'\"")
    found = site.start(answer="hub")
    assert kinds(found) == ["removals"]
    assert counted(found, waiting=True) == {("b", "customer", "delete"): 30, ("b", "sale", "cascade"): 30}
    assert [each["rows"] for each in site.asked[0]["effects"]] == [30, 30]


@pytest.mark.long
def test_a_narrower_filter_of_the_source_waits(site, copied):
    site.edit('direction = "in"', 'direction = "in"\nwhere = "id > `20`"')
    found = site.start(answer="a")
    assert kinds(found) == ["deletions"]
    assert counted(found, waiting=True) == {("b", "customer", "delete"): 20, ("b", "sale", "cascade"): 20}


@pytest.mark.long
def test_another_table_of_the_source_waits(site, copied):
    copied[0].run(
        "CREATE TABLE staff (id INTEGER PRIMARY KEY, email text, city text)",
        "INSERT INTO staff SELECT id, 'staff' || email, city FROM customer",
    )
    site.edit('direction = "in"', 'direction = "in"\nresource = "staff"')
    found = site.start(answer="a")
    assert kinds(found) == ["changed"] and counted(found, waiting=True) == {("b", "customer", "change"): 30}


@pytest.mark.long
def test_another_table_of_the_target_waits_whatever_the_file_says(site, copied):
    copied[1].run(
        "CREATE TABLE staff (id INTEGER PRIMARY KEY, email text, city text)", "INSERT INTO staff VALUES (1, 'x', 'y')"
    )
    site.edit('\nschema = "whole"', '\nschema = "whole"\nexisting = "overwrite"\nresource = "staff"')
    found = site.start(answer="hub")
    assert kinds(found) == ["existing"]
    assert counted(found) == {("b", "staff", "change"): 1, ("b", "staff", "create"): 29}


@pytest.mark.long
def test_the_deletion_of_most_of_a_table_waits(site, database):
    source = shop(database, "sqlite", "a", range(300), orders=False)
    site.init(source, database("sqlite", "b"))
    site.start()
    source.run("DELETE FROM customer WHERE id > 100")
    found = site.start(answer="a")
    assert kinds(found) == ["deletions"] and counted(found, waiting=True) == {("b", "customer", "delete"): 200}


@pytest.mark.long
def test_a_two_way_table_that_has_vanished_deletes_nothing_unasked(site, database):
    site.init(shop(database, "sqlite", "a", range(3)), target := database("sqlite", "b"), options=("--two-way",))
    site.start()
    target.run("DROP TABLE sale")
    found = site.plan()
    assert kinds(found) == ["held"] and counted(found, waiting=True) == {("a", "sale", "delete"): 3}


@pytest.mark.long
def test_a_new_column_is_planned(site, database):
    source = shop(database, "sqlite", "a", range(3))
    site.init(source, database("sqlite", "b"))
    site.start()
    source.run("ALTER TABLE customer ADD COLUMN phone text", "UPDATE customer SET phone = '1' WHERE id = 2")
    assert "Columns to add to customer in b: phone." in site.call().out
    assert counted(site.plan()) == {("b", "customer", "change"): 1}


@pytest.mark.long
def test_another_database_at_an_address_waits(site, copied, database):
    site.databases["other"] = shop(database, "sqlite", "other", range(50, 60))
    site.edit("b.db", "other.db")
    found = site.plan()
    assert kinds(found) == ["identity"] and not found["effects"]


def test_a_system_that_fails_leaves_the_others_planned(site, database):
    site.init(shop(database, "sqlite", "a", range(3)), database("sqlite", "b"), database("sqlite", "c"))
    (site.folder / "b.db").write_text("This is no database, whatever its name says.")
    found = site.plan()
    assert [bool(system["errors"]) for system in found["systems"]] == [False, True, False]
    assert counted(found) == {("c", "customer", "create"): 3, ("c", "sale", "create"): 3}
    assert "Incomplete plan: 6 rows to create" in site.call().out


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("options", [(), ("--two-way",)], ids=["one-way", "two-way"])
def test_chinook(site, database, options, monkeypatch):
    monkeypatch.setattr("tests.hub.plan.planning.PATIENCE", 300)
    source, script = database("postgres"), gzip.decompress(sample("chinook/postgresql.sql.gz").read_bytes())
    source.run(script.decode("utf-8-sig").partition("\\c chinook_serial;")[2])
    site.init(source, database("mariadb"), database("sqlite"), options=options)
    assert site.start()["totals"] == {"create": 2 * 15_607, "change": 0, "delete": 0, "cascade": 0, "waiting": 0}
    source.run(
        "UPDATE track SET name = name || '!' WHERE genre_id = 5", "DELETE FROM invoice_line WHERE invoice_id = 1"
    )
    assert site.start()["totals"] == {"create": 0, "change": 2 * 12, "delete": 2 * 2, "cascade": 0, "waiting": 0}
