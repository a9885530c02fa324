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
    "The address of {subject} now leads to a different system than before.",
    Awaited.PERSON,
    None,
    Phase.NEEDS_PERSON,
)
ID_RANGES = _define(
    "id_ranges",
    "The hub has not yet assigned ranges of ids to the sequences of {subject}.",
    Awaited.SYSTEM,
    15 * MINUTE,
    Phase.PREPARING,
)
DESCRIPTION = _define(
    "description",
    "The node that runs {subject} has not yet said which tables that system has.",
    Awaited.SYSTEM,
    15 * MINUTE,
    Phase.PREPARING,
)
TABLES = _define(
    "tables", "The hub is checking or creating the tables of {subject}.", Awaited.SYSTEM, HOUR, Phase.PREPARING
)
PARTITIONS = _define(
    "partitions", "Some partitions are not yet ready for the changes of {subject}.", Awaited.HUB, None, Phase.PREPARING
)

RELOAD = _define(
    "reload",
    "The hub will load its changed file as soon as {subject} has stopped.",
    Awaited.HUB,
    MINUTE,
    Phase.DRAINING,
)
HANDOVER = _define(
    "handover",
    "This node will hand its work over to another one as soon as {subject} has stopped.",
    Awaited.HUB,
    MINUTE,
    Phase.DRAINING,
)
REMOVAL = _define(
    "removal", "The hub will be removed as soon as {subject} has stopped.", Awaited.HUB, MINUTE, Phase.DRAINING
)

# -- before a flow writes

SURVEY = _define(
    "survey",
    "The hub is listing the rows that {subject} already has, so that it does not overwrite them by mistake.",
    Awaited.SYSTEM,
    15 * MINUTE,
    Phase.PREPARING,
)
CANCELLATIONS = _define(
    "cancellations",
    "The saga makes no calls until the hub has read {subject}, because recent changes there may cancel those calls.",
    Awaited.SYSTEM,
    15 * MINUTE,
)
WITNESS = _define(
    "witness",
    "Since its start, the hub has not reached {subject}, so it cannot tell whether its own records are outdated. "
    "Writes wait for up to a minute.",
    Awaited.SYSTEM,
    None,
)
RESTORE = _define(
    "restore",
    "The hub's state has been restored from an earlier copy. Writes wait until the hub has read {subject} again.",
    Awaited.HUB,
    None,
    Phase.RECOVERING,
)
SUBSET = _define(
    "subset", "The system's `subset` does not fit the tables. {subject}", Awaited.PERSON, None, Phase.NEEDS_PERSON
)
SELECTION = _define(
    "selection",
    "The hub is working out which rows belong to the subset of {subject}.",
    Awaited.HUB,
    HOUR,
    Phase.PREPARING,
)

# -- before a flow writes to a system that the hub also reads

READERS = _define(
    "readers",
    "The flows that read {subject} have changed, and the hub is updating its records to match.",
    Awaited.HUB,
    HOUR,
    Phase.PREPARING,
)
PREVIEW = _define(
    "preview",
    "The flow {subject} has a new `resource` or `key`, and the hub has not accepted that change yet.",
    Awaited.HUB,
    HOUR,
    Phase.PREPARING,
)
STREAM = _define(
    "stream",
    "The hub has not started to read the change log of {subject} yet.",
    Awaited.SYSTEM,
    15 * MINUTE,
    Phase.PREPARING,
)
BACKFILL = _define("backfill", "The flow {subject} has not finished reading the existing records.", Awaited.COPY, HOUR)
FAILING_LOG = _define(
    "failing_log",
    "The hub cannot read the change log of {subject}, and may have missed changes. Writes wait for up to a minute.",
    Awaited.SYSTEM,
    None,
)
LOG = _define(
    "log",
    "The log of {subject} has not been read far enough yet. Before the hub writes, it has to see what changed while "
    "the hub was stopped, or whether an earlier write took effect.",
    Awaited.SYSTEM,
    HOUR,
    Phase.CATCHING_UP,
)
FENCE = _define(
    "fence",
    "The hub does not know yet whether {subject} has applied the hub's last write.",
    Awaited.SYSTEM,
    15 * MINUTE,
    Phase.CATCHING_UP,
)
RESTART = _define(
    "restart",
    "The database {subject} has restarted or failed over. Writes go on once the hub has read its log.",
    Awaited.SYSTEM,
    HOUR,
    Phase.CATCHING_UP,
)
GAP = _define(
    "gap",
    "A gap in the log of {subject} may hide changes, and the hub has not finished comparing the rows.",
    Awaited.HUB,
    None,
    Phase.RECOVERING,
)
CHILD_ROWS = _define(
    "child_rows",
    "A change of key could cascade to rows of {subject}, whose table has no key. First answer the open conflict "
    "about those rows, or resume that flow if it is paused.",
    Awaited.PERSON,
    None,
    Phase.NEEDS_PERSON,
)
SCHEDULED_POLL = _define(
    "scheduled_poll", "The scheduled run has to read {subject} before it writes there.", Awaited.SYSTEM, HOUR
)

