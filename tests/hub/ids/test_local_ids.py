"""Hubs between real databases that each number their own rows."""

import sqlite3
from contextlib import closing

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub.rules.ids.referrers import RENAMED_IDS
from crdtsync.hub.rules.ids.tables import Tables
from crdtsync.hub.rules.ids.writing import Writer
from tests.hub.helpers import ready, rows, until
from tests.hub.ids.databases import TABLES, Database, errors, hub_file, letters, until_all, until_names


def referrers(db):
    return dict(db("SELECT c.name, r.name FROM customers c JOIN customers r ON r.id = c.referrer"))


def friends(db):
    return sorted(db("SELECT x.name, y.name FROM friends JOIN customers x ON x.id = a JOIN customers y ON y.id = b"))


@pytest.mark.long
@pytest.mark.parametrize("other", ["till", "branch", "depot"], indirect=True)
def test_rows_with_the_same_id_stay_apart_and_keep_their_references(hub, office, other):
    both = [db.create(*TABLES) for db in (office, other)]
    office.add("Ada")
    text = hub_file(*both, tables=TABLES)
    running = hub(text)
    until_names(both, "Ada")
    running.stop()
    for db, name, friend in ((office, "Ben", "Bob"), (other, "Cleo", "Cy")):
        assert db.add(name) == 2
        db(f"INSERT INTO customers (name, referrer) VALUES ('{friend}', 2)")
        db("INSERT INTO friends VALUES (1, 3)")
        db.order(name, f"tea for {name}")
    other("INSERT INTO customers (name, referrer) VALUES ('Solo', 4)")
    running = hub(text)
    until_all(both, Database.orders, [("Ben", "tea for Ben"), ("Cleo", "tea for Cleo")])
    until_all(both, referrers, {"Bob": "Ben", "Cy": "Cleo", "Solo": "Solo"})
    until_all(both, friends, [("Ada", "Bob"), ("Ada", "Cy")])
    assert running.node.map("orders:1").value["customer"] == 2
    assert running.node.map(f"orders:{other.name}-1").value["customer"] == f"{other.name}-2"

    # Each changes what the other has created.
    other(f"UPDATE orders SET customer = {other.ids()['Bob']} WHERE item = 'tea for Ben'")
    office(f"DELETE FROM friends WHERE b = {office.ids()['Cy']}")
    office("DELETE FROM orders WHERE item = 'tea for Cleo'")
    until_all(both, Database.orders, [("Bob", "tea for Ben")])
    until_all(both, friends, [("Ada", "Bob")])
    until_names(both, "Ada", "Ben", "Bob", "Cleo", "Cy", "Solo")
    assert letters(running) == []


@pytest.mark.long
def test_rows_that_refer_to_each_other_are_inserted(hub, office, other):
    both = [office.create(), other.create()]
    other.add("Ada", "Ben", "Cleo")
    other("UPDATE customers SET referrer = id % 3 + 1")
    office.add("Dev")
    running = hub(hub_file(*both))
    until_all(both, referrers, {"Ada": "Ben", "Ben": "Cleo", "Cleo": "Ada"})
    assert letters(running) == []


def chain_of(db):
    return sorted(db("SELECT c.name, r.name FROM customers c LEFT JOIN customers r ON r.id = c.referrer"), key=str)


@pytest.mark.long
def test_a_long_chain_of_rows_is_not_inserted_one_by_one(hub, office, other, monkeypatch):
    both, calls, apply = [office.create(), other.create()], [], Writer._apply
    monkeypatch.setattr(Writer, "_apply", lambda self, *batch: (calls.append(batch), apply(self, *batch))[1])
    links = ", ".join(f"({id}, 'c{id}', {id - 1 or 'NULL'})" for id in range(1, 201))
    office(f"INSERT INTO customers (id, name, referrer) VALUES {links}")
    hub(hub_file(*both))
    until_all(both, chain_of, chain_of(office))
    assert len(calls) < 40


