"""An idle hub leaves its databases alone, and still notices what happens there."""

import time
from types import SimpleNamespace

import pytest

from crdtsync.hub.connector import Event, Page
from crdtsync.hub.safety.verification import schedule, verifier
from crdtsync.hub.tasks import activity
from crdtsync.hub.tasks.activity import Activity, Poll
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import has

DAY = 86_400
BYTES_A_DAY = 50e6


@pytest.fixture
def system():
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    watched = Activity(clock)
    watched.has_pulse = True
    return watched


def turns(poll, system, seconds, events=()):
    """Return how often the poll is due, while the stream brings these events each second."""
    count = 0
    for _ in range(seconds):
        system.clock.now += 1
        system.note_page(Page(list(events)), has_moved=bool(events))
        count += poll.take()
    return count


def test_polls_become_rare_until_there_is_news_for_them(system):
    of_schema, of_rows = Poll([system]), Poll([system], follows_rows=True)
    assert turns(of_schema, system, 1100) == 11
    assert of_rows.take() and not of_rows.take()
    system.note_page(Page(), has_moved=True)
    assert of_rows.take() and not of_schema.take()
    system.note_migration()
    assert of_rows.take() and of_schema.take()


def test_echoes_share_their_polls_and_edits_do_not(system):
    poll = Poll([system], follows_rows=True)
    turns(poll, system, 1100)
    assert 0 < turns(poll, system, 60, [Event("note", {}, own=True)]) <= 60 / activity.ECHO_SECONDS
    assert turns(poll, system, 60, [Event("note", {})]) == 60


def test_a_system_that_nothing_watches_is_always_polled(system):
    system.has_pulse = False
    assert turns(Poll([system]), system, 100) == 100


def started(two_sites, kind):
    sites = two_sites(kind)
    number = "serial" if kind == "postgres" else "int"
    sites.far.run(f"CREATE TABLE note (id {number} PRIMARY KEY)", "INSERT INTO note VALUES (1)")
    sites.init(from_far=True)
    sites.start()
    sites.wait_for("note")
    return sites


@pytest.mark.long
@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_an_idle_hub_keeps_to_its_budget_and_wakes_up(two_sites, kind, monkeypatch):
    """Each migration is dated back by a day, so that all polls are at their slowest at once."""
    monkeypatch.setattr(Activity, "migrated_at", property(lambda _: -DAY, lambda *_: None), raising=False)
    sites, seconds = started(two_sites, kind), 6

    def is_within_budget():
        with sites.line.measure() as traffic:
            time.sleep(seconds)
        return traffic.bytes <= BYTES_A_DAY / DAY * seconds and traffic.trips <= 3

    until(is_within_budget, 60)
    sites.far.run("CREATE TABLE tag (id int PRIMARY KEY)", "ALTER TABLE note ADD text varchar(9)")
    has(sites.near, "SELECT text FROM note, tag", [])


@pytest.mark.long
def test_verification_slows_down_until_the_table_changes(two_sites, monkeypatch):
    slowed, slow_down = set(), schedule.Schedule.slow_down
    monkeypatch.setattr(verifier, "EVERY_IF_CHEAP", 0.5)
    monkeypatch.setattr(schedule, "SLOWING", 1000)
    monkeypatch.setattr(schedule.Schedule, "slow_down", lambda self, news: (slow_down(self, news), slowed.add(self)))
    sites = started(two_sites, "postgres")
    until(lambda: len(slowed) == 2 and all(each.due > time.time() + 400 for each in slowed))
    changed_at = time.time()
    sites.far.run("INSERT INTO note VALUES (2)")
    until(lambda: all(each.report.finished > changed_at and each.report.records == 2 for each in slowed))
