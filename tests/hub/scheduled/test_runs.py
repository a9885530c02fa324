"""Flows with a `schedule`, in a hub on the virtual clock.  Hours pass while it is stopped."""

import sqlite3
from contextlib import closing
from datetime import datetime

import pytest

from crdtsync.cli.commands.hub.status_report import full_lines
from crdtsync.hub.connector import Connector, Event, Page, Result
from crdtsync.hub.operations import actions
from crdtsync.hub.operations.status import status
from crdtsync.hub.store import state
from tests.hub import fakes
from tests.hub.clock import clock
from tests.hub.helpers import flow, system, until
from tests.hub.idleness import settle

pytestmark = pytest.mark.long

NIGHTLY = 'schedule = "0 2 * * *"\ntime_zone = "Europe/Berlin"\n'
ITEM = '[entities.item.fields]\nn = "lww"\n'
EXPORT = ITEM + system("erp") + system("lake") + flow("erp", "in") + flow("lake", "out", NIGHTLY + "batch_size = 2")
API = '[systems.api]\ntype = "tests.hub.scheduled.test_runs:Api"\npoll_interval = "0.2s"\n'
IMPORT = ITEM + API + system("cache") + flow("cache", "out")
DAY = 86_400


class Api(fakes.Log):
    """It is polled, one change to a page."""

    marks_own_writes = False
    stream = Connector.stream

    def poll(self, position):
        self.memory.calls.append(("poll", position))
        position = len(self.memory.log) if position is None else position
        yield Page([], position)
        for event in self.memory.log[position:]:
            yield Page([Event("", event.data, event.deleted, version=event.version)], position := position + 1)


class Site:
    """One hub, and what its status says about its scheduled flow."""

    def __init__(self, start, text, direction):
        self._start, self._direction, self.hub = start, direction, start(text)
        self.store = self.hub.pipeline.state
        self.await_run()

    def status(self):
        return status(self.store)

    def row(self):
        return next(row for row in self.status()["flows"] if row["schedule"] and row["direction"] == self._direction)

    def next_run(self):
        return datetime.fromisoformat(self.row()["schedule"]["next_run"]).timestamp()

    def restart_at(self, moment):
        self.hub.stop()
        clock.virtual.now += moment - clock.time()
        self.hub = self._start(self.hub.config)

    def await_state(self, wanted):
        assert clock.virtual.run_until(lambda: self.row()["schedule"]["state"] == wanted, 30, 0.25), self.row()

    def await_run(self):
        self.await_state("done")

    def run_next(self):
        self.restart_at(self.next_run() + 0.1)
        self.await_run()


@pytest.fixture
def site(hub, systems):
    """The hub starts at noon, far from a run."""

    def start(text, direction="out"):
        hub(ITEM + system("erp")).stop()
        clock.virtual.now += (DAY / 2 - clock.time()) % DAY
        return Site(hub, text, direction)

    return start


def polls(systems):
    return sum(call == "poll" for call, _ in systems["api"].calls)


def test_changes_wait_for_the_run_without_an_alarm_and_delay_no_other_flow(site, systems):
    systems["erp"].put("a", n=1)
    site = site(EXPORT + system("cache") + flow("cache", "out"))
    assert systems["lake"].get("a", "n") == 1  # the first copy comes at once
    systems["erp"].put("a", n=2)
    until(lambda: systems["cache"].get("a", "n") == 2)
    due = site.next_run()
    assert due % DAY in (0, 3600)

    site.restart_at(due - 3)
    clock.sleep(2)
    assert systems["lake"].get("a", "n") == 1
    assert (site.status()["state"], site.row()["lag"], site.row()["freshness"]) == ("healthy", 1, 0)

    until(lambda: systems["lake"].get("a", "n") == 2, 1.5)
    site.await_run()
    assert 0 <= datetime.fromisoformat(site.row()["schedule"]["last_run"]).timestamp() - due < 1
    assert abs(site.next_run() - due - DAY) <= 3600
    line = next(line for line in full_lines(site.status()) if "0 2 * * *" in line)
    assert "done in" in line
    assert " 02:00 CE" in line


