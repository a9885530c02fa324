"""What a switch to a new copy does under its lock depends on the last edits, and not on the size of the table."""

import pytest

from crdtsync.hub.connectors.sql.replay import Replay
from crdtsync.hub.schema.tables.recopying import switching
from crdtsync.hub.schema.tables.recopying.own_edits import OwnEdits
from crdtsync.hub.store import state
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import MARIADB, POSTGRES, saved_tables, start_with, widen_key
from tests.hub.whole_databases.test_migrations import SQLITE, is_refused, pairs
from tests.hub.whole_databases.test_new_copies import (
    TWO_WORDS,
    WORDS,
    add_id,
    before_the_switch,
    ends_with,
    once_before,
    refuse,
)

__all__ = ["database", "site"]

pytestmark = pytest.mark.long

ROWS = 3000
ROWS_READ = {
    POSTGRES: "SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) FROM pg_stat_xact_user_tables",
    MARIADB: "SELECT sum(variable_value) FROM information_schema.session_status "
    "WHERE variable_name LIKE 'handler_read%'",
}
LEFTOVERS = {
    SQLITE: "SELECT name FROM sqlite_master",
    POSTGRES: "SELECT relname FROM pg_class UNION SELECT proname FROM pg_proc",
    MARIADB: "SELECT concat(table_name, index_name) FROM information_schema.statistics WHERE table_schema = database()",
}


def at_the_last_moment(monkeypatch, site, kinds, *statements):
    """The copy's application runs the statements just before the lock."""
    catch_up = Replay.catch_up

    def patched(replay):
        monkeypatch.setattr(Replay, "catch_up", catch_up)
        catch_up(replay)
        site.target.run(*statements)

    if kinds == SQLITE:
        once_before(monkeypatch, switching, "Exchange", lambda: site.target.run(*statements))
    else:
        monkeypatch.setattr(Replay, "catch_up", patched)


def measure_work_under_the_lock(monkeypatch, kinds):
    """Return a list that gets the number of rows read, or in SQLite that of its virtual machine's steps."""
    work, under_lock = [], OwnEdits.under_lock

    def patched(edits):
        monkeypatch.setattr(OwnEdits, "under_lock", under_lock)
        if kinds == SQLITE:
            connection = edits._switch._database.joined.connection
            connection.set_progress_handler(lambda: work.append(1), 1)
            under_lock(edits)
            connection.set_progress_handler(None, 0)
            return
        with (db := edits._switch._db).held():
            before = int(db.query(ROWS_READ[kinds])[0][0])
            under_lock(edits)
            work.append(int(db.query(ROWS_READ[kinds])[0][0]) - before)

    monkeypatch.setattr(OwnEdits, "under_lock", patched)
    return work


@pairs("postgres postgres", "mariadb mariadb")
def test_no_table_is_read_under_the_lock(site, kinds, monkeypatch):
    source, target = start_with(site, kinds, WORDS, TWO_WORDS)
    source.run("INSERT INTO item VALUES " + ", ".join(f"(2, 'cup {number}')" for number in range(ROWS)))
    has(target, "SELECT count(*) FROM item", [(ROWS + 2,)])
    edits = "UPDATE item SET mark = 3 WHERE word IN ('cup 7', 'teapot')", "INSERT INTO item VALUES (1, 'kettle')"
    at_the_last_moment(monkeypatch, site, kinds, *edits)
    work = measure_work_under_the_lock(monkeypatch, kinds)
    add_id(source)
    query = "SELECT mark, count(id) FROM item GROUP BY 1 ORDER BY 1"
    ends_with(site, query, [(1, 2), (2, ROWS - 1), (3, 2)])
    assert 0 < sum(work) < ROWS and not saved_tables(target)
    assert not [
        name for (name,) in target.run(LEFTOVERS[kinds]) if "crdtsync_journal" in name or "crdtsync_lookup" in name
    ]


def test_the_index_and_the_check_of_a_person_are_built_before_the_lock(site, monkeypatch):
    source, target = start_with(site, POSTGRES, WORDS, TWO_WORDS)
    target.run('CREATE UNIQUE INDEX "Own" ON item (mark)', "ALTER TABLE item ADD UNIQUE (word), ADD CHECK (mark < 9)")
    at_the_last_moment(monkeypatch, site, POSTGRES, "INSERT INTO item VALUES (2, 'cup')")
    monkeypatch.setattr(switching, "_carry_over", lambda *_: None)  # which runs under the lock
    add_id(source)
    ends_with(site, "SELECT count(id) FROM item", [(3,)])
    for row in ("2, 'jug'", "3, 'cup'", "9, 'jug'"):
        assert is_refused(target, f"INSERT INTO item VALUES ({row})"), row


@pairs("postgres postgres", "mariadb mariadb")
def test_a_sale_counts_once_although_the_first_attempt_to_switch_fails(site, kinds, monkeypatch):
    options = [*TWO_WAY, "--counters", "item.n"]
    source, target = start_with(site, kinds, "id int PRIMARY KEY, n int", "(1, 7), (2, 10)", options)
    at_the_last_moment(monkeypatch, site, kinds, sale := "UPDATE item SET n = n - 1 WHERE id = 2")
    once_before(monkeypatch, OwnEdits, "under_lock", refuse)
    with before_the_switch(site, monkeypatch) as await_rows:
        widen_key(source)
        await_rows()
        target.run(sale)
    ends_with(site, "SELECT n FROM item WHERE id = 2 AND place = 1", [(8,)])
    assert not saved_tables(target)


@pytest.mark.parametrize("recursive", ["ON", "OFF"])
def test_a_row_that_sqlite_replaces_is_updated(site, monkeypatch, recursive):
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, n int", "(1, 7), (2, 2)")
    edits = "REPLACE INTO item VALUES (2, 3)", "INSERT OR IGNORE INTO item VALUES (1, 0)"
    at_the_last_moment(monkeypatch, site, SQLITE, f"PRAGMA recursive_triggers = {recursive}", *edits)
    widen_key(source)
    ends_with(site, "SELECT id, n FROM item WHERE place = 1 ORDER BY 1", [(1, 7), (2, 3)])
    assert not saved_tables(target)


def test_a_change_that_fires_no_trigger_is_reported(site, monkeypatch):
    source, target = start_with(site, POSTGRES, WORDS, TWO_WORDS)
    at_the_last_moment(monkeypatch, site, POSTGRES, "TRUNCATE item")
    add_id(source)
    until(lambda: list(site.running.pipeline.state.rows.items(state.DEAD_LETTERS)), 60)
    assert saved_tables(target) and source.run("SELECT count(*) FROM item") == [(2,)]


def test_any_number_of_edits_is_repeated(site, monkeypatch):
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, n int", "(1, 7), (2, 2)")
    source.run("INSERT INTO item VALUES " + ", ".join(f"({id}, 0)" for id in range(3, 10_103)))
    has(target, "SELECT count(*) FROM item", [(10_102,)])
    with before_the_switch(site, monkeypatch) as await_rows:
        widen_key(source)
        await_rows()
        target.run("UPDATE item SET n = id WHERE id > 2")
    has(target, "SELECT count(place) FROM item WHERE n = id AND id > 2", [(10_100,)])
    assert not saved_tables(target)
