"""The early warnings that hold now, and the causes of which receivers have been told or have yet to be.

They are in the records' bucket, like the heartbeats, so a node that takes the merging over has them.
"""

from __future__ import annotations

from typing import Literal

import msgspec
from msgspec import Struct

from crdtsync.hub.runtime.lifecycle.alerts import RECEIVER, Alert
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

EARLY_WARNINGS = state.ROOT + "alerts/early"
CAUSES = state.ROOT + "alerts/causes/"  # + id
GIVEN_UP = state.ROOT + "alerts/given-up/"  # + receiver: the number of causes of which it was never told the end


class EarlyWarning(Struct, frozen=True):
    """It is stored as a dict."""

    alert: Alert
    since: float
    usual: float = 0  # the share of empty values before it began
    is_note: bool = False  # the status shows it, and stays healthy


class Cause(Struct):
    """It is stored as a dict."""

    id: str
    alert: Alert  # its first
    lines: list[str]  # fit to leave the hub
    began: float
    ended: float | None = None
    told: dict[str, Literal["begin", "end"]] = {}  # by receiver
    is_back: bool = False  # it has begun soon after the same cause had ended
    failing: list[str] = []  # digests of the flows and tasks that `lines` have been about
    errors: list[str] = []  # and of their errors
    widened: float | None = None  # when `lines` were last replaced, since more had failed

    def is_due(self, receiver: str) -> bool:
        """A receiver needs no message about its own outage."""
        if self.alert.kind is RECEIVER and self.alert.subject == receiver:
            return False
        return self.told.get(receiver) != ("begin" if self.ended is None else "end")


def load_early_warnings(store: State) -> dict[str, EarlyWarning]:
    """Return them by what they are about."""
    return msgspec.convert(store.rows.get(EARLY_WARNINGS, {}), dict[str, EarlyWarning])


def save_early_warnings(store: State, warnings: dict[str, EarlyWarning]) -> None:
    store.rows.put(EARLY_WARNINGS, msgspec.to_builtins(warnings))


def load_causes(store: State) -> list[Cause]:
    """Return them in the order in which they were stored."""
    return [msgspec.convert(row, Cause) for _, row in store.rows.items(CAUSES)]


def save_cause(store: State, cause: Cause) -> None:
    store.rows.put(CAUSES + cause.id, msgspec.to_builtins(cause))
