"""Follows the alerts of the status over time, and records what has been sent to each receiver.

There is no queue of messages.  A cause is stored once its alert has lasted for its delay, and is removed once its end
has been sent to all receivers.  So a restart, a reload or another node continues from the same rows.  A message is
recorded after it is sent, so a crash between the two repeats it.

All failures of a system are one cause, since its flows notice an outage one by one.  That cause is *widened*, and sent
again, only if another flow fails with another error.
"""

from __future__ import annotations

import logging
import re
import threading
from collections.abc import Sequence, Set

from msgspec.structs import replace

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.operations.outages import Outages
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.runtime.alerts.messages import outward_lines
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.logs.alerts import CAUSES, GIVEN_UP, Cause, load_causes, save_cause
from crdtsync.hub.store.state import State, short_digest
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert, Failure

log = logging.getLogger("crdtsync.hub")

CLEAR_SECONDS = 60.0  # a cause ends when its alert has been gone for this long
FLAPPING_SECONDS = 3600.0  # replaces CLEAR_SECONDS for a cause that has returned within this time
WIDEN_SECONDS = 900.0  # the least time between two messages about the failures of one system
START_SECONDS = 120.0  # no cause ends this soon after a start, since the tasks may not have found it again yet
BREAK_SECONDS = 15.0  # an alert may be absent for this long without restarting its delay
GIVE_UP_SECONDS = 86_400.0  # an unsent cause is dropped this long after its end
CAUSES_MAX = 200  # further warnings wait until there is room
ALL_LETTERS = alerts.DEAD_LETTERS.alert("").cause
FURTHER = "further/"  # + cause: the key under which the delay of its further failures is timed


