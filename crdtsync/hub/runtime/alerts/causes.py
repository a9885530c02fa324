"""Follows the alerts of the status over time, and keeps what each receiver has been told.

There is no queue of messages.  A cause is stored when its alert has lasted, and stays until all receivers know that it
has ended.  So a restart, a reload or another node goes on from the same rows.  A message is sent before it is noted: a
crash between the two repeats it.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Sequence, Set

from msgspec.structs import replace

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.runtime.alerts.messages import outward_lines
from crdtsync.hub.runtime.lifecycle import alerts
from crdtsync.hub.runtime.lifecycle.alerts import Alert
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.logs.alerts import CAUSES, GIVEN_UP, Cause, load_causes, save_cause
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

CLEAR_SECONDS = 60.0  # for which an alert has to be gone before its cause has ended
START_SECONDS = 120.0  # the same after a start, when the tasks have yet to find what is wrong
BREAK_SECONDS = 15.0  # for which an alert may be gone while its delay runs
GIVE_UP_SECONDS = 86_400.0  # after the end of a cause
CAUSES_MAX = 200  # further warnings wait until there is room
FOUND_BY_TASKS = (alerts.FAILING, alerts.SETUP, alerts.SLOT, alerts.IDS)


class Causes:
    """It lasts through reloads.  Any thread may call."""

    def __init__(self, store: State) -> None:
        self._store, self._lock = store, threading.Lock()
        self._first_seen: dict[str, float] = {}  # by cause and by `clock.monotonic`, like the next
        self._last_seen: dict[str, float] = {}
        self._started = store.clock.monotonic()

    def start(self) -> None:
        """Call it when the node begins to merge, also after a reload."""
        with self._lock:
            self._started, self._first_seen, self._last_seen = self._store.clock.monotonic(), {}, {}

    def observe(self, config: HubConfig, present: Sequence[Alert]) -> None:
        """Begin and end causes by the alerts that the status has now."""
        by_cause = grouped(present, lambda alert: alert.cause)
        down = {alert.system for alert in present if alert.kind.is_outage and alert.system}
        with self._lock:
            lasting = {cause.alert.cause: cause for cause in load_causes(self._store) if cause.ended is None}
            seen = {key for key, some in by_cause.items() if key in lasting or not _follows(some[0], down)}
            is_blind = any(alert.kind is alerts.NOT_RUN and not alert.system for alert in present)
            hidden = {key for key, cause in lasting.items() if _is_hidden(cause.alert, down, is_blind=is_blind)}
            self._note_seen(seen | hidden, lasting.keys())
            for key in lasting.keys() - seen - hidden:
                self._end_if_clear(lasting[key])
            room = CAUSES_MAX - len(lasting)
            for key in (key for key in by_cause if key in seen and key not in lasting):
                age, first = self._store.clock.monotonic() - self._first_seen[key], by_cause[key][0]
                if age >= first.kind.delay and (room > 0 or first.level == "problem"):
                    self._begin(config, by_cause[key], age)
                    room -= 1
            self._trim([each.label for each in config.hub.notify])

    def due(self, receiver: str) -> list[Cause]:
        """Return the causes of the receiver's next message, or none."""
        causes = sorted((cause for cause in load_causes(self._store) if cause.is_due(receiver)), key=_last_event)
        return [cause for cause in causes if _heading(cause, receiver) == _heading(causes[0], receiver)]

    def given_up(self, receiver: str) -> int:
        """Return the number of causes that the receiver has missed since its last message."""
        return int(self._store.rows.get(GIVEN_UP + receiver, 0))

    def note_told(self, receiver: str, causes: Sequence[Cause], given_up: int) -> None:
        """`causes` and `given_up` are as the message had them."""
        sent = {cause.id: cause for cause in causes}
        with self._lock:
            for cause in (cause for cause in load_causes(self._store) if cause.id in sent):
                cause.told[receiver] = "begin" if sent[cause.id].ended is None else "end"
                save_cause(self._store, cause)
            if given_up:
                self._store.rows.put(GIVEN_UP + receiver, self.given_up(receiver) - given_up)

    def forget_all(self) -> None:
        """For a file without receivers."""
        self._store.rows.delete_all([key for prefix in (CAUSES, GIVEN_UP) for key in self._store.bucket.keys(prefix)])

    def _note_seen(self, seen: Set[str], lasting: Set[str]) -> None:
        now = self._store.clock.monotonic()
        for key in self._last_seen.keys() - seen - lasting:
            if now - self._last_seen[key] > BREAK_SECONDS:
                self._forget(key)
        for key in seen:
            self._last_seen[key] = now
            self._first_seen.setdefault(key, now)

    def _forget(self, key: str) -> None:
        self._first_seen.pop(key, None)
        self._last_seen.pop(key, None)

    def _begin(self, config: HubConfig, some: list[Alert], age: float) -> None:
        """The text of the alert is not stored, since it may have personal data."""
        clock, alert = self._store.clock, replace(some[0], text="")
        save_cause(self._store, Cause(clock.unique_id(), alert, outward_lines(config, some), clock.time() - age))

    def _end_if_clear(self, cause: Cause) -> None:
        clock, last_seen = self._store.clock, self._last_seen.get(cause.alert.cause, self._started)
        if clock.monotonic() >= max(last_seen + CLEAR_SECONDS, self._started + START_SECONDS):
            save_cause(self._store, replace(cause, ended=clock.time() - (clock.monotonic() - last_seen)))
            self._forget(cause.alert.cause)

    def _trim(self, receivers: list[str]) -> None:
        """Remove the ended causes that all receivers know of, and the oldest that some still do not."""
        stored = load_causes(self._store)
        excess, cutoff = len(stored) - CAUSES_MAX, self._store.clock.time() - GIVE_UP_SECONDS
        ended = [(cause, list(filter(cause.is_due, receivers))) for cause in stored if cause.ended is not None]
        for cause, untold in sorted(ended, key=lambda each: (bool(each[1]), _last_event(each[0]))):
            if not untold or excess > 0 or _last_event(cause) < cutoff:
                for receiver in untold:
                    log.warning("The hub gives up telling %s of %s, which has ended.", receiver, cause.alert.cause)
                    self._store.rows.put(GIVEN_UP + receiver, self.given_up(receiver) + 1)
                self._store.rows.delete(CAUSES + cause.id)
                excess -= 1


def _follows(alert: Alert, down: set[str]) -> bool:
    return alert.kind.follows_outage and alert.system in down


def _is_hidden(alert: Alert, down: set[str], *, is_blind: bool) -> bool:
    """Whether it may hold without being shown.  The hub `is_blind` while a partition does not report."""
    needs_task = alert.kind.follows_outage or alert.kind in FOUND_BY_TASKS
    return (is_blind and alert.kind.group != alerts.NOT_RUN.group) or (needs_task and alert.system in down)


def _last_event(cause: Cause) -> float:
    return cause.began if cause.ended is None else cause.ended


def _heading(cause: Cause, receiver: str) -> tuple[object, ...]:
    """The causes that agree in this share a message."""
    alert = cause.alert
    return alert.kind.group or (alert.condition, alert.system), cause.ended is None, receiver in cause.told
