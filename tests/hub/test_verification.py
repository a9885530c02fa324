"""Continuous verification, on systems in memory whose records the tests change behind their logs."""

import dataclasses
import time
from datetime import UTC, date, datetime
from itertools import pairwise

import pytest

from crdtsync.devtools.hub_sim.virtual import VirtualTime
from crdtsync.hub import Backlog, Event, Gap, Page, Range, Result, Unavailable
from crdtsync.hub.operations import Rejected, actions, letters, views
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.status import status
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.recovery import gaps, rounds
from crdtsync.hub.safety.verification import passes, verifier
from crdtsync.hub.stages.core import signals
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.logs.histogram import Histogram
from crdtsync.hub.store.logs.metrics import Recorder
from crdtsync.hub.store.logs.stats import Stats
from crdtsync.hub.tasks import budget
from crdtsync.hub.tasks.lifecycle.alerts import DRIFT, SLOW, UNVERIFIED
from tests.hub import fakes
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle

pytestmark = pytest.mark.long

AFTER_DRIFT = f"{DRIFT.effect} {DRIFT.remedy}"
OFTEN = "verify_every = 0.05\nlatency_max = 0\n"
AFTER_GAPS = "verify_every = 0\nlatency_max = 0\n"


class Database(fakes.Log):
    """Also reads ranges, has an epoch, and yields the pages that a test puts into `memory.pages`."""

    scans_cheaply = True

    def stream(self, position):
        for page in super().stream(position):
            while not page.events and getattr(self.memory, "pages", None):
                yield self.memory.pages.pop(0)
            if hasattr(self.memory, "lag"):
                page.backlog = Backlog(self.memory.lag, seconds=self.memory.lag)
            yield page

    def data_epoch(self, flow):
        return getattr(self.memory, "epoch", "")

    def records_expire(self, flow):
        return getattr(self.memory, "expires", False)

    def read_range(self, flow, after, until, known):
        memory = self.memory
        if getattr(memory, "hides_rows", False):
            raise Unavailable("The role cannot see all rows.")
        with memory.lock:
            ids = sorted(id for resource, id in memory.records if resource == flow.resource)
            rows = [dict(memory.get(id, None, flow.resource)) for id in ids if (after or "") < id <= (until or "~")]
            if repr(rows) == known:
                return Range(until, known, None)
            memory.calls.append(("range", after))
            events = [Event(flow.resource, row, version=len(memory.log), current=True) for row in rows[:10]]
            return Range(rows[9]["id"] if len(rows) > 10 else until, repr(rows[:10]), events)


class Shop(fakes.Shop, Database):
    """Without marks on the hub's writes."""


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(budget, "SHARE", 1)
    monkeypatch.setattr(passes, "COMMIT_SLACK", 0.05)
    monkeypatch.setattr(verifier, "EPOCH_SECONDS", 0.05)
    monkeypatch.setattr(rounds, "QUIET_SECONDS", 0.3)


@pytest.fixture
def start(hub, systems):
    """An ERP with 25 items, a cache that is only written to, and optionally a branch that is read and written."""

    def start(erp=OFTEN, cache=OFTEN, branch=None, direction="in", kind="Database", entity=""):
        for number in range(25):
            systems["erp"].put(f"{number:02}", name="Lamp", price=number)
        text = f"[entities.item]\n{entity}\n" + flow("erp", direction, erp) + flow("cache", "out", cache)
        text += flow("branch", "both", branch) if branch else ""
        for name, type in (("erp", kind), ("cache", "Database"), ("branch", "Database")):
            text += system(name, type).replace("tests.hub.fakes", __name__)
        running = ready(hub(text))
        until(lambda: len(systems["cache"].records) == 25)
        settle(running)
        return running

    return start


def found(running):
    return status(running.pipeline.state)


def verification(running, name):
    return next(row["verification"] for row in found(running)["flows"] if row["name"] == f"{name}.item")


def await_passes(running, name, number=2):
    for _ in range(number):
        last = verification(running, name)["last"]
        until(lambda: verification(running, name)["last"] != last)  # noqa: B023


def await_healthy(running):
    until(lambda: found(running)["state"] == "healthy")


def report_gap(memory, kind):
    memory.pages = [Page(gaps=[Gap("The log has a gap.", kind)], rescan=kind == "lost")]


def open_conflicts(running):
    return list(views.conflict_log(running.pipeline.state, status="open"))


def question(running):
    until(lambda: verification(running, "erp")["state"] == "decision")
    (conflict,) = views.conflict_log(running.pipeline.state, status="open")
    return conflict


def decide(running, side):
    actions.resolve(running.pipeline.state, question(running)["id"], side=side, by="test", reason="Checked.")


def lose(memory, *numbers):
    with memory.lock:
        for number in numbers:
            del memory.records["", f"{number:02}"]


def test_missed_edits_inserts_and_a_few_deletions_reach_every_system(start, systems):
    running, erp = start(branch=OFTEN), systems["erp"]
    with erp.lock:
        erp.records["", "03"]["price"], erp.records["", "new"] = 99, {"id": "new", "name": "Desk", "price": 1}
        lose(erp, 4, 5)
    until(lambda: erp.records == systems["cache"].records == systems["branch"].records)
    assert (erp.get("03", "price"), len(erp.records)) == (99, 24)
    await_passes(running, "erp")
    await_healthy(running)
    report = verification(running, "erp")
    assert [report[name] for name in ("state", "records", "agreed", "repaired")] == ["verified", 24, 1, 4]


