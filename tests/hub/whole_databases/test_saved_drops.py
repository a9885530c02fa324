"""With the file of `hub init`, a copy follows what its source drops without a question, and saves the data."""

from decimal import Decimal

import pytest

from crdtsync.hub.operations import NotFound, actions, old_data
from crdtsync.hub.schema.new_tables.review import Review
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import rows, until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import ERRORS, status_of
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import answer, ends_well, questions, saved_tables, start_with
from tests.hub.whole_databases.test_migrations import SQLITE, long, pairs, rebuild

__all__ = ["database", "site"]


def with_things_to_drop(site, kinds):
    source, target = site.prepare(
        kinds,
        TWO_WAY,
        "CREATE TABLE item (id int PRIMARY KEY, mail varchar(9), unused int)",
        "CREATE TABLE note (id int PRIMARY KEY, body varchar(9))",
        "CREATE TABLE vacant (id int PRIMARY KEY)",
        "INSERT INTO item (id, mail) VALUES (1, 'a@'), (2, 'b@')",
        "INSERT INTO note VALUES (1, 'one'), (2, 'two')",
    )
    site.start()
    until(lambda: status_of(site.running)["ready"], 60)
    return source, target


def drop_them(source):
    source.run("ALTER TABLE item DROP mail", "ALTER TABLE item DROP unused", "DROP TABLE note", "DROP TABLE vacant")


def await_drops(target):
    has(target, "SELECT * FROM item ORDER BY id", [(1,), (2,)])
    for table in ("note", "vacant"):
        has(target, f"SELECT * FROM {table}", None)


def never_asked(site):
    ends_well(site)
    return not rows(site.running, state.CLOSED_CONFLICTS)


@pairs("postgres postgres", "mariadb mariadb")
def test_what_is_dropped_is_saved_listed_erasable_and_discarded(site, kinds):
    source, target = with_things_to_drop(site, kinds)
    source.run("CREATE VIEW mails AS SELECT mail, body FROM item, note")
    has(target, "SELECT count(*) FROM mails", [(4,)])
    source.run("DROP VIEW mails")
    drop_them(source)
    await_drops(target)
    assert never_asked(site) and not saved_tables(source)
    mails, notes = sorted(saved_tables(target))
    until(lambda: sorted(row["table"] for row in status_of(site.running)["old_data"]) == [mails, notes])
    assert mails in " ".join(status_of(site.running)["notes"])

    store = site.running.pipeline.state
    for entity in ("item", "note"):
        actions.forget(store, entity, "1", wait=60)
    assert target.run(f"SELECT * FROM {mails}") == [(2, "b@")] and target.run(f"SELECT * FROM {notes}") == [(2, "two")]

    with pytest.raises(NotFound, match="'item'"):
        old_data.chosen(store, ["item"])
    assert [row["status"] for row in old_data.discard(store, old_data.chosen(store, [mails]))] == ["discarded"]
    assert saved_tables(target) == [notes] == [row["table"] for row in status_of(site.running)["old_data"]]


@long
def test_without_the_option_one_migration_is_one_question(site):
    site.follows_drops = False
    source, target = with_things_to_drop(site, SQLITE)
    drop_them(source)
    reason = answer(site, "source")["reason"]
    assert all(name in reason for name in ("mail", "unused", "note", "vacant"))
    await_drops(target)
    ends_well(site)
    assert len(rows(site.running, state.CLOSED_CONFLICTS)) == 1


@long
def test_the_option_ends_a_question_that_is_open(site):
    site.follows_drops = False
    source, target = with_things_to_drop(site, SQLITE)
    drop_them(source)
    until(lambda: questions(site), 60)
    site.edit("follow_renames = true", "follow_renames = true\nfollow_drops = true")
    site.start()
    await_drops(target)
    ends_well(site)
    assert len(saved_tables(target)) == 2


@long
def test_a_column_stays_while_a_load_that_lacks_it_waits_for_a_person(site):
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, a int", "(1, 1), (2, 2)")
    source.run("BEGIN", "DROP TABLE item", "CREATE TABLE item (id int PRIMARY KEY)", "COMMIT")
    clock.sleep(30)
    assert target.run("SELECT a FROM item") == [(1,), (2,)]


