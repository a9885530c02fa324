"""Edits: the changes that a system made to a field by itself.  The hub keeps each system's last one."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping
from decimal import MAX_PREC, Context, Decimal
from functools import reduce
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from msgspec import UNSET, Struct, UnsetType

from crdtsync.hub.store.pii import is_sealed

if TYPE_CHECKING:
    Time = float  # seconds since 1970, or one of the three constants below
else:
    Time = Any  # a stored time keeps the type of number that its connector gave it, because digests depend on that
Version = Any  # a number that orders a system's states of a record.  It may be a Decimal, or exceed 64 bits
Snapshot = dict[str, Any]  # a record's fields in one system, with EXISTS

EXISTS: Final = ""  # the pseudo-field whose edits create and delete a record.  No real field has an empty name
UNKNOWN: Final[Any] = object()  # in place of the value of a field that a system has not reported
TICK: Final = 1e-6  # s; dates an edit just after another
EXACT: Final = Context(prec=MAX_PREC)  # the default context would round a sum to 28 digits
NUMERAL: Final = re.compile(r"-?[0-9]{1,65}(\.[0-9]{1,65})?")

# What has no time is ordered before all that has one.  `marks.py` says where else an edit can come from.
NEVER: Final = -2.0  # it has not happened
BLANK: Final = -1.0  # a null that was there from the start: it counts only if no system has a value
INITIAL: Final = 0.0  # a value that was there from the start
REMOVED: Final = BLANK  # the time of the hub's deletion of a row whose record is only withheld from the system

ACCUMULATING: Final = ("sum", "union")  # policies for which every change counts, not only the last
REPLACING: Final = ("lww", "manual", "rank")  # the policies under which an edit can win whatever its value is

# In place of a policy.
IGNORED: Final = "ignored"  # the system's changes of this field are not edits
NULLS_ONLY: Final = "nulls only"  # for a level, with a history: only a change to or from null is an edit
NO_DELETES: Final = "no deletes"  # for EXISTS: the system's deletions are not edits
NO_BLANKS: Final = "no blanks"  # for a personal field: a null or its placeholder is no edit


class Rules(NamedTuple):
    """Says how a flow's links are kept."""

    policies: Mapping[str, str]  # by field; see `next_edit` and `counts`
    history: bool  # the system's log is not exact, so its links keep recent snapshots
    at_branch: bool = False  # its edits of numbers have an `OtherForm`


class OtherForm(Struct, array_like=True, gc=False):
    """Holds what an edit of a plain number would be for a counter, or the reverse.

    A branch keeps it, since its edits may be merged many at a time, or after their field's policy has changed.
    """

    is_share: bool  # it is the total of the system's changes.  Otherwise it is the number that the edit has led to
    value: Any


AS_IT_IS = Rules({}, history=False)  # for storing a link that was stored before, so that it fits its row


class Edit(Struct, array_like=True, gc=False):
    """Describes a system's last change of one field.

    For a sum, `value` is the total of all the system's changes.  For a union, it maps each element that the system has
    added or removed to the pair [time, whether it is present].
    """

    time: Time
    value: Any
    old: Any
    # The time of the latest edit, by any system, that its author is known to have seen.  An edit by another system
    # that is later than this is concurrent.
    after: Time
    other: OtherForm | UnsetType = UNSET  # only if it differs from `value`

    @property
    def share(self) -> Any:
        """Return the total of the system's changes of a number, or None."""
        return number_in(self.other.value if self.other is not UNSET and self.other.is_share else self.value)

    def in_form(self, *, of_counter: bool) -> Edit:
        """Return the edit with the value that a counter needs, or any other field."""
        if of_counter:
            return Edit(self.time, self.share, self.old, self.after)
        if self.other is UNSET or self.other.is_share:
            return self
        return Edit(self.time, self.other.value, self.old, self.after)


class EchoedEdit(Struct, array_like=True, gc=False):
    """This edit was found in an echo.  It is a trigger's, or a write that only another node knows of."""

    link: str  # its prefix
    field: str
    time: Time
    replaced: Edit | None  # the system's edit before it


def time_of(edit: Edit | None) -> Time:
    return NEVER if edit is None else edit.time


def just_after(time: Time) -> Time:
    """Return the earliest time of an edit that follows this one, and all that was there from the start."""
    return max(time, INITIAL) + TICK


def is_dated(time: Time) -> bool:
    """Return whether a time is more than a place among the values from the start."""
    return time > just_after(INITIAL)


def is_reinsertion(existence: Edit | None) -> bool:
    """Return whether an edit of EXISTS has deleted a row and inserted it again.

    Its `after` is then the time at which the system first created the row, or NEVER if the hub did.
    """
    return existence is not None and existence.value is True and existence.old is True