def test_a_target_is_repaired_and_keeps_the_rows_that_the_hub_never_had(start, systems):
    running, erp, cache = start(), systems["erp"], systems["cache"]
    erp.delete("06")
    until(lambda: not cache.get("06"))
    with cache.lock:
        cache.records["", "01"]["name"] = "Edited by hand"
        cache.records["", "06"], cache.records["", "theirs"] = {"id": "06"}, {"id": "theirs"}
        lose(cache, 2)
    until(lambda: cache.records == erp.records | {("", "theirs"): {"id": "theirs"}})
    await_passes(running, "cache")
    await_healthy(running)
    assert verification(running, "cache")["foreign"] == 1


@pytest.mark.parametrize(("setting", "drift"), [("creates = false", 0), ("backfill = false", 1), ("expires", 0)])
def test_a_missing_record_is_not_written_where_the_flow_would_not_create_it(start, systems, setting, drift):
    systems["cache"].expires = setting == "expires"
    running, cache = start(cache=OFTEN + setting * ("=" in setting)), systems["cache"]
    lose(cache, 2)
    cache.records["", "01"]["name"] = "Stale"
    until(lambda: cache.get("01", "name") == "Lamp")
    await_passes(running, "cache")
    assert (cache.get("02"), verification(running, "cache")["drift"]) == (None, drift)


def test_without_repair_drift_is_only_reported(start, systems):
    running = start(OFTEN + "repair = false", OFTEN + "repair = false")
    systems["cache"].records["", "01"]["name"] = "Edited by hand"
    lose(systems["erp"], 2)
    until(lambda: [verification(running, name)["drift"] for name in ("erp", "cache")] == [1, 1])
    await_passes(running, "cache")
    assert found(running)["warnings"] == [
        f"erp.item is degraded. Records that differ: 1. For example, item:02 is missing. {AFTER_DRIFT}",
        f"cache.item is degraded. Records that differ: 1. For example, item:01 differs in `name`. {AFTER_DRIFT}",
    ]
    assert (found(running)["state"], verification(running, "cache")["agreed"]) == ("degraded", 0.96)
    assert systems["cache"].get("02")


def test_a_target_that_alters_a_value_is_reported_and_one_that_rounds_is_not(start, systems):
    running, cache = start(), systems["cache"]

    def store_differently(write):
        cache.put(write.key, name=write.data["name"][:4], price=round(write.data["price"]))
        return Result()

    cache.answer = store_differently
    systems["erp"].put("01", price=1.25)
    systems["erp"].put("02", name="Too long for the column")
    until(lambda: verification(running, "cache")["drift"] == 1)
    await_passes(running, "cache", 10)
    assert verification(running, "cache")["detail"] == "item:02 differs in `name`."
    writes = [event.data["id"] for event in cache.log[25:]]
    assert (writes.count("01"), writes.count("02") <= 7) == (2, True)


def test_a_target_that_has_lost_its_data_is_filled_at_once(start, systems):
    running, cache = start(AFTER_GAPS, AFTER_GAPS), systems["cache"]
    until(lambda: running.pipeline.state.logs.get(state.VERIFIED + "cache.item")["epoch"] == "")
    assert verification(running, "cache")["state"] == "off"
    cache.records.clear()
    cache.epoch = "restarted"
    until(lambda: cache.records == systems["erp"].records)
    until(lambda: verification(running, "cache")["state"] == "verified")


def test_an_operator_can_have_flows_verified_now(start, systems):
    running, cache = start(AFTER_GAPS, AFTER_GAPS), systems["cache"]
    store = running.pipeline.state
    cache.answer = lambda write: Result()
    lose(cache, 1, 2)
    until(lambda: [(row["state"], row["drift"]) for row in verify(store, "cache")] == [("drift", 2)])
    until(lambda: not queues.depth(store, queues.outbox("cache.item")))
    cache.answer = lambda write: None
    rows = [(row["flow"], row["done"], row["state"], row["repaired"]) for row in verify(store)]
    assert rows == [("erp.item", True, "verified", 0), ("cache.item", True, "verified", 2)]
    systems["erp"].hides_rows = True
    assert [(row["state"], row["detail"]) for row in verify(store, "erp")] == [
        ("failed", "The role cannot see all rows.")
    ]
    actions.pause(store, "cache")
    assert [row["done"] for row in verify(store, "cache", wait=0.3)] == [False]


def test_changes_in_flight_are_no_differences(start, systems):
    running, erp = start(branch=OFTEN), systems["erp"]
    clock.stall("stream/erp")
    erp.put("01", price=50)
    erp.delete("02")
    reads = len(erp.calls)
    until(lambda: len(erp.calls) > reads)
    await_passes(running, "cache")
    assert systems["cache"].get("02")
    clock.stall()
    for number in range(200):
        systems["branch" if number % 2 else "erp"].put(f"{number % 20 + 3:02}", price=number)
        clock.sleep(0.003)
    for name in ("erp", "branch", "cache"):
        await_passes(running, name)
        assert verification(running, name)["repaired"] == 0


def test_only_ranges_that_have_changed_are_read_again(start, systems):
    running, erp, cache = start(), systems["erp"], systems["cache"]
    await_passes(running, "erp", 3)
    await_passes(running, "cache", 3)
    erp.calls.clear(), cache.calls.clear()
    await_passes(running, "erp")
    assert erp.calls == cache.calls == []
    cache.answer = lambda write: Result()  # it drops the write, so only the store's side of the range changes
    erp.put("12", price=50)
    until(lambda: verification(running, "cache")["drift"] == 1)