@long
def test_values_that_a_new_type_loses_are_saved(site):
    columns = "id int PRIMARY KEY, price numeric(9, 3)"
    source, target = start_with(site, ("postgres", "postgres"), columns, "(1, 1.234), (2, 2)")
    source.run("ALTER TABLE item ALTER price TYPE numeric(9, 1)")
    has(target, "SELECT price::text FROM item ORDER BY id", [("1.2",), ("2.0",)])
    (saved,) = saved_tables(target)
    assert target.run(f"SELECT price FROM {saved} WHERE id = 1") == [(Decimal("1.234"),)] and never_asked(site)

    target.run(f"CREATE VIEW own AS TABLE {saved}")
    store = site.running.pipeline.state
    (outcome,) = old_data.discard(store, old_data.chosen(store))
    assert outcome["status"] == "failed" and "depend" in outcome["detail"]


@long
@pytest.mark.parametrize(
    ("columns", "values"),
    [
        ("id int PRIMARY KEY, a text UNIQUE, b int UNIQUE", "*"),
        ("id int PRIMARY KEY, a text, b int UNIQUE, CONSTRAINT one UNIQUE (a DESC)", "*"),
        ("id int PRIMARY KEY, a text UNIQUE, b int, c int NOT NULL UNIQUE", "*, id"),
    ],
)
def test_a_file_gets_a_new_unique_constraint(site, columns, values):
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, a text, b int UNIQUE", "(1, 'x', 8), (2, 'y', 7)")
    rebuild(source, "item", columns, values)
    keys = "SELECT l.name, origin, i.name FROM pragma_index_list('item') l, pragma_index_info(l.name) i ORDER BY 1"
    has(target, keys, source.run(keys))
    assert never_asked(site) and target.run("PRAGMA integrity_check") == [("ok",)]
    with pytest.raises(ERRORS, match="UNIQUE"):
        target.run("UPDATE item SET a = 'x'")


@long
@pytest.mark.parametrize(("side", "saved"), [("source", ["memo"]), ("one-by-one", ["memo", "size"])])
def test_the_doubtful_renames_of_a_migration_are_one_question(site, side, saved):
    columns, values = "id int PRIMARY KEY, memo text, name text, size int", "(1, 'm', 'a', 5), (2, 'n', 'b', 6)"
    source, target = start_with(site, SQLITE, columns, values)
    rebuild(source, "item", "id int PRIMARY KEY, surname text, rank int", "id, name, size")
    assert answer(site, side)["sides"][0]["value"] == "name was renamed to surname. size was renamed to rank."
    if side == "one-by-one":
        until(lambda: len(questions(site)) == 3)
        for words, choice in (("column size", "hub"), ("column name", "main")):
            (id,) = (each["id"] for each in questions(site) if words in each["reason"])
            actions.resolve(site.running.pipeline.state, id, by="test", reason="known", side=choice, wait=0)
    has(target, "SELECT * FROM item", [(1, "a", 5), (2, "b", 6)])
    ends_well(site)
    assert sorted(name.split("_")[1] for name in saved_tables(target)) == saved


@long
@pytest.mark.parametrize("has_entity", [False, True])
def test_a_new_table_gets_its_foreign_key_to_one_that_has_a_question(site, monkeypatch, has_entity):
    if has_entity:  # as if the hub had taken the table on just before the question
        monkeypatch.setattr(Review, "_children_of_old_tables", lambda *_: {})
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, name text", "(1, 'a'), (2, 'b')")
    rebuild(source, "item", "id int PRIMARY KEY, surname text", "*")
    source.run("CREATE TABLE part (id int PRIMARY KEY, item int REFERENCES item)", "INSERT INTO part VALUES (1, 2)")
    if has_entity:
        until(lambda: "part" in site.entities)
    else:
        site.warns("It follows once the copies of item have followed their migration.")
    source.run("INSERT INTO customer (name) VALUES ('bob')")
    has(target, "SELECT count(*) FROM customer", [(2,)])
    clock.sleep(10)
    answer(site, "source")
    has(target, "SELECT item, \"table\" FROM part, pragma_foreign_key_list('part')", [(2, "item")])
    ends_well(site)
