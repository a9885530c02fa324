"""A backfill reads every row although it is interrupted, and counts as complete only for the flow that it has read."""

import pytest
from msgspec.structs import replace

from crdtsync.hub.connector import Backlog, Page, Unavailable
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.stages.inbound import backfills, log_waits
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import finish, flow, until
from tests.hub.scripted import Stream, fail_once, system

KEYS = [f"{number:02}" for number in range(25)]


class Scanner:
    """Steps the backfills of the system `a`, whose log has always been read unless a test says otherwise."""

    def __init__(self, stages, keys="", *, text="", direction="in"):
        self.stages = stages.start(system("a", "Stream") + (text or "[entities.item]" + flow("a", direction, keys)))
        pipeline, self.route, self.has_read_log = stages.pipeline, next(iter(stages.routes.values())), True
        self.backfills = backfills.Backfills(pipeline, stages.intake("a"), can_scan=True)
        context = WorkerContext(pipeline.config, pipeline.state, pipeline.stats)
        self.worker = Worker(context, "scan/a", print, "a", list(pipeline.config.flows_of("a")))
        for route in stages.intake("a").routes:
            self.backfills.prepare(route)

    def steps(self):
        while (yield from self.backfills.advance(self.worker, lambda _: self.has_read_log)):
            yield 0

    def run(self, until=lambda: False, most=100):
        """Returns the steps, so that the test can go on with them."""
        steps = self.steps()
        any(until() for _ in zip(range(most), steps, strict=False))
        return steps

    def keys(self):
        return [key for key in KEYS if self.stages.record(key).exists]

    def is_complete(self):
        return self.backfills.is_complete(self.route)


@pytest.fixture
def source(scripts):
    for key in KEYS:
        scripts["a"].add_row(key, size=1)
    return scripts["a"]


def test_a_page_that_was_stored_in_part_is_read_again_as_a_whole(stages, source, monkeypatch):
    for name in "SCAN_STEP", "EXPRESS_STEP":
        monkeypatch.setattr(backfills, name, 4)
    scanner = Scanner(stages)
    fail_once(monkeypatch, Committer, "commit", lambda *_: stages.record("13").exists)
    with pytest.raises(OSError, match="full"):
        scanner.run()
    scanner = Scanner(stages)
    assert not scanner.is_complete()
    scanner.run()
    assert (scanner.keys(), source.calls_of("scan"), scanner.is_complete()) == (KEYS, [0, 10, 10, 20], True)
    assert stages.store.rows.get(state.BACKFILLS + "a.item")["done"] == len(KEYS)


def test_a_backfill_that_is_asked_for_while_one_runs_begins_at_the_first_row(stages, source):
    scanner = Scanner(stages)
    steps = scanner.run(until=scanner.keys)
    source.add_row("00", size=2)
    scanner.backfills.restart(scanner.route)
    finish(steps)
    assert (stages.record("00").values, source.calls_of("scan")) == ({"size": 2}, [0, 10, 0, 10, 20])


@pytest.mark.parametrize("how", ["pause", "stop"])
def test_a_backfill_that_is_interrupted_is_not_complete(stages, source, how):
    scanner = Scanner(stages)
    steps = scanner.run(until=scanner.keys)
    scanner.worker.stop() if how == "stop" else stages.store.rows.put(state.PAUSED + "a.item", {})
    next(steps)
    assert (scanner.keys(), scanner.is_complete(), stages.intake("a").filling) == (KEYS[:10], False, {"a.item"})


@pytest.mark.parametrize(("keys", "is_read_again"), [("", False), ('where = "size > `0`"', True)])
def test_a_flow_is_read_again_only_if_it_has_changed(stages, source, keys, is_read_again):
    Scanner(stages).run()
    assert not stages.intake("a").filling
    scanner = Scanner(stages, keys)
    assert scanner.is_complete() != is_read_again
    scanner.run()
    assert (source.calls_of("scan").count(0), scanner.is_complete()) == (1 + is_read_again, True)


def test_a_flow_stays_complete_during_a_further_backfill(stages, source):
    (scanner := Scanner(stages)).run()
    scanner.backfills.restart(scanner.route)
    assert (scanner.is_complete(), scanner.backfills.is_running(scanner.route)) == (True, True)
    assert not scanner.backfills.are_finished


