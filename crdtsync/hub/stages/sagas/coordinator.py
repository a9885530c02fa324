"""The job that advances the runs of one saga.  It runs on the node that merges, and makes no call itself."""

from __future__ import annotations

import logging
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.json_null import as_none
from crdtsync.hub.kit.terms import require_current_term
from crdtsync.hub.mapping.pages import Invalid, chunks
from crdtsync.hub.records.merged import Merged, is_parking_key
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.recovery.restored_hub import is_before_recovery, why_writes_wait
from crdtsync.hub.spec import Step
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.derived import records
from crdtsync.hub.stages.derived.waiting import completeness
from crdtsync.hub.stages.sagas import letters
from crdtsync.hub.stages.sagas.bodies import canonical, has_stable_decimals
from crdtsync.hub.stages.sagas.cancellations import Cancellations
from crdtsync.hub.stages.sagas.census import Census
from crdtsync.hub.stages.sagas.known_fields import KnownFields
from crdtsync.hub.stages.sagas.pruning import FormerKeysPruner, Pruner
from crdtsync.hub.stages.sagas.related import RelatedRecords
from crdtsync.hub.stages.sagas.runs import CANCELLED, DELETED, Call, Run
from crdtsync.hub.stages.sagas.storage import SENT, Answer, Request, SagaRows, latest
from crdtsync.hub.stages.sagas.triggers import Trigger, Verdict
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.former_keys import former_keys
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason
from crdtsync.hub.tasks.steps import Signal, Steps, Wait

if TYPE_CHECKING:
    from crdtsync import Consumer

log = logging.getLogger("crdtsync.hub")

AT_ONCE = 250  # answers, records or runs in one turn
STORED_AT_ONCE = 25  # runs in one batch of the store
VALUES_BYTES_MAX = 64_000  # of a record that starts a run, with its related ones
LOOK_SECONDS = 0.5  # between two looks at the deadlines, and two reports
LINGER = 0.005  # s for which changes gather after the task has been idle
CAME_BACK = "This record has begun to match again while its saga was being compensated."
HAD_ANOTHER_KEY = "This record has had the key {key}, so it may have been dealt with. Look at the saga of that key."
FORGOTTEN = (
    "The record was forgotten while the step {step} had no answer, so that cannot be repeated. Ask {system} whether it "
    "was done. If so, drop this letter."
)


def coordinate(pipeline: Pipeline, saga: str, worker: Worker) -> Steps[None]:
    """The job of a `Worker`.  It returns if it has to start again."""
    yield from Coordinator(pipeline, saga, worker).run()