@pytest.mark.long
def test_a_refused_row_in_a_chain_holds_up_just_those_after_it(hub, office, till):
    office.create()
    till("CREATE TABLE customers (id INTEGER PRIMARY KEY, name CHECK (name != 'c9'), email, referrer)")
    links = ", ".join(f"({id}, 'c{id}', {id - 1 or 'NULL'})" for id in range(1, 13))
    office(f"INSERT INTO customers (id, name, referrer) VALUES {links}")
    running = hub(hub_file(office, till))
    until(lambda: len(letters(running)) == 4)
    assert till.names() == [f"c{id}" for id in range(1, 9)]
    office("UPDATE customers SET name = 'nine' WHERE id = 9")
    until_all([till], chain_of, chain_of(office))


@pytest.mark.long
def test_a_reference_to_no_record_is_not_copied_as_a_number(hub, office, till):
    both = [office.create(), till.create()]
    office.add("Ada", "Ben")
    with closing(sqlite3.connect(till.path)) as db, db:  # without foreign keys
        db.execute("INSERT INTO customers (name, referrer) VALUES ('Cleo', 0)")
    running = hub(hub_file(*both).replace("backoff", "attempts = 1\nbackoff"))
    until(lambda: "referrer refers to customers:till-0, which office does not have" in str(letters(running)))
    assert office.names() == ["Ada", "Ben"]


def test_a_first_copy_keeps_the_ids_and_new_rows_follow_them(hub, office, other):
    both = [office.create(), other.create(id="INTEGER PRIMARY KEY AUTOINCREMENT" if other.name == "till" else "")]
    office("INSERT INTO customers (id, name) VALUES (7, 'Ada'), (30, 'Ben'), (900000, 'Cleo')")
    hub(hub_file(*both))
    until_all(both, Database.ids, {"Ada": 7, "Ben": 30, "Cleo": 900000})
    assert other.add("Dev") == 900001
    until_names(both, "Ada", "Ben", "Cleo", "Dev")


@pytest.mark.long
def test_a_first_copy_leaves_out_an_id_that_the_application_has_taken(hub, office, branch):
    both = [office.create(), branch.create()]
    office.add("Ada", "Ben")
    ((taken,),) = branch("SELECT nextval('customers_id_seq')")
    hub(hub_file(*both))
    until_names(both, "Ada", "Ben")
    branch(f"INSERT INTO customers (id, name) VALUES ({taken}, 'Cleo')")
    until_names(both, "Ada", "Ben", "Cleo")
    assert branch.ids() == {"Cleo": 1, "Ben": 2, "Ada": 3}


@pytest.mark.long
def test_match_pairs_existing_rows_unless_the_value_is_null_or_ambiguous(hub, office, till, branch):
    databases = [db.create("customers", "orders") for db in (office, till, branch)]
    insert = "INSERT INTO customers (name, email) VALUES "
    office(f"{insert} ('Ada', 'a'), ('Nul', NULL), ('T1', 't'), ('T2', 't'), ('O1', 'o')")
    till(f"{insert} ('T3', 't'), ('Nil', NULL), ('Ben', 'b'), ('Ada L.', 'a'), ('O2', 'o'), ('O3', 'o')")
    branch(f"{insert} ('Ben', 'b'), ('Ada', 'a')")
    till.order("Ada L.", "tea")
    branch.order("Ben", "jam")
    text = hub_file(*databases, tables=["customers", "orders"]).replace('"local"', '"local"\nmatch = "email"', 1)
    hub(text)
    until_names(databases, "Ada", "Ben", "Nul", "Nil", "T1", "T2", "T3", "O1", "O2", "O3")
    until_all(databases, Database.orders, [("Ada", "tea"), ("Ben", "jam")])


@pytest.mark.long
def test_a_row_that_gets_the_id_of_a_deleted_one_is_a_new_record(hub, office, till):
    both = [office.create(), till.create()]
    office.add("Ada", "Ben")
    running = hub(hub_file(*both))
    until_names(both, "Ada", "Ben")
    running.stop()
    till("DELETE FROM customers WHERE name = 'Ben'")
    assert till.add("Brief") == 2
    till("DELETE FROM customers WHERE name = 'Brief'")
    assert till.add("Cleo") == 2
    office("UPDATE customers SET email = 'ben@example.com' WHERE name = 'Ben'")
    running = hub(hub_file(*both))
    until_all(both, lambda db: sorted(db("SELECT name, email FROM customers")), [("Ada", None), ("Cleo", None)])
    office("UPDATE customers SET name = 'Cleopatra' WHERE name = 'Cleo'")
    until_all([till], Database.ids, {"Ada": 1, "Cleopatra": 2})
    assert "customers:2" not in running.node


