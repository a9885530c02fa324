"""Reads a record's ledgers as they are in the store now, which can be ahead of its merged state.

A first count that waits for the commit is included.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence

from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work

LONG_AGO = 1.0  # the time of a document without one that was there before the hub: any count includes it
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
    """A movement after the first of these times, and up to the second, may be in a count that retention has made."""
    return max(LONG_AGO, *(record.merged.time_of(name) for name in names)), counted_at(work, record, names)


def level_at_count(work: Work, record: Record, names: Sequence[str]) -> int:
    """The sum of these ledgers at the latest count in any of them.  It reads all their entries."""
    since = counted_at(work, record, names)
    return sum(level_at(work, record, name, since) for name in names)


def level_at(work: Work, record: Record, name: str, moment: float) -> int:
    """Without the movements after a time that follows the latest count.  It reads all the ledger's entries."""
    return level_of(work, record, name) - sum(movements_after(work, record, name, moment))


def movements_after(work: Work, record: Record, name: str, moment: float, until: float = math.inf) -> list[int]:
    """Return their amounts, oldest first."""
    entries = work.state.bucket.map(record.name).ledger(name).entries
    dated = sorted((entry["at"].timestamp(), entry["amount"]) for entry in entries if "id" in entry)
    return [amount for at, amount in dated if amount and moment < at <= until]


def is_counted(record: Record, name: str) -> bool:
    """As of the last merge."""
    winner = record.merged.winners.get(name)
    return winner is not None and winner.system != NOBODY
