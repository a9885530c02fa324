"""A large one-way copy gets its unique keys after its first copy, and its ids are skipped before it."""

import re
import threading
from contextlib import closing

import psycopg2
import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.postgres import Postgres, ids
from crdtsync.hub.connectors.postgres.alterations import PostgresAlterations
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.settings import Settings
from crdtsync.hub.operations import Rejected, actions
from crdtsync.hub.schema.tables import awaited_keys, retries
from crdtsync.hub.schema.tables.keeper import TableKeeper
from tests.hub.helpers import until
from tests.hub.leaving.removing import remove, warnings
from tests.hub.whole_databases.copying import become_equal, cases, databases, is_in_step, owned  # noqa: F401
from tests.hub.whole_databases.databases import has, init, status_of

# ruff: noqa: F811

pytestmark = pytest.mark.long

KEYS = """
    SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'customers'::regclass AND contype = 'u'
    ORDER BY 1"""
INDEXES = "SELECT count(*) FROM pg_indexes WHERE tablename = 'customers'"
BOTH = [("UNIQUE (email)",), ("UNIQUE (region, number)",)]
HIGHEST = 70_000
LETTERS = """CREATE TABLE letters (
    id integer PRIMARY KEY, email varchar(60), note text, FOREIGN KEY (email) REFERENCES customers (email))"""
FOREIGN_KEYS = "SELECT convalidated FROM pg_constraint WHERE contype = 'f'"
DUPLICATES = "INSERT INTO customers (id, email) VALUES (-1, 'x@example.com'), (-2, 'x@example.com')"


@pytest.fixture(autouse=True)
def _every_table_is_large(monkeypatch):
    monkeypatch.setattr(awaited_keys, "ROWS_MIN", 1)


@pytest.fixture
def copy_may_begin(monkeypatch):
    """No row is written until it is set, except to the tables in its `exempt`."""
    allowed, write = threading.Event(), Postgres.write
    allowed.exempt = set()

    def held(connector, flow, writes):
        if not (allowed.is_set() or flow.resource in allowed.exempt):
            raise Unavailable("The test holds the rows back.")
        return write(connector, flow, writes)

    monkeypatch.setattr(Postgres, "write", held)
    return allowed


@pytest.fixture
def pass_looks(monkeypatch):
    """`pass_looks(n)` waits until the keeper has looked at its tables that many times."""
    looks, look = [], TableKeeper._look
    monkeypatch.setattr(TableKeeper, "_look", lambda *arguments: looks.append(look(*arguments)))

    def wait(count):
        goal = len(looks) + count
        until(lambda: len(looks) >= goal)

    return wait


def fill(source, first):
    id = {
        "mariadb": "integer PRIMARY KEY AUTO_INCREMENT",
        "sqlite": "integer PRIMARY KEY AUTOINCREMENT",
        "postgres": "serial PRIMARY KEY",
    }[first]
    source.run(
        f"""CREATE TABLE customers (
            id {id}, email varchar(60) NOT NULL UNIQUE, region varchar(4), number integer, UNIQUE (region, number))""",
        f"INSERT INTO customers VALUES (1, 'a@example.com', 'N', 1), ({HIGHEST}, 'b@example.com', 'N', 2)",
    )


def phase(running, entity="customers"):
    return next(
        row["phase"] for row in status_of(running)["flows"] if (row["direction"], row["entity"]) == ("out", entity)
    )


def come_to_follow(running):
    until(lambda: {row["phase"] for row in status_of(running)["flows"]} == {"following"} and not warnings(running))


@cases("mariadb postgres one way", "sqlite postgres one way")
def test_keys_come_late_and_ids_are_skipped_early(databases, connect, first, options, copy_may_begin):
    source, target = databases
    fill(source, first)
    running = connect(source, target, options=options)
    has(target, "SELECT last_value FROM customers_id_seq", [(HIGHEST,)])
    assert target.run(INDEXES) == [(1,)]
    copy_may_begin.set()
    until(lambda: phase(running) == "following")
    assert (target.run(KEYS), target.run(INDEXES)) == (BOTH, [(3,)])
    become_equal(source, target)
    is_in_step(running)
    assert target.run("INSERT INTO customers (email) VALUES ('c@example.com') RETURNING id") == [(HIGHEST + 1,)]