@pytest.mark.parametrize("kind", ["Database", "Shop"])
@pytest.mark.parametrize("side", ["erp", "hub"])
def test_many_inferred_deletions_wait_for_a_person(start, systems, kind, side):
    running, erp, cache = (
        start(OFTEN + "deletes_max = 3", direction="both", kind=kind),
        systems["erp"],
        systems["cache"],
    )
    lose(erp, 1, 2, 3, 4)
    conflict = question(running)
    assert (conflict["kind"], conflict["flow"]) == ("deletions", "erp.item")
    assert conflict["reason"] == "Records that are gone from erp: 4. Among their keys: 01, 02, 03, 04."
    assert found(running)["warnings"] == [
        "erp.item is degraded. Some changes are held back until a person decides. "
        f"See: crdtsync hub conflicts show {conflict['id']}"
    ]
    with pytest.raises(Rejected, match="takes no value"):
        actions.resolve(running.pipeline.state, conflict["id"], value=1, by="test", reason="Checked.")
    erp.put("10", price=50)
    until(lambda: cache.get("10", "price") == 50)
    await_passes(running, "erp")
    assert (len(cache.records), question(running)["id"]) == (25, conflict["id"])
    decide(running, side)
    until(lambda: erp.records == cache.records and len(erp.records) == (21 if side == "erp" else 25))
    await_healthy(running)
    erp.put("01", name="Desk", price=7)
    until(lambda: cache.get("01") == {"id": "01", "name": "Desk", "price": 7})


def test_an_empty_table_always_waits_and_the_conflict_lapses_when_it_is_filled_again(start, systems):
    running, erp = start(AFTER_GAPS), systems["erp"]
    rows = dict(erp.records)
    erp.records.clear()
    (result,) = Reconciler(running.pipeline.state, running.config).with_store("erp", fix=True)
    assert (result["missing"], result["queued"], question(running)["kind"]) == (25, 0, "deletions")
    erp.put("new", name="Desk")
    report_gap(erp, "lost")
    await_passes(running, "erp", 1)
    assert (len(systems["cache"].records), question(running)["kind"]) == (26, "deletions")
    erp.records |= rows
    report_gap(erp, "lost")
    await_healthy(running)
    assert [row["status"] for row in views.conflict_log(running.pipeline.state)] == ["lapsed"]


def test_records_that_a_changed_key_leaves_behind_are_not_deleted_unasked(start, hub, systems):
    running = start()
    running.stop()
    running.config.flows[0].key = "price"
    with hub(running.config) as again:
        until(lambda: open_conflicts(again))
        (changed,) = open_conflicts(again)  # "00" to "09" are now "0" to "9"
        assert "Their rows would become second records." in changed["why"] and not systems["cache"].get("0")
        actions.resolve(again.pipeline.state, changed["id"], side="erp", by="test", reason="It is meant.")
        until(lambda: any("Records that are gone from erp: 10." in row["reason"] for row in open_conflicts(again)))
        assert systems["cache"].get("00")


@pytest.mark.parametrize("cause", ["many rows", "a new filter"])
def test_rows_that_are_found_outside_the_filter_do_not_empty_a_target_unasked(start, hub, systems, cause):
    running = start(OFTEN + 'where = "price < `100`"\n' + "deletes_max = 3" * (cause == "many rows"))
    running.stop()
    if cause == "a new filter":
        running.config.flows[0].where = "price < `20`"
    else:
        for number in range(20, 25):
            systems["erp"].records["", str(number)]["price"] = 100
    with hub(running.config) as again:
        assert "Records whose rows the flow no longer selects: 5." in question(again)["reason"]
        (result,) = Reconciler(again.pipeline.state, again.config).with_store("erp", fix=True)
        await_passes(again, "erp", 3)
        assert (result["queued"], len(systems["cache"].records)) == (0, 25)
        decide(again, "erp")
        until(lambda: len(systems["cache"].records) == 20)
        await_healthy(again)


def test_an_answer_does_not_cover_records_that_vanished_after_the_question(start, systems):
    running, erp = start(AFTER_GAPS + "deletes_max = 1"), systems["erp"]
    lose(erp, 1, 2)
    report_gap(erp, "lost")
    first = question(running)
    lose(erp, *range(3, 20))
    decide(running, "erp")
    until(lambda: [row for row in views.conflict_log(running.pipeline.state, status="open") if row != first])
    assert ("erp: 19." in question(running)["reason"], len(systems["cache"].records)) == (True, 25)


def test_after_a_truncation_the_hub_waits_for_the_reload(start, systems):
    running, erp, cache = start(AFTER_GAPS + "reload_wait = 1"), systems["erp"], systems["cache"]
    erp.records.clear()
    report_gap(erp, "emptied")
    until(lambda: not erp.pages)
    for number in range(20):
        erp.put(f"{number:02}", name="Reloaded", price=number)
    assert "unless more rows come back" in question(running)["why"]
    erp.put("20", name="Late", price=20)
    until(lambda: cache.records == erp.records)
    await_healthy(running)
    assert sorted(write.key for write in cache.writes if write.deleted) == ["21", "22", "23", "24"]