@pytest.mark.long
def test_the_hub_takes_no_id_whose_changes_are_still_unread(hub, office, till):
    both = [office.create(), till.create()]
    office.add("Ada")
    running = ready(hub(hub_file(*both)))
    until_names(both, "Ada")
    running.stop()
    brief = till.add("Brief")
    till("DELETE FROM customers WHERE name = 'Brief'")
    office.add("Ben")
    hub(hub_file(*both))
    till.add("Cleo")
    until_names(both, "Ada", "Ben", "Cleo")
    assert till.ids()["Ben"] != brief


@pytest.mark.long
def test_a_changed_id_changes_no_row_elsewhere(hub, office, other):
    both = [db.create(*TABLES) for db in (office, other)]
    office.add("Ada", "Ben")
    office.order("Ada", "tea")
    office("INSERT INTO friends VALUES (1, 2)")
    running = hub(hub_file(*both, tables=TABLES))
    until_all(both, Database.orders, [("Ada", "tea")])
    until_all(both, friends, [("Ada", "Ben")])
    office("UPDATE customers SET id = 50 WHERE id = 1")
    office("UPDATE customers SET name = 'Ada L' WHERE id = 50")
    until_all(both, Database.orders, [("Ada L", "tea")])
    other("UPDATE customers SET name = 'Ada Lovelace' WHERE id = 1")
    other.order("Ada Lovelace", "jam")
    until_all(both, Database.orders, [("Ada Lovelace", "jam"), ("Ada Lovelace", "tea")])
    assert (office.ids(), other.ids()) == ({"Ada Lovelace": 50, "Ben": 2}, {"Ada Lovelace": 1, "Ben": 2})
    assert friends(other) == [("Ada Lovelace", "Ben")]
    office("DELETE FROM friends")
    until_all(both, friends, [])
    assert letters(running) == []


@pytest.mark.long
@pytest.mark.parametrize("adder", ["office", "other"])
def test_a_new_row_follows_an_id_that_another_database_has_changed_meanwhile(hub, office, other, adder):
    both = [db.create("customers", "orders") for db in (office, other)]
    adding, changing = both if adder == "office" else both[::-1]
    office.add("Ada", "Ben")
    office.order("Ada", "tea")
    office.order("Ada", "milk")
    text = hub_file(*both, tables=("customers", "orders"))
    running = hub(text)
    until_all(both, Database.orders, [("Ada", "milk"), ("Ada", "tea")])
    running.stop()
    changing("UPDATE customers SET id = 50 WHERE id = 1")
    changing("UPDATE orders SET customer = 2 WHERE item = 'milk'")
    adding.order("Ada", "jam")
    running = hub(text)
    until_all(both, Database.orders, [("Ada", "jam"), ("Ada", "tea"), ("Ben", "milk")])
    until(lambda: not letters(running) and not rows(running, RENAMED_IDS))


@pytest.mark.long
@pytest.mark.parametrize("ids", ["local", "shared"])
def test_the_key_of_a_new_row_follows_an_id_that_another_database_has_changed_meanwhile(hub, office, other, ids):
    both = [db.create(*TABLES) for db in (office, other)]
    office.add("Ada", "Ben")
    text = hub_file(*both, tables=TABLES).replace('"local"', f'"{ids}"').replace("backoff", "verify_every = 0\nbackoff")
    running = hub(text)
    until_names(both, "Ada", "Ben")
    running.stop()
    office("UPDATE customers SET id = 50 WHERE id = 1")
    other("INSERT INTO friends VALUES (1, 2)")
    running = hub(text)
    until_all(both, friends, [("Ada", "Ben")])
    until(lambda: not letters(running))


