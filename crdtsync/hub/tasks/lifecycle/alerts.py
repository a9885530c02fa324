"""Names each problem and warning of the status.  docs/guide/hub-alerts.md lists the names, which stay as they are.

The status decides what is wrong, and notifications only pass that on.  Lines with the same condition, system and
subject have one cause, however their figures change.
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

import msgspec
from msgspec import Struct

from crdtsync.hub.tasks.lifecycle.conditions import HOUR, MINUTE

Level = Literal["problem", "warning"]
SEE_STATUS = "See: crdtsync hub status"


class Alert(Struct, frozen=True):
    """One line of the status.  It is stored and shown as a dict."""

    condition: str
    level: Level
    system: str  # empty if it concerns the whole hub
    subject: str  # distinguishes the causes that have this condition and system
    text: str
    remedy: str
    flow: str = ""  # the flow that fails, is degraded or is awaited; empty if it concerns the whole system
    outward: str = ""  # replaces `text` in notifications, since it has no personal data

    @property
    def cause(self) -> str:
        return f"{self.condition}/{self.system}/{self.subject}"

    @property
    def kind(self) -> Kind:
        """A partition on a later release may have a condition that this one lacks."""
        return KINDS.get(self.condition, SETUP)

    def as_row(self) -> dict[str, Any]:
        return msgspec.structs.asdict(self)


class Kind(NamedTuple):
    name: str
    level: Level
    delay: float  # s for which it has to last before a message is sent
    title: str
    remedy: str
    quotes: bool = False  # its text may quote a record, or the error of a system
    stops_system: bool = False
    follows_outage: bool = False  # a failure in its system can cause it; see `runtime/alerts/outages.py`
    group: str = ""  # the kinds of a group that begin together share a message, whatever their systems

    def alert(
        self, text: str, system: str = "", subject: str = "", remedy: str = "", flow: str = "", outward: str = ""
    ) -> Alert:
        return Alert(self.name, self.level, system, subject, text, remedy or self.remedy, flow, outward)


KINDS: dict[str, Kind] = {}


def _define(name: str, level: Level, delay: float, title: str, remedy: str, **traits: Any) -> Kind:
    KINDS[name] = Kind(name, level, delay, title, remedy, **traits)
    return KINDS[name]


def _problem(name: str, delay: float, title: str, remedy: str, **traits: Any) -> Kind:
    return _define(name, "problem", delay, title, remedy, **traits)


def _warning(name: str, delay: float, title: str, remedy: str, **traits: Any) -> Kind:
    return _define(name, "warning", delay, title, remedy, **traits)


START_NODE = "Start the node, or repair its link to the others. See: crdtsync status"
DECIDE = "Decide it. See: crdtsync hub conflicts list"
LETTERS = "Remove the cause, and then replay or drop them. See: crdtsync hub dlq list"

# -- data does not move

FAILING = _problem(
    "failing", MINUTE, "a flow or a task fails",
    f"Remove the cause of the error. The hub then goes on by itself. {SEE_STATUS}", quotes=True,
)  # fmt: skip
IDENTITY = _problem("identity", 0, "another system answers at its address", DECIDE, stops_system=True)
NOT_RUN = _problem("not_run", MINUTE, "no node does some of the work", START_NODE, stops_system=True, group="nodes")
TOO_OLD = _problem("too_old", MINUTE, "a node is too old", "Upgrade crdtsync on that node.")
REMOVED = _problem("removed", MINUTE, "the hub has been removed", "Stop it.")

# -- a person has to act

QUESTION = _warning("question", 0, "a decision waits for a person", DECIDE)
DEAD_LETTERS = _warning("dead_letters", 5 * MINUTE, "dead letters wait", LETTERS, group="letters")
RESTORE = _warning("restore", 0, "the hub's state is from an earlier copy", SEE_STATUS)
WEBHOOKS = _warning(
    "webhooks", MINUTE, "its webhooks fail", "Check their address and their secret, in the sender and in the hub file."
)
REPORTS = _warning(
    "reports", MINUTE, "a flow has reports", "Read and drop them. See: crdtsync hub dlq list --kind report", quotes=True
)
MISSED_CHANGES = _warning("missed_changes", MINUTE, "a flow does not deliver every change", SEE_STATUS, quotes=True)
DRIFT = _warning("drift", 15 * MINUTE, "records differ", "List them with: crdtsync hub reconcile FILE", quotes=True)
SETUP = _warning("setup", 5 * MINUTE, "its setup needs attention", SEE_STATUS, quotes=True)
FILE = _warning("file", 5 * MINUTE, "the hub file is not in effect", "Correct it, and run: crdtsync hub reload")
PAUSED = _warning("paused", HOUR, "flows are paused", "Run: crdtsync hub resume NAME")
SILENT_NODE = _warning("silent_node", MINUTE, "a node is silent", START_NODE, group="nodes")
ABSENT_SITE = _warning(
    "absent_site", MINUTE, "a site is away",
    "Start its node, or repair its line. If it is gone for good, run: crdtsync hub remove FILE --site NAME",
    stops_system=True, group="nodes",
)  # fmt: skip
RECEIVER = _warning(
    "receiver", 5 * MINUTE, "notifications do not arrive", "Try its `url` with: crdtsync hub check FILE --notify"
)

# -- data is late

WAITING = _warning(
    "waiting", MINUTE, "a flow has waited too long", f"Look at what it awaits. {SEE_STATUS}", follows_outage=True
)
HELD_ROW = _warning(
    "held_row", MINUTE, "a delivery waits for a lock", "End the transaction that holds it.", quotes=True
)
SLOW = _warning(
    "slow", 5 * MINUTE, "changes arrive late",
    "Check the load of the systems and the hub, or raise `latency_max`.", follows_outage=True,
)  # fmt: skip
SCHEDULE = _warning("schedule", MINUTE, "a scheduled run is overdue", SEE_STATUS, quotes=True, follows_outage=True)
UNVERIFIED = _warning(
    "unverified", 15 * MINUTE, "a flow is not verified", "Run: crdtsync hub verify", quotes=True, follows_outage=True
)

# -- ahead of time; see `runtime/alerts/`

SLOT = _warning("slot", 0, "a replication slot is filling up", SEE_STATUS)
DISK = _warning("disk", 0, "a disk is filling up", SEE_STATUS)
IDS = _warning("ids", 0, "a range of ids is running out", SEE_STATUS)
LOW_VOLUME = _warning(
    "low_volume", 0, "unusually few changes arrive",
    "Check that the application still writes. If it is closed, add the day to `holidays` in [hub.unusual].",
    follows_outage=True,
)  # fmt: skip
HIGH_VOLUME = _warning(
    "high_volume", 0, "unusually many changes arrive",
    "Look for a job that rewrites rows. If that is expected, add the flow to `ignore` in [hub.unusual].",
)  # fmt: skip
EMPTY_VALUES = _warning(
    "empty_values", 0, "unusually many values are empty",
    "Check what writes the field. If that is expected, add the flow to `ignore` in [hub.unusual].",
)  # fmt: skip
