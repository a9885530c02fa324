"""A coordinator and the planner of its calls, with the test in place of the services."""

from collections import Counter
from contextlib import nullcontext
from dataclasses import replace

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import parse
from crdtsync.hub.connector import Result
from crdtsync.hub.kit import codec
from crdtsync.hub.recovery.restored_hub import RESTORED
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.stages.outbound.dues import Due
from crdtsync.hub.stages.sagas import changes, coordinator, pruning, related, triggers
from crdtsync.hub.stages.sagas.calls import CallPlanner, DueCalls
from crdtsync.hub.stages.sagas.cancellations import Cancellations
from crdtsync.hub.stages.sagas.storage import SENT, Answer, Request, SagaRows
from crdtsync.hub.store import state
from crdtsync.hub.tasks.steps import Signal
from tests.hub.clock import clock
from tests.hub.helpers import flow
from tests.hub.sagas.site import SAGA as OF_A_DATABASE
from tests.hub.sagas.site import step
from tests.hub.scripted import PII_KEY, at_each_sync, deletion, fail_once, row, system

SOURCE = (
    "[entities.orders]\nresource = 'orders'\n[entities.line]\nresource = 'line'\nforeign_keys = { order = 'orders' }"
    + system("erp", "Queue")
    + "".join(flow("erp", "in", entity=entity) for entity in ("orders", "line"))
    + '[systems.shop]\ntype = "http"\nurl = "https://shop.example"\n'
)
PAY, SHIP = step("pay", "shop", "POST charges", "POST refunds"), step("ship", "shop", "POST shipments")
CANCEL_WHEN = "cancel_when = \"status == 'cancelled'\"\n"
SAGA = OF_A_DATABASE + "fixed_keys = true\n"
CHECKOUT = SAGA + CANCEL_WHEN + PAY + SHIP
HASTY = SAGA.replace("60s", "1s") + PAY + SHIP


class Checkout:
    def __init__(self, stages):
        self.stages, self._worker = stages, None

    def start(self, saga=CHECKOUT):
        self.stop()
        pipeline = self.stages.start(SOURCE + saga).pipeline
        self.store, self.rows = pipeline.state, SagaRows(pipeline.state, "checkout")
        changes.note_new(pipeline.config, self.store), changes.adopt(pipeline.config, self.store)
        (self.route,) = (each for each in pipeline.routes.values() if each.flow.is_saga)
        self.dues = DueCalls(pipeline, self.route)
        self.planner = CallPlanner(pipeline, self.route, self.dues, Cancellations(pipeline, "checkout"))
        return self.resume()

    def resume(self):
        pipeline = self.stages.pipeline
        context = WorkerContext(pipeline.config, self.store, pipeline.stats)
        self._worker = Worker(context, "saga", lambda worker: coordinator.coordinate(pipeline, "checkout", worker))
        self._worker.start(clock.virtual)
        clock.sleep(0.05)
        return self

    def stop(self):
        if self._worker is not None:
            self._worker.stop()
            self._worker.join(1)

    def read(self, *events):
        self.stages.read("erp", *events)
        clock.sleep(0.05)
        return self

    def order(self, status="placed", id="1", time=None, **fields):
        return self.read(replace(row(id, "orders", status=status, **fields), time=time))

    def delete(self):
        return self.read(deletion("1", "orders"))

    def send(self):
        """Return the call that is due, if any, once it may have reached the service."""
        self.planner.sending(items := self.planner.plan(["1"]).items)
        clock.sleep(0.05)
        return items[0] if items else None

    def answer(self, *results, item=None):
        for result in results:
            self.planner.confirm([item or self.send()], [result], Counter())
            clock.sleep(0.05)
        return self

    def decide(self, action, stage=None):
        self.rows.put_request(Request("1", stage or self.rows.run("1").stage, action, "dana"))
        clock.sleep(0.05)
        return self

    def shown(self, key="1"):
        found = self.stages.record(key, "checkout").values
        return f"{found.get('state', '')} {found.get('step', '')}".strip()

    def hold(self, key="1"):
        return self.rows.run(key).hold


OK, REFUSED = Result(), Result(reason="No")


@pytest.fixture
def checkout(stages):
    yield (made := Checkout(stages))
    made.stop()


def test_a_run_makes_each_call_once_and_leaves_no_rows_behind(checkout):
    checkout.start().order().stop()
    checkout.answer(OK)
    assert checkout.send() is None
    assert checkout.resume().shown() == "running ship"
    assert checkout.answer(OK).shown() == "completed"
    assert not [*checkout.store.bucket.keys(SENT), *checkout.rows.answers(1)]