def test_a_question_about_a_slow_reload_lapses_once_the_rows_are_back(start, systems):
    running, erp = start(AFTER_GAPS), systems["erp"]
    erp.records.clear()
    report_gap(erp, "emptied")
    question(running)
    for number in range(25):
        erp.put(f"{number:02}", name="Reloaded", price=number)
    await_healthy(running)
    assert systems["cache"].records == erp.records


@pytest.mark.parametrize(("direction", "side"), [("in", "erp"), ("in", "hub"), ("both", "erp"), ("both", "hub")])
def test_after_a_restore_new_writes_flow_and_the_rest_waits_for_a_person(start, systems, direction, side):
    running, erp, cache = start(AFTER_GAPS, branch=AFTER_GAPS, direction=direction), systems["erp"], systems["cache"]
    backup = {key: dict(row) for key, row in erp.records.items()}
    erp.put("01", price=50), erp.delete("02"), erp.put("later", name="Desk", price=1)
    until(lambda: cache.records == erp.records == systems["branch"].records)
    settle(running)
    unlogged = {("", "after"): {"id": "after", "name": "Mat", "price": 2}}
    good, restored = erp.records | unlogged, backup | unlogged
    erp.records = {key: dict(row) for key, row in restored.items()}
    report_gap(erp, "restored")
    assert question(running)["held"] == {"item": 3}
    (result,) = Reconciler(running.pipeline.state, running.config).with_store("erp", fix=True)
    assert ([each["key"] for each in result["differences"]], result["queued"]) == (["01"], 0)
    until(lambda: cache.records == good)
    decide(running, side)
    expected = restored if side == "erp" else good
    until(lambda: cache.records == systems["branch"].records == expected)
    until(lambda: erp.records == (expected if direction == "both" else restored))
    await_healthy(running)
    report_gap(erp, "lost")
    await_passes(running, "erp", 1)
    assert (verification(running, "erp")["agreed"], cache.records) == (1, expected)


def test_regular_passes_stand_back_for_a_backlog_but_do_not_stop(start, systems, monkeypatch):
    running, erp = start(), systems["erp"]
    monkeypatch.setattr(signals, "BACKLOG_EVENTS", 1)
    passes_at = []
    for second in range(80):
        erp.put("00", price=100 + second)
        clock.sleep(1)
        passes_at.append(verification(running, "erp")["last"])
    assert 2 <= len(set(passes_at)) <= 4


def test_a_gap_outlasts_a_restart_and_a_failure_to_verify_it(start, hub, systems):
    running, erp = start(AFTER_GAPS), systems["erp"]
    erp.hides_rows, advice = True, "To do without, set `verify = false`."
    lose(erp, 1)
    report_gap(erp, "lost")
    warning = f"erp.item is degraded. It cannot be verified. The role cannot see all rows. {advice}"
    until(lambda: found(running)["warnings"] == [f"{warning} {UNVERIFIED.effect} {UNVERIFIED.remedy}"])
    running.stop()
    assert systems["cache"].get("01")
    erp.hides_rows = False
    with hub(running.config) as again:
        until(lambda: not systems["cache"].get("01"))
        await_healthy(again)


def test_the_brake_holds_a_burst_of_explicit_deletions(start, systems):
    running, erp, cache = start(AFTER_GAPS + "explicit_deletes_max = 3"), systems["erp"], systems["cache"]
    erp.delete("00")
    until(lambda: not cache.get("00"))
    clock.stall("stream/erp")
    for number in range(1, 20):
        erp.delete(f"{number:02}")
    clock.stall()
    assert "has deleted more than 3 records in a minute" in question(running)["reason"]
    assert len(cache.records) >= 22
    decide(running, "erp")
    until(lambda: cache.records == erp.records)


def test_a_missed_edit_that_is_refused_becomes_one_dead_letter(start, systems):
    running = start(entity='rules = { positive = "price >= `0`" }')
    store = running.pipeline.state
    systems["erp"].records["", "01"]["price"] = -1
    until(lambda: found(running)["dead_letters"])
    await_passes(running, "erp", 3)
    (letter,) = views.dead_letters(store)
    letters.drop(store, [letter["id"]])
    await_passes(running, "erp", 3)
    assert (found(running)["dead_letters"], verification(running, "erp")["state"]) == (0, "drift")


@pytest.mark.parametrize("target", ["cache", "branch"])
def test_a_write_that_was_refused_for_a_while_is_made_again(start, systems, target):
    running = start(branch=OFTEN)
    systems[target].answer = lambda write: Result("rejected", "The table has no column 'price'.")
    systems["erp"].put("01", price=50)
    until(lambda: found(running)["dead_letters"])
    systems[target].answer = lambda write: None
    until(lambda: systems[target].get("01", "price") == 50)
    await_healthy(running)


def test_a_write_whose_echo_and_effect_were_lost_is_made_again(start, systems):
    running, branch = start(branch=OFTEN), systems["branch"]
    branch.answer = lambda write: Result()
    systems["erp"].put("01", price=50)
    until(lambda: verification(running, "branch")["drift"] == 1)
    branch.answer = lambda write: None
    until(lambda: branch.get("01", "price") == 50)


def test_a_gap_in_a_flow_that_cannot_be_verified_has_to_be_acknowledged(start, systems, monkeypatch):
    monkeypatch.setattr(Database, "lists_records", lambda self, flow: False)
    running = start()
    systems["erp"].pages = [Page(gaps=[Gap("The topic was created again.")])]
    until(lambda: found(running)["state"] == "degraded")
    (conflict,) = views.conflict_log(running.pipeline.state)
    assert (conflict["kind"], verification(running, "erp")) == ("gap", None)
    actions.resolve(running.pipeline.state, conflict["id"], side="hub", by="test", reason="Sent again.")
    await_healthy(running)