def test_missed_runs_are_made_up_once(site, systems):
    site = site(EXPORT)
    systems["erp"].put("a", n=1)
    until(lambda: site.row()["lag"])
    site.restart_at(clock.time() + 3 * DAY)
    assert site.row()["schedule"]["state"] == "due"
    site.await_run()
    assert systems["lake"].get("a", "n") == 1
    systems["erp"].put("a", n=2)
    clock.sleep(2)
    assert systems["lake"].get("a", "n") == 1
    assert 0 < site.next_run() - clock.time() < DAY


def test_a_run_that_is_killed_goes_on(site, systems):
    site = site(EXPORT)
    for number in range(20):
        systems["erp"].put(f"k{number}", n=number)
    until(lambda: site.row()["lag"] == 20)
    site.restart_at(site.next_run())
    assert clock.virtual.run_until(lambda: len(systems["lake"].writes) >= 6, 5)
    for task in clock.virtual.tasks:
        clock.virtual.remove(task)
    began = site.row()["schedule"]["last_run"]
    assert len(systems["lake"].records) < 20

    site.restart_at(clock.time() + 60)
    site.await_run()
    assert len(systems["lake"].records) == 20
    assert len(systems["lake"].writes) <= 22  # at most one batch is repeated
    assert site.row()["schedule"]["last_run"] == began


@pytest.mark.parametrize(
    ("text", "direction", "source", "target", "failing"),
    [(EXPORT, "out", "erp", "lake", "lake"), (IMPORT + flow("api", "in", NIGHTLY), "in", "api", "cache", "api")],
    ids=["out", "in"],
)
def test_a_failed_run_is_shown_and_tried_until_it_is_complete(site, systems, text, direction, source, target, failing):
    site = site(text, direction)
    systems[source].put("a", n=1)
    settle(site.hub)
    systems[failing].down = True
    site.restart_at(site.next_run())
    site.await_state("failed")
    clock.sleep(1.5)
    assert not site.status()["healthy"]
    assert site.row()["schedule"]["error"] == f"{failing} is down"

    actions.pause(site.store, failing)
    assert any("has failed, and is not complete yet" in text for text in site.status()["warnings"])
    systems[failing].down = False
    actions.resume(site.store, failing)
    site.await_run()
    until(lambda: systems[target].get("a", "n") == 1)
    assert clock.virtual.run_until(lambda: site.status()["state"] == "healthy", 10, 0.5), site.status()


def test_a_paused_flow_is_late_and_makes_its_run_up(site, systems):
    site = site(EXPORT)
    systems["erp"].put("a", n=1)
    actions.pause(site.store, "lake")
    site.restart_at(site.next_run() + 600)
    clock.sleep(1)
    assert "has not begun" in site.row()["degraded"][0]
    actions.resume(site.store, "lake")
    until(lambda: systems["lake"].get("a"), 2)


def test_verification_repairs_drift_and_leaves_waiting_changes_alone(site, systems):
    systems["erp"].put("waiting", n=1)
    systems["erp"].put("damaged", n=1)
    systems["erp"].put("deleted", n=1)
    site = site(EXPORT)
    clock.sleep(1.5)
    site.run_next()
    assert clock.virtual.run_until(lambda: site.row()["verification"]["last"], 30, 0.5)
    systems["erp"].put("waiting", n=2)
    systems["erp"].put("new", n=2)
    systems["erp"].delete("deleted")
    systems["lake"].put("damaged", n=9)
    until(lambda: site.row()["lag"] == 3)
    scans = len(systems["lake"].calls)

    site.restart_at(clock.time() + 3 * 3600)
    clock.sleep(2)
    assert len(systems["lake"].calls) == scans  # `verify_every` has passed, but no run has
    site.store.rows.put(state.VERIFY_REQUESTS + "lake.item", "asked")
    until(lambda: systems["lake"].get("damaged", "n") == 1)
    clock.sleep(2)
    assert {key: row["n"] for (_, key), row in systems["lake"].records.items()} == {
        "waiting": 1, "damaged": 1, "deleted": 1,
    }  # fmt: skip
    assert [site.row()["verification"][name] for name in ("state", "repaired")] == ["verified", 1]


