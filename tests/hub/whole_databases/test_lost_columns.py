"""A two-way copy drops a column that its source keeps."""

import re
from contextvars import ContextVar

import pytest

from crdtsync.hub.connectors.sqlite.database import Database
from crdtsync.hub.connectors.sqlite.follower import Follower
from crdtsync.hub.operations import letters, views
from crdtsync.hub.rules.migrations.tracker import Tracker
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import status_of
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import (
    MARIADB,
    POSTGRES,
    answer,
    ends_well,
    saved_tables,
    start_with,
)
from tests.hub.whole_databases.test_migrations import SQLITE, rebuild

pytestmark = pytest.mark.long

__all__ = ["database", "site"]

ROWS = "SELECT id, name, size FROM item ORDER BY id"
COUNTER = [*TWO_WAY, "--counters", "item.size"]


@pytest.mark.parametrize(
    ("kinds", "rule", "options"),
    [
        (SQLITE, "", TWO_WAY),
        (SQLITE, "NOT NULL DEFAULT 7", TWO_WAY),
        (SQLITE, "", COUNTER),
        (SQLITE, "NOT NULL DEFAULT 7", COUNTER),
        (POSTGRES, "NOT NULL DEFAULT 7", TWO_WAY),
        (MARIADB, "NOT NULL", TWO_WAY),
    ],
)
@pytest.mark.parametrize("restarts", [False, True])
def test_the_column_returns_with_the_sources_values(site, kinds, rule, options, restarts):
    kept = "id int PRIMARY KEY, name varchar(9)"
    source, target = start_with(site, kinds, f"{kept}, size int {rule}", "(1, 'a', 1), (2, 'b', 2)", options)
    target.run("INSERT INTO item VALUES (3, 'c', 3)", "UPDATE item SET size = 4 WHERE id = 2")
    has(source, ROWS, [(1, "a", 1), (2, "b", 4), (3, "c", 3)])
    if restarts:
        site.stop()
    target.run("UPDATE item SET name = 'x' WHERE id = 1")
    rebuild(target, "item", kept, "id, name") if kinds == SQLITE else target.run("ALTER TABLE item DROP size")
    if restarts:
        site.start()
    has(target, ROWS, [(1, "x", 1), (2, "b", 4), (3, "c", 3)])
    ends_well(site)
    target.run("UPDATE item SET size = 7 WHERE id = 1")
    has(source, ROWS, [(1, "x", 7), (2, "b", 4), (3, "c", 3)])


@pytest.mark.parametrize(
    ("kinds", "rule", "options"),
    [(POSTGRES, "", TWO_WAY), (POSTGRES, "DEFAULT 7", COUNTER), (MARIADB, "NOT NULL DEFAULT 7", TWO_WAY)],
)
def test_a_column_that_is_added_again_before_the_hub_has_looked_gets_the_sources_values(site, kinds, rule, options):
    columns = f"id int PRIMARY KEY, name varchar(9), size int {rule}"
    source, target = start_with(site, kinds, columns, "(1, 'a', 1), (2, 'b', 2)", options)
    site.stop()
    target.run("UPDATE item SET name = 'x' WHERE id = 1", DROP, f"{ADD} {rule}")
    target.run("UPDATE item SET name = 'y' WHERE id = 2")
    site.start()
    for each in source, target:
        has(each, ROWS, [(1, "x", 1), (2, "y", 2)])
    ends_well(site)
    target.run("UPDATE item SET size = 7 WHERE id = 1")
    has(source, ROWS, [(1, "x", 7), (2, "y", 2)])


def test_a_column_that_is_added_again_with_another_type_gets_the_sources_values(site):
    source, target = start_with(site, POSTGRES, KEYED, "(1, 'a', 1), (2, 'b', 2)")
    site.stop()
    target.run(DROP, "ALTER TABLE item ADD size bigint", "UPDATE item SET name = 'y' WHERE id = 2")
    site.start()
    for each in source, target:
        has(each, ROWS, [(1, "a", 1), (2, "y", 2)])


OTHER_TABLE = """
[entities.customer]
[[flows]]
system = "branch"
entity = "customer"
resource = "customer"
direction = "in"
"""
MAPPED = """
[entities.item]
[[flows]]
system = "main"
entity = "item"
resource = "item"
direction = "both"
map = { title = "name", volume = "size" }
[[flows]]
system = "branch"
entity = "item"
resource = "item"
direction = "both"
table_like = "main"
map = { title = "name", volume = "size" }
"""