def test_the_status_shows_a_backlog_inside_the_source_and_a_flow_that_is_blocked(start, systems):
    running, backlog = start("latency_max = 1"), Backlog(5000, "bytes", 60)
    systems["erp"].pages = [Page(backlog=backlog)]
    until(lambda: found(running)["flows"][0]["source_backlog"] == dataclasses.asdict(backlog))
    assert found(running)["warnings"] == [
        f"erp.item is degraded. It is 60 s behind, and 5,000 bytes wait in the system. {SLOW.effect} {SLOW.remedy}"
    ]
    systems["erp"].pages = [Page(blocked={"erp.item": "The table has no column 'price'."})]
    until(lambda: found(running)["problems"] == ["erp.item (in): The table has no column 'price'."])
    systems["erp"].pages = [Page(backlog=Backlog(0), blocked={})]
    await_healthy(running)


def test_late_deliveries_degrade_a_flow_only_while_it_has_a_backlog(start, systems):
    start().stop()  # a flow's first run leaves out the changes that are older than it
    running = start(cache="latency_max = 20")

    def change_late(price):
        for number in range(20):
            systems["erp"].emit(Event("", {"id": f"{number:02}", "price": price}, time=clock.time() - 40))
            systems["erp"].records["", f"{number:02}"]["price"] = price

    change_late(50)
    until(lambda: systems["cache"].get("19", "price") == 50)
    clock.sleep(6)
    assert found(running)["warnings"] == []

    clock.stall("out/cache.item")
    change_late(60)
    until(lambda: any("cache.item is degraded. Changes take" in text for text in found(running)["warnings"]))
    assert found(running)["healthy"]


@pytest.mark.parametrize(("slow_minutes", "is_degraded"), [(2, False), (6, True)])
def test_a_latency_just_beyond_the_limit_counts_only_if_it_lasts(start, slow_minutes, is_degraded):
    running, stats = start(cache="latency_max = 2"), Stats()
    recorder = Recorder(running.pipeline.state, stats)
    for minutes_ago in reversed(range(slow_minutes)):
        stats.latency("cache.item", "total", [4.0] * 1000)
        recorder.record(clock.time() - 60 * minutes_ago)
    assert any("Changes take" in text for text in found(running)["warnings"]) == is_degraded


def test_a_pass_rests_for_nineteen_times_its_work(monkeypatch):
    monkeypatch.undo()
    shared = budget.Budget()
    assert (shared.spend(100, 0.1), shared.spend(101, 0.1), shared.spend(200, 0.1)) == (102, 104, 202)


def test_short_steps_take_their_rests_together(monkeypatch):
    monkeypatch.undo()
    time = VirtualTime()
    pace, began = budget.Pace(budget.Budget(), time.clock()), time.now
    rests = []
    for _ in range(6):
        pace.begin_step()
        time.now += 0.01
        rests.append(pace.end_step(used_quota=False) - time.now)
    assert rests[:5] == [0] * 5
    assert time.now + rests[5] - began == pytest.approx(6 * 0.01 / budget.SHARE, abs=0.01)


@pytest.mark.parametrize("side", ["erp", "hub"])
@pytest.mark.parametrize("editor", ["erp", "branch"])
def test_an_edit_of_a_restored_row_does_not_decide_about_its_other_fields(start, systems, editor, side):
    running, erp, cache = start(AFTER_GAPS, branch=AFTER_GAPS, direction="both"), systems["erp"], systems["cache"]
    systems[editor].put("01", price=50)
    settle(running)
    erp.records["", "01"]["price"] = 1
    report_gap(erp, "restored")
    conflict = question(running)
    systems["branch"].put("01", name="Desk")
    settle(running)
    assert (erp.get("01", "price"), cache.get("01", "price")) == (1, 50)
    actions.resolve(running.pipeline.state, conflict["id"], side=side, by="dana", reason="It is right.")
    expected = {"id": "01", "name": "Desk", "price": 1 if side == "erp" else 50}
    until(lambda: erp.get("01") == cache.get("01") == systems["branch"].get("01") == expected)
    await_healthy(running)


@pytest.mark.parametrize("name", ["Desk", "Older"], ids=["alone", "beside a reverted field"])
def test_a_value_that_the_hub_has_never_read_was_not_reverted_by_a_restore(start, systems, name):
    running, erp, cache = start(AFTER_GAPS, branch=AFTER_GAPS, direction="both"), systems["erp"], systems["cache"]
    erp.put("new", name="Desk")  # as if it was read while its other column had another name
    settle(running)
    erp.records["", "new"] |= {"name": name, "price": 7}
    erp.records["", "01"]["price"] = 99
    report_gap(erp, "restored")
    decide(running, "hub")
    until(lambda: erp.get("new") == cache.get("new") == {"id": "new", "name": "Desk", "price": 7})
    await_healthy(running)


def test_the_hubs_write_to_a_row_does_not_undo_an_edit_in_a_gap(start, systems):
    running, erp, branch = start(AFTER_GAPS, branch=AFTER_GAPS, direction="both"), systems["erp"], systems["branch"]
    branch.put("01", price=50)
    settle(running)
    erp.records["", "01"]["price"] = 60
    open_a_lasting_gap(running, erp)
    branch.put("01", name="Desk")
    until(lambda: systems["cache"].get("01", "name") == "Desk")
    assert erp.get("01", "name") == "Lamp"
    erp.hides_rows = False
    until(lambda: erp.get("01") == branch.get("01") == {"id": "01", "name": "Desk", "price": 60})