@cases("mariadb postgres one way")
def test_rows_that_break_a_key_are_a_warning_until_they_are_corrected(databases, connect, hub, first, options):
    """PostgreSQL has no NUL in its texts, so the two addresses are equal there."""
    source, target = databases
    fill(source, first)
    source.run(
        "ALTER TABLE customers MODIFY email varchar(60) COLLATE utf8mb4_bin NOT NULL",
        "INSERT INTO customers (id, email) VALUES (2, concat('c', char(0))), (3, concat('c', x'efbfbd'))",
    )
    running = connect(source, target, options=options)
    for _ in range(2):
        until(lambda: "cannot get its unique key on email" in str(status_of(running)["warnings"]))  # noqa: B023
        until(lambda: phase(running) == "copying")  # noqa: B023
        assert (target.run(KEYS), target.run("SELECT count(*) FROM customers")) == (BOTH[1:], [(4,)])
        running.stop()
        running = hub(running.config)
    source.run("UPDATE customers SET email = 'd@example.com' WHERE id = 2")
    has(target, KEYS, BOTH)
    until(lambda: phase(running) == "following" and not status_of(running)["warnings"])
    running.stop()


@cases("mariadb postgres one way")
@pytest.mark.parametrize("has_added", [False, True])
def test_a_restart_adds_the_keys_that_are_left(databases, connect, hub, first, options, monkeypatch, has_added):
    source, target = databases
    fill(source, first)
    complete, was_cut = PostgresAlterations.complete_unique_key, threading.Event()

    def cut_short(*arguments):
        if has_added:
            complete(*arguments)
        was_cut.set()
        raise Unavailable("The connection is lost.")

    monkeypatch.setattr(PostgresAlterations, "complete_unique_key", cut_short)
    running = connect(source, target, options=options)
    until(was_cut.is_set)
    until(lambda: phase(running) == "copying")
    running.stop()
    monkeypatch.setattr(PostgresAlterations, "complete_unique_key", complete)
    with hub(running.config) as running:
        until(lambda: phase(running) == "following")
        assert (target.run(KEYS), target.run(INDEXES)) == (BOTH, [(3,)])


@cases("mariadb postgres one way")
def test_a_key_that_the_model_drops_meanwhile_is_not_added(databases, connect, first, options, copy_may_begin):
    source, target = databases
    fill(source, first)
    running = connect(source, target, options=options)
    has(target, INDEXES, [(1,)])
    source.run("ALTER TABLE customers DROP KEY email", "INSERT INTO customers (id, email) VALUES (2, 'a@example.com')")
    copy_may_begin.set()
    become_equal(source, target)
    until(lambda: phase(running) == "following")
    assert target.run(KEYS) == BOTH[1:]


@cases("mariadb postgres one way")
@pytest.mark.parametrize("is_later", [False, True])
def test_a_key_is_there_for_a_table_that_refers_to_it(databases, connect, first, options, copy_may_begin, is_later):
    source, target = databases
    fill(source, first)
    if not is_later:
        source.run(LETTERS)
    running = connect(source, target, options=options)
    if is_later:
        has(target, INDEXES, [(1,)])
        source.run(LETTERS)
    has(target, "SELECT count(*) FROM letters", [(0,)])
    assert target.run(INDEXES) == [(1 if is_later else 2,)]
    copy_may_begin.set()
    become_equal(source, target)
    come_to_follow(running)
    assert (target.run(KEYS), target.run(FOREIGN_KEYS)) == (BOTH, [(True,)])


@cases("mariadb postgres one way", "postgres postgres one way")
def test_a_foreign_key_waits_for_a_refused_unique_key(databases, connect, first, options, copy_may_begin, pass_looks):
    source, target = databases
    fill(source, first)
    running = connect(source, target, options=options)
    has(target, INDEXES, [(1,)])
    target.run(DUPLICATES)
    source.run(LETTERS)
    has(target, "SELECT count(*) FROM letters", [(0,)])
    copy_may_begin.set()
    source.run("INSERT INTO letters (id, email) VALUES (1, 'a@example.com')")
    has(target, "SELECT count(*) FROM letters", [(1,)])
    named = "cannot get its foreign key to customers yet" if first == "mariadb" else "customers_email_key"
    until(lambda: named in warnings(running))
    pass_looks(10)
    assert (phase(running, "letters"), target.run(FOREIGN_KEYS)) == ("copying", [])
    target.run("DELETE FROM customers WHERE id < 0")
    come_to_follow(running)
    assert (target.run(KEYS), target.run(FOREIGN_KEYS)) == (BOTH, [(True,)])


