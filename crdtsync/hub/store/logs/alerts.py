"""Stores the current early warnings, and the causes that have been sent to receivers or are still to be sent.

They are in the records' bucket, like the heartbeats, so a node that takes over the merging has them.
"""

from __future__ import annotations

from typing import Literal

import msgspec
from msgspec import Struct

from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle.alerts import RECEIVER, Alert

EARLY_WARNINGS = state.ROOT + "alerts/early"
CAUSES = state.ROOT + "alerts/causes/"  # + id
GIVEN_UP = state.ROOT + "alerts/given-up/"  # + receiver: the number of causes that were dropped unsent


class EarlyWarning(Struct, frozen=True):
    """A warning from the history, which is stored as a dict."""

    alert: Alert
    since: float
    usual: float = 0  # the share of empty values before it began
    is_note: bool = False  # the status shows it, and stays healthy


class Cause(Struct):
    """One thing that is wrong, from its first alert to its end.  It is stored as a dict."""

    id: str
    alert: Alert  # the first one, without its text
    lines: list[str]  # the text for messages, without secrets or personal data
    began: float
    ended: float | None = None
    sent: dict[str, Literal["begin", "end"]] = {}  # the last message that each receiver got
    is_back: bool = False  # it has begun soon after the same cause had ended
    failing: list[str] = []  # digests of the flows and tasks that have been reported
    errors: list[str] = []  # digests of their errors
    widened: float | None = None  # when `lines` were last replaced, since more had failed

    def is_due(self, receiver: str) -> bool:
        """Return whether the receiver has yet to get a message.  It gets none about its own outage."""
        if self.alert.kind is RECEIVER and self.alert.subject == receiver:
            return False
        return self.sent.get(receiver) != ("begin" if self.ended is None else "end")


def load_early_warnings(store: State) -> dict[str, EarlyWarning]:
    """Return the warnings by their keys, such as `slot/...`."""
    return msgspec.convert(store.rows.get(EARLY_WARNINGS, {}), dict[str, EarlyWarning])


def save_early_warnings(store: State, warnings: dict[str, EarlyWarning]) -> None:
    store.rows.put(EARLY_WARNINGS, msgspec.to_builtins(warnings))


def load_causes(store: State) -> list[Cause]:
    """Return them in the order in which they were stored."""
    return [msgspec.convert(row, Cause) for _, row in store.rows.items(CAUSES)]


def save_cause(store: State, cause: Cause) -> None:
    store.rows.put(CAUSES + cause.id, msgspec.to_builtins(cause))