def test_an_edit_in_a_gap_is_found_although_the_hub_writes_to_the_row_during_the_pass(start, systems, monkeypatch):
    running, erp, branch = start(AFTER_GAPS, branch=AFTER_GAPS, direction="both"), systems["erp"], systems["branch"]
    branch.put("01", price=50)
    settle(running)
    erp.put("02", price=7)  # so that the pass reads at a later version
    erp.records["", "01"]["price"] = 60
    read_range = Database.read_range

    def read_then_write(self, *arguments):
        found = read_range(self, *arguments)
        if self.system.name == "erp" and branch.get("01", "name") != "Desk":
            branch.put("01", name="Desk")
            until(lambda: erp.get("01", "name") == "Desk")
        return found

    monkeypatch.setattr(Database, "read_range", read_then_write)
    monkeypatch.setattr(gaps.Gaps, "holds_writes", lambda *_: False)  # as for a write that was under way
    report_gap(erp, "lost")
    until(lambda: erp.get("01") == branch.get("01") == {"id": "01", "name": "Desk", "price": 60})
    await_healthy(running)


@pytest.mark.parametrize("system_name", ["erp", "cache"])
def test_large_values_are_verified_and_repaired(start, systems, system_name):
    running, first, second = start(), "a" * 300_000, "b" * 300_000
    systems["erp"].put("01", name=first)
    until(lambda: systems["cache"].get("01", "name") == first)
    await_passes(running, system_name)
    assert verification(running, system_name)["repaired"] == 0
    systems[system_name].records["", "01"]["name"] = second
    until(lambda: systems["cache"].get("01", "name") == (second if system_name == "erp" else first))
    await_healthy(running)


def test_a_row_that_has_crossed_the_filter_unnoticed_leaves_the_cache_and_comes_back(start, systems):
    running = start(erp=OFTEN + "where = \"name == 'Lamp'\"")
    systems["erp"].records["", "03"]["name"] = "Desk"
    until(lambda: not systems["cache"].get("03"))
    await_passes(running, "erp")
    await_healthy(running)
    assert running.node.map("item:03")["name"] == "Lamp"
    systems["erp"].records["", "03"]["name"] = "Lamp"
    until(lambda: systems["cache"].get("03"))


def test_a_targets_own_spelling_of_a_key_is_no_drift(start, systems):
    running, cache = start(), systems["cache"]
    with cache.lock:
        for key, spelled in (("03", "03   "), ("07", "7")):
            cache.records["", spelled] = cache.records.pop(("", key)) | {"id": spelled}
    await_passes(running, "cache", 3)
    assert (verification(running, "cache")["drift"], len(cache.records)) == (0, 25)


# -- set-ups that are right as they are


def stamp(values, _):
    return {**values, "at": time.time_ns(), "day": date.today(), "seen": datetime.now().replace(microsecond=0)}


def only_cheap(values, _):
    return values if values["price"] < 20 else None


@pytest.mark.parametrize("name", ["erp", "cache"])
def test_what_a_transform_stamps_is_no_difference(start, systems, name):
    running, cache = start(**{name: f'{OFTEN}transform = "{__name__}:stamp"'}), systems["cache"]
    if name == "cache":
        cache.records["", "01"]["day"] = date(2020, 1, 1)
    await_passes(running, name, 3)
    assert (len(cache.writes), verification(running, name)["agreed"]) == (25, 1)
    systems[name].records["", "02"]["name"] = "Edited by hand"
    until(lambda: len(cache.writes) == 26)


def test_a_target_that_stamps_its_rows_is_written_again_only_once(start, systems):
    running, erp, cache = start(), systems["erp"], systems["cache"]
    cache.answer = lambda write: Result(event=cache.put(write.key, **write.data | {"updated": datetime.now(UTC)}))
    for key in ("01", "02"):
        erp.put(key, updated=datetime(2026, 1, 1, tzinfo=UTC))
        until(lambda: cache.get(key, "updated"))  # noqa: B023
        until(
            lambda: running.pipeline.state.logs.get(state.VERIFIED + "cache.item")["adapted"] == ["updated (stamped)"]
        )
    await_passes(running, "cache", 4)
    assert [event.data["id"] for event in cache.log[25:]] == ["01", "01", "02"]
    assert (verification(running, "cache")["state"], verification(running, "cache")["repaired"]) == ("verified", 0)


def test_a_record_that_a_two_way_transform_drops_is_not_missing(start, systems):
    running = start(branch=f'{OFTEN}transform_out = "{__name__}:only_cheap"')
    systems["erp"].put("01", price=50)
    await_passes(running, "branch", 5)
    assert (len(systems["branch"].records), verification(running, "branch")["state"]) == (20, "verified")


