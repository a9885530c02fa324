"""Names each problem and warning of the status.  The names stay as they are.

The status decides what is wrong, and notifications only pass that on.  Lines with the same condition, system and
subject have one cause, however their figures change.  docs/reference/hub/causes.md is generated from `KINDS`.
"""

from __future__ import annotations

import re
from typing import Any, Literal, NamedTuple

import msgspec
from msgspec import Struct

from crdtsync.hub.tasks.lifecycle.conditions import HOUR, MINUTE

Level = Literal["problem", "warning"]
SEE_STATUS = "See: crdtsync hub status"
FAILURE = re.compile(r"((?:Partition \d+: )?.*?)(?:: (.*))?", re.DOTALL)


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

    def with_advice(self) -> Alert:
        """Return the alert with a text that ends in what it means for the data, and in the next step."""
        if not self.kind.effect or self.text.endswith(self.remedy):
            return self
        text = self.text if self.text.endswith((".", "?")) else f"{self.text}."
        return msgspec.structs.replace(self, text=f"{text} {self.kind.effect} {self.remedy}")


class Failure(NamedTuple):
    name: str  # of a flow or a task
    error: str

    @classmethod
    def of(cls, text: str) -> Failure:
        """Split the text of a `failing` alert."""
        match = FAILURE.fullmatch(text)
        assert match is not None
        return cls(match[1], match[2] or "")


class Kind(NamedTuple):
    name: str
    level: Level
    delay: float  # s for which it has to last before a message is sent
    title: str
    meaning: str  # when the status reports it, for the manual
    remedy: str
    effect: str = ""  # what a warning means for the data.  Without it, the text has to say that, and the next step
    quotes: bool = False  # its text may quote a record, or the error of a system
    stops_system: bool = False
    follows_outage: bool = False  # a failure in its system can cause it; see `operations/outages.py`
    group: str = ""  # the kinds of a group that begin together share a message, whatever their systems

    def alert(
        self, text: str, system: str = "", subject: str = "", remedy: str = "", flow: str = "", outward: str = ""
    ) -> Alert:
        return Alert(self.name, self.level, system, subject, text, remedy or self.remedy, flow, outward)


KINDS: dict[str, Kind] = {}


def _problem(name: str, delay: float, title: str, **parts: Any) -> Kind:
    return KINDS.setdefault(name, Kind(name, "problem", delay, title, **parts))


def _warning(name: str, delay: float, title: str, **parts: Any) -> Kind:
    return KINDS.setdefault(name, Kind(name, "warning", delay, title, **parts))


START_NODE = "Start the node, or repair its link to the others. See: crdtsync status"
DECIDE = "Resolve the conflict. See: crdtsync hub conflicts list"
OWN_ADVICE = f"Follow the advice in the warning. {SEE_STATUS}"

# -- data does not move

FAILING = _problem(
    "failing", MINUTE, "a flow or a task fails",
    meaning="A flow or one of the hub's background tasks fails, for example because a database is down.",
    remedy=f"Remove the cause of the error. The hub then goes on by itself. {SEE_STATUS}",
    quotes=True,
)  # fmt: skip
IDENTITY = _problem(
    "identity", 0, "another system answers at its address",
    meaning="A system's address now leads to a different system than before. The hub neither reads from that system "
    "nor writes to it.",
    remedy=DECIDE,
    stops_system=True,
)  # fmt: skip
NOT_RUN = _problem(
    "not_run", MINUTE, "no node does some of the work",
    meaning="No hub is running, or a part of its work has no node. That part can be a system, a partition, or the "
    "merging of edits.",
    remedy=START_NODE,
    stops_system=True, group="nodes",
)  # fmt: skip
REMOVED = _problem(
    "removed", MINUTE, "the hub has been removed",
    meaning="`crdtsync hub remove` has removed the whole hub, or the site to which this node belongs.",
    remedy="Stop the hub on this node.",
)  # fmt: skip

# -- a person has to act

