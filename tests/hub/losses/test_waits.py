"""The status says what a flow waits for, and degrades it when that lasts too long."""

import pytest

from crdtsync.devtools.hub_sim.violation import Violation
from crdtsync.devtools.hub_sim.waits import check_waits
from crdtsync.errors import WaitTimeout
from crdtsync.hub.operations import actions
from crdtsync.hub.operations.status import status
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.store import state
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.waits import Waiting, WaitTracker
from tests.hub.file_edits import with_flow_keys
from tests.hub.losses.site import execute, flow, rows

LAMP = "INSERT INTO items VALUES ('a', 'Lamp', 10)"


def row_of(site, system, direction):
    return next(row for row in status(site.store)["flows"] if (row["system"], row["direction"]) == (system, direction))


@pytest.fixture
def stuck(site):
    """The branch may not be written, since it cannot be read."""
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, LAMP)
    branch.go_down()
    site.start(with_flow_keys(flow("erp") + flow("branch"), "all_columns = false"))  # so no table is looked at first
    return erp, branch


def test_a_flow_names_its_wait_until_that_ends(site, stuck):
    erp, branch = stuck
    before = row_of(site, "branch", "out")
    assert (before["state"], before["phase"], before["degraded"]) == ("waiting", "preparing", [])
    assert before["waiting_for"]["reason"] == "The hub has not started to read the change log of branch yet."
    site.wait(5)
    after = row_of(site, "branch", "out")["waiting_for"]
    assert after["since"] == before["waiting_for"]["since"] and after["age"] > before["waiting_for"]["age"]
    branch.come_up()
    site.until(lambda: rows(branch) == rows(erp), 90)
    site.until(
        lambda: (
            {(row["phase"], row["waiting_for"]) == ("following", None) for row in status(site.store)["flows"]} == {True}
        )
    )


def test_a_wait_beyond_its_limit_degrades_the_flow(site, stuck, monkeypatch):
    monkeypatch.setitem(conditions.CONDITIONS, "stream", conditions.STREAM._replace(limit=1))
    row = row_of(site, "branch", "out")
    assert row["waiting_for"]["overdue"]
    assert row["degraded"][0].endswith("The hub has not started to read the change log of branch yet.")


def test_a_paused_flow_waits_for_nothing(site, stuck):
    actions.pause(site.store, "branch")
    assert row_of(site, "branch", "out")["waiting_for"] is None


def test_the_heartbeat_of_an_earlier_release_has_no_reason(site, stuck):
    beat = site.store.rows.get(state.HEARTBEATS + "a")
    for task in beat["workers"].values():
        task.pop("waiting_for", None)
    site.store.rows.put(state.HEARTBEATS + "a", beat)
    row = row_of(site, "branch", "out")
    assert (row["state"], row["waiting_for"]) == ("waiting", None)


def test_a_stopped_hub_shows_how_far_its_flows_have_come(site, stuck):
    store = site.store
    before = {(row["system"], row["direction"]): row["phase"] for row in status(store)["flows"]}
    site.stop()
    assert {(row["system"], row["direction"]): row["phase"] for row in status(store)["flows"]} == before
    assert (before["erp", "in"], before["branch", "in"], before["branch", "out"]) == ("following", *["preparing"] * 2)


def test_a_reload_names_the_task_that_holds_it_up(site):
    site.database("erp"), site.database("branch")
    site.start(flow("erp", "in") + flow("branch", "out"))
    site.time.may_step = lambda task: task.name != "stream/erp"
    with pytest.raises(WaitTimeout):
        site.hubs["a"].reload(site.hubs["a"].config, timeout=3)
    row = row_of(site, "branch", "out")
    assert (row["phase"], row["waiting_for"]["subject"], row["degraded"]) == ("draining", "the task stream/erp", [])
    site.until(lambda: row_of(site, "branch", "out")["degraded"], 70)
    site.time.may_step = lambda task: True
    site.until(lambda: row_of(site, "branch", "out")["phase"] == "following" and not site.status())


def test_a_check_within_a_write_shows_as_a_wait_and_not_as_a_failure(site, monkeypatch):
    def hold(*_):
        raise conditions.MustWait(conditions.RESTART.about("branch"))

    erp, branch = site.database("erp"), site.database("branch")
    site.start(flow("erp") + flow("branch"))
    with monkeypatch.context() as patch:
        patch.setattr(Source, "require_no_new_gap", hold)
        execute(erp, LAMP)
        site.until(lambda: (row_of(site, "branch", "out")["waiting_for"] or {"age": 0})["age"] > 15)
        row = row_of(site, "branch", "out")
        assert (row["state"], row["error"], row["waiting_for"]["condition"]) == ("waiting", "", "restart")
        assert status(site.store)["healthy"]
    site.until(lambda: rows(branch) == rows(erp) and row_of(site, "branch", "out")["state"] == "running")


def test_a_copy_that_makes_progress_keeps_only_the_waits_for_copies_in_time():
    now = 10 * conditions.HOUR
    for_parent, for_stream = (Waiting(each.about("x"), 0, 0) for each in (conditions.PARENT, conditions.STREAM))
    assert not for_parent.is_overdue(now, copied_at=now - 1)
    assert for_parent.is_overdue(now, copied_at=0) and for_stream.is_overdue(now, copied_at=now - 1)


def test_a_wait_keeps_its_start_while_its_condition_lasts(site):
    tracker = WaitTracker(site.time.clock())
    tracker.note(conditions.PARENT.about("a"))
    first = tracker.current
    tracker.note(conditions.PARENT.about("b"))
    assert tracker.current.since == first.since < tracker.current.progressed
    tracker.note(conditions.LOG.about("b"))
    assert tracker.current.since > first.since


def test_a_resting_hub_follows_a_pause_without_its_timeout(site, monkeypatch):
    monkeypatch.setattr("crdtsync.hub.stages.core.worker.REST", 3600)
    site.database("erp")
    site.start(flow("erp", "in"))

    def states():
        return {site.hubs["a"].workers()[f"{kind}/erp"]["state"] for kind in ("stream", "scan", "inbox")}

    actions.pause(site.store, "erp")
    site.until(lambda: states() == {"paused"}, 3)
    actions.resume(site.store, "erp")
    site.until(lambda: states() == {"running"}, 3)


def waiting_for(condition, subject):
    return {"state": "waiting", "waiting_for": Waiting(condition.about(subject), 0, 0).as_row()}


def test_the_simulator_rejects_a_wait_that_is_unexplained_or_circular():
    chain = {"out/a": waiting_for(conditions.PARENT, "b"), "out/b": waiting_for(conditions.BACKFILL, "a")}
    check_waits(chain)
    with pytest.raises(Violation, match="does not say"):
        check_waits({"out/a": {"state": "waiting"}})
    with pytest.raises(Violation, match="out/a > out/b > out/a"):
        check_waits(chain | {"out/b": waiting_for(conditions.RELATIVE, "a")})