KEYED, KEYLESS = "id int PRIMARY KEY, name text, size int", "id int, name text, size int"
MAPPED_KEYLESS = MAPPED.replace("map = {", 'key = "*"\nmap = { number = "id",')
SELF_MIGRATING = MAPPED_KEYLESS + "follow_renames = true\n"
FIRST_ROWS = [(1, "a", 1), (2, "b", 2)]
DROP, ADD = "ALTER TABLE item DROP size", "ALTER TABLE item ADD size int"


def start(site, hub, columns, flows="", *, both_migrate=False):
    """Any `flows` replace those of `hub init`."""
    source, target = site.prepare(SQLITE, TWO_WAY, f"CREATE TABLE item ({columns})", both_migrate=both_migrate)
    source.run("INSERT INTO item VALUES (1, 'a', 1), (2, 'b', 2)")
    text = site.file.read_text()
    if flows:
        target.run("CREATE TABLE IF NOT EXISTS customer (id int PRIMARY KEY)")
        text = text.partition("\n[[flows]]")[0] + flows
    site.running = hub(text)
    has(target, ROWS, FIRST_ROWS)
    site.becomes_healthy()
    return source, target


def both_keep(site, expected):
    clock.sleep(20)
    for each in site.source, site.target:
        has(each, "SELECT * FROM item ORDER BY id", expected)
    ends_well(site)


def is_held(site):
    return "has lost a column that its source keeps" in str(status_of(site.running)["problems"])


@pytest.mark.parametrize("flows", [OTHER_TABLE + MAPPED, MAPPED], ids=["beside another table", "alone"])
def test_a_mapped_column_returns_with_the_sources_values(site, hub, flows):
    _, target = start(site, hub, KEYED, flows)
    target.run("UPDATE item SET name = 'x' WHERE id = 1", DROP, "UPDATE item SET name = 'y' WHERE id = 2")
    both_keep(site, [(1, "x", 1), (2, "y", 2)])


@pytest.mark.parametrize("flows", ["", MAPPED], ids=["plain", "mapped"])
@pytest.mark.parametrize("rule", ["", "NOT NULL DEFAULT 7"])
def test_a_column_that_is_added_back_by_hand_gets_the_sources_values(site, hub, flows, rule):
    source, target = start(site, hub, KEYED, flows, both_migrate=True)
    target.run("UPDATE item SET size = 4 WHERE id = 2", "UPDATE item SET name = 'x' WHERE id = 1", DROP)
    clock.sleep(20)
    target.run(f"{ADD} {rule}")
    both_keep(site, [(1, "x", 1), (2, "b", 4)])
    target.run("UPDATE item SET size = 7 WHERE id = 2")
    has(source, ROWS, [(1, "x", 1), (2, "b", 7)])


@pytest.mark.parametrize("remedy", ["drop the column", "drop the table"])
def test_a_copy_without_a_key_waits_and_leaves_the_source_alone(site, remedy):
    source, target = start_with(site, SQLITE, "id int, name text, size int", "(1, 'a', 1), (2, 'b', 2)")
    target.run("ALTER TABLE item DROP size", "INSERT INTO item VALUES (3, 'c')", "DELETE FROM item WHERE id = 1")
    source.run("INSERT INTO item VALUES (4, 'd', 4)")
    clock.sleep(20)
    kept = [(1, "a", 1), (2, "b", 2), (4, "d", 4)]
    assert source.run(ROWS) == kept
    until(lambda: "Drop size in main too" in str(status_of(site.running)["problems"]), 2)
    if remedy == "drop the column":
        source.run("ALTER TABLE item DROP size")
        kept, store = [row[:2] for row in kept], site.running.pipeline.state
        until(lambda: list(views.dead_letters(store)), 90)
        (letter,), (saved,) = views.dead_letters(store), saved_tables(target)
        assert saved in letter["reason"] and target.run(f"SELECT * FROM {saved} ORDER BY id") == [(2, "b"), (3, "c")]
        letters.drop(store, [letter["id"]])
    else:
        target.run("DROP TABLE item")
        answer(site, "hub")
    clock.sleep(20)
    for each in source, target:
        has(each, "SELECT * FROM item ORDER BY id", kept)
    ends_well(site)