def test_a_flow_without_a_backfill_is_complete_unread(stages, source):
    (scanner := Scanner(stages, "backfill = false")).run()
    assert (scanner.is_complete(), scanner.keys()) == (True, [])


def test_after_a_change_of_the_file_the_log_comes_first_since_only_it_has_the_times_of_edits(stages, source):
    Scanner(stages).run()
    source.calls.clear()
    scanner = Scanner(stages, 'where = "size > `0`"')
    scanner.has_read_log = False
    steps = scanner.run(most=10)
    assert not source.calls
    scanner.has_read_log = True
    finish(steps)
    assert scanner.is_complete()


def test_a_further_backfill_of_counters_takes_no_row_before_the_log_that_tells_who_has_moved_them(stages, source):
    scanner = Scanner(stages, text="[entities.item.fields]\nsize = 'sum'" + flow("a", "both"))
    scanner.run()
    source.add_row("00", size=5)
    scanner.backfills.restart(scanner.route)
    scanner.has_read_log = False
    scanner.run(most=10)
    assert stages.record("00").values == {"size": 1}


def two_tables(scripts):
    text = "[entities.note]\nresource = 'note'\nforeign_keys = { item = 'item' }\n[entities.item]\nresource = 'item'"
    scripts["a"].add_row("00", "item", size=1), scripts["a"].add_row("00", "note", item="00")
    return text + flow("a", "in", entity="note") + flow("a", "in")


def test_a_parent_table_is_read_before_its_children(stages, scripts):
    Scanner(stages, text=two_tables(scripts)).run(until=lambda: scripts["a"].calls)
    assert (stages.record("00").exists, stages.record("00", "note").exists) == (True, False)


def test_a_table_that_fails_holds_up_no_other(stages, scripts, monkeypatch):
    scanner, scan = Scanner(stages, text=two_tables(scripts)), Stream.scan

    def failing(connector, flow, position):
        if flow.entity == "item":
            raise Unavailable("It is locked.")
        return scan(connector, flow, position)

    monkeypatch.setattr(Stream, "scan", failing)
    for _ in range(2):
        with pytest.raises(Unavailable):
            scanner.run()
    assert stages.record("00", "note").exists


def test_old_rows_of_a_backfill_lose_to_an_earlier_edit_in_another_system(stages, source):
    text = "[entities.item]" + flow("a", "in") + system("b", "Stream") + flow("b", "in", "backfill = false")
    scanner = Scanner(stages, text=text)
    stages.read("b", source.put("24", size=7))
    source.add_row("24", size=1)
    clock.sleep(1)
    scanner.run()
    assert stages.record("24").values == {"size": 7}


@pytest.mark.parametrize("lacks", ["backfill", "log"])
def test_a_two_way_flow_writes_nothing_before_it_has_read_what_its_system_has(hub, scripts, lacks):
    a = scripts["a"]
    a.idle_page = Page(backlog=Backlog(1 if lacks == "log" else 0))
    running = hub("[entities.item]" + system("a", "Stream") + flow("a", "both", "verify = false"))
    clock.stall(*["scan/a"] * (lacks == "backfill"))
    running.node.map("item:1")["size"] = 1
    clock.sleep(1)
    assert not a.writes
    a.idle_page = Page(backlog=Backlog(0))
    clock.stall()
    until(lambda: a.writes)


@pytest.mark.parametrize("end", ["read", "paused", "a minute"])
def test_a_wait_for_another_databases_log_ends_when_that_is_read_or_paused_or_takes_too_long(stages, monkeypatch, end):
    monkeypatch.setattr(log_waits, "FAILING_SECONDS_MAX", 1)
    scanner = Scanner(stages)
    stages.pipeline.layouts.take_standing(replace(stages.pipeline.layouts.standing, systems=frozenset("a")))
    progress = scanner.worker.context.progress
    wait = log_waits.LogWait(stages.pipeline, progress, [scanner.route])
    progress.streams.advance("a", 99)
    for _ in range(2):
        assert wait.reason_to_wait(100) is not None
        clock.sleep(0.6 if end == "a minute" else 0)
    progress.streams.advance("a", 100 if end == "read" else 99)
    if end == "paused":
        stages.store.rows.put(state.PAUSED + "a.item", {})
    assert wait.reason_to_wait(100) is None
