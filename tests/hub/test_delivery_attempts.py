"""How often and when the delivery loop tries a write again, and that an interrupted turn loses nothing."""

import itertools

import pytest

from crdtsync.hub.connector import Result, Unavailable
from crdtsync.hub.operations import actions
from crdtsync.hub.stages.outbound.delivery import STALE_ROUNDS
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, rows, system, until
from tests.hub.idleness import settle

FLOW, BUSY = "out.item", Result("retry", "Busy.", retry_after=1)


def refuse_negative(data, record):
    if record["x"] < 0:
        raise ValueError("negative")
    return data


def start(hub, keys="", direction="out"):
    keys = f'backoff = "5ms"\nverify = false\n{keys}'
    running = ready(hub("[entities.item]" + system("out") + flow("out", direction, keys)))
    settle(running)
    return running


def answer_with(memory, *results):
    """Return the list of attempts, as (time, write).  Those after the `results` succeed."""
    attempts, results = [], list(results)

    def answer(write):
        attempts.append((clock.time(), write))
        if results and isinstance(results[0], Exception):
            raise results.pop(0)
        return results.pop(0) if results else None

    memory.answer = answer
    return attempts


def letters(running):
    return rows(running, state.DEAD_LETTERS)


def requests(running):
    return queues.depth(running.pipeline.state, queues.outbox(FLOW))


@pytest.mark.parametrize(("status", "keys"), [("retry", ""), ("stale", 'deliver = "changes"')])
@pytest.mark.parametrize("failures", [2, 3])
def test_a_write_becomes_a_dead_letter_with_its_last_attempt_and_no_sooner(hub, systems, status, keys, failures):
    running, attempts = start(hub, f"attempts = 3\n{keys}"), answer_with(systems["out"], *[Result(status)] * failures)
    running.node.map("item:K")["x"] = 1
    clock.sleep(0.3)
    assert (len(attempts), len(letters(running))) == (3, failures == 3)
    assert len({write.id for _, write in attempts}) == 1


def test_a_record_that_stays_stale_is_left_to_its_next_change_without_a_letter(hub, systems):
    running, attempts = start(hub), answer_with(systems["out"], *[Result("stale")] * 10)
    running.node.map("item:K")["x"] = 1
    clock.sleep(0.3)
    assert (len(attempts), letters(running)) == (STALE_ROUNDS, [])


@pytest.mark.parametrize("answer", [BUSY, Result("stale", retry_after=1), Unavailable("Busy.", retry_after=1)])
def test_the_next_attempt_waits_as_long_as_the_system_asks_and_has_the_present_record(hub, systems, answer):
    running, attempts = start(hub), answer_with(systems["out"], answer)
    running.node.map("item:K")["x"] = 1
    until(lambda: attempts)
    running.node.map("item:K")["x"] = 2
    until(lambda: systems["out"].writes)
    assert attempts[1][0] - attempts[0][0] >= 1 and attempts[1][1].data == {"x": 2}


def test_attempts_back_off_and_repeat_only_what_has_failed(hub, systems):
    running, attempts = start(hub), answer_with(systems["out"], None, *[Result("retry")] * 6)
    running.node.update_many({"item:A": {"x": 1}, "item:B": {"x": 1}})
    until(lambda: len(systems["out"].writes) == 2)
    assert len(attempts) == 8 and attempts[-1][0] - attempts[-2][0] >= 0.08


@pytest.mark.parametrize(("direction", "interruption"), [("out", "pause"), ("out", "restart"), ("both", "restart")])
def test_an_interruption_between_two_attempts_ends_them_and_loses_no_record(hub, systems, direction, interruption):
    running, out = start(hub, "batch_size = 2", direction), systems["out"]
    attempts = answer_with(out, None, None, BUSY)
    running.node.update_many({f"item:{key}": {"x": 1} for key in "ABCDEFG"})
    until(lambda: len(attempts) == 4)
    running.stop() if interruption == "restart" else actions.pause(running.pipeline.state, FLOW)
    clock.sleep(1.2)
    assert len(attempts) == 4
    hub(running.config) if interruption == "restart" else actions.resume(running.pipeline.state, FLOW)
    until(lambda: len(out.records) == 7)