def test_rows_that_share_a_key_do_not_take_turns(hub, systems):
    rows = {"1": ("A", True, 1), "2": ("A", True, 2), "3": ("B", False, 3), "4": ("B", True, 4)}
    for id, (sku, active, price) in rows.items():
        systems["erp"].put(id, sku=sku, active=active, price=price)
    text = "[entities.item]\n" + flow("erp", "in", OFTEN + 'key = "sku"\nwhere = "active"') + flow("cache", "out")
    running = ready(
        hub(text + (system("erp", "Database") + system("cache")).replace("tests.hub.fakes:D", f"{__name__}:D"))
    )
    await_passes(running, "erp", 4)
    assert verification(running, "erp")["detail"] == "item:A has several rows. Make the flow's `key` unique."
    assert [(write.key, write.deleted) for write in systems["cache"].writes if write.key == "B"] == [("B", False)]
    assert (verification(running, "erp")["drift"], verification(running, "erp")["repaired"]) == (1, 0)
    systems["erp"].records["", "4"]["active"] = False
    until(lambda: not systems["cache"].get("B"))


def test_a_flow_can_do_without_verification(start, hub, systems):
    systems["cache"].hides_rows = True
    running = start()
    until(lambda: found(running)["state"] == "degraded")
    running.stop()
    running.config.flows[1].verify = False
    with hub(running.config) as again:
        await_healthy(again)
        assert verification(again, "cache") is None


def test_a_target_that_cannot_be_listed_gets_all_records_after_a_gap(start, systems, monkeypatch):
    running, cache = start(AFTER_GAPS, AFTER_GAPS), systems["cache"]
    until(lambda: running.pipeline.state.logs.get(state.VERIFIED + "cache.item")["epoch"] == "")
    monkeypatch.setattr(Database, "lists_records", lambda self, flow: False)
    cache.records.clear()
    cache.epoch = "restarted"
    until(lambda: cache.records == systems["erp"].records)
    until(lambda: verification(running, "cache")["state"] == "off")


def test_the_first_copy_of_old_records_is_not_slow(hub, systems):
    text = "[entities.item]\n" + system("erp") + system("cache") + flow("erp", "in")
    running = ready(hub(text))
    for number in range(20):
        systems["erp"].emit(Event("", {"id": number, "price": 1}, time=clock.time() - 1000))
    until(lambda: "item:19" in running.node)
    running.stop()
    running = hub(text + flow("cache", "out", "latency_max = 300"))
    until(lambda: running.pipeline.stats.totals().outcomes["cache.item", "out", "delivered"] == 20)
    assert not any(running.pipeline.stats.totals().latencies.get(("cache.item", "total"), Histogram()).counts)


# -- after a decision, and while one waits


def test_rows_that_are_put_back_after_a_decision_to_keep_them_do_not_double_a_sum(start, systems):
    running, erp = start(OFTEN + "deletes_max = 0", entity='fields = { name = "lww", price = "sum" }'), systems["erp"]
    lose(erp, 7)
    decide(running, "hub")
    await_healthy(running)
    erp.put("07", name="Back", price=8)
    until(lambda: systems["cache"].get("07", "name") == "Back")
    assert systems["cache"].get("07", "price") == 8


def test_a_key_that_a_restored_sequence_gives_out_again_overwrites_nothing(start, systems):
    running, erp = start(AFTER_GAPS), systems["erp"]
    lose(erp, 24)
    report_gap(erp, "restored")
    question(running)
    with erp.lock:
        erp.records["", "24"] = {"id": "24", "name": "Another order", "price": 1}
        erp.emit(Event("", dict(erp.get("24")), type="insert"))
    until(lambda: found(running)["dead_letters"])
    (letter,) = views.dead_letters(running.pipeline.state)
    assert "the key of a record that it lost" in letter["reason"]
    assert systems["cache"].get("24", "name") == "Lamp"
    decide(running, "erp")
    letters.replay(running.pipeline.state, [letter["id"]])
    until(lambda: systems["cache"].get("24", "name") == "Another order")


def without_echoes(memory):
    """Has the hub's writes take effect, but not show in the log."""

    def answer(write):
        memory.records.setdefault(("", write.key), {"id": write.key}).update(write.changed)
        return Result()

    return answer


def open_a_lasting_gap(running, erp):
    erp.hides_rows = True
    report_gap(erp, "lost")
    until(lambda: verification(running, "erp")["state"] == "failed")


@pytest.mark.parametrize("key", ["01", "new"])
def test_a_value_whose_echo_was_lost_does_not_win_against_later_edits(start, systems, key):
    running, erp, branch = start(AFTER_GAPS, branch=AFTER_GAPS, direction="both"), systems["erp"], systems["branch"]
    erp.answer = without_echoes(erp)
    branch.put(key, name="First")
    until(lambda: erp.get(key, "name") == "First")
    open_a_lasting_gap(running, erp)
    erp.answer = lambda write: Result("retry")  # the next write is slower than the application's
    branch.put(key, name="Second")
    until(lambda: systems["cache"].get(key, "name") == "Second")
    erp.put(key, price=50)
    until(lambda: systems["cache"].get(key, "price") == 50)
    assert systems["cache"].get(key, "name") == "Second"


@pytest.mark.parametrize("typed", [9, 20])
def test_a_count_in_a_gap_is_not_dropped_for_being_a_level_that_the_hub_has_had(start, systems, typed):
    erp = systems["erp"]
    erp.put("01", stock=10)
    running = start(AFTER_GAPS, direction="both", entity='fields = { name = "lww", price = "lww", stock = "ledger" }')
    for level in 9, 8:
        running.node.map("item:01").ledger("stock").post(f"sale-{level}", -1)
        until(lambda level=level: erp.get("01", "stock") == level)
    settle(running)
    erp.answer = without_echoes(erp)
    running.node.map("item:01").ledger("stock").post("sale-7", -1)
    until(lambda: erp.get("01", "stock") == 7)
    settle(running)
    erp.answer, erp.records["", "01"]["stock"] = lambda write: None, typed
    report_gap(erp, "lost")
    until(lambda: list(views.conflict_log(running.pipeline.state, status="open")))
    (conflict,) = views.conflict_log(running.pipeline.state, status="open")
    actions.resolve(running.pipeline.state, conflict["id"], side="erp", by="test", reason="Counted.")
    until(lambda: systems["cache"].get("01", "stock") == typed)