@cases("postgres postgres one way")
def test_a_table_that_is_not_exact_gets_its_key_to_an_exact_one(databases, hub, tmp_path, first, options):
    source, target = databases
    fill(source, first)
    source.run(LETTERS, "CREATE INDEX by_note ON letters (note)")
    assert init(tmp_path, source, target, options=options).code == 0
    text = (tmp_path / "hub.toml").read_text()
    flow = text.rpartition("[[flows]]")[2].partition("\n[entities")[0]
    others = flow.replace('entity = "*"\n', 'entity = "*"\nexcept = ["letters"]\n')
    own = flow.replace('entity = "*"\n', 'entity = "letters"\nmap = { email = "email" }\n')
    own = re.sub(r"(?m)^follow_\w+ = .*\n", "", own)
    with hub(text.replace(flow, f"{others}\n[[flows]]{own}")) as running:
        has(target, FOREIGN_KEYS, [(True,)])
        come_to_follow(running)


@cases("mariadb postgres one way")
@pytest.mark.parametrize("event", ["nothing", "a pause of the parent", "a drop of the key"])
def test_a_child_is_copying_while_it_awaits_its_parent(
    databases, connect, first, options, copy_may_begin, pass_looks, event
):
    source, target = databases
    fill(source, first)
    source.run(LETTERS, "INSERT INTO letters (id, email) VALUES (1, 'a@example.com')")
    copy_may_begin.exempt.add("letters")
    running = connect(source, target, options=options)
    store, rows = running.pipeline.state, status_of(running)["flows"]
    parent = next(row["name"] for row in rows if (row["direction"], row["entity"]) == ("out", "customers"))
    has(target, "SELECT count(*) FROM letters", [(1,)])
    if event == "a pause of the parent":
        actions.pause(store, parent, by="test")
    pass_looks(15)
    assert (phase(running, "letters"), target.run(FOREIGN_KEYS)) == ("copying", [])
    if event == "a drop of the key":
        source.run("ALTER TABLE letters DROP FOREIGN KEY letters_ibfk_1")
        until(lambda: phase(running, "letters") == "following")
    elif event == "a pause of the parent":
        actions.resume(store, parent)
    copy_may_begin.set()
    come_to_follow(running)
    assert target.run(FOREIGN_KEYS) == ([] if event == "a drop of the key" else [(True,)])


@cases("mariadb postgres one way")
def test_a_refused_key_is_not_built_at_every_look(
    databases, connect, first, options, copy_may_begin, pass_looks, monkeypatch
):
    source, target = databases
    fill(source, first)
    attempts, complete = [], PostgresAlterations.complete_unique_key

    def counted(*arguments):
        attempts.append(arguments)
        complete(*arguments)

    monkeypatch.setattr(PostgresAlterations, "complete_unique_key", counted)
    monkeypatch.setattr(retries, "RETRY_SECONDS", retries.RETRY_SECONDS_MAX)
    running = connect(source, target, options=options)
    has(target, INDEXES, [(1,)])
    target.run(DUPLICATES)
    copy_may_begin.set()
    until(lambda: "cannot get its unique key on email" in warnings(running))
    pass_looks(3)  # the other key has changed the schema, which is worth another attempt
    attempts.clear()
    pass_looks(5)
    assert not attempts and "cannot get its unique key on email" in warnings(running)
    target.run("DELETE FROM customers WHERE id < 0", "CREATE TABLE ends_the_pause (id integer)")
    come_to_follow(running)
    assert target.run(KEYS) == BOTH


@cases("mariadb postgres one way")
def test_a_lock_that_keeps_a_key_away_becomes_a_warning(
    databases, connect, first, options, copy_may_begin, monkeypatch
):
    monkeypatch.setattr(retries, "SILENT_ATTEMPTS", 1)
    source, target = databases
    fill(source, first)
    running = connect(source, target, options=options)
    has(target, "SELECT last_value FROM customers_id_seq", [(HIGHEST,)])
    with closing(psycopg2.connect(target.url)) as application:
        application.cursor().execute("LOCK customers IN ROW EXCLUSIVE MODE")
        copy_may_begin.set()
        until(lambda: re.search("unique key on email: .*lock timeout. End the transactions", warnings(running)))
    come_to_follow(running)
    assert target.run(KEYS) == BOTH


