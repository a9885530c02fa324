"""`hub forget` and `hub remove` know the tables and the entities that migrations leave behind."""

import crdtsync.hub
from crdtsync.hub.operations import actions
from crdtsync.hub.operations.reading import record_keys
from crdtsync.hub.runtime.removal import Removal, Request
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.sites import asking_site as site
from tests.hub.whole_databases.sites import has
from tests.hub.whole_databases.test_lossy_migrations import answer, saved_tables, start_with, widen_key
from tests.hub.whole_databases.test_migrations import SQLITE, long, pairs, rebuild, waits_for

__all__ = ["database", "site"]


def forget(site, entity, key, wait=60):
    """Return the statuses, by the details."""
    return {row["detail"]: row["status"] for row in actions.forget(site.running.pipeline.state, entity, key, wait=wait)}


def is_in_store(site, text):
    store = site.running.pipeline.state
    return any(text in repr(item.value) for item in store.bucket.items(""))


@pairs("sqlite postgres", "postgres mariadb")
def test_forget_reaches_a_saved_column_and_a_kept_table_under_other_local_ids(site, kinds):
    source, target = site.prepare(kinds, ["--two-way"], "CREATE TABLE other (id int PRIMARY KEY)")
    source.run("ALTER TABLE customer ADD mail varchar(20)")
    site.start()
    site.cross_ids()
    source.run("UPDATE customer SET mail = name || '@'")
    has(target, "SELECT count(mail) FROM customer", [(3,)])
    source.run("ALTER TABLE customer DROP mail")
    answer(site, "hub")
    source.run("ALTER TABLE customer ADD mail int")
    has(target, "SELECT count(mail) FROM customer", [(0,)])
    (saved,) = saved_tables(target)
    ((bob,),) = source.run("SELECT id FROM customer WHERE name = 'bob'")
    assert forget(site, "customer", str(bob))[f"The old data in the table {saved}."] == "erased"
    assert target.run(f"SELECT mail FROM {saved} ORDER BY mail") == [("ann@",), ("eve@",)]

    source.run("DROP TABLE customer")
    answer(site, "hub")
    assert forget(site, "customer", "1")["The old data in the table customer."] == "erased"
    assert target.run("SELECT name FROM customer") == [("eve",)]
    assert target.run(f"SELECT mail FROM {saved}") == [("eve@",)]


@pairs("sqlite postgres")
def test_withdrawn_consent_reaches_a_saved_column(site, kinds):
    source, target = site.prepare(kinds, [], "ALTER TABLE customer ADD agreed int DEFAULT 1")
    source.run("ALTER TABLE customer ADD mail varchar(20)", "INSERT INTO customer (name) VALUES ('bob')")
    source.run("UPDATE customer SET mail = name || '@'")
    site.edit("[entities.customer]", '[entities.customer]\nconsent = "agreed"')
    site.edit('direction = "out"', 'direction = "out"\npurpose = "marketing"')
    site.start()
    has(target, "SELECT count(mail) FROM customer", [(2,)])
    source.run("ALTER TABLE customer DROP mail")
    answer(site, "hub")
    source.run("ALTER TABLE customer ADD mail int")
    has(target, "SELECT count(mail) FROM customer", [(0,)])
    (saved,) = saved_tables(target)
    source.run("UPDATE customer SET agreed = 0 WHERE name = 'bob'")
    has(target, "SELECT name FROM customer", [("ann",)])
    has(target, f"SELECT mail FROM {saved}", [("ann@",)])
    site.becomes_healthy()


def with_invoices(site, kinds):
    """Customer n of four has the invoice 10n, which has the line 100n.  The copy needs their consent."""
    source, target = site.prepare(
        kinds,
        [],
        "ALTER TABLE customer ADD agreed int DEFAULT 1",
        "CREATE TABLE invoice (id int PRIMARY KEY, owner int REFERENCES customer (id))",
        "CREATE TABLE line (id int PRIMARY KEY, invoice int REFERENCES invoice (id))",
    )
    source.run(
        "INSERT INTO customer (name) VALUES ('bob'), ('cy'), ('di')",
        "INSERT INTO invoice SELECT 10 * id, id FROM customer",
        "INSERT INTO line SELECT 10 * id, id FROM invoice",
    )
    site.edit("[entities.customer]", '[entities.customer]\nconsent = "agreed"')
    site.edit('direction = "out"', 'direction = "out"\npurpose = "marketing"')
    site.start()
    has(target, "SELECT count(*) FROM line", [(4,)])
    site.becomes_healthy()
    return source, target


@pairs("postgres postgres")
def test_withdrawn_consent_and_forget_reach_kept_tables_through_their_references(site, kinds):
    source, target = with_invoices(site, kinds)
    source.run("DROP TABLE line", "DROP TABLE invoice")
    until(lambda: not site.entities & {"invoice", "line"}, 90)
    site.becomes_healthy()
    source.run("UPDATE customer SET agreed = 0 WHERE name = 'bob'")
    has(target, "SELECT id FROM invoice ORDER BY 1", [(10,), (30,), (40,)])
    has(target, "SELECT id FROM line ORDER BY 1", [(100,), (300,), (400,)])

    rows = actions.forget(site.running.pipeline.state, "customer", "3", wait=60)
    assert [(row["place"], row["keys"]) for row in rows if "keys" in row] == [("line", ["300"]), ("invoice", ["30"])]
    assert forget(site, "invoice", "30")["The old data in the table invoice."] == "erased"
    assert target.run("SELECT id FROM invoice ORDER BY 1") == [(10,), (40,)]


