"""Sends the pending notifications to one receiver of `[[hub.notify]]`."""

from __future__ import annotations

import threading
from contextlib import suppress

from crdtsync import errors
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.messengers import Messenger
from crdtsync.hub.runtime.alerts.causes import Causes
from crdtsync.hub.runtime.alerts.messages import message_about
from crdtsync.hub.spec import Notify
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store.logs.alerts import Cause
from crdtsync.hub.tasks.steps import Signal, Steps, Wait

APART_SECONDS = 1.0  # between two messages, which is what Slack allows a webhook
RETRY_SECONDS_MIN, RETRY_SECONDS_MAX = 5.0, 300.0
IDLE_SECONDS = 3600.0
SLOW_SECONDS = 60.0  # after which an attempt that is still under way is reported
STOP_SECONDS = 1.0  # a stopping hub waits this long for an attempt, so that the next hub does not repeat it


class Attempt:
    """Sends one message in its own thread.  In a task, a slow receiver would delay a reload or a handover."""

    def __init__(self, causes: Causes, spec: Notify, node: str, due: list[Cause]) -> None:
        self.error, self.ended = "", Signal()
        self.thread = threading.Thread(
            target=self._run, args=(causes, spec, node, due), name="hub message", daemon=True
        )

    def _run(self, causes: Causes, spec: Notify, node: str, due: list[Cause]) -> None:
        self.error = "The hub could not store that it was sent."
        try:
            with suppress(errors.CrdtsyncError):
                given_up = causes.given_up(spec.label)
                Messenger(spec.url).send(message_about(due, spec.label, node, given_up))
                causes.note_sent(spec.label, due, given_up)
                self.error = ""
        except Unavailable as error:
            self.error = str(error)
        finally:
            self.ended.set()


class Sender:
    def __init__(self, causes: Causes, spec: Notify, attempts: dict[str, Attempt]) -> None:
        """`attempts` has the running attempt of each receiver.  It outlives a reload, so that none is repeated."""
        self._causes, self._spec, self._attempts, self._name = causes, spec, attempts, spec.label
        self._pause = RETRY_SECONDS_MIN  # after the next failure
        self.looked = Signal()  # set it after each look at the status

    def run(self, worker: Worker) -> Steps[None]:
        self.looked.clear()
        if self._name in self._attempts or self._begin(worker):
            yield from self._await(worker, self._attempts[self._name])
        else:
            worker.warn([])
            worker.succeeded()
            yield Wait(self.looked, IDLE_SECONDS)

    def _await(self, worker: Worker, attempt: Attempt) -> Steps[None]:
        yield Wait(attempt.ended, SLOW_SECONDS)
        if worker.stopping:
            attempt.thread.join(STOP_SECONDS)
        elif not attempt.ended.is_set:
            self._warn(worker, "It does not answer.")
        elif self._attempts.pop(self._name).error:
            self._warn(worker, attempt.error)
            yield self._pause
            self._pause = min(2 * self._pause, RETRY_SECONDS_MAX)
        else:
            worker.warn([])
            self._pause = RETRY_SECONDS_MIN
            yield APART_SECONDS

    def _begin(self, worker: Worker) -> bool:
        """Start an attempt if a message is due, and return whether one is."""
        if due := self._causes.due(self._name):
            attempt = self._attempts[self._name] = Attempt(self._causes, self._spec, worker.context.store.writer, due)
            attempt.thread.start()
        return bool(due)

    def _warn(self, worker: Worker, error: str) -> None:
        given_up = self._causes.given_up(self._name)
        lost = f" Alerts that it has missed for good: {given_up:,}." if given_up else ""
        worker.warn([f"The receiver {self._name} does not get its notifications. {error}{lost}"])