QUESTION = _warning(
    "question", 0, "a decision waits for a person",
    meaning="A conflict is open. The hub may hold some rows back until a person decides.",
    remedy=DECIDE,
)  # fmt: skip
DEAD_LETTERS = _warning(
    "dead_letters", 5 * MINUTE, "dead letters wait",
    meaning="A system has refused a write, or the hub could not process a change.",
    effect="These changes have not arrived. Other records keep syncing.",
    remedy="Remove the cause, and replay or drop the remaining dead letters. See: crdtsync hub dlq list",
    group="letters",
)  # fmt: skip
RESTORE = _warning(
    "restore", 0, "the hub's state is from an earlier copy",
    meaning="The hub's state has been restored from an earlier copy, so the hub reads its sources again.",
    effect="Changes that are made in the sources meanwhile are kept.",
    remedy="Keep the sources reachable, and resolve any conflict that the hub opens. See: crdtsync hub conflicts list",
)  # fmt: skip
WEBHOOKS = _warning(
    "webhooks", MINUTE, "its webhooks fail",
    meaning="The hub has refused three webhooks in a row, or WooCommerce cannot deliver its webhooks.",
    effect="Changes from this system now arrive only if the hub also polls it.",
    remedy="Check the webhooks' address and secret, both in the sending system and in the hub file.",
)  # fmt: skip
REPORTS = _warning(
    "reports", MINUTE, "a flow has reports",
    meaning="The hub has stored a record that looks wrong, such as an order that does not add up.",
    remedy="Read the reports, and then drop them. See: crdtsync hub dlq list --kind report",
    quotes=True,
)  # fmt: skip
MISSED_CHANGES = _warning(
    "missed_changes", MINUTE, "a flow does not deliver every change",
    meaning="A flow that should deliver every change has lost some changes, or may combine several changes into one.",
    remedy=OWN_ADVICE,
    quotes=True,
)  # fmt: skip
DRIFT = _warning(
    "drift", 15 * MINUTE, "records differ",
    meaning="A verification has found rows in a system that differ from the hub's records, and has not repaired them.",
    effect="They stay different until somebody corrects them.",
    remedy="List them with: crdtsync hub reconcile FILE",
    quotes=True,
)  # fmt: skip
SETUP = _warning(
    "setup", 5 * MINUTE, "its setup needs attention",
    meaning="A trigger, a column or a table needs a setting or a database privilege that is missing. Or a system "
    "still contains objects that the hub created and no longer uses.",
    remedy=OWN_ADVICE,
    quotes=True,
)  # fmt: skip
CLOCK = _warning(
    "clock", 5 * MINUTE, "its clock is wrong",
    meaning="The clock of a PostgreSQL, MySQL or MariaDB server that the hub reads differs from the clock of the node "
    "that reads it. The server's clock supplies the times of the database's edits.",
    effect="If two systems edit the same field, the earlier edit can win.",
    remedy="Set both clocks with NTP. To find the edits that were overruled, see: crdtsync hub conflicts list "
    "--status merged",
)  # fmt: skip
FILE = _warning(
    "file", 5 * MINUTE, "the hub file is not in effect",
    meaning="A reload has failed, so the hub still uses the previous hub file. Or the nodes have different hub files.",
    remedy="Correct the hub file, and run: crdtsync hub reload",
)  # fmt: skip
PAUSED = _warning(
    "paused", HOUR, "flows are paused",
    meaning="Somebody has paused flows.",
    effect="Their changes wait.",
    remedy="Run: crdtsync hub resume NAME",
)  # fmt: skip
SILENT_NODE = _warning(
    "silent_node", MINUTE, "a node is silent",
    meaning="The hub on one of the nodes has stopped sending heartbeats.",
    effect="That node cannot take over. Without a third node, webhooks, messages and all writes wait for it.",
    remedy="Start the node, or repair its link to the others. To go on without it, see: crdtsync evict --help",
    group="nodes",
)  # fmt: skip
ABSENT_SITE = _warning(
    "absent_site", MINUTE, "a site is away",
    meaning="A site is out of reach, or has not started its hub.",
    effect="The changes made at that site arrive when it returns.",
    remedy="Start the site's node, or repair its network link. If the site is gone for good, run: crdtsync hub remove "
    "FILE --site NAME",
    stops_system=True, group="nodes",
)  # fmt: skip
REFUSED = _warning(
    "refused", MINUTE, "nodes refuse each other",
    meaning="One node of the cluster keeps refusing the connections of another, so the two exchange no changes.",
    remedy=OWN_ADVICE,
    group="nodes",
)  # fmt: skip
CERTIFICATE = _warning(
    "certificate", 5 * MINUTE, "a certificate is near its end",
    meaning="The certificate of a node, or of its certificate authority, expires soon, and the node does not renew it "
    "automatically.",
    remedy=OWN_ADVICE,
)  # fmt: skip
RECEIVER = _warning(
    "receiver", 5 * MINUTE, "notifications do not arrive",
    meaning="The hub cannot deliver alerts to one of the receivers in `[[hub.notify]]`.",
    effect="The data is not affected.",
    remedy="Test the receiver's `url` with: crdtsync hub check FILE --notify",
)  # fmt: skip

