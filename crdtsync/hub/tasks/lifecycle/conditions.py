"""Every reason for which a flow or a task waits.  The reference's table is generated from `CONDITIONS`.

The names appear in the status and in metrics, so they stay as they are.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import Enum
from typing import NamedTuple

from crdtsync.hub.kit.errors import Unavailable
from crdtsync.hub.tasks.lifecycle.phases import Phase

MINUTE, HOUR = 60.0, 3600.0


class Awaited(Enum):
    """What ends a wait."""

    PERSON = "a person"
    SYSTEM = "a system"
    HUB = "other work of the hub"
    COPY = "a backfill or a first copy"  # the time limit counts only while none makes progress
    FLOW = "another outbound flow"  # which is the subject.  The time limit counts as for a copy


class Condition(NamedTuple):
    name: str
    sentence: str  # `{subject}` stands for the system or the flow that is awaited
    awaits: Awaited
    limit: float | None  # s after which the flow is degraded.  None if the status reports the cause at once
    phase: Phase | None = None  # in which a flow is at best while it waits

    def about(self, subject: str) -> Reason:
        return Reason(self, subject)


class Reason(NamedTuple):
    """A condition that holds now."""

    condition: Condition
    subject: str

    @property
    def sentence(self) -> str:
        return self.condition.sentence.format(subject=self.subject)


Check = Callable[[], Reason | None]


class MustWait(Unavailable):
    """Ends a write for a reason that has shown only once it was under way.  The task then waits, and has not failed."""

    def __init__(self, reason: Reason) -> None:
        super().__init__(reason.sentence)
        self.reason = reason


def reason_behind(error: BaseException | None) -> Reason | None:
    """Return the reason of a `MustWait`, also if other errors were raised from it."""
    while isinstance(error, Unavailable) and not isinstance(error, MustWait):
        error = error.__cause__
    return error.reason if isinstance(error, MustWait) else None


def first_reason(checks: Iterable[Check]) -> Reason | None:
    """Return the reason of the first check that has one."""
    for check in checks:
        if (reason := check()) is not None:
            return reason
    return None


CONDITIONS: dict[str, Condition] = {}


def _define(name: str, sentence: str, awaits: Awaited, limit: float | None, phase: Phase | None = None) -> Condition:
    CONDITIONS[name] = Condition(name, sentence, awaits, limit, phase)
    return CONDITIONS[name]


# -- for all tasks of a system

IDENTITY = _define(
    "identity",
    "Another system than the known one answers at the address of {subject}.",
    Awaited.PERSON,
    None,
    Phase.NEEDS_PERSON,
)
ID_RANGES = _define(
    "id_ranges",
    "The sequences of {subject} have not got their ranges of ids yet.",
    Awaited.SYSTEM,
    15 * MINUTE,
    Phase.PREPARING,
)
DESCRIPTION = _define(
    "description",
    "The node of {subject} has not sent its present tables yet.",
    Awaited.SYSTEM,
    15 * MINUTE,
    Phase.PREPARING,
)
TABLES = _define(
    "tables", "The hub is checking or creating the tables of {subject}.", Awaited.SYSTEM, HOUR, Phase.PREPARING
)
PARTITIONS = _define(
    "partitions", "Not every partition takes the stream of {subject} yet.", Awaited.HUB, None, Phase.PREPARING
)

RELOAD = _define(
    "reload", "The hub takes a changed file as soon as {subject} has stopped.", Awaited.HUB, MINUTE, Phase.DRAINING
)
HANDOVER = _define(
    "handover", "The node gives its role up as soon as {subject} has stopped.", Awaited.HUB, MINUTE, Phase.DRAINING
)
REMOVAL = _define(
    "removal", "The hub is removed as soon as {subject} has stopped.", Awaited.HUB, MINUTE, Phase.DRAINING
)

# -- before a flow writes

SURVEY = _define(
    "survey", "The hub is noting which rows {subject} has already.", Awaited.SYSTEM, 15 * MINUTE, Phase.PREPARING
)
FORMAT = _define(
    "format", "The change log has no values until every node's hub is upgraded.", Awaited.PERSON, None, Phase.PREPARING
)
CANCELLATIONS = _define(
    "cancellations", "A saga's calls wait until {subject} is read, which may cancel them.", Awaited.SYSTEM, 15 * MINUTE
)
WITNESS = _define(
    "witness",
    "The hub has not reached {subject} since its start. Its records may be outdated, so writes wait a minute.",
    Awaited.SYSTEM,
    None,
)
RESTORE = _define(
    "restore",
    "The hub's state is from an earlier copy. Writes wait until {subject} has been read again.",
    Awaited.HUB,
    None,
    Phase.RECOVERING,
)
SUBSET = _define("subset", "Its `subset` does not fit the tables. {subject}", Awaited.PERSON, None, Phase.NEEDS_PERSON)
SELECTION = _define("selection", "The hub is computing the subset of {subject}.", Awaited.HUB, HOUR, Phase.PREPARING)

# -- before a flow writes to a system that the hub also reads

READERS = _define(
    "readers", "The hub is adapting its records to the flows that read {subject}.", Awaited.HUB, HOUR, Phase.PREPARING
)
PREVIEW = _define(
    "preview", "The new `resource` or `key` of {subject} has not been accepted yet.", Awaited.HUB, HOUR, Phase.PREPARING
)
STREAM = _define("stream", "The stream of {subject} has not started yet.", Awaited.SYSTEM, 15 * MINUTE, Phase.PREPARING)
BACKFILL = _define("backfill", "The backfill of {subject} is not complete.", Awaited.COPY, HOUR)
FAILING_LOG = _define(
    "failing_log",
    "The stream of {subject} fails, and its log may have a gap. Writes wait up to a minute.",
    Awaited.SYSTEM,
    None,
)
LOG = _define(
    "log",
    "The log of {subject} has not been read up to the hub's start, or to a write that got no answer or found no row.",
    Awaited.SYSTEM,
    HOUR,
    Phase.CATCHING_UP,
)
FENCE = _define(
    "fence",
    "The hub has yet to learn whether {subject} has applied its last delivery.",
    Awaited.SYSTEM,
    15 * MINUTE,
    Phase.CATCHING_UP,
)
RESTART = _define(
    "restart",
    "{subject} has restarted or failed over. Writes go on once its log has been read.",
    Awaited.SYSTEM,
    HOUR,
    Phase.CATCHING_UP,
)
GAP = _define("gap", "A gap in the log of {subject} has not been verified yet.", Awaited.HUB, None, Phase.RECOVERING)
SCHEDULED_POLL = _define("scheduled_poll", "The run reads {subject} before it writes.", Awaited.SYSTEM, HOUR)

# -- after a migration

MIGRATION = _define("migration", "The hub is adapting its flows to a migration in {subject}.", Awaited.HUB, 15 * MINUTE)
COPY_SCHEMA = _define(
    "copy_schema",
    "Its table has yet to follow a migration in {subject}.",
    Awaited.SYSTEM,
    15 * MINUTE,
)
CASCADE = _define(
    "cascade",
    "Its deletions would cascade to {subject} by a foreign key that another database has dropped. Drop it here too.",
    Awaited.SYSTEM,
    15 * MINUTE,
)
CONVERSION = _define(
    "conversion",
    "A copy of the table {subject} has yet to follow the new type of a column.",
    Awaited.SYSTEM,
    15 * MINUTE,
)
RENAME = _define(
    "rename",
    "A person has to say whether the table {subject}, or a column of it, was renamed.",
    Awaited.PERSON,
    None,
    Phase.NEEDS_PERSON,
)
NEW_COPY = _define("new copy", "The table {subject} is about to be copied again.", Awaited.SYSTEM, 15 * MINUTE)
KEY = _define(
    "key", "The flow's key no longer tells the rows of {subject} apart.", Awaited.PERSON, None, Phase.NEEDS_PERSON
)
LOST_COLUMN = _define(
    "lost column",
    "The copy of {subject} has no key, and has lost a column that its source keeps.",
    Awaited.PERSON,
    None,
    Phase.NEEDS_PERSON,
)

# -- among the flows into one database

RELATIVE = _define(
    "relative", "Foreign keys connect its table with that of {subject}, which waits.", Awaited.FLOW, None
)
PARENT = _define("parent", "Its first copy follows that of {subject}, whose table it refers to.", Awaited.FLOW, HOUR)
CYCLE = _define(
    "cycle",
    "Its table is in a cycle of foreign keys, whose first copies begin once the sources of {subject} are read.",
    Awaited.COPY,
    HOUR,
)
DOCUMENT = _define(
    "document",
    "Its first copy goes with that of {subject}, so that orders arrive with their lines.",
    Awaited.FLOW,
    HOUR,
)

# -- before a derived entity is computed.  It also waits for `backfill`, `gap` and `transaction`

COLUMNS = _define("columns", "The hub has not read the columns of {subject} yet.", Awaited.SYSTEM, 15 * MINUTE)
COMPUTATION = _define("computation", "The derived entity {subject} has not been computed yet.", Awaited.HUB, None)
MERGING = _define("merging", "The earlier edits of {subject} have not been merged yet.", Awaited.HUB, 15 * MINUTE)
LATEST_CHANGES = _define("latest_changes", "The latest changes of {subject} have not arrived.", Awaited.SYSTEM, None)
PARTITION_RECORDS = _define("partition_records", "A partition that {subject} reads does not answer.", Awaited.HUB, None)

# -- within a batch

ORDERS = _define("orders", "Stock is corrected only after the orders of {subject} are read.", Awaited.SYSTEM, HOUR)
LAST_EDITS = _define("last_edits", "Rows leave {subject} once their last edits there are merged.", Awaited.HUB, HOUR)
STANDBY = _define(
    "standby", "New rows and keys are written to {subject} once a standby knows of them.", Awaited.HUB, 15 * MINUTE
)
TRANSACTION = _define(
    "transaction",
    "A record of {subject} has changed in a transaction of which the hub has read only a part.",
    Awaited.SYSTEM,
    HOUR,
)