def test_an_erasure_does_not_wait_and_brings_nothing_else(site, systems):
    systems["erp"].put("a", n=1)
    site = site(EXPORT)
    systems["erp"].put("b", n=1)
    places = actions.forget(site.store, "item", "a", wait=5)
    assert [place["status"] for place in places if place["place"] == "lake"] == ["erased"]
    clock.sleep(1)
    assert not systems["lake"].records


def test_a_polled_system_is_asked_only_in_its_runs(site, systems):
    systems["api"].put("a", n=1)
    site = site(IMPORT + flow("api", "in", NIGHTLY + 'verify_every = "1s"'), "in")
    until(lambda: systems["cache"].get("a"))
    clock.sleep(2)
    for number in range(12):
        systems["api"].put(f"k{number}", n=number)
    del systems["api"].records["", "a"]  # which only verification finds
    before = list(systems["api"].calls)

    site.restart_at(site.next_run() - 3)
    clock.sleep(2)
    assert systems["api"].calls == before
    assert (site.status()["state"], site.row()["freshness"]) == ("healthy", 0)

    until(lambda: systems["cache"].get("k11"))
    assert clock.virtual.run_until(lambda: not systems["cache"].get("a"), 60, 0.5), str(
        (site.status(), systems["api"].calls)
    )
    clock.sleep(2)
    count = polls(systems)
    clock.sleep(3)
    assert polls(systems) == count
    assert site.status()["warnings"] == []  # although the changes were hours old when they arrived


def test_a_two_way_run_reads_before_it_writes(site, systems):
    systems["erp"].put("a", n=1)
    site = site(ITEM + API + system("erp") + flow("erp", "both") + flow("api", "both", NIGHTLY + "verify = false"))
    assert systems["api"].get("a", "n") == 1
    systems["erp"].put("a", n=2)
    systems["erp"].put("b", n=2)
    settle(site.hub)
    systems["api"].put("a", n=3)
    systems["api"].writes.clear()
    assert not systems["api"].get("b")

    site.run_next()
    until(lambda: systems["erp"].get("a", "n") == 3)
    assert [write.key for write in systems["api"].writes] == ["b"]


def test_a_database_gets_parents_and_children_in_one_run(site, tmp_path):
    def sql(name, statement):
        with closing(sqlite3.connect(tmp_path / name)) as connection, connection:
            return connection.execute(statement).fetchall()

    for name in "erp.db", "copy.db":
        sql(name, "CREATE TABLE orders (id INTEGER PRIMARY KEY, n INT)")
        sql(name, "CREATE TABLE lines (id INTEGER PRIMARY KEY, parent INT NOT NULL REFERENCES orders)")
    sql("erp.db", "INSERT INTO orders VALUES (1, 1), (2, 1)")
    sql("erp.db", "INSERT INTO lines VALUES (1, 1), (2, 2)")
    site = site(
        '[entities.order]\nresource = "orders"\nfields = { n = "lww" }\n'
        '[entities.line]\nresource = "lines"\nfields = { parent = "lww" }\n'
        '[systems.erp]\ntype = "sqlite"\npath = "erp.db"\n[systems.copy]\ntype = "sqlite"\npath = "copy.db"\n'
        + flow("erp", "in", entity="*")
        + flow("copy", "out", NIGHTLY, entity="*")
    )
    assert sql("copy.db", "SELECT * FROM lines") == [(1, 1), (2, 2)]
    sql("erp.db", "INSERT INTO orders VALUES (3, 1)")
    sql("erp.db", "INSERT INTO lines VALUES (3, 3)")
    sql("erp.db", "DELETE FROM lines WHERE id = 1")
    sql("erp.db", "DELETE FROM orders WHERE id = 1")
    sql("erp.db", "UPDATE lines SET id = 7 WHERE id = 2")
    settle(site.hub)
    site.store.rows.put(state.VERIFY_REQUESTS + "copy.line.lines", "asked")
    clock.sleep(2)
    assert sql("copy.db", "SELECT * FROM lines") == [(1, 1), (2, 2)]
    assert site.status()["warnings"] == []

    site.run_next()
    for table in "orders", "lines":
        assert sql("copy.db", f"SELECT * FROM {table}") == sql("erp.db", f"SELECT * FROM {table}")
    assert site.status()["dead_letters"] == 0


