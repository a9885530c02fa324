"""Separates a program's valid calls from its invalid ones, if the node that took them could not check them.

Such a node notes each call; see `node/call_notes.py`.  If a record is invalid, the hub repeats the calls in their
order, and keeps those that a node with the rules would have accepted.  Changes without a note count as one last call.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from decimal import Decimal
from hashlib import sha256
from typing import Any, NamedTuple

from crdtsync.hub.kit.equality import equal
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.merge.races import DELETED
from crdtsync.hub.stages.merge.write_checks import comparable
from crdtsync.hub.store.links.edit import ordered
from crdtsync.hub.store.state import State

CALLS = "~hub/calls/"  # as in rows/hub_keys.py, which the hub may not import
REMOVALS = ("remove", "discard")
ABSENT: Any = object()

Values = dict[str, Any]  # by field


class Write(NamedTuple):
    path: list[str]  # the field, and the fields of nested maps
    verb: str  # set, remove, increment, add or discard; or repeat, which has set the value that the field had
    argument: Any


Call = list[Write]


def notes_of_calls(store: State, record: str) -> list[str]:
    """Return the keys of the notes about a record, such as `product:A-1`."""
    return list(store.bucket.keys(f"{CALLS}{sha256(store.names.stored_name(record).encode()).hexdigest()[:16]}/"))


def keys_with_calls(store: State, entity: str) -> Iterator[str]:
    for row in store.bucket.keys(CALLS):
        if (note := store.bucket.lwwregister(row).value) and note[0].startswith(f"{entity}:"):
            yield store.names.whole_name(note[0]).partition(":")[2]


def take_calls(work: Work, entity: str, key: str, stored: Values) -> tuple[Values, list[Call]]:
    """Return a record's map and the calls that have led to it, and delete their notes with the unit of work.

    `stored` is the map as it has just been read.
    """
    rows: list[str] = []
    while (found := notes_of_calls(work.state, f"{entity}:{key}")) != rows:  # a call may arrive between the two reads
        rows, stored = found, work.entity(entity).map_of(key)
    work.late |= dict.fromkeys(rows)
    notes = sorted(filter(None, (work.state.bucket.lwwregister(row).value for row in rows)), key=lambda note: note[1:3])
    return stored, [[Write(*each) for each in writes] for *_, writes in notes]


class Replay:
    """The outcome of the calls that have made a record invalid."""

    def __init__(self, merged: Values, ledgers: Iterable[str], check: Callable[[Values], object]) -> None:
        """`check` raises Invalid or ValueError if changes of the `merged` values are invalid."""
        self._merged, self._ledgers, self._check = merged, set(ledgers), check
        self._refused_writes: list[Write] = []
        self.kept: Values = {}
        self.is_deleted = False  # by the last valid call
        self.refused: Values = {}
        self.error: Exception | None = None  # about the last invalid call

    def run(self, calls: list[Call], changes: Values) -> None:
        """`changes` are what all calls together have changed, with or without a note."""
        for call in calls:
            # A repeated value matters only if a refused call has put it there.  Otherwise it may be outdated.
            writes = [each for each in call if each.verb != "repeat" or self._was_refused(each.path, each.argument)]
            if not self._try(self._values_after(writes), may_delete=all(each.verb in REMOVALS for each in writes)):
                self._refused_writes += writes
        present = changes if self.is_deleted else {name: self._merged.get(name) for name in self.kept} | changes
        rest = {name: value for name, value in present.items() if self._lacks_note(name, value)}
        if rest:
            self._try(rest, may_delete=False)

    def _try(self, values: Values, *, may_delete: bool) -> bool:
        kept = self.kept | values
        left = (value for name, value in (self._merged | kept).items() if name not in self._ledgers)
        is_deleted = may_delete and all(value is None for value in left)
        try:
            if not is_deleted:
                self._check(kept)
        except (Invalid, ValueError) as error:
            self.refused, self.error = self.refused | values, error
            return False
        self.kept, self.is_deleted = kept, is_deleted
        return True

    def _values_after(self, writes: Call) -> Values:
        """Return the fields that a call changes, with their values if it follows the valid calls so far."""
        before, values = self._merged | self.kept, Values()
        for (name, *path), verb, argument in sorted(writes, key=lambda each: each.verb not in REMOVALS):
            if name == DELETED:
                values |= dict.fromkeys(before.keys() - self._ledgers)
            else:
                value = _applied(values.get(name, before.get(name)), path, verb, argument)
                values[name] = None if value is ABSENT else value
        return comparable(values, self._merged)

    def _was_refused(self, path: list[str], value: Any) -> bool:
        return any(each.path == path and equal(each.argument, value) for each in self._refused_writes)

    def _lacks_note(self, name: str, value: Any) -> bool:
        """Whether a field's value is neither that of the valid calls, nor can have a part of an invalid one."""
        if name in self.kept and equal(self.kept[name], value):
            return False
        for (field, *path), verb, argument in self._refused_writes:
            is_whole = not path and verb in ("set", "repeat", "remove")
            if field == name and (not is_whole or equal(comparable({name: argument}, self._merged)[name], value)):
                return False
            if field == DELETED and value is None:
                return False
        return True


def _applied(value: Any, path: list[str], verb: str, argument: Any) -> Any:
    """Return the value after a write, or ABSENT.  As in the store, a nested map or a set is never empty."""
    if path:
        fields, name = dict(value) if isinstance(value, dict) else {}, path[0]
        if (inner := _applied(fields.pop(name, None), path[1:], verb, argument)) is not ABSENT:
            fields[name] = inner
        return fields or ABSENT
    if verb == "increment":
        return (value if isinstance(value, int | Decimal) else 0) + argument
    if verb in ("add", "discard"):
        elements = [each for each in (value if isinstance(value, list) else ()) if not equal(each, argument)]
        elements += [argument] if verb == "add" else []
        with suppress(TypeError):
            elements = ordered(elements)
        return elements or ABSENT
    return ABSENT if verb == "remove" else argument