# -- data is late

WAITING = _warning(
    "waiting", MINUTE, "a flow has waited too long",
    meaning="A flow or a saga has been waiting for longer than the [limit](life-cycle.md#waits) for that kind of wait.",
    effect="Its work is held up until the wait ends.",
    remedy="Check the system or the flow that it waits for. See: crdtsync hub status --all",
    follows_outage=True,
)  # fmt: skip
HELD_ROW = _warning(
    "held_row", MINUTE, "a delivery waits for a lock",
    meaning="A transaction of the application has locked a row that the hub has to write.",
    remedy="End the transaction that holds the lock.",
    quotes=True,
)  # fmt: skip
SLOW = _warning(
    "slow", 5 * MINUTE, "changes arrive late",
    meaning="Changes wait for longer than the flow's `latency_max` allows, or have arrived late for five minutes.",
    effect="The data is late, but none is lost.",
    remedy="If this lasts, check the load of the systems and the hub, or raise `latency_max`.",
    follows_outage=True,
)  # fmt: skip
SCHEDULE = _warning(
    "schedule", MINUTE, "a scheduled run is overdue",
    meaning="A scheduled run has not begun in time, or has failed and is not complete.",
    effect="The flow's changes wait for that run.",
    remedy="Check that the flow's system can be reached. See: crdtsync hub status --all",
    quotes=True, follows_outage=True,
)  # fmt: skip
UNVERIFIED = _warning(
    "unverified", 15 * MINUTE, "a flow is not verified",
    meaning="A verification fails, or the hub may have missed changes and has not finished comparing the rows.",
    effect="Until a verification completes, records may differ unnoticed.",
    remedy="If this lasts, remove its cause, and run: crdtsync hub verify",
    quotes=True, follows_outage=True,
)  # fmt: skip

# -- ahead of time; see `runtime/alerts/`

SLOT = _warning(
    "slot", 0, "a replication slot is filling up",
    meaning="The log that a replication slot retains is close to the server's limit, or is forecast to reach that "
    "limit.",
    remedy=OWN_ADVICE,
)  # fmt: skip
DISK = _warning(
    "disk", 0, "a disk is filling up",
    meaning="A node's disk is forecast to fill up, or is nearly full.",
    remedy=OWN_ADVICE,
)  # fmt: skip
IDS = _warning(
    "ids", 0, "a range of ids is running out",
    meaning="A range of ids is forecast to run out, and no other range of the same size is free.",
    remedy=OWN_ADVICE,
)  # fmt: skip
LOW_VOLUME = _warning(
    "low_volume", 0, "unusually few changes arrive",
    meaning="A source has had far fewer changes than at the same hours of earlier days.",
    effect="The other systems may be missing new data.",
    remedy="Check that the application still writes. If the business is closed today, add the day to `holidays` in "
    "[hub.unusual].",
    follows_outage=True,
)  # fmt: skip
HIGH_VOLUME = _warning(
    "high_volume", 0, "unusually many changes arrive",
    meaning="A source has had far more changes than at the same hours of earlier days.",
    effect="The hub passes them on.",
    remedy="Look for a job that rewrites rows. If that is expected, add the flow to `ignore` in [hub.unusual].",
)  # fmt: skip
EMPTY_VALUES = _warning(
    "empty_values", 0, "unusually many values are empty",
    meaning="A field is empty far more often than on earlier days.",
    effect="The hub passes the empty values on.",
    remedy="Check what writes the field. If that is expected, add the flow to `ignore` in [hub.unusual].",
)  # fmt: skip