def test_an_answer_that_comes_twice_does_not_count_for_the_next_step(checkout):
    item = checkout.start().order().send()
    assert checkout.answer(OK, OK, item=item).shown() == "running ship"


@pytest.mark.parametrize("result", [Result("retry", "Busy"), Result("rejected", "No answer")])
def test_a_call_without_an_answer_stays_due(checkout, result):
    assert checkout.start().order().answer(result).send().call.name == "pay"


@pytest.mark.parametrize("turn", ["order", "answer", "decision"])
def test_nothing_is_lost_if_a_turn_cannot_be_stored(checkout, monkeypatch, turn):
    checkout.start()
    if turn != "order":
        checkout.order()
    fail_once(monkeypatch, SagaRows, "put_run")
    {"order": checkout.order, "answer": lambda: checkout.answer(OK), "decision": lambda: checkout.decide("skip")}[
        turn
    ]()
    clock.sleep(0.5)
    assert checkout.rows.run("1").call.name == ("pay" if turn == "order" else "ship")


def test_a_call_is_noted_on_disk_before_it_is_sent_and_keeps_the_time_of_its_first_attempt(checkout, monkeypatch):
    key = SENT + checkout.start().order().rows.run("1").call.id
    syncs = at_each_sync(monkeypatch, lambda: checkout.store.rows.get(key))
    checkout.send(), checkout.send()
    assert syncs[0] and syncs == [syncs[0]] * 2


@pytest.mark.parametrize(
    ("turned_away", "shown"),
    [([], "compensating pay"), ([True], "compensating pay"), ([False], "held ship"), ([False, True], "held ship")],
)
def test_a_cancellation_waits_for_a_person_only_if_the_shipment_may_have_arrived(checkout, turned_away, shown):
    checkout.start().order().answer(OK)
    for was_turned_away in turned_away:
        (item := checkout.send()).write.ref.was_turned_away = was_turned_away
        checkout.planner.unanswered([item])
    checkout.stop()
    assert (checkout.order("cancelled").send(), checkout.resume().shown()) == (None, shown)


@pytest.mark.parametrize(("action", "call"), [("retry", "ship"), ("compensate", "pay/compensation"), ("skip", None)])
def test_a_held_run_makes_no_call_until_a_person_decides(checkout, action, call):
    checkout.start().order().answer(OK).send()
    checkout.order("cancelled")
    assert [checkout.send(), checkout.send()] == [None, None]
    item = checkout.decide(action).send()
    assert (item and item.call.name) == call


def test_a_decision_about_an_earlier_stage_is_ignored(checkout):
    stage = checkout.start().order().rows.run("1").stage
    assert checkout.decide("retry", stage).decide("skip", stage).shown() == "running pay"


def test_a_decision_comes_after_the_answer_that_is_stored_with_it(checkout, monkeypatch):
    monkeypatch.setattr(coordinator, "AT_ONCE", 1)
    checkout.start().order().answer(OK).stop()
    for key in "23456789":
        checkout.store.rows.put(*checkout.rows.answer_row(Answer(key)))
    assert checkout.answer(OK).decide("compensate").resume().shown() == "completed"


@pytest.mark.parametrize(("action", "is_new"), [("retry", False), ("retry_with_new_key", True)])
def test_a_call_is_not_repeated_unasked_once_its_key_may_be_forgotten(checkout, action, is_new):
    first = checkout.start(SAGA + 'key_lifetime = "1h"' + PAY + SHIP).order().send()
    checkout.store.rows.put(SENT + first.call.id, clock.time() - 3590)
    assert (checkout.send(), checkout.shown()) == (None, "held pay")
    assert (checkout.decide(action).send().call.id != first.call.id) == is_new


@pytest.mark.parametrize(
    ("answers", "shown"), [([], "compensating pay"), ([OK], "running ship"), ([OK, REFUSED], "failed pay")]
)
def test_a_timeout_compensates_a_step_that_allows_it_and_fails_a_compensation(checkout, answers, shown):
    checkout.start(HASTY).order().answer(*answers)
    clock.sleep(1.6)
    assert (checkout.shown(), len(checkout.stages.letters())) == (shown, shown == "failed pay")


def test_nothing_times_out_in_a_pause(checkout):
    checkout.start(HASTY).order().store.rows.put(state.PAUSED + checkout.route.flow.name, {})
    clock.sleep(1.6)
    assert checkout.shown() == "running pay"