# -- after a migration

MIGRATION = _define("migration", "The hub is adapting its flows to a migration in {subject}.", Awaited.HUB, 15 * MINUTE)
COPY_SCHEMA = _define(
    "copy_schema",
    "A migration has changed a table in {subject}, and the hub has not yet made the same change to the flow's table.",
    Awaited.SYSTEM,
    15 * MINUTE,
)
CASCADE = _define(
    "cascade",
    "The flow's deletions would also delete rows of {subject}, through a foreign key that another database has "
    "dropped. Drop that foreign key in this database too.",
    Awaited.SYSTEM,
    15 * MINUTE,
)
CONVERSION = _define(
    "conversion",
    "A column of the table {subject} has a new type, which one of its copies does not have yet.",
    Awaited.SYSTEM,
    15 * MINUTE,
)
RENAME = _define(
    "rename",
    "A person has to say whether the table {subject}, or one of its columns, was renamed.",
    Awaited.PERSON,
    None,
    Phase.NEEDS_PERSON,
)
EMPTIED_COLUMN = _define(
    "emptied column",
    "A person has to say whether a column that a migration has emptied in {subject} gets its values back.",
    Awaited.PERSON,
    None,
    Phase.NEEDS_PERSON,
)
NEW_COPY = _define("new copy", "The table {subject} is about to be copied again.", Awaited.SYSTEM, 15 * MINUTE)
KEY = _define(
    "key", "The flow's key is no longer unique among the rows of {subject}.", Awaited.PERSON, None, Phase.NEEDS_PERSON
)
SHARED_KEY = _define(
    "shared key", "Several rows of {subject} can have the flow's key.", Awaited.PERSON, None, Phase.NEEDS_PERSON
)
REFERENCE = _define(
    "reference",
    "The hub file does not list a foreign key of the table {subject}.",
    Awaited.PERSON,
    None,
    Phase.NEEDS_PERSON,
)
LOST_COLUMN = _define(
    "lost column",
    "The copy of {subject} has no key, and has lost a column that its source keeps.",
    Awaited.PERSON,
    None,
    Phase.NEEDS_PERSON,
)
EARLY_COUNTER = _define(
    "early counter",
    "A site has added a counter's column to {subject} again, and the office has yet to do so.",
    Awaited.PERSON,
    None,
    Phase.NEEDS_PERSON,
)

# -- among the flows into one database

RELATIVE = _define(
    "relative",
    "The flow {subject} is waiting, and foreign keys connect its table with this flow's table.",
    Awaited.FLOW,
    None,
)
PARENT = _define(
    "parent", "The flow's table refers to the table of {subject}, which has to be copied first.", Awaited.FLOW, HOUR
)
CYCLE = _define(
    "cycle",
    "The flow's table is in a cycle of foreign keys. The hub copies those tables together, once it has read the "
    "existing rows that the flow {subject} has to copy.",
    Awaited.COPY,
    HOUR,
)
DOCUMENT = _define(
    "document",
    "The flow's first copy waits for the first copy of {subject}, so that orders arrive together with their lines.",
    Awaited.FLOW,
    HOUR,
)

# -- before a derived entity is computed.  It also waits for `backfill`, `gap` and `transaction`

COLUMNS = _define("columns", "The hub has not read the columns of {subject} yet.", Awaited.SYSTEM, 15 * MINUTE)
COMPUTATION = _define("computation", "The derived entity {subject} has not been computed yet.", Awaited.HUB, None)
MERGING = _define(
    "merging", "The hub has not finished merging the earlier edits of {subject}.", Awaited.HUB, 15 * MINUTE
)
LATEST_CHANGES = _define(
    "latest_changes", "The hub has not received the latest changes of {subject} yet.", Awaited.SYSTEM, None
)
PARTITION_RECORDS = _define(
    "partition_records",
    "The derived entity {subject} needs the records of a partition that does not answer.",
    Awaited.HUB,
    None,
)

# -- within a batch

ORDERS = _define(
    "orders",
    "The hub has to read the latest orders of {subject} before it corrects the stock there.",
    Awaited.SYSTEM,
    HOUR,
)
LAST_EDITS = _define(
    "last_edits",
    "Some rows are leaving the subset of {subject}. The hub deletes them from that system once it has merged their "
    "last edits.",
    Awaited.HUB,
    HOUR,
)
STANDBY = _define(
    "standby",
    "The hub writes to {subject} only after a standby node has stored the change.",
    Awaited.HUB,
    15 * MINUTE,
)
TRANSACTION = _define(
    "transaction",
    "A record of {subject} has changed in a transaction that the hub has not finished reading.",
    Awaited.SYSTEM,
    HOUR,
)
