"""The blocking side of `sync_now`: polls a round, reports its progress, and explains why it did not finish."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from crdtsync.errors import ClusterMismatch, CrdtsyncError, Denied, InvalidValue, MembershipMisuse, Offline, WaitTimeout
from crdtsync.handles.progress import FINAL_REFUSAL
from crdtsync.handles.progress import SyncProgress as SyncProgress
from crdtsync.replication.peers import LEFT, SUPERSEDED

if TYPE_CHECKING:
    from crdtsync.config import Config
    from crdtsync.node.machine import Machine
    from crdtsync.node.rounds import EdgeRounds, MemberRounds, RoundState

POLL_INTERVAL = 0.01  # s between two looks at a round
ENGINE_WAIT = 0.25  # s that one look waits for an engine that is applying a large delta
REASONS_SHOWN = 4
# The refusals that a retry does not change, by code.
FINAL: dict[str, type[CrdtsyncError]] = {
    "cluster": ClusterMismatch, "settings": ClusterMismatch, "identity": Denied, "role": Denied, "site": Denied,
    "protocol": Offline, "kinds": Offline,
}  # fmt: skip


class Link(Protocol):
    """The part of `Network` that an exchange and a handover use."""

    state: str
    machine: Machine
    refusals: list[dict[str, Any]]
    rounds: EdgeRounds | MemberRounds

    def call(self, run: Callable[[float, int], Any], timeout: float) -> Any: ...

    def transport_stats(self) -> dict[str, Any]: ...


class Exchange:
    """One call of `sync_now`."""

    def __init__(self, network: Link, config: Config, timeout: float | None) -> None:
        """With a `timeout` of None, it gives up after `join_timeout` seconds without progress."""
        if timeout is not None and not (isinstance(timeout, int | float) and timeout >= 0):
            raise InvalidValue(f"timeout is {timeout!r}; it must be None or seconds, at least 0.", hint="")
        self._network, self._config, self._timeout = network, config, timeout
        self._refusals_before = network.refusals
        self._traffic_before = network.transport_stats()["counters"]
        self._look: Callable[[], RoundState] | None = None
        self._state: RoundState | None = None
        self._settling = False

    def until_settled(self) -> None:
        """Wait, with the same limits and errors as `run`, until no bucket is being loaded or dropped."""
        self._settling = True
        self.run(None)

    def run(self, progress: Callable[[SyncProgress], object] | None) -> SyncProgress:
        """Wait until the round is complete. Raises Offline, WaitTimeout, and the error of a final refusal."""
        began = moved = self._network.machine.clock.monotonic()
        shown: SyncProgress | None = None
        while True:
            before = self._state
            try:
                self._state = self._network.call(self._poll, ENGINE_WAIT)
            except WaitTimeout:
                before = None
            report, now = self._report(), self._network.machine.clock.monotonic()
            if progress is not None and report != shown:
                progress(shown := report)
            if report.done:
                return report
            self._raise_if_hopeless()
            moved = now if before is None or self._moved_since(before) else moved
            left = began + self._timeout if self._timeout is not None else moved + self._config.join_timeout
            if now >= left:
                waited = max(self._config.join_timeout, math.floor(now - began))
                raise self._timed_out(report, waited if self._timeout is None else self._timeout)
            self._network.machine.sleep(POLL_INTERVAL)

    def _poll(self, now: float, wall_ms: int) -> RoundState:
        if self._look is None:
            self._look = self._network.rounds.begin(now)
        state = self._look()
        return state._replace(done=self._network.rounds.settled()) if self._settling else state

    def _moved_since(self, before: RoundState) -> bool:
        """Return whether the round made progress. Further local writes, which raise `pending`, are none."""
        state = self._state
        return state is not None and (state.work != before.work or state.pending < before.pending)

    def _report(self) -> SyncProgress:
        state, counters = self._state, self._network.transport_stats()["counters"]
        sent, received = (counters.get(n, 0) - self._traffic_before.get(n, 0) for n in ("bytes_sent", "bytes_received"))
        online = self._network.rounds.online()
        if state is None:
            return SyncProgress(False, online, 0, (), {}, sent, received)
        return SyncProgress(state.done, online, state.pending, state.buckets_left, dict(state.blocked), sent, received)

    def _refusals(self) -> dict[str, dict[str, Any]]:
        """Return the refusals since the call began, by address."""
        fresh = (each for each in self._network.refusals if not any(each is old for old in self._refusals_before))
        return {each["address"]: each for each in fresh}

    def _raise_if_hopeless(self) -> None:
        if self._network.state in (LEFT, SUPERSEDED):
            hint = "Open it again." if self._network.state == LEFT else "Another process uses this node's name."
            raise MembershipMisuse(f"The node cannot exchange changes: its state is {self._network.state}.", hint=hint)
        refusals, seeds = self._refusals(), self._config.join
        final = self._config.is_edge and all(refusals.get(address, {}).get("code") in FINAL for address in seeds)
        if final and not self._network.rounds.online():
            first = refusals[seeds[0]]
            text = f"{first['address']} {FINAL_REFUSAL}: {first['text'].rstrip('.')}."
            raise FINAL[first["code"]](text, hint=first["hint"] or None)

    def _timed_out(self, report: SyncProgress, seconds: float) -> CrdtsyncError:
        reasons = [f"{address} says: {each['text']}" for address, each in self._refusals().items()]
        reasons += [each["reason"] for each in self._network.transport_stats().get("unreachable", {}).values()]
        why = f" ({'; '.join(reason.rstrip('.') for reason in reasons[:REASONS_SHOWN])})" if reasons else ""
        if report.online:  # it may still lack the server that holds some of its buckets
            left = f", in {', '.join(report.buckets_left[:REASONS_SHOWN])}" if report.buckets_left else ""
            blocked = [f" {name}: {reason.rstrip('.')}." for name, reason in report.blocked.items()]
            text = f"The exchange has not finished after {seconds:g} s{left}{why}.{''.join(blocked[:REASONS_SHOWN])}"
            return WaitTimeout(text, changed="It continues in the background.", hint="Wait again with sync_now().")
        whom = f"server at {', '.join(self._config.join)}" if self._config.is_edge else "other member"
        hint = next((each["hint"] for each in self._refusals().values() if each["hint"]), None)
        return Offline(f"No {whom} could be reached within {seconds:g} s{why}.", hint=hint)