@pytest.mark.parametrize(("result", "shown"), [(OK, "compensated"), (REFUSED, "failed pay")])
def test_a_failed_compensation_is_made_up_only_by_a_replay_that_succeeds(checkout, result, shown):
    checkout.start().order().answer(OK, REFUSED)
    checkout.dues.replayed = checkout.rows.run("1").call
    checkout.answer(REFUSED)
    checkout.answer(result, item=checkout.planner.plan(["1"], force=True).items[0])
    is_open = result is REFUSED
    assert (checkout.shown(), len(checkout.stages.letters())) == (shown, is_open)
    assert len(checkout.planner.plan(["1"], force=True).items) == is_open


@pytest.mark.parametrize(("action", "shown"), [("skip", "compensated"), ("retry", "compensating pay")])
def test_a_decision_about_a_failed_run_ends_its_letter(checkout, action, shown):
    checkout.start().order().answer(OK, REFUSED, REFUSED).decide(action)
    assert (checkout.shown(), checkout.stages.letters()) == (shown, [])


@pytest.mark.parametrize("event", ["nothing", "delete"])
def test_a_run_from_before_a_restore_is_neither_called_nor_compensated_unasked(checkout, event):
    checkout.start().order().store.rows.put(RESTORED, clock.time())
    checkout.delete() if event == "delete" else None
    assert (checkout.send(), checkout.shown()) == (None, "held pay")


@pytest.mark.parametrize("event", [deletion("1", "orders"), row("1", "orders", status="cancelled")])
def test_a_deletion_or_a_cancellation_compensates_the_step_that_may_have_been_done(checkout, event):
    assert checkout.start().order().read(replace(event)).shown() == "compensating pay"


def test_a_deletion_and_a_creation_that_are_read_together_still_end_the_first_run(checkout):
    checkout.start().order().stop()
    assert checkout.delete().order().resume().shown() == "compensating pay"


@pytest.mark.parametrize(("answers", "shown"), [([OK, OK], "completed"), ([REFUSED], "running pay")])
def test_a_record_runs_again_only_if_it_was_compensated_and_matches_anew(checkout, answers, shown):
    first = checkout.start().order().rows.run("1").id
    assert checkout.answer(*answers).order(note="edited").shown() != "running pay"
    assert (checkout.order("draft").order().shown(), checkout.rows.run("1").id == first) == (
        shown,
        shown == "completed",
    )


HELD = {
    triggers.MAY_BE_OLD: lambda it: it.start().order(time=clock.time() - 100),
    triggers.WAS_SKIPPED: lambda it: (it.stages.start(SOURCE), it.order("draft").start().order()),
    triggers.KEY_USED_AGAIN.format(state="completed"): lambda it: it.start().order().answer(OK, OK).delete().order(a=1),
    triggers.STEPS_KEPT.format(steps="ship"): lambda it: (
        it.start(SAGA + SHIP + PAY).order().answer(OK, REFUSED).order("draft").order()
    ),
    triggers.MAY_BE_LOST: lambda it: (it.start().order("draft").store.rows.put(RESTORED, clock.time()), it.order()),
    coordinator.CAME_BACK: lambda it: it.start().order().order("cancelled").order().answer(OK),
}


@pytest.mark.parametrize("reason", HELD, ids=lambda reason: reason[:40])
def test_a_record_that_may_have_been_dealt_with_is_held_with_a_letter(checkout, reason):
    HELD[reason](checkout)
    assert (checkout.hold(), checkout.send(), len(checkout.stages.letters())) == (reason, None, 1)


@pytest.mark.parametrize(
    ("then", "shown"),
    [
        (lambda it: it.decide("retry"), "running pay"),
        (lambda it: it.decide("skip"), ""),
        (lambda it: it.order("draft"), ""),
        (Checkout.delete, ""),
    ],
    ids=["retry", "skip", "edit", "deletion"],
)
def test_a_hold_ends_together_with_its_letter(checkout, then, shown):
    then(checkout.start().order(time=clock.time() - 100))
    assert (checkout.shown(), checkout.stages.letters()) == (shown, [])


def test_old_records_start_nothing_at_the_first_start_or_under_a_wider_where(checkout):
    checkout.stages.start(SOURCE)
    checkout.order().order("draft", "2").start().order("draft", "3")
    checkout.start(CHECKOUT.replace("status == 'placed'", "status != 'cancelled'"))
    assert [checkout.shown(key) for key in "13"] == ["", ""]
    assert checkout.order("draft", "4").shown("4") == "running pay"


