"""Migrations of a table whose entity has partitions."""

from contextlib import ExitStack

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.hub.operations import actions, status, views
from crdtsync.hub.runtime.runner import run_partitions
from crdtsync.hub.stages.partitions.layout import buckets_by_partition
from tests.hub.whole_databases.databases import SQLite
from tests.hub.whole_databases.test_migrations import rebuild
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

TABLE = "CREATE TABLE person (id integer PRIMARY KEY, note varchar(40), email varchar(40))"
ROWS = "INSERT INTO person VALUES " + ", ".join(f"({id}, 'first', 'p{id}@example.com')" for id in range(6))
SECONDS = 40
FILE = """
hub = {{ failover_after = 2, pii_key = "{key}" }}
systems.a = {a}
systems.b = {b}
[entities.person]
partitions = 2
resource = "person"
fields = {{ note = "lww", email = {{ pii = true }} }}
[[flows]]
system = "a"
entity = "person"
{reading}
[[flows]]
system = "b"
entity = "person"
{writing}
"""


def prepare(database, kind, *, two_way=False):
    """Returns both databases and the file.  A one-way target must not get personal data."""
    a, b = database(kind), database("sqlite")
    a.run(TABLE)
    b.run(TABLE)
    a.run(ROWS)
    both = 'direction = "both"\npii = true'
    reading, writing = (both, both) if two_way else ('direction = "in"', 'direction = "out"')
    return a, b, FILE.format(key="A" * 43 + "=", a=a.settings, b=b.settings, reading=reading, writing=writing)


def has_only(database, columns, values, table="person"):
    query = f"SELECT {columns} FROM {table}"
    until(lambda: list(database.rows(query)) == [values] * 6, SECONDS)


def becomes_healthy(store):
    until(lambda: status.status(store)["healthy"], SECONDS)
    assert status.status(store)["dead_letters"] == 0


@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_personal_data_stays_protected_when_its_column_takes_the_name_of_another(database, hub, kind):
    a, b, text = prepare(database, kind)
    running = hub(text)
    has_only(b, "note, email", ("first", None))
    running.stop()
    for change in ("COLUMN note TO remark", "COLUMN email TO note", "COLUMN id TO number", "TO client"):
        a.run(f"ALTER TABLE person RENAME {change}")
    a.run("UPDATE client SET remark = 'second', note = 'new@example.com'")
    running = hub(text)
    has_only(b, "note, email", ("second", None))
    b.run("ALTER TABLE person RENAME COLUMN note TO remark")
    a.run("UPDATE client SET remark = 'third'")
    has_only(b, "remark, email", ("third", None))
    becomes_healthy(running.pipeline.state)


def test_a_node_that_holds_only_a_partition_follows_in_both_directions(database, tmp_path):
    a, b, text = prepare(database, "postgres", two_way=True)
    config = crdtsync.hub.parse(text, tmp_path / "hub.toml")
    own, others = buckets_by_partition(config)
    with ExitStack() as stack:
        main = crdtsync.open(tmp_path / "main", name="main", listen="127.0.0.1:0", buckets=["*", *own])
        stack.enter_context(main)
        other = crdtsync.open(tmp_path / "other", name="other", listen="127.0.0.1:0", join=main.address, buckets=others)
        stack.enter_context(other)
        stack.enter_context(run_partitions(other, config))
        store = stack.enter_context(crdtsync.hub.run(main, config, places_partitions=False)).pipeline.state
        has_only(b, "note", ("first",))
        a.run("ALTER TABLE person RENAME COLUMN note TO remark; UPDATE person SET email = 'new@example.com'")
        b.run("UPDATE person SET note = 'second'")
        has_only(a, "remark, email", ("second", "new@example.com"))
        has_only(b, "note, email", ("second", "new@example.com"))
        becomes_healthy(store)
        assert [row["node"] for row in status.status(store)["partitions"]] == ["main", "other"]


def test_a_doubtful_rename_holds_the_table_until_a_person_answers(database, hub):
    a, b, text = prepare(database, "sqlite")
    running = hub(text)
    store = running.pipeline.state
    has_only(b, "note", ("first",))
    rebuild(SQLite(a.path), "person", "id integer PRIMARY KEY, remark varchar(40), email varchar(40)", "*")
    a.run("UPDATE person SET remark = 'second'")
    until(lambda: views.questions(store), SECONDS)
    (question,) = views.questions(store)
    running.reload(running.config)
    until(lambda: "was renamed" in str(status.status(store)["problems"]), SECONDS)
    actions.resolve(store, question["id"], by="ann", reason="It is one.", side="a", wait=SECONDS)
    has_only(b, "note, email", ("second", None))
    becomes_healthy(store)


def start_two_sqlite_sites(database, hub):
    a, b, text = prepare(database, "sqlite", two_way=True)
    for each in a, b:
        each.run("ALTER TABLE person ADD size int")
    a.run("UPDATE person SET size = 5")
    running = hub(text)
    has_only(b, "note, size", ("first", 5))
    becomes_healthy(running.pipeline.state)
    return a, b, text, running


def test_a_sqlite_database_that_has_added_a_column_again_unnoticed_asks(database, hub):
    a, b, text, running = start_two_sqlite_sites(database, hub)
    a.run("UPDATE person SET size = 6 WHERE id = 0")  # its echo is read after those of the first copy
    until(lambda: (6,) in b.rows("SELECT size FROM person"), SECONDS)
    a.run("UPDATE person SET size = 5")
    has_only(b, "size", (5,))
    running.stop()
    b.run("ALTER TABLE person DROP size")
    b.run("ALTER TABLE person ADD size int")
    b.run("UPDATE person SET note = 'second' WHERE id = 1")
    store = hub(text).pipeline.state
    until(lambda: list(views.questions(store)), SECONDS)
    (question,) = views.questions(store)
    assert "size of person has lost its values" in question["cause"]
    has_only(a, "size", (5,))
    actions.resolve(store, question["id"], side="hub", by="test", reason="known", wait=0)
    has_only(b, "size", (5,))
    until(lambda: list(a.rows("SELECT note, size FROM person WHERE id = 1")) == [("second", 5)], SECONDS)
    becomes_healthy(store)


def test_a_migration_beside_a_column_that_has_always_been_empty_asks_nothing(database, hub):
    a, b, text, running = start_two_sqlite_sites(database, hub)
    for statement in "ALTER TABLE person ADD spare int", "CREATE INDEX notes ON person (note)":
        running.stop()
        for each in a, b:
            each.run(statement)
        b.run("UPDATE person SET size = size + 1")
        running = hub(text)
        has_only(a, "size", next(iter(b.rows("SELECT size FROM person"))))
    becomes_healthy(running.pipeline.state)