def test_the_first_copy_of_a_batch_flow_does_not_wait_for_its_interval(site, systems):
    systems["erp"].put("a", n=1)
    site = site(EXPORT + 'tier = "batch"\nevery = "1h"')
    assert (site.row()["schedule"]["state"], systems["lake"].get("a", "n")) == ("done", 1)


def test_a_run_that_lasts_past_the_next_one_stands_for_it(hub, site, systems):
    site = site(EXPORT)
    systems["erp"].down = True
    site.hub.stop()
    clock.virtual.now += site.next_run() - 2 - clock.time()
    changed = EXPORT.replace("batch_size = 2", 'resource = "new"').replace('"in"', '"in"\nresource = "new"')
    hub(changed)  # its first copy waits for the source
    clock.sleep(3)
    began = site.row()["schedule"]["last_run"]
    systems["erp"].down = False
    site.await_run()
    clock.sleep(1)
    assert site.row()["schedule"]["last_run"] == began


def test_a_standby_knows_the_last_run_and_makes_the_next(virtual_cluster, hub, systems):
    first, second = virtual_cluster(2)
    clock.virtual.now += (DAY / 2 - clock.time()) % DAY
    text = '[hub]\nfailover_after = "1s"\n' + EXPORT.replace(
        'Log"\n', 'Log"\nnodes = ["node0", "node1"]\nquorum = false\n'
    )
    site = Site(lambda file: hub(file, node=first), text, "out")
    standby = hub(text, node=second)
    systems["erp"].put("a", n=1)
    clock.sleep(1)
    last, due = site.row()["schedule"]["last_run"], site.next_run()
    site.hub.stop()
    site.store = standby.pipeline.state
    until(lambda: "lake" in standby.roles)
    clock.sleep(1)
    assert (site.row()["schedule"]["last_run"], systems["lake"].get("a")) == (last, None)
    site = Site(lambda file: standby if isinstance(file, str) else hub(file, node=second), text, "out")
    site.restart_at(due + 1)
    until(lambda: systems["lake"].get("a", "n") == 1)


def test_a_run_that_hangs_degrades_the_hub(site, systems):
    site = site(EXPORT)
    systems["erp"].put("a", n=1)
    systems["lake"].answer = lambda write: Result("retry", "busy", retry_after=600)
    until(lambda: site.row()["lag"])
    site.restart_at(site.next_run())
    site.await_state("running")
    assert clock.virtual.run_until(lambda: site.row()["degraded"], 15, 2)
    assert "has made no progress" in site.row()["degraded"][0]


@pytest.mark.parametrize("pace", [NIGHTLY, 'every = "10m"'], ids=["scheduled", "every"])
def test_a_batch_that_hangs_degrades_the_hub(site, hub, systems, pace):
    site = site(EXPORT)
    site.hub.stop()
    site.hub = hub(EXPORT.replace(NIGHTLY, f'tier = "batch"\n{pace}\n'))
    settle(site.hub)
    systems["lake"].answer = lambda write: Result("retry", "busy", retry_after=600)
    systems["erp"].put("a", n=1)
    settle(site.hub)
    site.restart_at(site.next_run() if pace == NIGHTLY else clock.time() + 600)
    clock.sleep(15)
    assert site.status()["state"] == "healthy"  # one large commit can take that long
    site.restart_at(clock.time() + 300)
    clock.until(lambda: any("has made no progress" in text for text in site.status()["warnings"]), 2)
