"""A flow with `deliver = "changes"` through outages, restarts, failovers and retention, and its operators' commands."""

import dataclasses
from datetime import UTC, datetime
from itertools import pairwise

import pytest

import crdtsync
from crdtsync.hub import parse
from crdtsync.hub.connector import Event, Result, Unavailable
from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.operations import actions, letters, views
from crdtsync.hub.operations.sides import sides_of
from crdtsync.hub.operations.status import status
from crdtsync.hub.runtime import reconfiguration
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.boundaries import Stamp
from crdtsync.hub.store.logs.change_log import Change, ChangeLog
from tests.hub.changes.support import HOOK, hub_file, put_statuses, read_all, sent, statuses
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, rows, system, until

LIFE = ["new", "paid", "packed", "shipped"]


def flow_status(running):
    return next(row for row in status(running.pipeline.state)["flows"] if row["name"] == HOOK)


def expire_all(running):
    log = running.pipeline.change_log
    with running.pipeline.lock:
        log.remove(list(log.expired(clock.time() + 1, 0)))


def test_changes_wait_for_a_target_that_is_down_and_count_as_its_backlog(hub, systems):
    running = ready(hub(hub_file()))
    systems["hook"].down = True
    put_statuses(systems, "A", *LIFE)
    until(lambda: (row := flow_status(running))["lag"] == 4 and "hook is down" in row["error"])
    running.stop()
    systems["hook"].down = False
    sent(hub(hub_file("map = { status = 'status' }")), systems)  # an edited flow goes on where it was
    assert statuses(systems, "A") == LIFE


def test_a_retry_holds_back_the_later_changes_of_its_record_and_keeps_its_id(hub, systems):
    running, tries = ready(hub(hub_file())), []

    def answer(write):
        if write.key == "A" and write.data["status"] == "paid":
            tries.append(dataclasses.replace(write))
            if len(tries) == 2:
                raise Unavailable("gone for a moment")
            return Result("retry", "busy") if len(tries) < 4 else None
        return None

    systems["hook"].answer = answer
    for key in "AB":
        put_statuses(systems, key, *LIFE)
    sent(running, systems)
    assert statuses(systems, "A") == statuses(systems, "B") == LIFE
    assert tries == [tries[0]] * 4


def test_a_change_that_is_sent_again_after_a_restart_is_the_same_write(hub, systems):
    running, tries = ready(hub(hub_file())), []

    def lose_the_answer(write):
        if write.data["status"] == "packed":
            tries.append(write)
            raise Unavailable("timed out")

    systems["hook"].answer = lose_the_answer
    put_statuses(systems, "A", *LIFE)
    until(lambda: tries)
    running.stop()
    systems["hook"].answer = lambda write: None
    sent(hub(hub_file()), systems)
    assert statuses(systems, "A") == LIFE and systems["hook"].writes[2] == tries[0]


@pytest.mark.parametrize("result", [Result("rejected", "no"), Result("retry", "busy")], ids=lambda each: each.status)
def test_a_refused_change_stays_a_dead_letter_until_it_is_replayed_as_it_was(hub, systems, result):
    running = ready(hub(hub_file("attempts = 2")))
    store, hook = running.pipeline.state, systems["hook"]
    hook.answer = lambda write: result if write.data["status"] in ("paid", "packed") else None
    put_statuses(systems, "A", *LIFE)
    sent(running, systems)
    paid, packed = views.dead_letters(store)
    assert statuses(systems, "A") == ["new", "shipped"]
    assert paid["payload"] == {"old": {"status": "new"}, "new": {"status": "paid"}}
    assert [outcome["status"] for outcome in letters.replay(store, [paid["id"]])] == ["failed"]
    assert views.dead_letter(store, paid["id"])["attempts"] == 2 * paid["attempts"]
    hook.answer = lambda write: None
    expire_all(running)
    assert [outcome["status"] for outcome in letters.replay(store, [paid["id"], packed["id"]])] == ["replayed"] * 2
    assert statuses(systems, "A") == ["new", "shipped", "paid", "packed"]
    assert hook.writes[2].transition.before == {"status": "new"} and not rows(running, state.DEAD_LETTERS)


