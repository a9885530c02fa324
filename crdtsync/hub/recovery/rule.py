"""Decides what counts as proof after a gap.  The hub acts alone only on proof, and otherwise asks a person.

A *gap* is a time for which a log does not say what has changed.  It is stored, and the table gets no write until it has
been compared.  Missing rows go only as far as the gate's policy or a person allows; see `questions.py`.

A *link* is the hub's note of what one system has of a record.  A table has a *trusted base* if its links show all that
the hub has given it.  Each difference from the link is then that side's own edit, at an unknown time.  A counter's is
added.  Any other is taken if the record still has the value that it has replaced, even if another side has changed that
and changed it back.  If another side has set a different value, which may be the later one, `undated.py` asks.

The base is lost

- if the table has gone back in time, or its database lacks the number of a delivery that it has answered;
- if a load looks like an older dump, or has put rows under local ids and does not show that it has kept those.  That
  much is a judgement, which `rollbacks.py` and `proofs.py` make from the change log and the rows;
- if the table is two-way, and the gap may hide writes of the hub: those of a lost state, or a delivery without answer;
- if a person has accepted another `key` for a two-way table;
- if a two-way table without a key lacks a row after its system has lost its log.  An update looks like a missing row
  and a new one there, so merging two sides' changes could leave a row in two forms.

This module decides the rows of a table that has lost its base.  The deletions, new rows and amounts that a log has
shown since a database's restore need no decision; see `restored_tables.py`.  `decide` uses no clock, likeness or
history, and accepts a row if all of these hold:

- All sides have the same row, or all lack it.
- Their counters equal the record's, and have not moved.  Two sales from 100 leave 99 on both sides, and in the record
  if the hub has read one of them, and yet the total is 98.
- The record has no value that has reached no side.  It may be later than theirs.
- They change the record only if none has gone back in time, and a side that is alone does not delete it.

Any other row is held until a person chooses a side, and `answer` says what each choice gives.  Only the choice `merge`
rests on guesses, which its preview shows.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from typing import Any, NamedTuple

from crdtsync.hub.kit.equality import equal
from crdtsync.hub.store.links.edit import EXISTS, Snapshot, fields_of, moved

HUB, MERGE = "hub", "merge"  # the answers beside the names of the systems
ABSENT: Snapshot = {EXISTS: False}


class Side(NamedTuple):
    """Says what one database has of a record.  Equal values have the same form in all sides and in the record."""

    system: str
    row: Snapshot  # with EXISTS, and only the fields that it has changed or is given
    base: Snapshot  # what the hub last knew it to have, in the fields that have changed since.  It may have had others
    has_gone_back: bool = False
    is_outside: bool = False  # the row may be outside its subset, and so be absent without anybody having deleted it
    knows_base: bool = False  # it has had no others.  That is not so once the hub has lost its state
    is_followed: bool = False  # the record has all its edits with their times, as with a shop
    undone: Container[str] = ()  # the differences from the base that look like a restore's.  Only `merge` uses them

    def had(self, name: str) -> Any:
        return self.base.get(name, self.row.get(name))

    @property
    def has_say(self) -> bool:
        """A system has none about a row that it has never had, and that may be outside its subset."""
        return bool(self.row[EXISTS] or self.had(EXISTS) or not self.is_outside)


class Change(NamedTuple):
    """A log has shown it since the row was held.  It is an insert with all its values, an update or a deletion."""

    values: Snapshot
    amounts: Snapshot  # that were added to counters


def decide(record: Snapshot, sides: Sequence[Side], counters: Container[str]) -> Snapshot | None:
    """Return the row that the record is proven to have, or None if a person has to decide."""
    row = dict(record)
    for name in {name for side in sides for name in side.row}:
        voices = [side for side in sides if name in side.row]
        value = row[name] = voices[0].row[name]
        if not all(equal(side.row[name], value) for side in voices):
            return None
        if name in counters and record[EXISTS]:
            bases = (side.had(name) for side in voices if side.had(EXISTS))
            if not all(equal(value, each) for each in (record.get(name), *bases)):
                return None
        if equal(value, record.get(name)):
            continue
        if record[EXISTS] and not any(equal(side.had(name), record.get(name)) for side in voices):
            return None
        if any(side.has_gone_back for side in voices) or (len(voices) == 1 and not row[EXISTS]):
            return None
    return row if row[EXISTS] else ABSENT


def proven_values(record: Snapshot, sides: Sequence[Side], counters: Container[str]) -> Snapshot:
    """Return the values that `decide` accepts field by field.  All of these sides have to have the row."""
    proven = {}
    for name in {name for side in sides for name in side.row}:
        voices = [side._replace(row={EXISTS: True, name: side.row[name]}) for side in sides if name in side.row]
        if row := decide(record, voices, counters):
            proven[name] = row[name]
    return fields_of(proven)


def answer(
    choice: str, record: Snapshot, sides: Sequence[Side], counters: Container[str], later: Iterable[Change]
) -> Snapshot:
    """Return the row that a person's choice gives, with the `later` changes in their order.

    If the hub knows the bases, the record gets the chosen system's differences, and keeps the edits that this has yet
    to get.  Otherwise it gets that system's whole row.  A system without a say leaves the row to the merge.
    """
    chosen = [side for side in sides if side.system == choice]
    if choice == HUB:
        row = dict(record)
    elif chosen and all(side.knows_base for side in sides):
        row = _merged(record, [chosen[0]._replace(undone=(), is_outside=False)], counters)
    elif chosen and chosen[0].has_say:
        row = _merged(record, sides, counters) | record | chosen[0].row
    else:
        row = _merged(record, sides, counters)
    return changed(row, later)


def changed(row: Snapshot, changes: Iterable[Change]) -> Snapshot:
    for values, amounts in changes:
        row = row | values | {name: moved(row.get(name), 0, amount) for name, amount in amounts.items()}
    return row if row[EXISTS] else ABSENT


def _merged(record: Snapshot, sides: Sequence[Side], counters: Container[str]) -> Snapshot:
    """Take each difference from a base for that side's own edit, unless a restore seems to have made it.

    A deletion wins, then an edit whose time is known, and otherwise the first side.
    """
    sides = [side for side in sides if EXISTS not in side.undone]
    row, present = dict(record), [side for side in sides if side.row[EXISTS]]
    for side in reversed(present):
        for name, value in side.row.items():
            is_rivalled = any(each.is_followed and name in each.row for each in present if each is not side)
            if name in side.undone or (is_rivalled and name not in counters and _has_changed(record, side, name)):
                continue
            if name in counters and record[EXISTS] and name in record:
                row[name] = moved(row[name], side.had(name), value) if side.had(EXISTS) else row[name]
            elif name not in record or (name in side.base and not equal(value, record[name])):
                row[name] = value
    is_deleted = any(side.had(EXISTS) and not (side.row[EXISTS] or side.is_outside) for side in sides)
    return row | ABSENT if is_deleted else row


def _has_changed(record: Snapshot, side: Side, name: str) -> bool:
    """Return whether the record has got another value than the side is known to have had."""
    return name in record and not equal(record[name], side.had(name))