def test_a_request_outlasts_failures_and_a_restart_and_is_forced_each_time(hub, systems):
    running, out = start(hub, 'map = { x = "x" }'), systems["out"]
    running.node.map("item:K")["x"] = 1
    until(lambda: out.writes)
    attempts = answer_with(out, Unavailable("Down."), Result("retry"), BUSY)
    actions.deliver_again(running.pipeline.state, FLOW, ["K"])
    until(lambda: len(attempts) == 3)
    running.stop()
    running = hub(running.config)
    until(lambda: len(out.writes) == 2 and not requests(running))
    assert [write.forced for _, write in attempts] == [True] * 4


def test_a_target_can_tell_each_request_from_a_repeat(hub, systems):
    running, out = start(hub), systems["out"]
    running.node.map("item:K")["x"] = 1
    for _ in range(2):
        settle(running)
        actions.deliver_again(running.pipeline.state, FLOW, ["K"])
    until(lambda: len(out.writes) == 3)
    assert all(one.version < other.version and one.id != other.id for one, other in itertools.pairwise(out.writes))


@pytest.mark.parametrize(("direction", "is_repair"), [("out", False), ("out", True), ("both", False)])
def test_a_letter_whose_cause_passes_is_delivered_unasked_as_the_same_kind_of_write(hub, systems, direction, is_repair):
    running, out = start(hub, direction=direction), systems["out"]
    running.node.map("item:K")["x"] = 1
    until(lambda: out.writes)
    attempts = answer_with(out, *[Result("rejected", "No parent.", curable=True)] * 2)
    if is_repair:
        actions.deliver_again(running.pipeline.state, FLOW, ["K"])
    else:
        running.node.map("item:K")["x"] = 2
    until(lambda: letters(running))
    until(lambda: len(out.writes) == 2 and not letters(running))
    assert [write.forced for _, write in attempts] == [is_repair] * 3


def test_a_record_that_cannot_be_shaped_is_not_sent_and_takes_no_others_result(hub, systems):
    running = start(hub, f'transform = "{__name__}:refuse_negative"')
    systems["out"].answer = lambda write: Result("rejected", "Too large.") if write.data["x"] > 5 else None
    running.node.update_many({"item:A": {"x": -1}, "item:B": {"x": 1}, "item:C": {"x": 9}})
    until(lambda: len(letters(running)) == 2)
    reasons = {letter["key"]: letter["reason"] for letter in letters(running)}
    assert "negative" in reasons["A"] and reasons["C"] == "Too large."
    assert [write.key for write in systems["out"].writes] == ["B"]


def test_a_dry_run_sends_nothing_and_leaves_all_to_the_real_one(hub, systems):
    running = start(hub, 'dry_run = true\nmap = { x = "x" }')
    running.node.map("item:K")["x"] = 1
    settle(running)
    running.stop()
    assert not systems["out"].writes
    start(hub, 'map = { x = "x" }')
    until(lambda: systems["out"].writes)


def test_a_flow_counts_as_up_to_date_only_once_its_whole_backlog_is_delivered(hub, systems):
    running, out = start(hub, "batch_size = 2"), systems["out"]
    attempts = answer_with(out, None, None, BUSY)
    running.node.update_many({f"item:{key}": {"x": 1} for key in "ABCDEF"})
    until(lambda: len(attempts) == 4)
    progress, changed_at = running.context.progress.deliveries, attempts[0][1].time
    assert not progress.has_reached(FLOW, changed_at + 0.01)
    until(lambda: progress.has_reached(FLOW, changed_at + 0.01))
    assert len(out.records) == 6


def test_a_first_copy_of_several_batches_is_complete_although_the_hub_restarts_within_it(hub, systems):
    earlier = hub("[entities.item]" + system("other") + flow("other", "out"))
    earlier.node.update_many({f"item:{key}": {"x": 1} for key in "ABCDEFG"})
    until(lambda: len(systems["other"].records) == 7)
    earlier.stop()
    attempts = answer_with(systems["out"], None, None, BUSY)
    running = start(hub, "batch_size = 2")
    until(lambda: len(attempts) >= 3)
    running.stop()
    hub(running.config)
    until(lambda: len(systems["out"].records) == 7)