class Coordinator:
    def __init__(self, pipeline: Pipeline, saga: str, worker: Worker) -> None:
        self._pipeline, self._store, self._clock, self._worker = pipeline, pipeline.state, pipeline.clock, worker
        self._name, self._saga = saga, pipeline.config.sagas[saga]
        self._rows, self._trigger = SagaRows(pipeline.state, saga), Trigger(pipeline, saga)
        self._epoch, self._census = self._rows.take_epoch(), Census(pipeline.clock, self._saga.timeout)
        self._flows = [flow for flow in pipeline.config.flows_about(saga) if flow.is_saga]
        self._known_fields = KnownFields(pipeline.config, pipeline.state, saga)
        self._pruner = Pruner(self._rows, pipeline.clock)
        self._former_keys_pruner = FormerKeysPruner(pipeline.state)
        self._related, self._cancellations = RelatedRecords(pipeline, saga), Cancellations(pipeline, saga)
        keeps_decimals = has_stable_decimals(pipeline.config, [self._saga.entity, *self._related.entities])
        self._canonical = partial(canonical, keeps_decimals=keeps_decimals)
        awaited = self._related.entities + ([] if self._trigger.stored.is_surveyed else [self._saga.entity])
        self._checks = chain(*(completeness(pipeline, worker.context.progress, entity, []) for entity in awaited))
        self._check = next(self._checks, None)  # the next condition that must hold before a run starts
        self._postponed: list[str] | None = None  # the keys of a batch that waits for the rest of a transaction
        self._next_look, self._has_answers, self._has_requests = 0.0, True, True
        # The changes of the present turn, by key:
        self._loaded: dict[str, Run | None] = {}  # as they are stored
        self._runs: dict[str, Run] = {}
        self._letters: dict[str, dict[str, letters.Letter | None]] = {}  # by their rows; None removes one

    def run(self) -> Steps[None]:
        store, worker, news = self._store, self._worker, Signal()
        name, prefix = self._trigger.stored.consumer(self._name), state.merged_prefix(self._saga.entity)
        with ExitStack() as stack:
            consumer = store.node.consumer(name, prefix, bucket=store.name, values=False, batch_size=AT_ONCE)
            stack.enter_context(consumer).listen(news.set)
            answers = stack.enter_context(closing(Changes(store, self._rows.answers_prefix, news)))
            requests = stack.enter_context(closing(Changes(store, self._rows.requests_prefix, news)))
            self._related.open(stack, news)
            runs = stack.enter_context(closing(Changes(store, self._rows.runs_prefix, Signal())))
            while not worker.stopping:
                news.clear()
                self._has_answers |= bool(answers.take())
                self._has_requests |= bool(requests.take())
                if self._has_late_rows(runs.take()):
                    return
                is_busy = self._take_answers() | self._count()
                is_busy |= self._related.update_index() or self._take_records(consumer) | self._take_requests()
                self._look()
                if is_busy:
                    yield 0
                else:
                    yield Wait(news, WAKE if worker.waits.current else LOOK_SECONDS)
                    yield LINGER

    def _has_late_rows(self, keys: list[str]) -> bool:
        """Return whether a former coordinator's rows have arrived.  The runs then need a new census."""
        if self._pipeline.layouts.standing.alone:
            return False
        return any(run.epoch != self._epoch for key in set(keys) for run in self._rows.versions(key))

    def _count(self) -> bool:
        """Take the next slice of the census.  Returns whether there are more."""
        if self._census.is_complete:
            return False
        runs = {}
        for key in (keys := list(islice(self._rows.keys(self._census.counted_until), AT_ONCE))):
            if (run := latest(versions := self._rows.versions(key))) is not None:
                runs[key] = run
                self._census.count(key, run)
                if len(versions) > 1:  # the others may still have the record's values
                    self._rows.put_run(key, replace(run, epoch=self._epoch))
        self._publish(runs)
        if len(keys) < AT_ONCE:
            self._census.is_complete, self._next_look = True, 0
        return not self._census.is_complete

    def _look(self) -> None:
        """Time calls out, prune runs, and bring the status up to date."""
        if self._clock.monotonic() < self._next_look:
            return
        if self._holds_calls_back():
            self._census.postpone_deadlines()
        for key in (keys := self._census.timed_out()[:AT_ONCE]):
            self._time_out(key)
        self._commit()
        self._prune()
        self._next_look = self._clock.monotonic() + (LOOK_SECONDS if len(keys) < AT_ONCE else 0)
        steps = [[step.name, step.system, bool(step.compensation)] for step in self._saga.steps]
        self._worker.details["saga"] = self._census.report() | {"steps": steps}
        self._worker.warn([problem] if (problem := self._known_fields.problem) else [])
        if self._worker.failures:
            self._worker.succeeded()

    def _holds_calls_back(self) -> bool:
        """Return whether the hub itself delays the calls, as in a pause.  No call may time out meanwhile.

        After a restore, a timeout could otherwise refund an order that was shipped.
        """
        pauses = self._store.rows.packed(state.PAUSED, [flow.name for flow in self._flows])
        reason = self._why_calls_wait() or self._cancellations.reason_to_wait()
        return any(pause is not None for pause in pauses) or reason is not None

    def _why_calls_wait(self) -> Reason | None:
        return why_writes_wait(self._pipeline, self._worker.context.witnesses, self._flows[0])

    def _prune(self) -> None:
        self._former_keys_pruner.prune()
        expired = self._pruner.take() if self._census.is_complete else {}
        if not (expired := {key: run for key, run in expired.items() if not self._record(key).exists}):
            return
        records.write(self._pipeline, self._name, dict.fromkeys(expired))
        require_current_term()
        self._rows.remove_runs(expired)
        for run in expired.values():
            self._census.note_pruned(run)

    # -- answers and timeouts

    def _take_answers(self) -> bool:
        """Apply the next stored answers.  Returns whether there are more."""
        for answer in (answers := self._rows.answers(AT_ONCE) if self._has_answers else []):
            self._apply(answer)
        self._commit()
        self._rows.remove_answers(answers)
        self._has_answers = len(answers) == AT_ONCE
        return self._has_answers

    def _apply(self, answer: Answer) -> None:
        key, call, run = answer.key, answer.call, self._run_of(answer.key)
        if run is None:
            return
        if call is None:
            if run.hold:
                self._rows.put_request(Request(key, run.stage, "retry", "a replay"))
        elif run.call is not None and run.call.id == call.id:
            if answer.refusal:
                self._fail(key, run, f"{call.title} was refused: {answer.refusal}.")
            else:
                run.succeed()
        elif call.is_compensation and call.run == run.id and call.step.name in run.failed and not answer.refusal:
            run.make_up(call.step.name)
            self._note_letter(key, call, None)

    def _time_out(self, key: str) -> None:
        if (run := self._run_of(key)) is None or (call := run.call) is None:
            return
        reason = f"{call.title} had no answer within {self._saga.timeout:g} s."
        if call.is_compensation:
            self._fail(key, run, reason)
        elif call.step.compensation:
            self._cancel(run, reason)
        else:
            run.timeouts += 1  # which also makes the call due again

    def _cancel(self, run: Run, reason: str) -> None:
        """Compensate a run, unless it may have completed in the time that a restore has lost."""
        if is_before_recovery(self._store.rows, run.known_since):
            run.doubt = "restored"
        else:
            run.cancel(reason)

    def _fail(self, key: str, run: Run, reason: str) -> None:
        if (call := run.call) is not None and call.is_compensation:
            self._note_letter(key, call, letters.of_compensation(self._clock.time(), self._name, key, call, reason))
        run.fail(reason)

    # -- the requests of people and of flows

    def _take_requests(self) -> bool:
        """Apply the next requests, after all answers.  Returns whether there are more."""
        if not self._has_requests or self._has_answers or self._check is not None:
            return False
        with self._related.frozen() as is_whole:
            if not is_whole:
                return False
            for request in (requests := self._rows.requests(AT_ONCE)):
                if (run := self._run_of(request.key)) is not None and run.stage == request.stage:
                    self._grant(request, run)
        self._commit()
        self._rows.remove_requests(requests)
        self._has_requests = len(requests) == AT_ONCE
        return self._has_requests

    def _grant(self, request: Request, run: Run) -> None:
        match request.what:
            case "withdrawn":
                run.withdraw(run.reason or CANCELLED)
            case "expired" | "cancelled" | "unclear" | "restored" as doubt:
                run.doubt = doubt
                log.warning("%s:%s is held: %s", self._name, request.key, run.shown_reason)
            case action:
                log.info(
                    "%s:%s: %s, decided by %s", self._name, request.key, action, request.by, extra={"notice": True}
                )
                run.decisions += 1
                self._decide(request, run)

    def _decide(self, request: Request, run: Run) -> None:
        key, action = request.key, request.what
        if run.shown_state == "failed":
            self._decide_about_failed(request, run)
        elif run.call is None and action == "skip":
            self._end_hold(key, run)
        elif (call := run.call) is None:
            self._start_held(key, run, salt=self._clock.unique_id() if action == "retry_with_new_key" else "")
        elif action == "skip":
            run.succeed()
        elif action == "compensate":
            run.withdraw(f"It was compensated at the request of {request.by}.")
        else:
            run.retry(self._clock.time())
            if action == "retry_with_new_key":
                run.renew_key(call)

    def _decide_about_failed(self, request: Request, run: Run) -> None:
        """A compensation that has left the file cannot be retried here.  It keeps its letter, which can be replayed."""
        steps = [step for step in self._saga.steps if step.name in run.failed and step.compensation]
        for step in [Step(name, "", "") for name in run.failed] if request.what == "skip" else steps:
            self._note_letter(request.key, call := Call(run.id, step, True, run.new_keys), None)
            if request.what == "skip":
                run.make_up(step.name)
            elif request.what == "retry_with_new_key":
                run.renew_key(call)
        if request.what != "skip" and steps:
            run.compensate_again(steps)

    # -- the records

    def _take_records(self, consumer: Consumer) -> bool:
        """Look at the next records that have changed.  Returns whether there may be more."""
        if reason := self._reason_to_wait():
            self._worker.wait_for(reason)
            return False
        renames, keys = self._pipeline.change_log.renames(self._saga.entity), self._postponed
        if keys is None:
            if (batch := consumer.next(timeout=0, keys_only=True)) is None:
                self._trigger.note_caught_up(renames)
                self._worker.wait_for(None)
                return False
            if not batch.snapshot:
                self._trigger.note_caught_up(self._trigger.stored.renames)
            names = self._store.names.whole_names(change.key for change in batch)
            keys = [name.removeprefix(consumer.prefix) for name in names]
        is_done = not keys or self._review_all(keys)
        self._postponed = None if is_done else keys
        self._worker.wait_for(None if is_done else conditions.TRANSACTION.about(self._saga.entity))
        if not is_done:
            return False
        self._commit()
        consumer.commit()
        return bool(keys) or not self._trigger.stored.is_surveyed

    def _review_all(self, keys: list[str]) -> bool:
        """Look at these records.  Returns False if they have to wait for the rest of a transaction."""
        with self._related.frozen() as is_whole:
            if not is_whole or (found := self._whole_records(keys)) is None:
                return False
            self._follow_renames(found)
            self._hold_replacements(found)
            self._known_fields.note(found.values())
            for key, record in found.items():
                self._review(key, record)
        return True

    def _reason_to_wait(self) -> Reason | None:
        while self._check is not None:
            if reason := self._check():
                return reason
            self._check = next(self._checks, None)
        return self._why_calls_wait()

    def _whole_records(self, keys: list[str]) -> dict[str, Merged] | None:
        """Load the records.  Returns None if one has changed in a transaction that the hub has only partly read."""
        entity, keys = self._saga.entity, [key for key in dict.fromkeys(keys) if not is_parking_key(key)]
        with self._pipeline.lock:
            rows = self._store.rows.packed(state.merged_prefix(entity), keys)
            began = self._pipeline.boundaries.open_spans([entity]).get(entity)
        found = dict(zip(keys, map(read_merged, rows), strict=True))
        latest_change = max((record.version for record in found.values()), default=0) / 1e6
        return None if began is not None and latest_change >= began - 0.001 else found  # versions are whole ms

    def _follow_renames(self, found: dict[str, Merged]) -> None:
        """A record that has had a run under another key starts no second one.  The run stays under the old key."""
        change_log, entity = self._pipeline.change_log, self._saga.entity
        new = [key for key, record in found.items() if record.exists and self._run_of(key) is None]
        if not new or change_log.renames(entity) == self._trigger.stored.renames:
            return
        changes = (entry.change for entry in change_log.entries(entity, mentioning=new))
        for key in {change.key for change in changes if change.kind == "rename"}.intersection(new):
            if earlier := [run for span in change_log.spans(entity, key)[1:] if (run := self._run_of(span.key))]:
                self._carry_out(key, found[key], Verdict(hold=earlier[0].hold))

    def _hold_replacements(self, found: dict[str, Merged]) -> None:
        """The hub has deleted the record under its row's old key, which may have compensated its run."""
        for key in [key for key, record in found.items() if record.exists and self._run_of(key) is None]:
            formers = former_keys(self._store.rows.get, self._saga.entity, key)
            if (former := next((each for each in formers if self._run_of(each)), None)) is not None:
                self._carry_out(key, found[key], Verdict(hold=HAD_ANOTHER_KEY.format(key=former)))

    def _review(self, key: str, record: Merged, hold: str = "") -> None:
        """Follow a record's change.  With `hold`, it is held for that reason where it would start a run."""
        run, error = self._run_of(key), ""
        if run is not None and (not record.exists or record.deleted_at > run.deleted_at):
            self._note_gone(key, run, record)
        try:
            matches = self._trigger.matches(record)
        except Invalid as failure:
            matches, error = True, str(failure)
        if run is not None and run.call is not None:
            if matches and not run.matches and run.reason.startswith(CANCELLED) and not run.is_gone:
                return  # it has come back while its run is taken back, so it is judged when that has ended
            run.matches = matches and not run.is_gone
            is_advancing = run.state == "running" and not (run.reason or run.doubt)
            with suppress(Invalid):  # the flow reports that before the next call
                if is_advancing and self._cancellations.is_cancelled(key, run):
                    self._cancel(run, CANCELLED)
        elif matches and (run is None or not run.matches):
            self._note_match(key, record, run, error, hold)
        elif run is not None and not matches:
            run.matches = False
            self._end_hold(key, run)
        if key not in self._runs and self._trigger.marks_as_old(record):
            self._runs[key] = Run(matches=False, deleted_at=record.deleted_at)

    def _note_match(self, key: str, record: Merged, run: Run | None, error: str, hold: str) -> None:
        """Handle a record that has begun to match, or for which `where` has failed with `error`."""
        verdict = self._trigger.judge(record, run)
        if verdict.starts:
            hold = error or hold or self._known_fields.problem
            verdict = Verdict(starts=not hold, hold=hold)
        if verdict.hold or not error:  # an old record that counted as a match could never begin to match
            self._carry_out(key, record, verdict)

    def _note_gone(self, key: str, run: Run, record: Merged) -> None:
        call = run.call
        if call is not None and not call.is_compensation:
            if record.erased and not call.step.compensation:
                self._abandon(key, run, call)
            elif record.erased:
                run.cancel(DELETED)
            elif record.moved is None and not run.is_gone:
                self._cancel(run, DELETED)
        run.is_gone, run.matches, run.deleted_at = True, False, record.deleted_at
        self._end_hold(key, run)

    def _abandon(self, key: str, run: Run, call: Call) -> None:
        now, reason = self._clock.time(), FORGOTTEN.format(step=call.step.name, system=call.step.system)
        for each in (compensations := run.abandon(DELETED)):
            self._note_letter(key, each, letters.of_compensation(now, self._name, key, each, reason))
        if not compensations:
            self._note_letter(key, call, letters.of_doubt(now, self._name, key, call, reason))

    def _carry_out(self, key: str, record: Merged, verdict: Verdict) -> None:
        hold = verdict.hold
        if verdict.starts:
            try:
                self._start(key, record, verdict.salt)
                return
            except Invalid as error:
                hold = str(error)
        run = self._runs.setdefault(key, Run(deleted_at=record.deleted_at))
        run.matches, run.hold = True, hold
        if hold:
            letter = letters.of_hold(self._clock.time(), self._name, key, self._saga.steps[0].system, hold)
            self._note_letter(key, None, letter)

    def _end_hold(self, key: str, run: Run) -> None:
        if run.hold:
            run.hold = ""
            self._note_letter(key, None, None)

    def _start_held(self, key: str, run: Run, salt: str) -> None:
        record = self._record(key)
        if run.matches and record.exists:
            self._known_fields.accept_missing()
            self._carry_out(key, record, Verdict(starts=True, salt=salt))

    def _record(self, key: str) -> Merged:
        return read_merged(self._store.rows.packed(state.merged_prefix(self._saga.entity), [key])[0])

    def _start(self, key: str, record: Merged, salt: str) -> None:
        """Start a run.  Raises Invalid if the record's values are too large or cannot be decrypted."""
        saga, cipher, fields = self._saga, self._pipeline.cipher, self._pipeline.mergers[self._saga.entity].fields
        names = [name for name in saga.fields or record.values if name in record.values]
        if not any(step.pii for step in saga.steps):
            names = [name for name in names if name not in fields.personal]
        try:
            values = self._canonical(as_none(fields.unseal({name: record.values[name] for name in names})))
        except ValueError as error:
            raise Invalid(str(error)) from None
        related = codec.pack(self._canonical(self._related.of(key, record)))
        if (size := len(codec.pack(values)) + len(related)) > VALUES_BYTES_MAX:
            limit = (
                f"the limit is {VALUES_BYTES_MAX:,}. Choose fewer with `fields` or `related` in [sagas.{self._name}]."
            )
            raise Invalid(f"The record's fields take {size:,} bytes; {limit}")
        personal = {name: values.pop(name) for name in sorted(names) if name in fields.personal}
        before = self._run_of(key) or Run()
        self._end_hold(key, before)
        number = before.number + 1
        # The numbers begin again once a key's run is pruned, so the time of its deletion is a part of the id.
        digest = state.digest(self._trigger.stored.salt + salt, self._name, key, number, record.deleted_at)
        id = str(uuid.uuid5(uuid.NAMESPACE_OID, digest))
        run = self._runs[key] = Run("running", id, number, saga.steps, deleted_at=record.deleted_at)
        run.decisions = before.decisions
        run.related, run.cancel_when, run.notes_sending = related, saga.cancel_when, True
        run.values, run.personal = codec.pack(values), cipher.seal(personal, id) if cipher and personal else ""
        run.started = self._clock.time()

    # -- storing a turn's changes

    def _run_of(self, key: str) -> Run | None:
        """Return the run with this turn's changes.  `_commit` stores any further changes to it."""
        if key not in self._loaded:
            stored = self._loaded[key] = self._rows.run(key)
            if stored is not None:
                self._runs[key] = replace(stored)
        return self._runs.get(key)

    def _note_letter(self, key: str, call: Call | None, letter: letters.Letter | None) -> None:
        self._letters.setdefault(key, {})[letters.row_of(self._name, key, call)] = letter

    def _commit(self) -> None:
        for key in list(self._just_ended()):  # its record may have been created again, or reinstated, meanwhile
            self._review(key, self._record(key), hold=CAME_BACK)
        changed = {key: run for key, run in self._runs.items() if run != self._loaded[key] or key in self._letters}
        for key, run in changed.items():
            before, run.epoch = self._loaded[key], self._epoch
            if before is None or (before.call, before.shown_state) != (run.call, run.shown_state):
                run.updated = self._clock.time()
        self._publish(changed)  # first, since a crash in between repeats the turn
        for some in chunks(changed.items(), STORED_AT_ONCE):
            self._store_runs(some)
        self._loaded, self._runs, self._letters = {}, {}, {}

    def _just_ended(self) -> Iterator[str]:
        for key, run in self._runs.items():
            if not run.matches and run.call is None and (before := self._loaded[key]) and before.call is not None:
                yield key

    def _store_runs(self, runs: list[tuple[str, Run]]) -> None:
        rows = self._store.rows
        with self._store.bucket.batch():
            for key, run in runs:
                self._rows.put_run(key, run)
                if (before := self._loaded[key]) and before.call and before.call != run.call:
                    rows.delete(SENT + before.call.id)
                for row, letter in self._letters.get(key, {}).items():
                    if letter is None:
                        rows.delete(row)
                    else:
                        rows.put(row, letter)
            require_current_term()
        for key, run in runs:
            before = self._loaded[key]
            self._census.note(key, before.shown_state if before else None, run)
            for letter in filter(None, self._letters.get(key, {}).values()):
                log.warning("%s:%s is dead letter %s: %s", self._name, key, letter["id"], letter["reason"])

    def _publish(self, runs: dict[str, Run]) -> None:
        if runs:
            records.write(self._pipeline, self._name, {key: _record_of(run) for key, run in runs.items()})


def _record_of(run: Run) -> dict[str, Any] | None:
    if run.shown_state == "skipped":
        return None
    call = run.call
    return {
        "state": run.shown_state,
        "step": call.step.name if call else ", ".join(run.failed),
        "reason": run.shown_reason,
        "saga": run.id,
        "started": datetime.fromtimestamp(run.started, UTC) if run.started else None,
        "updated": datetime.fromtimestamp(run.updated, UTC),
    }
