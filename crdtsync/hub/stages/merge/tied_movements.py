"""Asks a person about movements from the very second of a count, where one of the two is dated in whole seconds.

A shop dates a sale at the start of its second, and MariaDB dates a count that is read late at the end of its second.
Either way the count supersedes the sale, although it may have come first.  It is resolved like a doubted count.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from crdtsync.hub.records.ledger_reads import LONG_AGO
from crdtsync.hub.records.merged import doubt_name
from crdtsync.hub.records.record import Record
from crdtsync.hub.spec import Field
from crdtsync.hub.stages.merge import level_conflicts
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.policies import RESOLUTION
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import TICK

if TYPE_CHECKING:
    from crdtsync import Ledger

END_OF_SECOND = 0.999
TOLERANCE = 0.00001  # s
LATE_POST_SECONDS = 30 * 86_400


def review(conflicts: Conflicts, record: Record, name: str, field: Field, ledger: Ledger, *, is_counted: bool) -> None:
    """Call it once the level is published.  `is_counted`: this merge has found a new count."""
    slot, counter = doubt_name(name, ""), record.merged.winners[name]
    dated = [one.at for one in record.cause.movements if one.at % 1 == 0 and one.source.system != counter.system]
    if not (is_counted or dated or _is_coarse(counter.time)) or (found := ledger.counted_at) is None:
        return
    at, mark = found.timestamp(), record.merged.conflicts.get(slot)
    if mark is not None and mark.since != at:
        conflicts.close(record, slot, "lapsed", record.merged.values[name], reason="The stock was counted since.")
    # A movement that the hub had before the time of the count is part of it.
    may_be_later = math.floor(at) in dated or (is_counted and record.merged.version / 1e6 > at)
    may_be_later |= _is_coarse(at) and (is_counted or _may_bring_second(record, at))
    is_answer = counter.system == RESOLUTION and mark is not None and 0 < at - (mark.since or 0) < 2 * TOLERANCE
    if not may_be_later or at <= LONG_AGO or is_answer:
        return
    count, *movements = ledger.entries
    times = ((each["at"].timestamp(), each["amount"]) for each in movements)
    tied = [part for time, part in times if at // 1 <= time <= at and (time % 1 == 0 or _is_coarse(at))]
    amount = sum(tied) or sum(part for part in tied if part > 0)  # the count may lie between a sale and its return
    id = state.digest(record.name, name, at, amount)[:12]
    if mark is not None and mark.id == id:
        return
    conflicts.close(record, slot, "lapsed", record.merged.values[name], reason="The movements have changed.")
    if amount:
        cause = (
            f"The count of {count['level']:,} and movements of {amount:+,} are from one second, so the hub cannot tell "
            "whether they came later (side later), or whether the count includes them (side hub)."
        )
        row = level_conflicts.new_row(record, "later", name, field, count["level"], count["level"] + amount, cause, id)
        row["sides"][0]["time"], row["link"] = at + TICK, ""  # any later, and it would supersede more movements
        conflicts.add(record, slot, row, at)


def _may_bring_second(record: Record, counted_at: float) -> bool:
    """Whether this merge may have a movement from the second of a count.  Finding out means reading the whole ledger.

    The times of a program's movements are not known, so they are suspected for a limited period.
    """
    if any(one.at // 1 == counted_at // 1 for one in record.cause.movements):
        return True
    is_from_program = record.cause.stored_at > 0 or not record.cause.system
    return is_from_program and record.clock.time() < counted_at + LATE_POST_SECONDS


def may_be_tied(at: float, counted_at: float) -> bool:
    """Whether a movement in the second of a count needs a `review`."""
    return at % 1 == 0 or _is_coarse(counted_at)


def _is_coarse(counted_at: float) -> bool:
    return abs(counted_at % 1 - END_OF_SECOND) < TOLERANCE