@pytest.mark.parametrize(
    ("flows", "both_migrate"),
    [(SELF_MIGRATING, True), (MAPPED_KEYLESS, False), (OTHER_TABLE + MAPPED_KEYLESS, False)],
    ids=["not created by the hub", "alone", "beside another table"],
)
def test_a_mapped_copy_without_a_key_is_held_until_it_is_created_again(site, hub, flows, both_migrate):
    source, target = start(site, hub, KEYLESS, flows, both_migrate=both_migrate)
    for statement in DROP, ADD:
        target.run(statement)
        clock.sleep(20)
        assert source.run(ROWS) == FIRST_ROWS
        assert is_held(site)
    target.run("DROP TABLE item")
    if both_migrate:
        clock.sleep(20)
        target.run(f"CREATE TABLE item ({KEYLESS})")
    answer(site, "hub")
    both_keep(site, FIRST_ROWS)


@pytest.mark.parametrize("follows_drops", [True, False])
def test_a_copy_without_a_key_is_held_for_a_column_that_has_returned_to_the_source(site, hub, follows_drops):
    site.follows_drops, site.follows_tables = follows_drops, False
    source, target = start(site, hub, KEYLESS)
    for statement in DROP, ADD, "UPDATE item SET size = id":
        source.run(statement)
        clock.sleep(20)
    both_keep(site, FIRST_ROWS)
    target.run(DROP)
    clock.sleep(20)
    assert source.run(ROWS) == FIRST_ROWS
    assert is_held(site)


def test_a_copy_without_a_key_that_migrates_by_itself_takes_no_values_from_the_source(site, hub):
    source, target = start(site, hub, KEYLESS, both_migrate=True)
    target.run(DROP)
    clock.sleep(90)
    assert source.run(ROWS) == FIRST_ROWS
    assert is_held(site)


def test_a_column_that_the_source_drops_first_from_a_table_without_a_key_needs_no_person(site, hub):
    source, target = start(site, hub, KEYLESS, both_migrate=True)
    source.run(DROP)
    clock.sleep(20)
    source.run("DELETE FROM item WHERE id = 1")
    target.run("UPDATE item SET name = 'x' WHERE id = 2")
    for each in source, target:
        has(each, "SELECT id, name FROM item", [(2, "x")])
    target.run(DROP)
    both_keep(site, [(2, "x")])


def test_the_hold_of_a_copy_without_a_key_ends_when_the_source_drops_the_column_too(site, hub):
    source, target = start(site, hub, KEYLESS, both_migrate=True)
    target.run(DROP)
    clock.sleep(20)
    source.run("UPDATE item SET name = 'x' WHERE id = 2", "DELETE FROM item WHERE id = 1")
    target.run("INSERT INTO item VALUES (3, 'c')")
    clock.sleep(20)
    source.run(DROP)
    both_keep(site, [(2, "x"), (3, "c")])


def as_peers(site):
    """Make neither database the other's model."""
    site.file.write_text(re.sub(r"(?m)^(table_like|schema|follow_\w+) = .*\n", "", site.file.read_text()))


def start_peers(site, kinds, rule=""):
    both = site.prepare(kinds, TWO_WAY, f"CREATE TABLE item ({KEYED} {rule})", both_migrate=True)
    site.source.run("INSERT INTO item VALUES (1, 'a', 1), (2, 'b', 2)")
    as_peers(site)
    site.start()
    has(site.target, ROWS, FIRST_ROWS)
    site.becomes_healthy()
    return both


def decide_about_size(site, side, emptied):
    """The other database keeps its values until the answer."""
    until(lambda: "emptied" in str(status_of(site.running)), 30)
    (other,) = {site.source, site.target} - {emptied}
    assert other.run("SELECT size FROM item ORDER BY id") == [(1,), (2,)]
    assert "size of item has lost its values" in answer(site, side)["cause"]


@pytest.mark.parametrize(
    ("rule", "options"),
    [("", TWO_WAY), ("NOT NULL DEFAULT 7", TWO_WAY), ("DEFAULT 7", COUNTER)],
)
@pytest.mark.parametrize("way", ["stopped", "running", "rebuilt"])
def test_a_sqlite_copy_that_has_added_a_column_again_unnoticed_asks(site, rule, options, way):
    columns = f"{KEYED} {rule}"
    _, target = start_with(site, SQLITE, columns, "(1, 'a', 1), (2, 'b', 2)", options)
    clock.sleep(5)
    if way != "running":
        site.stop()
    if way == "rebuilt":
        rebuild(target, "item", columns, f"id, name, {7 if rule else 'NULL'}")
    else:
        target.run(DROP, f"{ADD} {rule}")
    target.run("UPDATE item SET name = 'y' WHERE id = 2")
    if way != "running":
        site.start()
    decide_about_size(site, "hub", target)
    both_keep(site, [(1, "a", 1), (2, "y", 2)])
    target.run("UPDATE item SET size = 7 WHERE id = 1")
    both_keep(site, [(1, "a", 7), (2, "y", 2)])


