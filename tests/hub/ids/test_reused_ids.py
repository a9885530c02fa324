"""Only proof makes a row of a reloaded or restored table the record that had its id, however alike the two are."""

import pytest

from crdtsync.hub.operations import views
from crdtsync.hub.recovery.proofs import is_old_record
from crdtsync.hub.spec import Entity, Field
from tests.hub.helpers import ready, until
from tests.hub.ids.databases import Postgres, hub_file, until_all, until_names
from tests.hub.ids.test_failures import copy
from tests.hub.ids.test_first_pairs import answer
from tests.hub.servers.postgres import PostgresServer

LINES = "SELECT product, quantity, price, unit FROM lines ORDER BY product"
COUNTED = Entity(fields={"stock": Field(merge="sum")})


@pytest.mark.parametrize(
    ("entity", "has_had", "names", "verdict"),
    [
        (Entity(), {"a": True, "b": True}, [], True),
        (Entity(), {"a": True, "b": True, "c": False}, [], None),
        (Entity(), {"a": True, "b": False, "c": False}, [True], True),
        (Entity(), {"a": True, "b": True, "c": False}, [False], False),
        (Entity(match="a"), {"a": True, "b": False, "c": False}, [False], True),
        (Entity(match=["a", "c"]), {"a": True, "b": True, "c": False}, [True], False),
        (Entity(match="encrypted"), {"a": False}, [], None),
        (COUNTED, {"a": True, "stock": False}, [], True),
        (COUNTED, {"stock": False}, [], None),
    ],
)
def test_only_proof_decides(entity, has_had, names, verdict):
    assert is_old_record(entity, has_had, names) is verdict


def create_lines(*databases):
    for db in databases:
        db(f"CREATE TABLE lines (id {db.id}, product text, quantity integer, price integer, unit text)")


def enter(db, *products):
    values = ", ".join(f"('{product}', 1, 5, 'kg')" for product in products)
    db(f"INSERT INTO lines (product, quantity, price, unit) VALUES {values}")


def until_products(databases, *products):
    until_all(databases, lambda db: [row[0] for row in db(LINES)], sorted(products))


@pytest.mark.long
@pytest.mark.parametrize("ids", ["local", "shared"])
def test_a_new_line_after_a_dump_is_kept_although_it_shares_most_values_with_the_lost_one(hub, office, branch, ids):
    create_lines(*(both := [office, branch]))
    running = ready(hub(hub_file(*both, tables=["lines"], entity=f'ids = "{ids}"')))
    branch("INSERT INTO lines (product, quantity) VALUES ('tea', 1)")
    until_products(both, "tea")
    branch("UPDATE lines SET quantity = 2, price = 5, unit = 'kg'")
    enter(branch, "jam")
    until_products(both, "jam", "tea")
    branch("TRUNCATE lines RESTART IDENTITY")
    branch("INSERT INTO lines (product, quantity) VALUES ('tea', 1)")  # the dump has values that were all edited since
    enter(branch, "rice")
    answer(running, "hub", "held")
    new = [("rice", 1, 5, "kg")] if ids == "local" else []  # a shared key has room for one, so a letter has the other
    until_all(both, lambda db: db(LINES), [("jam", 1, 5, "kg"), *new, ("tea", 2, 5, "kg")])
    assert ["rice" in str(letter) for letter in views.dead_letters(running.pipeline.state)] == ([] if new else [True])


@pytest.mark.long
def test_a_new_line_that_no_log_shows_is_kept_although_it_shares_most_values_with_the_lost_one(hub, office):
    with PostgresServer() as server:
        create_lines(*(both := [office, branch := Postgres("branch", server.dsn(server.create_database()))]))
        enter(branch, "tea")
        running = ready(hub(text := hub_file(*both, tables=["lines"], entity='ids = "local"')))
        until_products(both, "tea")
        server.stop()
        server.save()
        server.start()
        enter(branch, "jam")
        until_products(both, "jam", "tea")
        running.stop()
        server.restore()
        branch("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        enter(branch, "rice")
        answer(running := hub(text), "hub", "held")
        until_products(both, "jam", "rice", "tea")
        running.stop()


@pytest.mark.long
@pytest.mark.parametrize(
    ("count", "email", "edited"),
    [(2, "text UNIQUE", "true"), (12, "text", "true"), (2, "text", "id = 1")],
    ids=["a unique column", "a column that is unique in the load", "a higher id that is kept"],
)
def test_a_reloaded_row_stays_its_record_although_most_of_its_columns_are_edited(
    hub, office, branch, count, email, edited
):
    for db in (both := [office, branch]):
        db(f"CREATE TABLE customers (id {db.id}, name text, email {email}, city text, street text)")
    rows = ", ".join(f"({id}, 'ada {id}', '{id}@example.com', 'bath', 'high')" for id in range(1, count + 1))
    office(f"INSERT INTO customers VALUES {rows}")
    ready(hub(hub_file(*both, entity='ids = "local"')))
    until_names(both, *office.names())
    branch("CREATE TABLE staged AS TABLE customers")
    branch(f"UPDATE staged SET name = upper(name), city = 'york', street = 'low' WHERE {edited}")
    branch("TRUNCATE customers; INSERT INTO customers TABLE staged")
    until(lambda: "ADA 1" in office.ids())
    until_all(both, lambda db: db("SELECT * FROM customers ORDER BY id"), branch("SELECT * FROM staged ORDER BY id"))


@pytest.mark.long
def test_a_new_row_differs_from_a_lost_one_in_its_personal_values(hub, office, till, tmp_path):
    for db in (both := [office, till]):
        db("CREATE TABLE customers (id INTEGER PRIMARY KEY, name text, country text)")
    add = "INSERT INTO customers (name, country) VALUES ('{}', 'UK')".format
    office(add("Ada"))
    text = hub_file(*both, entity='ids = "local"\nfields = { name = { pii = true }, country = "lww" }')
    text = f"[hub]\npii_key = '{'A' * 43}='\n" + text.replace("backoff = 0.02", "backoff = 0.02\npii = true")
    running = ready(hub(text))
    until_names(both, "Ada")
    copy(till.path, tmp_path / "backup")
    till(add("Ben"))
    until_names(both, "Ada", "Ben")
    running.stop()
    copy(tmp_path / "backup", till.path)
    for (trigger,) in till("SELECT name FROM sqlite_master WHERE type = 'trigger'"):
        till(f'DROP TRIGGER "{trigger}"')
    till(add("Dev"))
    answer(hub(text), "hub", "held")
    until_names(both, "Ada", "Ben", "Dev")


def test_merge_keeps_a_logged_sale_from_before_the_question(hub, office, till, tmp_path):
    for db in (both := [office, till]):
        db("CREATE TABLE items (id INTEGER PRIMARY KEY, quantity integer)")
    office("INSERT INTO items VALUES (1, 100)")
    text = hub_file(*both, tables=["items"], entity='fields = { quantity = "sum" }')
    running = ready(hub(text))
    until_all(both, lambda db: db("SELECT quantity FROM items"), [(100,)])
    copy(till.path, tmp_path / "backup")
    till("UPDATE items SET quantity = quantity - 30")
    until_all(both, lambda db: db("SELECT quantity FROM items"), [(70,)])
    running.stop()
    copy(tmp_path / "backup", till.path)
    till("UPDATE items SET quantity = quantity - 3")
    answer(hub(text), "merge", "held")
    until_all(both, lambda db: db("SELECT quantity FROM items"), [(67,)])
