"""Reads a record's ledgers as they are in the store now, which can be ahead of its merged state.

A first count that waits for the commit is included.
"""

from __future__ import annotations

import math
from collections.abc import Collection

from crdtsync.hub.records.merged import ConflictMark
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work

LONG_AGO = 1.0  # the time of a document without one that was there before the hub: any count includes it
FOUND = "#found"  # follows a field in the name of a mark
DIFFERENCE = "difference-"  # begins the id of a movement that is a change of a database's stock column
NOBODY = ""  # in place of the system that has counted a location which starts from nothing


def level_of(work: Work, record: Record, name: str) -> int:
    if name in record.first_counts:
        return record.first_counts[name].level
    return work.state.bucket.map(record.name).ledger(name).value


def counted_at(work: Work, record: Record, names: Collection[str]) -> float:
    """The time of the latest count in any of these ledgers, or 0."""
    stored = work.state.bucket.map(record.name)
    times = [at.timestamp() for name in names if (at := stored.ledger(name).counted_at)]
    return max(times + [first.at for name, first in record.first_counts.items() if name in names], default=0)


def folded_times(work: Work, record: Record, names: Collection[str]) -> tuple[float, float]:
    """A movement after the first of these times, and up to the second, may be in a count that replaced movements."""
    return max(LONG_AGO, *(record.merged.time_of(name) for name in names)), counted_at(work, record, names)


def level_at(work: Work, record: Record, name: str, moment: float) -> int:
    """Without the movements after a time that follows the latest count.  It reads all the ledger's entries."""
    return level_of(work, record, name) - sum(movements_after(work, record, name, moment))


def movements_after(work: Work, record: Record, name: str, moment: float, until: float = math.inf) -> list[int]:
    """Return their amounts, oldest first."""
    entries = work.state.bucket.map(record.name).ledger(name).entries
    dated = sorted((entry["at"].timestamp(), entry["amount"]) for entry in entries if "id" in entry)
    return [amount for at, amount in dated if amount and moment < at <= until]


def has_difference_after(work: Work, record: Record, names: Collection[str], moment: float) -> bool:
    """Whether the hub has booked a change of a database's stock column since then.  It reads all entries."""
    entries = (each for name in names for each in work.state.bucket.map(record.name).ledger(name).entries)
    return any(each.get("id", "").startswith(DIFFERENCE) and each["at"].timestamp() > moment for each in entries)


def found_at(record: Record, names: Collection[str]) -> float:
    """When the hub has found the latest count of one of these ledgers, or 0 if it has seen each being entered.

    Such a count is a system's first level, which can be of any age.
    """
    marks = ((name, record.merged.conflicts.get(name + FOUND)) for name in names)
    times = ((name, mark.since or 0) for name, mark in marks if mark)
    return max((at for name, at in times if at >= record.merged.time_of(name)), default=0)


def note_found(record: Record, name: str) -> None:
    """Call it once the record has such a count as its winner."""
    at = max(record.clock.time(), record.merged.time_of(name))
    record.merged.conflicts[name + FOUND], record.merged_changed = ConflictMark("", "", at), True


def is_counted(record: Record, name: str) -> bool:
    """As of the last merge."""
    winner = record.merged.winners.get(name)
    return winner is not None and winner.system != NOBODY
