"""The source gets a column while the rows of a two-way table change."""

import pytest

from crdtsync.hub.connectors.sqlite import SQLite
from crdtsync.hub.recovery.gaps import Gaps
from crdtsync.hub.safety.verification.verifier import Verifier
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.tasks.lifecycle import conditions
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.hub.whole_databases.copying import TWO_WAYS, become_equal, is_in_step
from tests.hub.whole_databases.databases import has, status_of

pytestmark = pytest.mark.long


@pytest.mark.parametrize("rule", ["NULL", "NOT NULL"])
def test_a_row_from_before_the_column_gets_its_default(database, connect, monkeypatch, rule):
    source, target = database("sqlite", "main"), database("sqlite")
    source.run("CREATE TABLE item (sku text PRIMARY KEY, name text)", "INSERT INTO item VALUES ('a', 'old')")
    connect(source, target, options=TWO_WAYS)
    become_equal(source, target)
    with monkeypatch.context() as backlog:
        backlog.setattr(Delivery, "reason_to_wait", lambda _: conditions.SURVEY.about("copy"))
        target.run("INSERT INTO item VALUES ('b', 'new')")
        source.run(f"ALTER TABLE item ADD colour text {rule} DEFAULT 'red'")
        has(target, "SELECT colour FROM item WHERE sku = 'b'", [(None,)])
        clock.sleep(2)
        target.run("UPDATE item SET name = 'newer' WHERE sku = 'b'")
        clock.sleep(2)
    for each in (source, target):
        has(each, "SELECT * FROM item ORDER BY sku", [("a", "old", "red"), ("b", "newer", "red")])


@pytest.mark.parametrize("kind", ["sqlite", "postgres"])
def test_a_default_that_an_echo_shows_first_fills_the_null_of_the_copy(database, connect, monkeypatch, kind):
    source, target = database(kind), database("sqlite", "copy")
    source.run("CREATE TABLE item (sku text PRIMARY KEY, name text)", "INSERT INTO item VALUES ('a', 'old')")
    running = connect(source, target, options=TWO_WAYS)
    become_equal(source, target)
    with monkeypatch.context() as patch:
        patch.setattr(Verifier, "_is_ready", lambda _, schedule: bool(schedule.flow.table_like))
        patch.setattr(Gaps, "holds_writes", lambda *_: False)  # as until the stream has noticed the migration
        source.run(ADD_COLOUR)
        has(target, COLOURS, [("a", None)])
        settle(running)
        target.run("UPDATE item SET name = 'new'")
        has(source, "SELECT name FROM item", [("new",)])
        settle(running)
    for each in (source, target):
        has(each, COLOURS, [("a", "red")])


def test_an_edit_of_a_null_that_both_had_opens_no_conflict(database, connect):
    source, target = database("sqlite", "main"), database("sqlite")
    source.run("CREATE TABLE item (sku text PRIMARY KEY, name text)", "INSERT INTO item VALUES ('a', NULL)")
    running = connect(source, target, options=TWO_WAYS)
    become_equal(source, target)
    settle(running)
    target.run("UPDATE item SET name = 'mistake'", "UPDATE item SET name = NULL")
    settle(running)
    source.run("ALTER TABLE item ADD colour text", "UPDATE item SET name = 'new'")
    has(target, "SELECT name FROM item", [("new",)])
    assert status_of(running)["open_conflicts"] == 0


COLOURS = "SELECT sku, colour FROM item ORDER BY sku"
ADD_COLOUR = "ALTER TABLE item ADD colour varchar(9) DEFAULT 'red'"


def test_a_null_stays_if_the_copy_gets_its_column_while_the_row_is_on_its_way(database, connect, monkeypatch):
    """The hub's insert leaves the column out, and its echo does not show the default that the row has got."""
    source, target = database("mariadb"), database("sqlite")
    source.run("CREATE TABLE item (sku varchar(9) PRIMARY KEY)")
    running = connect(source, target, options=TWO_WAYS)
    assert is_in_step(running)
    write, migrations = SQLite.write, [ADD_COLOUR]

    def write_after_migration(*arguments):
        if migrations:
            target.run(migrations.pop())
        return write(*arguments)

    monkeypatch.setattr("crdtsync.hub.schema.tables.columns._add_columns", lambda *_: [])
    monkeypatch.setattr(SQLite, "write", write_after_migration)
    source.run(ADD_COLOUR, "INSERT INTO item VALUES ('a', NULL)")
    has(target, COLOURS, [("a", None)])
    assert source.run(COLOURS) == [("a", None)]


@pytest.mark.parametrize("kind", ["sqlite", "mariadb", "postgres"])
@pytest.mark.parametrize("is_source_first", [True, False])
def test_a_null_stays_if_the_other_database_has_the_migration_later(database, connect, kind, is_source_first):
    both = database("sqlite", "main"), database(kind)
    for each in both:
        each.run("CREATE TABLE item (sku varchar(9) PRIMARY KEY)", "INSERT INTO item VALUES ('a')")
    running = connect(*both, options=TWO_WAYS)
    assert is_in_step(running)
    early, late = both if is_source_first else reversed(both)
    early.run(ADD_COLOUR)
    until(lambda: running.node.map("item:a").value.get("colour") == "red")
    early.run("INSERT INTO item VALUES ('b', NULL)")
    has(late, "SELECT count(*) FROM item", [(2,)])
    late.run(ADD_COLOUR)
    for each in (late, early):
        has(each, COLOURS, [("a", "red"), ("b", None)])


def test_a_user_of_the_copy_can_replace_such_a_null_with_the_default(database, connect, monkeypatch):
    source, target = database("mariadb"), database("sqlite")
    source.run("CREATE TABLE item (sku varchar(9) PRIMARY KEY)")
    running = connect(source, target, options=TWO_WAYS)
    assert is_in_step(running)
    with monkeypatch.context() as delay:
        delay.setattr("crdtsync.hub.schema.tables.columns._add_columns", lambda look, likeness, lacking: lacking)
        source.run(ADD_COLOUR, "INSERT INTO item VALUES ('a', NULL)")
        has(target, "SELECT * FROM item", [("a",)])
    has(target, COLOURS, [("a", None)])
    assert is_in_step(running)
    target.run("UPDATE item SET colour = 'red'")
    has(source, COLOURS, [("a", "red")])


def test_an_edit_of_another_column_does_not_make_a_default_beat_a_value(database, connect, monkeypatch):
    early, late = database("sqlite", "main"), database("sqlite")
    early.run("CREATE TABLE item (sku text PRIMARY KEY, name text)", "INSERT INTO item VALUES ('a', 'old')")
    late.run("CREATE TABLE item (sku text PRIMARY KEY, name text)", "INSERT INTO item VALUES ('b', 'old')")
    connect(early, late, options=TWO_WAYS)
    has(late, "SELECT count(*) FROM item", [(2,)])
    become_equal(early, late)
    early.run("ALTER TABLE item ADD colour text DEFAULT 'red'")
    clock.sleep(10)
    early.run("UPDATE item SET colour = 'blue'")
    clock.sleep(2)
    with monkeypatch.context() as unscanned:
        unscanned.setattr(Verifier, "_is_ready", lambda *_: False)
        late.run("ALTER TABLE item ADD colour text DEFAULT 'red'")
        clock.sleep(10)  # until the triggers know the column
        late.run("UPDATE item SET name = 'new'")
        clock.sleep(2)
    for each in (early, late):
        has(each, "SELECT * FROM item ORDER BY sku", [("a", "new", "blue"), ("b", "new", "blue")])
