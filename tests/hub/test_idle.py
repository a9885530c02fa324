"""An idle hub does not read its databases again, and still notices every change."""

import threading
from contextlib import closing

import pytest

from crdtsync.hub.connectors.postgres import Postgres
from crdtsync.hub.connectors.sqlite import SQLite, file_watch
from crdtsync.hub.connectors.sqlite.catalogue import SQLiteCatalogue
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.safety.verification.passes import COMMIT_SLACK
from crdtsync.support.clock import SYSTEM_CLOCK
from crdtsync.support.portable.folder_events import FolderEvents
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.kinds.conftest import connect, database
from tests.hub.whole_databases.databases import has

__all__ = ["connect", "database"]

NAMES = "SELECT name FROM customer"


def counted(monkeypatch, kind, method):
    """Return a list that gets an item for each call."""
    calls, original = [], getattr(kind, method)
    monkeypatch.setattr(kind, method, lambda *arguments: calls.append(method) or original(*arguments))
    return calls


def copied(database, connect, kind, options=()):
    source, target = database(kind), database(kind)
    source.run("CREATE TABLE customer (id integer PRIMARY KEY, name text)", "INSERT INTO customer VALUES (1, 'ann')")
    running = connect(source, target, options=options)
    has(target, NAMES, [("ann",)])
    return running, source, target


@pytest.mark.parametrize(
    ("kind", "connector"), [("sqlite", SQLite), pytest.param("postgres", Postgres, marks=pytest.mark.long)]
)
def test_verification_reads_only_after_a_commit(database, connect, monkeypatch, kind, connector):
    def pass_reads_nothing():
        reads.clear()
        return all(row["state"] == "verified" for row in verify(running.pipeline.state)) and not reads

    monkeypatch.setattr(file_watch, "SETTLED_SECONDS", 0.02)
    running, _, target = copied(database, connect, kind)
    reads = counted(monkeypatch, connector, "read_range")
    clock.sleep(2 * COMMIT_SLACK)  # or a difference could be a delivery that is under way
    until(pass_reads_nothing, 60)
    target.run("UPDATE customer SET name = 'eve'")
    assert sum(row["repaired"] for row in verify(running.pipeline.state)) == 1
    has(target, NAMES, [("ann",)])


def test_tables_are_read_only_after_a_commit(database, connect, monkeypatch):
    def looks_read_nothing():
        reads.clear()
        clock.sleep(2)
        return not reads

    monkeypatch.setattr(file_watch, "SETTLED_SECONDS", 0.02)
    monkeypatch.setattr("crdtsync.hub.schema.tables.keeper.QUIET_FACTOR", 1500)  # the fixture shortens all rests
    _, source, target = copied(database, connect, "sqlite", ["--two-way"])
    reads = counted(monkeypatch, SQLiteCatalogue, "table")
    until(looks_read_nothing, 60)
    source.run("ALTER TABLE customer ADD city text")
    has(target, "SELECT city FROM customer", [(None,)])
    target.run("UPDATE customer SET city = 'Rome'")
    has(source, "SELECT city FROM customer", [("Rome",)])


@pytest.mark.parametrize("has_events", [True, False])
def test_a_quiet_file_is_polled_only_if_its_writes_cause_no_events(tmp_path, monkeypatch, has_events):
    def stays_unchanged(seconds):
        return watch.stays_unchanged(seconds, 0.001, SYSTEM_CLOCK)

    monkeypatch.setattr(file_watch, "SETTLED_SECONDS", 0)
    if not has_events:
        monkeypatch.setattr(FolderEvents, "wait", lambda _, seconds: SYSTEM_CLOCK.sleep(max(seconds, 0)))
    (path := tmp_path / "shop.db").write_text("first")
    with closing(file_watch.FileWatch(path)) as watch:
        watch.may_have_changed(SYSTEM_CLOCK.monotonic())
        until(lambda: stays_unchanged(0.01))
        (tmp_path / "other.log").write_text("line")
        assert stays_unchanged(0.01)
        writer = threading.Timer(0.01 if has_events else 0, path.write_text, ["second"])
        writer.start()
        writer.join(0 if has_events else None)
        assert not stays_unchanged(3600 if has_events else 0.01)
        writer.join()
        watch.may_have_changed(SYSTEM_CLOCK.monotonic())
        assert stays_unchanged(0.01) == has_events