@pytest.mark.long
def test_records_from_the_store_get_an_id_in_each_database(hub, office, other):
    both = [db.create("customers", "orders") for db in (office, other)]
    running = ready(hub(hub_file(*both, tables=["customers", "orders"])))
    for key, name in (("web-o'7", "Ada"), ("40", "Ben")):
        running.node.map(f"customers:{key}").update({"name": name})
        running.node.map(f"orders:{key}").update({"customer": key, "item": "tea"})
    until_all(both, Database.orders, [("Ada", "tea"), ("Ben", "tea")])
    assert office.ids()["Ben"] == 40


@pytest.mark.long
def test_a_target_that_is_only_written_has_its_own_ids_or_the_keys(hub, office, till, branch):
    office.create("customers", "orders").add("Ada")
    branch.create("customers", "orders", id="integer PRIMARY KEY")
    till("CREATE TABLE customers (id text PRIMARY KEY, name, email, referrer)")
    till("CREATE TABLE orders (id text PRIMARY KEY, customer text, item)")
    directions = {"office": "in", "till": "out", "branch": "out"}
    running = ready(hub(hub_file(office, till, branch, tables=["customers", "orders"], directions=directions)))
    until_names([branch], "Ada")
    running.node.map("customers:web").update({"name": "Ben"})
    running.node.map("orders:web").update({"customer": "web", "item": "tea"})
    until_all([till, branch], Database.orders, [("Ben", "tea")])
    assert (till.ids(), branch.ids()) == ({"Ada": "1", "Ben": "web"}, {"Ada": 1, "Ben": 2})
    assert not office("SELECT 1 FROM sqlite_master WHERE name = 'crdtsync_office_ids'")


@pytest.mark.long
def test_shared_keys_can_become_local_but_not_the_other_way(hub, office, till):
    both = [office.create(), till.create()]
    office.add("Ada")
    running = hub(hub_file(*both, entity=""))
    until_names(both, "Ada")
    till.add("Ben")
    until_names(both, "Ada", "Ben")
    running.stop()
    assert office.add("Cleo") == till.add("Dev")
    till("UPDATE customers SET name = 'Ada L' WHERE name = 'Ada'")
    running = hub(hub_file(*both))
    until_names(both, "Ada L", "Ben", "Cleo", "Dev")
    running.stop()
    running = hub(hub_file(till, office))  # the order of the flows no longer matters
    till("UPDATE customers SET name = 'Dev R' WHERE name = 'Dev'")
    until_names(both, "Ada L", "Ben", "Cleo", "Dev R")
    running.stop()
    with pytest.raises(ConfigError, match=r"hub\.toml:1: customers has had local ids"):
        hub(hub_file(*both, entity=""))


@pytest.mark.long
@pytest.mark.parametrize("loss", ["DROP TABLE", "DELETE FROM"])
def test_a_lost_pair_table_is_reported_and_nothing_is_guessed(hub, office, till, loss):
    both = [office.create(), till.create()]
    office.add("Ada")
    running = hub(hub_file(*both))
    until_names(both, "Ada")
    till("CREATE TABLE backup AS SELECT * FROM crdtsync_till_ids")
    till(f"{loss} crdtsync_till_ids")
    till("UPDATE customers SET name = 'Ada L'")
    office.add("Ben")
    until(lambda: "crdtsync_till_ids has lost the ids of customers" in errors(running))
    running.stop()
    assert (office.names(), till.names()) == (["Ada", "Ben"], ["Ada L"])
    till("DROP TABLE IF EXISTS crdtsync_till_ids")
    till("ALTER TABLE backup RENAME TO crdtsync_till_ids")
    hub(hub_file(*both))
    until_names(both, "Ada L", "Ben")


@pytest.mark.long
def test_a_change_does_not_make_the_stream_ask_about_every_table(hub, office, branch, monkeypatch):
    both = [db.create(*TABLES) for db in (branch, office)]
    branch.add("Ada")
    ready(hub(hub_file(*both, tables=TABLES)))
    until_names(both, "Ada")
    asked = []
    monkeypatch.setattr(Tables, "watch", lambda tables: asked.append(tables.system))
    branch.add("Ben")
    until_names(both, "Ada", "Ben")
    assert asked == []