@long
def test_withdrawn_consent_reaches_a_kept_table_without_a_key(site):
    statements = (
        "ALTER TABLE customer ADD agreed int DEFAULT 1",
        "CREATE TABLE visit (who int REFERENCES customer (id))",
    )
    source, target = site.prepare(SQLITE, [], *statements)
    source.run("INSERT INTO customer (name) VALUES ('bob')", "INSERT INTO visit SELECT id FROM customer")
    site.edit("[entities.customer]", '[entities.customer]\nconsent = "agreed"')
    site.edit('direction = "out"', 'direction = "out"\npurpose = "marketing"')
    site.start()
    has(target, "SELECT count(*) FROM visit", [(2,)])
    source.run("DROP TABLE visit")
    answer(site, "hub")
    source.run("UPDATE customer SET agreed = 0 WHERE name = 'bob'")
    has(target, "SELECT who FROM visit", [(1,)])
    site.becomes_healthy()


@pairs("postgres mariadb", "sqlite postgres")
def test_forget_reaches_the_saved_rows_of_a_table_without_a_key(site, kinds):
    site.follows_drops = True
    columns = "who int REFERENCES customer (id), note text, day date, more json, is_paid boolean, fee decimal(5, 2)"
    source, target = site.prepare(kinds, ["--two-way"], f"CREATE TABLE visit ({columns})")
    site.start()
    site.cross_ids()
    for values in ("2, 'bob'", "2, 'bob'", "3, 'eve'", "NULL, 'guest'"):
        source.run(f"INSERT INTO visit VALUES ({values}, '2026-03-01', '[1, 2]', true, 1.5)")
    has(target, "SELECT count(*) FROM visit", [(4,)])
    source.run("ALTER TABLE visit DROP note")
    until(lambda: saved_tables(target), 90)
    site.becomes_healthy()
    (saved,) = saved_tables(target)
    for key in [each for each in record_keys(site.running.pipeline.state, "visit") if "eve" not in each]:
        assert forget(site, "visit", key)[f"The old data in the table {saved}."] == "erased"
    assert target.run(f"SELECT note FROM {saved}") == [("eve",)]


@long
def test_withdrawn_consent_reaches_the_rows_that_are_saved_for_a_new_key(site):
    columns = "id int PRIMARY KEY, agreed int"
    source, target = site.prepare(SQLITE, [], f"CREATE TABLE item ({columns})")
    source.run("INSERT INTO item VALUES (1, 1), (2, 1), (3, 1), (4, 1)")
    site.edit("[entities.item]", '[entities.item]\nconsent = "agreed"')
    site.edit('direction = "out"', 'direction = "out"\npurpose = "marketing"')
    site.start()
    has(target, "SELECT count(*) FROM item", [(4,)])
    target.run("ALTER TABLE item ADD own text DEFAULT 'mine'")  # so that the rows are saved
    rebuild(source, "item", "id int, agreed int, place int NOT NULL DEFAULT 1, PRIMARY KEY (id, place)", "*, 1")
    until(lambda: "key" in waits_for(site))
    source.run("UPDATE item SET agreed = 0 WHERE id = 2", "INSERT INTO item VALUES (1, 1, 2)")
    has(target, "SELECT id, place FROM item ORDER BY 1, 2", [(1, 1), (1, 2), (3, 1), (4, 1)])
    (saved,) = saved_tables(target)
    has(target, f"SELECT id FROM {saved} ORDER BY 1", [(1,), (3,), (4,)])

    source.run("UPDATE item SET agreed = 0 WHERE id = 3 OR place = 2")  # the old row 1 may be the other one
    has(target, f"SELECT id FROM {saved} ORDER BY 1", [(1,), (4,)])
    source.run("UPDATE item SET agreed = 0 WHERE id = 1")
    has(target, f"SELECT id FROM {saved}", [(4,)])
    site.becomes_healthy()


@long
def test_a_record_that_is_forgotten_while_its_table_waits_is_not_left_in_the_saved_rows(site):
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, n text", "(1, 'Lovelace'), (2, 'Hopper')")
    target.run("ALTER TABLE item ADD own text DEFAULT 'mine'")  # so that the rows are saved
    widen_key(source)
    until(lambda: "key" in waits_for(site))
    assert "pending" in forget(site, "item", "2", wait=1).values()
    site.warns("forgotten records")
    source.run("DELETE FROM item WHERE id = 2")
    has(target, "SELECT n FROM item WHERE id = 1 AND place = 1", [("Lovelace",)])
    (saved,) = saved_tables(target)
    has(target, f"SELECT n FROM {saved}", [("Lovelace",)])
    until(lambda: "1/1" in record_keys(site.running.pipeline.state, "item_2"))
    assert any("crdtsync hub forget item KEY" in detail for detail in forget(site, "item_2", "1/1"))
    assert is_in_store(site, "Lovelace")
    target.run(f"CREATE TRIGGER refusing BEFORE DELETE ON {saved} BEGIN SELECT RAISE(ABORT, 'no'); END")
    assert "failed" in forget(site, "item", "1").values() and not is_in_store(site, "Lovelace")
    site.warns("cannot erase a forgotten or withheld record")

    removal = Removal(crdtsync.hub.load(site.file), site.running.pipeline.state, Request())
    assert saved in " ".join(removal.plan()["notes"])
    target.run("DROP TRIGGER refusing")
    has(target, f"SELECT n FROM {saved}", [])
    site.becomes_healthy()