def test_a_new_record_that_comes_while_the_hub_restarts_is_not_taken_for_an_old_one(checkout):
    checkout.start().stop()
    assert checkout.order().start().shown() == "running pay"


def test_a_name_that_no_record_has_holds_the_first_run_until_a_person_accepts_it(checkout):
    checkout.start(SAGA + 'fields = ["cnets"]' + PAY).order(cents=5)
    assert "`cnets`" in checkout.hold()
    assert checkout.decide("retry").order(id="2", cents=6).shown("2") == "running pay"


def test_a_record_that_is_too_large_is_held(checkout, monkeypatch):
    monkeypatch.setattr(coordinator, "VALUES_BYTES_MAX", 100)
    assert "the limit is 100" in checkout.start().order(note="x" * 100).hold()


def test_personal_fields_go_only_to_the_step_that_asks_and_are_stored_sealed(checkout):
    personal = f"\n[hub]\n{PII_KEY}[entities.orders.fields]\nemail = {{ pii = true }}\nstatus = 'lww'"
    checkout.start(SAGA + PAY + SHIP + "pii = true" + personal).order(email="dana@example.org")
    assert b"dana@" not in codec.pack([checkout.rows.run("1").values, checkout.rows.run("1").personal])
    assert "email" not in checkout.send().write.data["record"]
    assert checkout.answer(OK).send().write.data["record"]["email"] == "dana@example.org"


def test_a_step_gets_the_lines_that_belong_to_its_order_now(checkout, monkeypatch):
    monkeypatch.setattr(related, "INDEXED_AT_ONCE", 2)
    monkeypatch.setattr(related, "BATCHES_MAX", 1)
    checkout.start(SAGA + PAY + 'related = ["line"]').read(*(row(id, "line", order="1") for id in ("7", "8")))
    checkout.read(row("7", "line", order="2"), deletion("8", "line"))
    checkout.read(*(row(str(id), "line", order="1") for id in range(9, 15)), row("1", "orders", status="placed"))
    assert [each["key"] for each in checkout.send().write.data["related"]["line"]] == list(map(str, range(9, 15)))


@pytest.mark.parametrize("keys", ["", 'related = ["line"]'])
def test_no_run_starts_from_half_a_transaction(checkout, keys):
    boundaries = checkout.start(SAGA + PAY + keys).stages.pipeline.boundaries
    boundaries.begin("erp"), boundaries.keep_open("erp", 1)
    assert checkout.order().shown() == ""
    boundaries.end("erp", was_kept=True)
    clock.until(lambda: checkout.shown() == "running pay", 0.5)


@pytest.mark.parametrize(
    ("saga", "answers", "refusal"),
    [
        ("", [], "have not ended"),
        ("", [OK, OK], None),
        (CHECKOUT.replace('"orders"', '"line"'), [OK, OK], "cannot change"),
    ],
)
def test_a_file_is_refused_if_a_run_could_not_end_under_it(checkout, saga, answers, refusal):
    checkout.start().order().answer(*answers).stop()
    with pytest.raises(ConfigError, match=refusal) if refusal else nullcontext():
        changes.check(parse(SOURCE + saga), checkout.store)


@pytest.mark.parametrize(("answers", "shown", "letters"), [([], "compensating pay", 0), ([OK], "failed pay", 1)])
def test_an_erasure_compensates_unless_a_step_that_cannot_be_taken_back_is_open(checkout, answers, shown, letters):
    checkout.start().order().answer(*answers).stages.erase("1", "orders")
    clock.sleep(0.05)
    assert (checkout.shown(), len(checkout.stages.letters()), checkout.rows.run("1").values) == (shown, letters, b"")


@pytest.mark.parametrize("is_back", [False, True])
def test_a_run_is_pruned_only_while_its_record_is_gone(checkout, monkeypatch, is_back):
    checkout.start().order().answer(OK, OK).delete()
    if is_back:
        checkout.order("draft")
    monkeypatch.setattr(pruning, "KEPT_SECONDS", 0)
    assert (checkout.start().rows.run("1") is not None, bool(checkout.shown())) == (is_back, is_back)


def test_a_call_is_due_again_after_a_restart_until_its_turn_is_committed(checkout):
    dues, found = checkout.start().order().dues, []
    for commits in False, True, True:
        dues.open(Signal())
        due = Due()
        while not due.is_all:
            dues.take_changes(due, 100)
        found.append(due.keys)
        if commits:
            dues.commit()
        dues.close()
    assert found == [["1"], ["1"], []]