@pytest.mark.threads  # reading the file compares `since` with the machine's clock
def test_a_new_flow_starts_now_and_a_new_since_starts_it_again(hub, systems):
    running = ready(hub(hub_file(None)))
    put_statuses(systems, "A", "new", "paid")
    read_all(running, systems)
    since = datetime.now(UTC).isoformat()
    put_statuses(systems, "A", "packed")
    read_all(running, systems)
    running.stop()
    put_statuses(systems, "A", "shipped")
    for keys, expected in (("", LIFE[3:]), (f'since = "{since}"', LIFE[2:]), (f'since = "{since}"', []), ("", [])):
        systems["hook"].writes.clear()
        running = hub(hub_file(keys))
        until(lambda expected=expected: len(systems["hook"].writes) >= len(expected))
        sent(running, systems)
        running.stop()
        assert statuses(systems, "A") == expected
    running = hub(hub_file('since = "1h"'))
    until(lambda: statuses(systems, "A") == LIFE)
    assert not rows(running, state.DEAD_LETTERS)


def test_a_flow_that_first_runs_late_has_missed_nothing(hub, systems, tmp_path):
    with crdtsync.open(tmp_path / "node") as node:
        pipeline = Pipeline(node, parse(hub_file()))
        reconfiguration.publish(pipeline)
        Intake(pipeline, "erp").apply([Event("", {"id": "A", "status": "new"}, version=1)], Origin("stream", 1e9))
        with hub(hub_file(), node=node):
            until(lambda: statuses(systems, "A") == ["new"])


def test_a_flow_that_comes_with_an_upgrade_begins_when_the_format_is_raised(hub, systems, tmp_path):
    with crdtsync.open(tmp_path / "node") as node:
        state.State(node).rows.put(state.FORMAT_KEY, 1)
        with ready(hub(hub_file(), node=node)) as running:
            put_statuses(systems, "A", *LIFE)
            sent(running, systems)
            assert statuses(systems, "A") == LIFE and not rows(running, state.DEAD_LETTERS)


def test_a_since_before_the_start_of_the_log_is_reported(hub, systems):
    running = ready(hub(hub_file(None)))
    put_statuses(systems, "A", "new")
    read_all(running, systems)
    expire_all(running)
    put_statuses(systems, "A", "paid")
    read_all(running, systems)
    running.stop()
    running = hub(hub_file('since = "1h"'))
    assert sent(running, systems) == [("A", {"status": "new"}, {"status": "paid"})]
    assert any("the change log reaches back only to" in reason for reason in flow_status(running)["degraded"])


def test_falling_behind_the_log_degrades_the_flow_until_a_person_has_seen_it(hub, systems):
    running = ready(hub(hub_file()))
    store = running.pipeline.state
    sent(running, systems)
    actions.pause(store, HOOK)
    until(lambda: running.workers()[f"out/{HOOK}"]["state"] == "paused")
    put_statuses(systems, "A", *LIFE[:3])
    read_all(running, systems)
    expire_all(running)
    assert any("has lost changes" in reason for reason in flow_status(running)["degraded"])
    put_statuses(systems, "A", "shipped")
    actions.resume(store, HOOK)
    assert sent(running, systems) == [("A", {"status": "packed"}, {"status": "shipped"})]
    assert any("lost 3 of its changes" in reason for reason in flow_status(running)["degraded"])
    (letter,) = views.dead_letters(store)
    assert [outcome["status"] for outcome in letters.replay(store, [letter["id"]])] == ["skipped"]
    letters.drop(store, [letter["id"]])
    assert flow_status(running)["degraded"] == []


def test_a_backfill_sends_snapshots_after_the_backlog_and_nothing_compares_the_flow(hub, systems):
    running = ready(hub(hub_file("tier = 'batch'\nevery = '1h'")))
    put_statuses(systems, "A", "new", "paid")
    systems["erp"].put("B", status="new")
    systems["erp"].delete("B")
    read_all(running, systems)
    actions.backfill(running.pipeline.state, HOOK)
    until(lambda: flow_status(running)["backfill"]["state"] == "done")
    *changes, snapshot = systems["hook"].writes
    assert len(changes) == 4 and (snapshot.transition.kind, snapshot.data) == ("snapshot", {"status": "paid"})
    assert snapshot.version > changes[1].version and flow_status(running)["verification"] is None
    assert [side.flow.system for side in sides_of(list(running.pipeline.routes.values()))] == ["erp"]