def without_reinsertions(existence: Edit | None) -> Edit | None:
    """Return the system's own creation or deletion of a row, given its last edit of EXISTS."""
    if existence is None or not is_reinsertion(existence):
        return existence
    return Edit(existence.after, True, None, NEVER) if existence.after > NEVER else None


def first_time(value: Any, time: Time, *, baseline: bool) -> Time:
    """Return the time of a field's first value in a system.  It is a `baseline` if a backfill has found it."""
    if value is None:
        return BLANK
    if baseline:
        return INITIAL
    return time


def counts(policy: str | None, value: Any) -> bool:
    """Return whether a system's change of a field to this value is an edit."""
    if policy == NO_BLANKS:
        return is_sealed(value)
    return policy != IGNORED and (policy != NO_DELETES or value)


def next_edit(
    policy: str | None, previous: Edit | None, old: Any, new: Any, time: Time, seen: Time, *, at_branch: bool = False
) -> Edit:
    """Return a system's edit after it changed a field from `old` to `new`.

    `seen` is the time of the last value that the hub gave it.  A real edit is dated after that and after the system's
    previous edit, whatever its clock says.
    """
    after = seen if previous is None else max(seen, previous.time)
    if INITIAL < time <= after:
        time = after + TICK
    if policy == "fww" and previous is not None and previous.value is not None:
        return previous
    other = other_form(policy == "sum", previous and previous.share, old, new) if at_branch else UNSET
    if policy == "sum":
        return Edit(time, moved(previous and previous.share, old, new), old, after, other)
    if policy == "union":
        before, now = set(old or ()), set(new or ())
        changes = {element: [time, element in now] for element in before ^ now}
        return Edit(time, {**previous.value, **changes} if previous else changes, old, after)
    return Edit(time, new, old, after, other)


def other_form(is_counter: bool, share: Any, old: Any, new: Any) -> OtherForm | UnsetType:
    """Return `Edit.other` for a change from `old` to `new`, given the system's share before it."""
    number = number_in(new)
    if (number is None and new is not None) or (share := moved(number_in(share), number_in(old), number)) == number:
        return UNSET
    return OtherForm(False, new) if is_counter else OtherForm(True, share)


def number_in(value: Any) -> Any:
    """Return the finite number that a value is or spells, or None.  A system may have a decimal as text."""
    kind = type(value)
    if kind is int or (kind is float and math.isfinite(value)) or (kind is Decimal and value.is_finite()):
        return value
    return Decimal(value) if kind is str and NUMERAL.fullmatch(value) else None


def after_deletion(edits: dict[str, Edit], deleted_at: Time | None, policies: Mapping[str, str]) -> dict[str, Edit]:
    """Return what remains of a system's edits when its record is deleted.

    `deleted_at` is set if the hub carried out a deletion of that time.  A record that the system created later than
    that was deleted by mistake, and is restored from its edits.
    """
    # In these two cases the record lives on elsewhere, and must not go back to older values.
    if deleted_at == REMOVED:
        return edits
    if policies.get(EXISTS) == NO_DELETES:
        return {name: edit for name, edit in edits.items() if policies.get(name) not in ACCUMULATING}
    existence = edits.get(EXISTS)
    if existence is None:
        return {}
    mistaken = deleted_at is not None and existence.value and existence.time > deleted_at
    return edits if mistaken else {EXISTS: existence}


def total(numbers: list[Any]) -> Any:
    """Return the exact sum of the numbers that are not None, or None if there is none.

    Floats are added as the decimals that they print as, so that a sum that is written back stays put.
    """
    numbers = [number for number in numbers if number is not None]
    if all(type(number) is int for number in numbers):
        return sum(numbers) if numbers else None
    exact = reduce(EXACT.add, [Decimal(str(number)) for number in numbers])
    return exact if any(isinstance(number, Decimal) for number in numbers) else float(exact)


def moved(number: Any, old: Any, new: Any) -> Any:
    """Return `number + (new - old)`, by the rules of `total`."""
    if type(number) is int and type(old) is int and type(new) is int:
        return number + new - old
    if old is None:
        return total([number, new])
    return total([number, new, EXACT.minus(old) if isinstance(old, Decimal) else -old])


def ordered(elements: Iterable[Any]) -> list[Any]:
    """Return the canonical form of a union's value."""
    return sorted(set(elements), key=lambda element: (type(element).__name__, element))


def fields_of(snapshot: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy without EXISTS."""
    fields = dict(snapshot)
    fields.pop(EXISTS, None)
    return fields