class Causes:
    """One instance outlives the hub's reloads.  Its methods are thread-safe."""

    def __init__(self, store: State) -> None:
        self._store, self._lock = store, threading.Lock()
        # Times of `clock.monotonic`, by cause:
        self._first_seen: dict[str, float] = {}
        self._last_seen: dict[str, float] = {}
        self._ended: dict[str, float] = {}  # only those that have ended within FLAPPING_SECONDS
        self._started = store.clock.monotonic()

    def start(self) -> None:
        """Call it when the node begins to merge, also after a reload."""
        with self._lock:
            self._started, self._first_seen, self._last_seen = self._store.clock.monotonic(), {}, {}

    def observe(self, config: HubConfig, present: Sequence[Alert], flows: Sequence[Row]) -> None:
        """Begin and end causes according to the alerts and the flows that the status has now."""
        outages = Outages(present, flows)
        with self._lock:
            lasting = {cause.alert.cause: cause for cause in load_causes(self._store) if cause.ended is None}
            counted = [alert for alert in present if alert.cause in lasting or not outages.explains(alert)]
            by_cause = grouped(counted, lambda alert: alert.cause)
            seen, hidden = set(by_cause), {key for key, cause in lasting.items() if outages.may_hide(cause.alert)}
            # Release 0.5 has stored one cause for all letters of a flow.  It lasts as long as any of them.
            hidden |= {key.rsplit("/", 2)[0] for key in seen} & lasting.keys()
            # Release 0.6 has also stored one for the total of all letters.
            hidden |= {ALL_LETTERS for alert in present if alert.kind is alerts.DEAD_LETTERS} & lasting.keys()
            further = {key: _further_failures(lasting[key], by_cause[key]) for key in lasting.keys() & seen}
            self._note_seen(seen | hidden | {FURTHER + key for key, some in further.items() if some}, lasting.keys())
            for key in (key for key, some in further.items() if some):
                self._widen_if_due(config, lasting[key], further[key], by_cause[key])
            for key in lasting.keys() - seen - hidden:
                self._end_if_clear(lasting[key])
            room = CAUSES_MAX - len(lasting)
            for key in (key for key in by_cause if key not in lasting):
                age, first = self._store.clock.monotonic() - self._first_seen[key], by_cause[key][0]
                if age >= first.kind.delay and (room > 0 or first.level == "problem"):
                    self._begin(config, by_cause[key], age)
                    room -= 1
            self._trim([each.label for each in config.hub.notify])

    def due(self, receiver: str) -> list[Cause]:
        """Return the causes of the receiver's next message, or none."""
        causes = sorted((cause for cause in load_causes(self._store) if cause.is_due(receiver)), key=_last_event)
        alike = [cause for cause in causes if _heading(cause, receiver) == _heading(causes[0], receiver)]
        return sorted(alike, key=lambda cause: not cause.alert.flow)  # a long message loses its totals, not its records

    def given_up(self, receiver: str) -> int:
        """Return the number of causes that the receiver has missed since its last message."""
        return int(self._store.rows.get(GIVEN_UP + receiver, 0))

    def note_sent(self, receiver: str, causes: Sequence[Cause], given_up: int) -> None:
        """Record that a message was delivered.  `causes` and `given_up` are the values that it was made from."""
        sent = {cause.id: cause for cause in causes}
        with self._lock:
            for cause in (cause for cause in load_causes(self._store) if cause.id in sent):
                if cause.widened == sent[cause.id].widened:  # or else the message is outdated
                    cause.sent[receiver] = "begin" if sent[cause.id].ended is None else "end"
                    save_cause(self._store, cause)
            if given_up:
                self._store.rows.put(GIVEN_UP + receiver, self.given_up(receiver) - given_up)

    def forget_all(self) -> None:
        """Remove all stored causes, for a hub file that has no receivers."""
        self._store.rows.delete_all([key for prefix in (CAUSES, GIVEN_UP) for key in self._store.bucket.keys(prefix)])

    def _note_seen(self, seen: Set[str], lasting: Set[str]) -> None:
        now = self._store.clock.monotonic()
        for key in self._last_seen.keys() - seen - lasting:
            if now - self._last_seen[key] > BREAK_SECONDS:
                self._forget(key)
        self._ended = {key: time for key, time in self._ended.items() if now - time < FLAPPING_SECONDS}
        for key in seen:
            self._last_seen[key] = now
            self._first_seen.setdefault(key, now)

    def _forget(self, key: str) -> None:
        self._first_seen.pop(key, None)
        self._last_seen.pop(key, None)

    def _begin(self, config: HubConfig, some: list[Alert], age: float) -> None:
        """The text of the alert is not stored, since it may have personal data."""
        clock, alert = self._store.clock, replace(some[0], text="", outward="")
        cause = Cause(clock.unique_id(), alert, outward_lines(config, some), clock.time() - age)
        save_cause(self._store, _with_failures(replace(cause, is_back=alert.cause in self._ended), some))

    def _widen_if_due(self, config: HubConfig, cause: Cause, further: list[Alert], present: list[Alert]) -> None:
        clock, key = self._store.clock, FURTHER + cause.alert.cause
        has_lasted = clock.monotonic() - self._first_seen[key] >= cause.alert.kind.delay
        if has_lasted and clock.time() - (cause.widened or cause.began) >= WIDEN_SECONDS:
            lines = outward_lines(config, list(dict.fromkeys([*further, *present])))
            save_cause(self._store, _with_failures(replace(cause, lines=lines, sent={}, widened=clock.time()), present))
            self._forget(key)

    def _end_if_clear(self, cause: Cause) -> None:
        clock, last_seen = self._store.clock, self._last_seen.get(cause.alert.cause, self._started)
        calm_seconds = FLAPPING_SECONDS if cause.is_back else CLEAR_SECONDS
        if clock.monotonic() >= max(last_seen + calm_seconds, self._started + START_SECONDS):
            save_cause(self._store, replace(cause, ended=clock.time() - (clock.monotonic() - last_seen)))
            self._forget(cause.alert.cause)
            self._ended[cause.alert.cause] = clock.monotonic()

    def _trim(self, receivers: list[str]) -> None:
        """Remove the ended causes that were sent to all receivers, and the unsent ones that are too old or too many."""
        stored = load_causes(self._store)
        excess, cutoff = len(stored) - CAUSES_MAX, self._store.clock.time() - GIVE_UP_SECONDS
        ended = [(cause, list(filter(cause.is_due, receivers))) for cause in stored if cause.ended is not None]
        for cause, unsent in sorted(ended, key=lambda each: (bool(each[1]), _last_event(each[0]))):
            if not unsent or excess > 0 or _last_event(cause) < cutoff:
                for receiver in unsent:
                    log.warning("The hub gives up notifying %s of %s, which has ended.", receiver, cause.alert.cause)
                    self._store.rows.put(GIVEN_UP + receiver, self.given_up(receiver) + 1)
                self._store.rows.delete(CAUSES + cause.id)
                excess -= 1


def _failure(alert: Alert) -> tuple[str, str]:
    """Return digests of the name of the flow or the task that fails, and of its error without the figures."""
    name, error = Failure.of(alert.text)
    return short_digest(name), short_digest(re.sub(r"\d+", "", error))


def _with_failures(cause: Cause, some: list[Alert]) -> Cause:
    if cause.alert.condition != alerts.FAILING.name:
        return cause
    names, errors = zip(*map(_failure, some), strict=True)
    return replace(cause, failing=sorted({*cause.failing, *names}), errors=sorted({*cause.errors, *errors}))


def _further_failures(cause: Cause, some: list[Alert]) -> list[Alert]:
    """Return the failures whose flow and whose error have both been in no message yet."""
    failures = ((alert, *_failure(alert)) for alert in some if cause.failing)
    return [alert for alert, name, error in failures if name not in cause.failing and error not in cause.errors]


def _last_event(cause: Cause) -> float:
    return cause.began if cause.ended is None else cause.ended


def _heading(cause: Cause, receiver: str) -> tuple[object, ...]:
    """Return a key that is equal for the causes which share a message."""
    alert = cause.alert
    return alert.kind.group or (alert.condition, alert.system), cause.ended is None, receiver in cause.sent