@cases("mariadb postgres one way", "postgres postgres one way")
@pytest.mark.parametrize("is_forced", [False, True])
def test_a_removal_says_which_key_it_waits_for(databases, connect, first, options, copy_may_begin, is_forced):
    source, target = databases
    fill(source, first)
    running = connect(source, target, options=options)
    has(target, INDEXES, [(1,)])
    target.run(DUPLICATES)
    copy_may_begin.set()
    until(lambda: "email" in warnings(running))
    advice = "Find the rows whose values are equal" if first == "mariadb" else "Remove the cause"
    reason = f"email.*{advice}.*tries again within 5 minutes. With --force, the table stays without that key"
    if is_forced:
        (undelivered,) = remove(running, force=True, patience=3)["undelivered"]
        assert re.search(reason, undelivered) and target.run(KEYS) == BOTH[1:]
        return
    with pytest.raises(Rejected, match=f"Nothing was removed.*{reason}"):
        remove(running, patience=3)
    target.run("DELETE FROM customers WHERE id < 0")
    assert not remove(running)["undelivered"]
    assert target.run(KEYS) == BOTH


@cases("mariadb postgres one way")
def test_an_enum_in_a_late_key_is_a_text_like_one_in_any_key(databases, connect, first, options):
    source, target = databases
    source.run(
        "CREATE TABLE plans (name enum('free', 'paid') PRIMARY KEY)",
        """CREATE TABLE customers (
            id integer PRIMARY KEY, plan enum('free', 'paid'), kind enum('shop', 'person'), number integer,
            UNIQUE (kind, number), FOREIGN KEY (plan) REFERENCES plans (name))""",
        "INSERT INTO plans VALUES ('free'), ('paid')",
        "INSERT INTO customers VALUES (1, 'free', 'shop', 1), (2, 'paid', 'person', 1)",
    )
    running = connect(source, target, options=options)
    types = """SELECT data_type FROM information_schema.columns
        WHERE table_name = 'customers' AND column_name IN ('plan', 'kind')"""
    until(lambda: target.rows(types))
    assert target.run(types) == [("text",)] * 2
    has(target, "SELECT convalidated FROM pg_constraint WHERE contype = 'f'", [(True,)])
    until(lambda: {row["phase"] for row in status_of(running)["flows"]} == {"following"})
    assert (target.run(KEYS), status_of(running)["warnings"]) == ([("UNIQUE (kind, number)",)], [])


@cases("sqlite sqlite one way")
def test_a_flow_without_a_model_awaits_no_keys(databases, hub, tmp_path, first, options):
    source, target = databases
    for database in databases:
        database.run("CREATE TABLE customers (id integer PRIMARY KEY, email text UNIQUE)")
    source.run("INSERT INTO customers VALUES (1, 'a@example.com')")
    assert init(tmp_path, source, target, options=options).code == 0
    text, count = re.subn(r"(?m)^(table_like|follow_\w+) = .*\n", "", (tmp_path / "hub.toml").read_text())
    assert count and '\nschema = "whole"' in text
    with hub(text) as running:
        become_equal(source, target)
        until(lambda: phase(running) == "following")


@cases("mariadb postgres one way", "postgres postgres one way")
def test_a_unique_value_may_move_before_and_after_its_key_is_added(databases, connect, first, options, copy_may_begin):
    source, target = databases
    fill(source, first)
    running = connect(source, target, options=options)
    has(target, INDEXES, [(1,)])
    source.run(
        "UPDATE customers SET email = 'c@example.com' WHERE id = 1",
        f"UPDATE customers SET email = 'a@example.com' WHERE id = {HIGHEST}",
        "INSERT INTO customers (id, email) VALUES (2, 'b@example.com')",
    )
    copy_may_begin.set()
    become_equal(source, target)
    until(lambda: phase(running) == "following" and not status_of(running)["warnings"])
    assert target.run(KEYS) == BOTH
    source.run(  # the writes have to know of the new key to get past it
        "BEGIN",
        "UPDATE customers SET email = '' WHERE id = 1",
        "UPDATE customers SET email = 'c@example.com' WHERE id = 2",
        "UPDATE customers SET email = 'b@example.com' WHERE id = 1",
        "COMMIT",
    )
    become_equal(source, target)


