"""Deletes or renames records whose ledgers have too many movements for one batch.

Before the batch, a count replaces the older movements of each ledger that it deletes.  A renamed record gets the real
count instead, and one movement that carries their sum until they have followed.  So no step changes a level.

The movements must not go ahead of the record.  After a crash, they would pass for late posts to the new key, and be
forwarded to the record that had it last.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from crdtsync.hub.kit.terms import require_current_term
from crdtsync.hub.stages.commit.rows import Part
from crdtsync.hub.stages.merge.ledgers import add_entries
from crdtsync.hub.store import state

if TYPE_CHECKING:
    from crdtsync import Ledger

STEP = 1000  # movements in one batch

Entry = dict[str, Any]


class _OlderMovements:
    """The movements of a ledger up to a time."""

    def __init__(self, ledger: Ledger, entries: list[Entry], until: datetime) -> None:
        self._ledger, self._until = ledger, until
        self._counts = [entry for entry in entries[:1] if "level" in entry]
        self._movements = self._older(entries)
        self._carry_id = "carry-" + state.digest(ledger.key, until.isoformat())

    def _older(self, entries: list[Entry]) -> list[Entry]:
        return sorted((each for each in entries if "id" in each and each["at"] <= self._until), key=itemgetter("at"))

    def _sum_of(self, movements: list[Entry]) -> int:
        return sum(each["amount"] for each in movements if all(each["at"] > count["at"] for count in self._counts))

    def remove(self) -> None:
        self._ledger.count(sum(each["level"] for each in self._counts) + self._sum_of(self._movements), at=self._until)
        self._movements = self._older(self._ledger.entries)  # with any that have come since, or that it has backdated
        self._ledger.fold(self._until, keep=0)

    def with_carry(self, entries: list[Entry]) -> list[Entry]:
        """Return the entries for the new key, given those that the ledger has now."""
        carry = {"id": self._carry_id, "amount": self._sum_of(self._movements), "at": self._until}
        count, *rest = entries
        return [*([count] if count["at"] > self._until else self._counts), carry, *rest]

    def replace_carry(self, store: state.State, target: Ledger) -> None:
        """The latest come first, since a retry or a correction is most likely for them."""
        left = self._sum_of(self._movements)
        for end in range(len(self._movements), 0, -STEP):
            step = self._movements[max(end - STEP, 0) : end]
            left -= self._sum_of(step)
            with store.bucket.batch():
                add_entries(target, step)
                target.post(self._carry_id, left, at=step[0]["at"])


def _shorten(store: state.State, names: list[str]) -> dict[tuple[str, str], _OlderMovements]:
    """Leave about STEP movements in all ledgers of these records together.  Returns the others, by record and field."""
    ledgers = {
        (name, field): store.bucket.map(name).ledger(field) for name in names for field in store.bucket.map(name)
    }
    ledgers = {place: ledger for place, ledger in ledgers.items() if ledger.exists}
    now, removed = datetime.fromtimestamp(store.clock.time(), UTC), {}
    for place, ledger in ledgers.items():
        entries = ledger.entries
        if older := sorted((each["at"] for each in entries if "id" in each), reverse=True)[STEP // len(ledgers) :]:
            removed[place] = _OlderMovements(ledger, entries, min(older[0], now))
            removed[place].remove()
    return removed


@contextmanager
def shortened(store: state.State, parts: list[Part], renames: Mapping[str, str]) -> Iterator[None]:
    """Shorten the ledgers in `parts`, so that the block can write them in one batch.

    `renames` has the old names of records, by their new ones.
    """
    require_current_term()
    removed = _shorten(store, [f"{part.entity}:{part.keys[0]}" for part in parts if part.delete])
    moves = []
    for part in (each for each in parts if each.ledgers):
        if old := renames.get(name := f"{part.entity}:{part.keys[0]}"):
            # They are read again, since a program may have posted meanwhile.
            part.ledgers = {field: store.bucket.map(old).ledger(field).entries for field in part.ledgers}
            for field, entries in part.ledgers.items():
                if older := removed.get((old, field)):
                    part.ledgers[field] = older.with_carry(entries)
                    moves.append((older, store.bucket.map(name).ledger(field)))
    yield
    for older, target in moves:
        older.replace_carry(store, target)
