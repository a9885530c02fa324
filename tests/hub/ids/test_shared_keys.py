"""Databases that generate keys which the hub copies as they are."""

import threading
from contextlib import closing

import pytest

from crdtsync.hub.operations import actions, check, status
from crdtsync.hub.store import state
from tests.hub.helpers import flow, ready, rows, system, until
from tests.hub.ids.databases import Database, Postgres, hub_file, letters, until_all, until_names
from tests.hub.servers.postgres import psycopg2


def conflicts(running):
    return rows(running, state.OPEN_CONFLICTS)


def started(hub, *databases):
    """A hub that has copied Ada."""
    for db in databases:
        db.create()
    databases[0].add("Ada")
    running = ready(hub(hub_file(*databases, entity="")))
    until_names(databases, "Ada")
    return running


def collided(hub, office, other):
    """A hub that has found Ben and Cleo under the key 2."""
    started(hub, office, other).stop()
    assert office.add("Ben") == other.add("Cleo") == 2
    running = hub(hub_file(office, other, entity=""))
    until(lambda: conflicts(running))
    return running


@pytest.mark.long
def test_two_creations_of_one_key_wait_for_a_person(hub, office, other):
    running = collided(hub, office, other)
    other("UPDATE customers SET email = 'cleo@example.com' WHERE id = 2")
    until(lambda: "cleo@example.com" in str(conflicts(running)))
    office("UPDATE customers SET name = 'Ada L' WHERE id = 1")
    until(lambda: other.names() == ["Ada L", "Cleo"])
    assert office("SELECT name, email FROM customers WHERE id = 2") == [("Ben", None)]
    assert status.status(running.pipeline.state)["overdue_conflicts"] == 1

    (conflict,) = conflicts(running)
    actions.resolve(running.pipeline.state, conflict["id"], by="me", reason="Cleo was a test.", side="office")
    until_all([office, other], lambda db: db("SELECT name, email FROM customers WHERE id = 2"), [("Ben", None)])
    other("UPDATE customers SET name = 'Benno' WHERE id = 2")
    until_names([office, other], "Ada L", "Benno")
    assert conflicts(running) == letters(running) == []


@pytest.mark.long
@pytest.mark.parametrize("mover", ["office", "till"])
def test_both_rows_stay_if_one_gets_another_id(hub, office, till, mover):
    running = collided(hub, office, till)
    {"office": office, "till": till}[mover]("UPDATE customers SET id = 9 WHERE id = 2")
    ids = {"Ben": 9, "Cleo": 2} if mover == "office" else {"Ben": 2, "Cleo": 9}
    until_all([office, till], Database.ids, {"Ada": 1, **ids})
    assert conflicts(running) == []


@pytest.mark.long
@pytest.mark.parametrize("is_running", [True, False])
def test_deleting_one_of_the_rows_does_not_delete_the_other(hub, office, till, is_running):
    running = collided(hub, office, till) if is_running else started(hub, office, till)
    if not is_running:
        running.stop()
        assert till.add("Cleo") == office.add("Ben")
    office("DELETE FROM customers WHERE name = 'Ben'")
    running = running if is_running else hub(hub_file(office, till, entity=""))
    until_names([office, till], "Ada", "Cleo")
    office("DELETE FROM customers WHERE name = 'Cleo'")
    until_names([office, till], "Ada")
    assert conflicts(running) == []


@pytest.mark.long
def test_a_row_that_is_not_committed_yet_is_not_overwritten(hub, office, branch):
    running = started(hub, office, branch)
    with closing(psycopg2.connect(branch.dsn)) as application:
        application.cursor().execute("INSERT INTO customers (name) VALUES ('Cleo')")
        office.add("Ben")
        until(lambda: branch("SELECT 1 FROM pg_locks WHERE NOT granted"))
        application.commit()
    until(lambda: conflicts(running))
    assert (office.names(), branch.names()) == (["Ada", "Ben"], ["Ada", "Cleo"])


@pytest.mark.long
def test_old_rows_and_equal_new_rows_are_one_record(hub, office, till):
    office.create().add("Ada")
    till.create().add("Ada Lovelace")
    text = hub_file(office, till, entity="ask_above = 1")
    running = ready(hub(text))
    until_names([office, till], "Ada")
    running.stop()
    assert office.add("Ben") == till.add("Ben")
    running = hub(text)
    till.add("Cleo")
    office("INSERT INTO customers (id, name) VALUES (7, 'Dev')")
    until_names([office, till], "Ada", "Ben", "Cleo", "Dev")
    till("DELETE FROM customers WHERE name IN ('Ada', 'Ben')")
    until_names([office, till], "Cleo", "Dev")
    assert conflicts(running) == []


@pytest.mark.long
def test_equal_new_rows_are_one_record_whichever_types_the_databases_have(hub, office, branch):
    both = [office, branch]
    for db in both:
        db(f"CREATE TABLE customers (id {db.id}, name text, credit numeric(8, 2), born date, seen timestamp)")
    ready(hub(hub_file(*both, entity=""))).stop()
    for db in both:
        db("INSERT INTO customers VALUES (1, 'Ada', 9.99, '1815-12-10', '2026-01-31 09:30:00')")
    running = hub(hub_file(*both, entity=""))
    office("INSERT INTO customers (id, name) VALUES (2, 'Ben')")
    branch("INSERT INTO customers (id, name) VALUES (3, 'Cleo')")
    until_names(both, "Ada", "Ben", "Cleo")
    assert conflicts(running) == []


