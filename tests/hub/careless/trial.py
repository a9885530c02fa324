"""Runs one schedule under steady writes, and checks the promise: right by itself, or the status says what waits."""

import math
import threading
import time
from contextlib import contextmanager
from functools import partial

from crdtsync.hub.recovery.source import NEWCOMER
from crdtsync.hub.recovery.undated import UNDATED
from crdtsync.hub.safety.verification.source_pass import LOST_OR_DELETED
from tests.hub.careless.administrator import Administrator
from tests.hub.careless.application import Application
from tests.hub.careless.mistakes import Mistakes
from tests.hub.careless.model import DELETES_MAX, Model
from tests.hub.careless.schedule import SOURCES, TABLES, TARGETS

PATIENCE = 90  # s for the systems to become equal
WRITE_PAUSE = 0.02
WATCH_PAUSE = 0.1
AFTERMATH = 0.5  # s of writes after the last step
FIRST_ROWS = 20
KEYS_SHOWN = 6


class Trial:
    def __init__(self, schedule, systems, hub):
        self._schedule, self._systems, self._hub, self._model = schedule, systems, hub, Model()
        self._application = Application(self._model, systems, schedule.seed)
        self._administrator = Administrator(self._model, systems, hub, schedule.seed)
        self._mistakes = Mistakes(schedule, self._model, systems, hub, writing=self._writing, settle=self._settle)
        self._while_waiting = None  # the mistake to make before the next decision about its system
        self._errors = []  # of the threads
        self._differences, self._complaints = [], []  # at the last look

    def run(self):
        try:
            with self._repeating(self._watch_deletions, WATCH_PAUSE):
                self._insert_everywhere(FIRST_ROWS)
                self._hub.start()
                self._settle()
                for step in self._schedule.mistakes:
                    self._make_mistake(step)
                for round in self._schedule.rounds:
                    self._play(round)
            self._watch_deletions()
            assert "Traceback" not in self._hub.log.read_text(), "The hub has logged a traceback."
        except Exception as error:
            error.add_note(self._report())
            raise

    @contextmanager
    def _repeating(self, call, pause):
        stop = threading.Event()

        def repeat():
            try:
                while not stop.wait(pause):
                    with self._model.lock:
                        call()
            except Exception as error:
                self._errors.append(error)

        thread = threading.Thread(target=repeat)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()
        self._raise_errors()

    def _raise_errors(self):
        if self._errors:
            raise self._errors[0]

    def _writing(self):
        return self._repeating(self._application.write, WRITE_PAUSE)

    def _insert_everywhere(self, number):
        with self._model.lock:
            for table in SOURCES:
                self._application.insert(table, number)

    def _make_mistake(self, step):
        self._model.note("", str(step))
        getattr(self._mistakes, step.action)(step)

    # -- a round

    def _play(self, round):
        if round.loss:
            self._prepare(round.loss)
            if round.hub_is_down:
                self._hub.kill()
            self._do(round.loss, round.decision)
        with self._writing():
            for step in round.steps:
                self._do(step)
                time.sleep(step.pause)
            self._hub.start()
            time.sleep(AFTERMATH)
        self._while_waiting = round.while_waiting
        self._settle()
        self._while_waiting = None
        with self._model.lock:
            self._watch_deletions()
            self._model.end_round()

    def _prepare(self, loss):
        if loss.action == "restore":
            with self._writing():
                self._do(loss._replace(action="back_up"))
                time.sleep(0.4)
            self._settle()
        elif len(self._model.free_keys(loss.table)) <= DELETES_MAX:
            self._insert_everywhere(DELETES_MAX)
            self._settle()

    def _do(self, step, *arguments):
        with self._model.lock:
            self._watch_deletions()  # the step may destroy a log of them
            self._model.note("", str(step))
        getattr(self._administrator, step.action)(step, *arguments)
        self._raise_errors()

    # -- the checks

    def _watch_deletions(self):
        for name, system in self._systems.items():
            for entity, key, serial in system.deletions() if system.is_open else ():
                table = next((table for table in TABLES if table[:2] == (name, entity)), None)
                if table and self._model.forbids_deletion(table, key, serial):
                    raise AssertionError(
                        f"{table.flow}: {key} should exist, and was deleted.\n{self._model.story(key)}"
                    )

    def _settle(self, *, decides=True):
        """Wait until all systems are as expected and the status agrees.  Take the decisions that the hub asks for.

        A last row in each source proves that the hub has read up to here, so the status is not one from before.
        Unless a person `decides`, the hub's questions have to lapse.
        """
        self._insert_everywhere(1)
        deadline = time.monotonic() + PATIENCE
        while True:
            began = time.monotonic()
            self._raise_errors()
            self._differences = self._compare()
            passes, status = self._hub.strict_status()
            self._complaints = [*status["problems"], *status["warnings"]]
            if status["open_conflicts"]:
                assert not passes, "`status --strict` passes while a decision waits."
                if decides:
                    self._decide()
            elif passes and not self._differences and not any(flow["lag"] for flow in status["flows"]):
                return
            elif decides and status["dead_letters"]:
                self._hub.drop_letters(NEWCOMER)  # as they advise
            verdict = "says that all is well" if passes else f"fails, with {status['open_conflicts']} conflicts"
            assert began < deadline, f"The systems do not come to rest. `status --strict` {verdict}."
            time.sleep(min(max(2 * (time.monotonic() - began), 0.1), 2))  # leaves the hub most of a busy machine

    def _decide(self):
        """Where the model has no loss, all that the hub can have missed are the application's own changes."""
        for conflict in self._hub.conflicts():
            if conflict["kind"] == "removals" and any(table.flow == conflict["flow"] for table in TARGETS):
                self._model.note("", f"{conflict['flow']}: delete. {conflict['reason']}")
                self._hub.resolve(conflict, "hub")  # `_watch_deletions` judges each of these rows
                continue
            if conflict["kind"] == "held":
                self._decide_held_rows(conflict)
                continue
            if conflict["reason"] == UNDATED:
                latest = getattr(self._model.rows[conflict["entity"]][conflict["key"]], conflict["field"])
                self._hub.resolve(conflict, next(one["system"] for one in conflict["sides"] if one["value"] == latest))
                continue
            table = next((table for table in SOURCES if table.flow == conflict.get("flow")), None)
            assert table, f"No edits were concurrent, but the hub has this conflict: {conflict}"
            assert conflict["kind"] == "deletions", f"Nothing calls for this question: {conflict}"
            if self._while_waiting and table in self._model.decisions:
                step, self._while_waiting = self._while_waiting, None
                self._make_mistake(step)
            if any(table.flow in complaint for complaint in self._complaints):
                with self._model.lock:
                    self._watch_deletions()
                    decision = self._model.decisions.get(table) or self._usual_decision(table, conflict)
                    self._model.note_decision(table)
                    self._model.note("", f"{table.flow}: {decision}. {conflict['reason']}")
                self._hub.resolve(conflict, table.system if decision == "follow" else "hub")

    def _decide_held_rows(self, question):
        """Give each row the side whose preview has the application's values."""

        def misses(side, row):
            if row is None or side["value"] == "deleted":
                return math.inf if row is not None or side["value"] == "kept" else 0
            return sum(getattr(row, each["field"], each["value"]) != each["value"] for each in side["results"])

        for entity in question["held"]:
            for held in self._hub.held_rows(entity):
                row = self._model.rows[entity].get(held["key"])
                side = min(held["sides"], key=partial(misses, row=row))
                if row is not None and misses(side, row):
                    self._model.note(held["key"], "no answer has all its edits, so the operator enters them in erp")
                    with self._model.lock, self._systems["erp"].transaction() as run:
                        run(f"UPDATE {entity} SET name = ?, price = ? WHERE id = ?", row.name, row.price, held["key"])
                    side = {"system": "erp"}
                self._hub.resolve(held, side["system"])

    def _usual_decision(self, table, conflict):
        """Rows that the hub was creating when their database went down are kept, if their application has them."""
        named = conflict["reason"].partition("Among their keys: ")[2].rstrip(".").split(", ")
        are_lost = LOST_OR_DELETED in conflict["why"] and any(key in self._model.rows[table.entity] for key in named)
        return "keep" if are_lost else "follow"

    def _compare(self):
        """(table, key, found, expected) of each row that differs."""
        differences = []
        with self._model.lock:
            for table in TABLES:
                found, expected = self._systems[table.system].rows(table.entity), self._model.expected(table)
                keys = [key for key in found | expected if found.get(key) != expected.get(key)]
                differences += [(table, key, found.get(key), expected.get(key)) for key in keys]
        return differences

    def _report(self):
        lines = [f"\nseed {self._schedule.seed}", str(self._schedule), "\nwhat was done:", self._model.story("")]
        lines.append(f"\ndifferences at the last look: {len(self._differences)}")
        for key in list(dict.fromkeys(key for _, key, _, _ in self._differences))[:KEYS_SHOWN]:
            for table, other, found, expected in self._differences:
                if other == key:
                    lines.append(f"{table.flow}: {key} is {found}, and should be {expected}")
            lines.append(self._model.story(key))
        lines += ["\nstatus:", *self._complaints, f"\nthe end of {self._hub.log}:"]
        return "\n".join([*lines, *self._hub.log.read_text().splitlines()[-40:]])