def test_a_dry_run_sends_nothing(hub, systems, caplog):
    caplog.set_level("INFO", "crdtsync.hub")
    running = ready(hub(hub_file("dry_run = true")))
    put_statuses(systems, "A", "new", "paid")
    assert sent(running, systems) == [] and caplog.text.count("(dry run) would") == 2


def test_a_rate_bounds_each_batch(hub, systems):
    running = ready(hub(hub_file("rate = 100")))
    systems["erp"].log.extend(Event("", {"id": str(key), "x": 1}, version=1) for key in range(101))
    assert len(sent(running, systems)) == 101
    assert [size for _, size in systems["hook"].calls] == [100, 1]


# -- several segments


def test_the_order_holds_when_the_next_hub_has_a_clock_that_is_behind(hub, systems):
    systems["hook"].down = True
    for value in LIFE:
        with ready(hub(hub_file())) as running:
            put_statuses(systems, "A", value)
            read_all(running, systems)
        running.node.time_source.skew -= 3600
    systems["hook"].down = False
    running = hub(hub_file())
    sent(running, systems)
    assert statuses(systems, "A") == LIFE and len(running.pipeline.change_log.ends("item")) == 4


def test_changes_that_a_failed_node_brings_back_do_not_follow_later_ones(hub, systems):
    running = ready(hub(hub_file()))
    store, failed = running.pipeline.state, ChangeLog(running.pipeline.state)

    def append(*changes):
        logged = [Change(key, 1000, kind, 1, "erp", "", "", old, new) for key, kind, old, new in changes]
        with store.bucket.batch():
            for key, packed in failed.rows_to_append("item", logged, Stamp()).items():
                store.rows.put(key, codec.unpack(packed))

    append(("first", "create", {}, {"status": "new"}))
    put_statuses(systems, "A", "new", "shipped")
    sent(running, systems)
    append(
        ("A", "create", {}, {"status": "new"}),
        ("A", "update", {"status": "new"}, {"status": "paid"}),
        ("B", "create", {}, {"status": "new"}),
    )
    sent(running, systems)
    assert statuses(systems, "A") == ["new", "shipped"] and statuses(systems, "B") == ["new"]
    (letter,) = views.dead_letters(store)
    assert letter["key"] == "A" and "after later changes" in letter["reason"]


@pytest.mark.long
def test_the_order_holds_through_a_failover_and_back(virtual_cluster, hub, systems):
    cluster = virtual_cluster(3)
    nodes = list(cluster)
    text = hub_file(hub='failover_after = "1.5s"', nodes=f"nodes = {[node.name for node in nodes]}")
    first, second = hub(text, node=nodes[0]), hub(text, node=nodes[1])  # the third node is a witness
    systems["hook"].down = True
    for number, (runs, waits) in enumerate([(first, second), (second, first), (first, second)]):
        if number == 1:
            cluster.partition([nodes[0].name])
        else:
            cluster.heal()
        until(lambda runs=runs, waits=waits: len(runs.roles) == 2 and runs.pipeline.merging and not waits.roles)
        ready(runs)
        put_statuses(systems, "A", *(f"{status} {number}" for status in LIFE))
        for running in (runs, waits) if number == 0 else (runs,):
            read_all(running, systems)
    systems["hook"].down = False
    changes = sent(first, systems)
    assert statuses(systems, "A") == [f"{status} {number}" for number in range(3) for status in LIFE]
    assert all(one[2] == other[1] for one, other in pairwise(changes))


@pytest.mark.long
def test_a_source_that_another_node_reads_degrades_the_flow(virtual_cluster, hub, systems):
    nodes = list(virtual_cluster(2))
    text = system("hook", extra=f"nodes = ['{nodes[0].name}']") + system("erp", extra=f"nodes = ['{nodes[1].name}']")
    text += "[entities.item]" + flow("erp", "in") + flow("hook", "out", 'deliver = "changes"')
    first, _ = (hub(text, node=node) for node in nodes)
    until(lambda: any("is not read by the node that merges" in reason for reason in flow_status(first)["degraded"]))