@pytest.mark.long
def test_a_database_that_joins_with_an_old_copy_of_a_row_has_the_same_record(hub, office, till):
    running = ready(hub(hub_file(office.create(), entity="")))
    office.add("Ada L")
    until(lambda: "customers:1" in running.node)
    running.stop()
    till.create().add("Ada")
    running = ready(hub(hub_file(office, till, entity="")))
    until_names([office, till], "Ada L")
    assert conflicts(running) == []


@pytest.mark.long
def test_the_conflict_ends_when_the_rows_become_equal(hub, office, till):
    running = collided(hub, office, till)
    till("UPDATE customers SET name = 'Ben' WHERE id = 2")
    until(lambda: not conflicts(running))
    till("UPDATE customers SET name = 'Benno' WHERE id = 2")
    until_names([office, till], "Ada", "Benno")
    office("DELETE FROM customers WHERE id = 2")
    until_names([office, till], "Ada")
    assert conflicts(running) == []


def test_a_message_about_a_new_row_updates_it(hub, office, systems):
    running = ready(hub(hub_file(office.create(), entity="") + system("crm") + flow("crm", "in", entity="customers")))
    office.add("Ada")
    until(lambda: "customers:1" in running.node)
    systems["crm"].put("1", name="Ada L", email=None, referrer=None)
    until_names([office], "Ada L")
    assert conflicts(running) == []


@pytest.mark.long
def test_a_table_that_is_only_read_and_has_some_of_the_fields_updates_a_new_row(hub, office, till):
    till("CREATE TABLE customers (id INTEGER PRIMARY KEY, name text)")
    running = ready(hub(hub_file(office.create(), till, entity="", directions={"till": "in"})))
    office.add("Ada")
    until(lambda: "customers:1" in running.node)
    till("INSERT INTO customers VALUES (1, 'Ada L')")
    until_names([office], "Ada L")
    assert conflicts(running) == []


@pytest.mark.long
def test_a_like_table_that_is_only_read_overwrites_no_new_row(hub, office, till):
    running = ready(hub(hub_file(office.create(), till.create(), entity="", directions={"till": "in"})))
    office.add("Ada")
    until(lambda: "customers:1" in running.node)
    till.add("Ben")
    until(lambda: conflicts(running))
    till("DELETE FROM customers")
    until(lambda: not conflicts(running))
    till("INSERT INTO customers (id, name) VALUES (2, 'Cleo')")
    until_names([office], "Ada", "Cleo")


@pytest.mark.long
def test_sequences_move_past_what_the_hub_writes_and_never_back(hub, office, branch):
    office("CREATE TABLE customers (id INTEGER PRIMARY KEY, name, number, ticket)")
    branch("CREATE SEQUENCE tickets INCREMENT 2 MAXVALUE 100")
    columns = "number serial, ticket integer DEFAULT nextval('tickets')"
    branch(f"CREATE TABLE customers (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text, {columns})")
    branch("SELECT setval('customers_number_seq', 500)")
    office("INSERT INTO customers VALUES (3, 'Ada', 7, 10), (5000000000, 'Ben', 8, 1000)")
    hub(hub_file(office, branch, entity=""))
    until_names([branch], "Ada", "Ben")
    assert branch("INSERT INTO customers DEFAULT VALUES RETURNING id, number, ticket") == [(5000000001, 501, 11)]


@pytest.mark.long
def test_a_sequence_stays_out_of_another_databases_range(hub, office, branch):
    office("CREATE TABLE customers (id INTEGER PRIMARY KEY, name)")
    branch("CREATE TABLE customers (id serial PRIMARY KEY, name text)")
    branch("INSERT INTO customers (name) VALUES ('Ada')")
    office("INSERT INTO customers VALUES (5, 'Ben'), (1000000, 'Cleo')")
    hub(hub_file(office, branch, entity=""))
    until_names([branch], "Ada", "Ben", "Cleo")
    assert branch("INSERT INTO customers DEFAULT VALUES RETURNING id") == [(6,)]


@pytest.mark.long
def test_a_sequence_that_advances_hands_out_no_number_twice(branch):
    from crdtsync.hub.connectors.postgres.database import Database as Connection  # these need psycopg2
    from crdtsync.hub.connectors.postgres.ids import sequences_of
    from crdtsync.hub.connectors.postgres.settings import Settings

    taken, is_done = [], threading.Event()

    def application():
        with closing(Connection(Settings(dsn=branch.dsn))) as db:
            while not is_done.is_set():
                taken.extend(sequence.take(db, 20))

    with closing(Connection(Settings(dsn=branch.create().dsn))) as db:
        sequence, thread = sequences_of(db, "customers")["id"], threading.Thread(target=application)
        thread.start()
        try:
            until(lambda: taken)
            reserved = [range(sequence.advance(db, past := taken[-1] + 200) + 1, past + 1) for _ in range(200)]
        finally:
            is_done.set()
            thread.join()
    assert len(set(taken)) == len(taken)
    assert set(taken).isdisjoint(number for numbers in reserved for number in numbers)


@pytest.mark.long
def test_a_role_that_may_not_set_the_sequence_is_warned_and_still_writes(hub, office, branch, tmp_path):
    role = branch.dsn.rpartition("/")[2]
    branch.create()(f"CREATE ROLE {role} LOGIN; GRANT ALL ON customers TO {role}")
    office.create().add("Ada")
    limited = Postgres("branch", branch.dsn.replace("postgres@", f"{role}@"))
    file = tmp_path / "hub.toml"
    file.write_text(hub_file(office, limited, entity="", directions={"office": "in", "branch": "out"}))
    hub(file.read_text())
    until_names([branch], "Ada")
    assert "GRANT USAGE, UPDATE ON SEQUENCE customers_id_seq" in str(list(check.check(file)))
