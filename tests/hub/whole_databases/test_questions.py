"""A migration asks at most once, and only if there is a choice.  Otherwise the status says why a table waits."""

import pytest

from crdtsync.hub.operations import actions
from crdtsync.hub.operations.reading import record_keys
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import rows, until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import status_of
from tests.hub.whole_databases.sites import TWO_WAY, has, numbered, site
from tests.hub.whole_databases.test_lossy_migrations import answer, ends_well, saved_tables, start_with, widen_key
from tests.hub.whole_databases.test_migrations import SQLITE, pairs, rebuild

__all__ = ["database", "site"]

pytestmark = pytest.mark.long
TABLES = {"item": "name text, size int", "part": "code text, rank int", "note": "body text, page int"}


def with_tables(site):
    created = (f"CREATE TABLE {name} (id int PRIMARY KEY, {columns})" for name, columns in TABLES.items())
    site.prepare(SQLITE, TWO_WAY, *created, *(f"INSERT INTO {name} VALUES (1, 'a', 5)" for name in TABLES))
    site.start()
    until(lambda: status_of(site.running)["ready"], 60)
    return site.source, site.target


def times_asked(site):
    clock.sleep(30)
    ends_well(site)
    return len(rows(site.running, state.CLOSED_CONFLICTS))


def test_renames_in_several_transactions_are_one_question(site):
    source, target = with_tables(site)
    rebuild(source, "item", "id int PRIMARY KEY, surname text, size int", "*")
    clock.sleep(2)
    rebuild(source, "part", "id int PRIMARY KEY, barcode text, rank int", "*")
    clock.sleep(2)
    rebuild(source, "note", "id int PRIMARY KEY, words text, page int", "*", "memo")
    assert answer(site, "source")["sides"][0]["value"].count("was renamed") == 4
    has(target, "SELECT surname, barcode, words FROM item, part, memo", [("a", "a", "a")])
    assert times_asked(site) == 1 and not saved_tables(target)


@pytest.mark.parametrize("side", ["source", "hub"])
def test_a_rename_and_the_losses_of_its_migration_are_one_question(site, side):
    site.follows_drops = False
    source, target = with_tables(site)
    source.run("DROP TABLE note")
    rebuild(source, "part", "id int PRIMARY KEY, code int, rank int", "id, 7, rank")
    clock.sleep(2)
    rebuild(source, "item", "id int PRIMARY KEY, surname text", "id, name")
    clock.sleep(90)
    site.start()
    reason = answer(site, side)["reason"]
    assert all(words in reason for words in ("surname", "table note", "column code of part", "column size of item"))
    has(target, "SELECT surname, code FROM item, part", [("a", 7)])
    assert times_asked(site) == 1
    saved = {name.partition("_saved_")[0]: target.run(f"SELECT * FROM {name}") for name in saved_tables(target)}
    if side == "hub":
        assert target.run("SELECT name, size, body FROM item, note") == [("a", 5, "a")]
        assert saved == {"part_code": [(1, "a")]}
    else:
        assert target.run("SELECT * FROM item") == [(1, "a")] and target.rows("SELECT * FROM note") is None
        assert saved == {"part_code": [(1, "a")], "item_size": [(1, 5)], "note": [(1, "a", 5)]}

    source.run("ALTER TABLE item DROP surname")  # the answer does not cover the next migration
    assert answer(site, "hub")["kind"] == "dropped"


def test_a_person_can_decide_about_the_losses_separately(site):
    site.follows_drops = False
    source, target = with_tables(site)
    rebuild(source, "item", "id int PRIMARY KEY, surname text", "id, name")
    assert [answer(site, side)["kind"] for side in ("one-by-one", "source", "hub")] == ["rename", "rename", "dropped"]
    assert times_asked(site) == 3 and target.run("SELECT surname, size FROM item") == [("a", 5)]


def with_forgotten_record(site, kinds):
    source, target = start_with(site, kinds, "id int PRIMARY KEY, n int", "(1, 7), (2, 2)", [])
    actions.forget(site.running.pipeline.state, "item", "2", wait=60)
    return source, target


@pairs("postgres postgres", "mariadb mariadb")
def test_a_new_copy_waits_until_the_source_has_deleted_a_forgotten_record(site, kinds):
    source, target = with_forgotten_record(site, kinds)
    widen_key(source)
    site.warns("may still have: 1. Delete them there.")
    assert target.run("SELECT * FROM item") == [(1, 7)]
    source.run("DELETE FROM item WHERE id = 2")
    has(target, "SELECT id, place FROM item ORDER BY place", [(1, 1), (1, 2)])
    ends_well(site)
    assert not rows(site.running, state.CLOSED_CONFLICTS)


def test_a_new_copy_also_waits_once_the_hub_has_only_the_digest_of_a_forgotten_key(site):
    source, target = with_forgotten_record(site, SQLITE)
    site.file.write_text(site.file.read_text() + "\n[hub.retention]\nchanges = 20\n")
    site.start()
    until(lambda: list(record_keys(site.running.pipeline.state, "item")) == ["1"], 60, every=1)
    rebuild(source, "item", "n int, id int, PRIMARY KEY (id, n)", "n, id")
    site.warns("may still have: 1. The hub can no longer find them")
    assert target.run("SELECT * FROM item") == [(1, 7)]


def test_a_backfill_ends_the_wait_if_the_forgotten_keys_are_gone(site):
    source, target = with_forgotten_record(site, SQLITE)
    reader = next(flow.name for flow in site.running.config.flows_about("item") if flow.inbound)
    rebuild(source, "item", "n int PRIMARY KEY", "n")
    site.warns(f"and then run: crdtsync hub backfill {reader}")
    site.start()
    clock.sleep(30)
    assert target.run("SELECT * FROM item") == [(1, 7)]
    source.run("DELETE FROM item WHERE n = 2")
    actions.backfill(site.running.pipeline.state, reader)
    has(target, "SELECT * FROM item", [(7,)])
    assert times_asked(site) == 0


def test_the_status_names_the_column_whose_local_ids_prevent_a_new_copy(site):
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, owner int REFERENCES customer (id)", "(1,1), (2,1)")
    rebuild(source, "customer", "id INTEGER, name varchar(20) UNIQUE, shop int, PRIMARY KEY (id, shop)", "*, 1")
    site.warns("the column 'owner' of item holds its local ids. Give customer its numbered primary key back")
    rebuild(source, "customer", f"{numbered(source)}, name varchar(20) UNIQUE, shop int, UNIQUE (id, shop)", "*")
    source.run("INSERT INTO customer VALUES (2, 'bob', 1)")
    has(target, "SELECT name, shop FROM customer ORDER BY name", [("ann", 1), ("bob", 1)])
    assert times_asked(site) == 0