def test_an_edit_in_a_gap_is_not_overwritten_by_the_write_whose_echo_was_lost(start, systems):
    running, erp, branch = start(AFTER_GAPS, branch=AFTER_GAPS, direction="both"), systems["erp"], systems["branch"]
    erp.answer = without_echoes(erp)
    branch.put("01", name="From the branch")
    until(lambda: erp.get("01", "name") == "From the branch")
    settle(running)
    erp.answer, erp.records["", "01"]["name"] = lambda write: None, "Edited in the gap"
    open_a_lasting_gap(running, erp)
    branch.put("01", price=50)
    until(lambda: systems["cache"].get("01", "price") == 50)
    erp.hides_rows = False
    until(lambda: branch.get("01") == erp.get("01") == {"id": "01", "name": "Edited in the gap", "price": 50})


@pytest.mark.parametrize(("kind", "stays"), [("lost", False), ("failover", True)])
def test_a_row_of_the_hubs_that_is_gone_after_a_gap_was_deleted_unless_a_failover_lost_it(start, systems, kind, stays):
    running, erp, branch = start(AFTER_GAPS, branch=AFTER_GAPS, direction="both"), systems["erp"], systems["branch"]
    erp.answer = without_echoes(erp)
    branch.put("new", name="Desk")
    until(lambda: erp.get("new"))
    settle(running)
    erp.answer = lambda write: None
    del erp.records["", "new"]
    report_gap(erp, kind)
    if stays:
        decide(running, "hub")
    until(lambda: bool(erp.get("new")) == bool(branch.get("new")))
    await_healthy(running)
    assert bool(erp.get("new")) == bool(branch.get("new")) == bool(systems["cache"].get("new")) == stays


@pytest.mark.parametrize("interruption", ["failure", "restart"])
def test_an_unanswered_write_is_not_repeated_over_an_edit_in_a_gap(start, hub, systems, interruption):
    running, erp, branch = start(AFTER_GAPS, branch=AFTER_GAPS, direction="both"), systems["erp"], systems["branch"]
    erp.lag = 1000
    until(lambda: any(row["source_backlog"] for row in found(running)["flows"]))

    def apply_then_fail(write):
        erp.records["", "01"]["name"], erp.answer = "Edited after the hub's write", lambda write: None
        raise Unavailable("The connection was lost.")

    erp.answer = apply_then_fail
    branch.put("01", name="From the branch")
    until(lambda: erp.get("01", "name") != "Lamp")
    if interruption == "restart":
        running.stop()
        running = hub(running.config)
    until(lambda: any(row["state"] == "waiting" for row in found(running)["flows"] if row["system"] == "erp"))
    erp.hides_rows = True
    report_gap(erp, "lost")
    until(lambda: not erp.pages)
    erp.lag = 0
    until(lambda: verification(running, "erp")["state"] == "failed")
    erp.hides_rows = False
    until(lambda: open_conflicts(running))  # without an answer, the edit may as well be from before the branch's
    actions.resolve(running.pipeline.state, open_conflicts(running)[0]["id"], side="erp", by="test", reason="Later.")
    until(lambda: branch.get("01", "name") == "Edited after the hub's write")
    branch.put("02", name="Desk")
    until(lambda: erp.get("02", "name") == "Desk")
    assert erp.get("01", "name") == "Edited after the hub's write"


def test_a_brake_holds_the_deletions_of_every_flow_of_its_table(hub, systems):
    for number in range(3):
        systems["erp"].put(str(number), price=1)
    text = "[entities.item]\n[entities.other]\n" + flow("erp", "in", AFTER_GAPS + "explicit_deletes_max = 1")
    text += flow("erp", "in", AFTER_GAPS, "other") + system("erp", "Database").replace("tests.hub.fakes", __name__)
    running = ready(hub(text))
    systems["erp"].delete("0"), systems["erp"].delete("1")
    until(lambda: found(running)["open_conflicts"] == 2)
    assert "other:1" in running.node


def test_many_flows_take_turns_at_a_steady_pace_and_a_request_does_not_wait_for_them(hub, systems, monkeypatch):
    monkeypatch.setattr(verifier, "MANY_DUE", 2)
    entities = [f"item{number}" for number in range(6)]
    text = "".join(f"[entities.{name}]\n" + flow("cache", "out", OFTEN, name) for name in entities)
    running = hub(text + system("cache", "Database").replace("tests.hub.fakes", __name__))

    def passes_ended():
        return sorted(report["finished"] or 0 for _, report in running.pipeline.state.logs.items(state.VERIFIED))

    clock.sleep(10)
    assert len(passes_ended()) == 6
    assert min(later - earlier for earlier, later in pairwise(passes_ended())) >= verifier.PAUSE_IF_MANY
    monkeypatch.setattr(verifier, "PAUSE_IF_MANY", 3)
    asked = clock.time()
    verify(running.pipeline.state)
    assert passes_ended()[0] > asked and clock.time() < asked + 2 * verifier.PAUSE_IF_MANY