@cases("postgres postgres one way", "postgres postgres two ways")
@pytest.mark.parametrize("restarts", [False, True])
def test_an_exact_copy_gets_its_unique_keys_late_unless_it_is_read(
    databases, connect, hub, first, options, copy_may_begin, restarts
):
    source, target = databases
    fill(source, first)
    source.run(
        "CREATE UNIQUE INDEX lower_email ON customers (lower(email))",
        "CREATE UNIQUE INDEX identifying ON customers (id, email)",
        "ALTER TABLE customers REPLICA IDENTITY USING INDEX identifying, CLUSTER ON customers_email_key",
        "CREATE TABLE letters (id integer PRIMARY KEY, email varchar(60) REFERENCES customers (email))",
    )
    running = connect(source, target, options=options)
    has(target, INDEXES, [(5 if options else 1,)])
    if restarts:
        running.stop()
        running = hub(running.config)
    copy_may_begin.set()
    until(lambda: {row["phase"] for row in status_of(running)["flows"]} == {"following"})
    assert (target.run(KEYS), target.run(INDEXES)) == (BOTH, [(5,)])
    assert target.run("SELECT count(*) FROM pg_index WHERE indisreplident OR indisclustered") == [(2,)]
    assert target.run("SELECT convalidated FROM pg_constraint WHERE contype = 'f'") == [(True,)]
    become_equal(source, target)
    is_in_step(running)
    running.stop()


@cases("postgres postgres one way")
def test_a_row_of_the_copy_that_breaks_a_late_key_is_a_warning(databases, connect, hub, first, options, copy_may_begin):
    source, target = databases
    fill(source, first)
    running = connect(source, target, options=options)
    has(target, INDEXES, [(1,)])
    target.run("INSERT INTO customers (id, email) VALUES (-1, 'a@example.com')")
    copy_may_begin.set()
    until(lambda: "customers_email_key" in str(status_of(running)["warnings"]))
    assert (phase(running), target.run(KEYS)) == ("copying", BOTH[1:])
    running.stop()
    with hub(running.config) as running:
        until(lambda: "customers_email_key" in str(status_of(running)["warnings"]))
        assert phase(running) == "copying"
        target.run("DELETE FROM customers WHERE id = -1")
        until(lambda: phase(running) == "following")
        assert target.run(KEYS) == BOTH


@pytest.fixture
def counted(request):
    """A table with a sequence, and the hub's connection to it."""
    with owned(request, "postgres", None) as target, closing(Database(Settings(dsn=target.url))) as db:
        target.run("CREATE TABLE t (id bigint GENERATED BY DEFAULT AS IDENTITY (INCREMENT 3))")
        yield target, db, ids.sequences_of(db, "t")["id"]


def test_a_jump_hands_out_no_number_twice_while_the_application_inserts(counted):
    target, db, sequence = counted
    is_done, taken = threading.Event(), []

    def insert():
        with target.cursor() as cursor:
            while not is_done.is_set():
                cursor.execute("INSERT INTO t DEFAULT VALUES RETURNING id")
                taken.append(cursor.fetchone()[0])

    application, ours = threading.Thread(target=insert), []
    application.start()
    try:
        until(lambda: taken)
        for distance in [-50, 0, 5, 30, 4000] * 20:
            past = max(sequence.last(db), 5000) + distance
            ours.append(range(sequence.advance_under_lock(db, past) + 1, past + 1))
            assert sequence.take(db, 1)[0] > past
    finally:
        is_done.set()
        application.join()
    assert taken == sorted(set(taken)) and {id % 3 for id in taken} == {1}
    assert not [id for id in taken for span in ours if id in span]


def test_a_sequence_whose_lock_is_taken_is_advanced_in_steps(counted):
    target, db, sequence = counted
    with closing(psycopg2.connect(target.url)) as application:
        application.cursor().execute("INSERT INTO t DEFAULT VALUES")
        sequence.advance_under_lock(db, 9000)
    assert sequence.take(db, 1) == [9001]
