"""An application whose transactions read before they write, on a SQLite file that the hub follows."""

from contextlib import closing

import pytest

from crdtsync.hub.connectors.sqlite import housekeeping
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.hub.whole_databases.sites import TWO_WAY, has, site

__all__ = ["site"]

pytestmark = pytest.mark.long
NOTES = "CREATE TABLE note (id INTEGER PRIMARY KEY, words TEXT)"
CHANGES, MARK = "SELECT count(*) FROM crdtsync_main_changes", "SELECT max(counter) FROM crdtsync_hubs"


@pytest.fixture
def application(site):
    """Its connection, once the hub has nothing left to do."""
    source, _ = site.prepare(("sqlite", "sqlite"), TWO_WAY, "PRAGMA journal_mode = WAL", NOTES)
    site.start()
    site.becomes_healthy()
    clock.sleep(housekeeping.QUIET_SECONDS + 5)
    with closing(source.connect()) as connection:
        yield connection


def one(connection, query):
    return connection.execute(query).fetchall()[0][0]


def save(connection, meanwhile=lambda: None):
    connection.execute("BEGIN")
    one(connection, "SELECT count(*) FROM note")
    meanwhile()
    connection.execute("INSERT INTO note (words) VALUES ('hello')")
    connection.execute("COMMIT")


def test_the_hub_writes_nothing_while_the_application_works_and_tidies_up_afterwards(site, application):
    version, mark = one(application, "PRAGMA data_version"), one(application, MARK)
    for _ in range(15):
        save(application)
        clock.sleep(5)
    has(site.target, "SELECT count(*) FROM note", [(15,)])
    assert one(application, "PRAGMA data_version") == version
    until(lambda: one(application, CHANGES) == 0 and one(application, MARK) > mark)
    site.becomes_healthy()


def test_a_slow_transaction_is_no_quiet_moment(site, application):
    save(application)
    save(application, lambda: clock.sleep(housekeeping.PAUSE_SECONDS + 5))
    has(site.target, "SELECT count(*) FROM note", [(2,)])


def test_the_hub_restarts_during_a_transaction(site, application):
    save(application)
    settle(site.running)
    application.execute("BEGIN IMMEDIATE")  # the hub does not even ask for the lock
    site.start()
    site.becomes_healthy()
    application.execute("COMMIT")
    save(application, lambda: (site.start(), site.becomes_healthy()))
    has(site.target, "SELECT count(*) FROM note", [(2,)])


@pytest.mark.parametrize("limit", ["PATIENCE_SECONDS", "WAIT_SECONDS_MAX"])
def test_the_change_table_of_an_application_that_never_rests_is_pruned_too(site, application, monkeypatch, limit):
    monkeypatch.setattr(housekeeping, limit, 8)
    mark = one(application, MARK)
    with closing(site.source.connect()) as backup:
        if limit == "WAIT_SECONDS_MAX":
            backup.execute("BEGIN")
            one(backup, CHANGES)
        for _ in range(7):
            save(application)
            clock.sleep(2)
        assert one(application, CHANGES) < 4 and one(application, MARK) > mark


def test_deliveries_to_a_busy_application_are_soon_followed_by_a_mark(site, application, monkeypatch):
    monkeypatch.setattr(housekeeping, "URGENT_WAIT_SECONDS_MAX", 5)
    mark = one(application, MARK)
    with closing(site.source.connect()) as backup:
        backup.execute("BEGIN")
        one(backup, CHANGES)
        site.target.run("INSERT INTO note (words) VALUES ('from the branch')")
        for _ in range(5):
            save(application)
            clock.sleep(2)
        assert one(application, MARK) > mark