def test_such_a_column_is_noticed_under_local_ids_and_keeps_its_new_values(site):
    source, target = site.prepare(SQLITE, TWO_WAY, "ALTER TABLE customer ADD city text")
    site.start()
    site.cross_ids()
    source.run("UPDATE customer SET city = 'York' WHERE name = 'eve'")
    has(target, "SELECT city FROM customer WHERE name = 'eve'", [("York",)])
    clock.sleep(5)
    site.stop()
    target.run("ALTER TABLE customer DROP city", "ALTER TABLE customer ADD city text")
    target.run("UPDATE customer SET city = 'Hull' WHERE name = 'bob'")
    site.start()
    answer(site, "hub")
    for each in source, target:
        has(each, "SELECT name, city FROM customer ORDER BY name", [("ann", None), ("bob", "Hull"), ("eve", "York")])
    ends_well(site)


def test_an_update_that_empties_a_column_beside_a_migration_asks_nothing(site):
    _, target = start_with(site, SQLITE, KEYED, "(1, 'a', 1), (2, 'b', 2)")
    site.stop()
    target.run("UPDATE item SET size = NULL", "CREATE TABLE own (n int)", "CREATE INDEX names ON item (name)")
    site.start()
    both_keep(site, [(1, "a", None), (2, "b", None)])


def calls_in_comparisons(monkeypatch, name):
    """Return a list of the calls that a method of `Database` gets while the hub compares tables with their models."""
    calls, is_comparing = [], ContextVar("is_comparing", default=False)
    compare, method = Tracker._compare, getattr(Database, name)

    def comparing(*arguments):
        is_comparing.set(True)
        compare(*arguments)
        is_comparing.set(False)

    def noting(*arguments):
        if is_comparing.get():
            calls.append(arguments)
        return method(*arguments)

    monkeypatch.setattr(Tracker, "_compare", comparing)
    monkeypatch.setattr(Database, name, noting)
    return calls


@pytest.mark.parametrize(("cleared", "method"), [(1, "reading"), (200, "_connect")])
def test_the_log_does_not_wait_for_a_look_at_each_new_row_after_a_migration(site, monkeypatch, cleared, method):
    """While the change table has all rows of a table, any of its columns could have been added again."""
    monkeypatch.setattr(Follower, "_prune", lambda *_: None)
    source, target = start_peers(site, SQLITE)
    target.run("INSERT INTO item VALUES " + ", ".join(f"({number}, 'n', {number})" for number in range(3, 201)))
    has(source, "SELECT count(*) FROM item", [(200,)])
    site.stop()
    target.run(f"UPDATE item SET size = NULL WHERE id <= {cleared}", "CREATE TABLE own (n int)")
    calls = calls_in_comparisons(monkeypatch, method)
    site.start()
    has(source, "SELECT count(size) FROM item", [(200 - cleared,)])
    assert 0 < len(calls) < 50
    ends_well(site)


@pytest.mark.parametrize(("kinds", "pause"), [(SQLITE, 0), (SQLITE, 10), (POSTGRES, 0), (MARIADB, 0)])
@pytest.mark.parametrize(("side", "sizes"), [("hub", (1, 2)), ("source", (7, 7))])
def test_a_database_without_a_model_asks_about_a_column_that_it_has_added_again(site, kinds, pause, side, sizes):
    source, target = start_peers(site, kinds, "DEFAULT 7")
    if not pause:
        site.stop()
    source.run(DROP)
    clock.sleep(pause)
    source.run(f"{ADD} DEFAULT 7")
    if not pause:
        site.start()
    decide_about_size(site, side, source)
    for each in source, target:
        has(each, ROWS, [(1, "a", sizes[0]), (2, "b", sizes[1])])
    ends_well(site)


def test_a_column_that_all_databases_have_dropped_returns_without_a_question(site):
    both = start_peers(site, SQLITE)
    for statement in DROP, ADD:
        for each in both:
            each.run(statement)
            clock.sleep(10)
            if (statement, each) == (ADD, site.source):
                each.run("UPDATE item SET size = 5 WHERE id = 1")
    both_keep(site, [(1, "a", 5), (2, "b", None)])
