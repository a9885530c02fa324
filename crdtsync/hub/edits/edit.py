"""Edits: the changes that a system made to a field by itself.  The hub keeps each system's last one."""

from __future__ import annotations

from collections.abc import Mapping
from decimal import Decimal
from typing import Any

EXISTS = ""  # the pseudo-field whose edits create and delete a record

# An edit is the list [time, value, old, after].  `after` is the time of the latest edit, by any system, that its
# author is known to have seen; an edit by another system that is later than that is concurrent.
Edit = list[Any]
TIME, VALUE, OLD, AFTER = range(4)

INITIAL = 0.0  # the time of a value that a backfill found: any real edit is later
BLANK = -1.0  # the time of a null that was there from the start: it counts only if no system has a value
NEVER = -2.0
TICK = 1e-6  # s; dates an edit just after another

ACCUMULATING = ("sum", "union")  # policies for which every change counts, not only the last

# In place of a policy.
IGNORED = "ignored"  # the system's changes of this field are not edits
NO_DELETES = "no deletes"  # for EXISTS: its deletions are not


def counts(policy: str | None, value: Any) -> bool:
    """Whether a system's change of a field to this value is an edit."""
    return policy != IGNORED and (policy != NO_DELETES or value)


def next_edit(policy: str | None, previous: Edit | None, old: Any, new: Any, time: float, seen: float) -> Edit:
    """A system's edit after it changed a field from `old` to `new`.

    `seen` is the time of the last value that the hub gave it.  A real edit is dated after that and after the system's
    previous edit, whatever its clock says.  For sums and unions the value accumulates all of the system's changes.
    """
    after = max(seen, previous[TIME]) if previous else seen
    if INITIAL < time <= after:
        time = after + TICK
    if policy == "fww" and previous and previous[VALUE] is not None:
        return previous
    if policy == "sum":
        return [time, total([previous[VALUE] if previous else 0, new or 0, -(old or 0)]), old, after]
    if policy == "union":
        before, now = set(old or ()), set(new or ())
        changes = {element: [time, element in now] for element in before ^ now}
        return [time, {**previous[VALUE], **changes} if previous else changes, old, after]
    return [time, new, old, after]


def after_deletion(edits: dict[str, Edit], deleted_at: float | None, policies: Mapping[str, str]) -> dict[str, Edit]:
    """What remains of a system's edits when its record is deleted.

    `deleted_at` is set if the hub carried out a deletion of that time.  A record that the system created later than
    that was deleted by mistake, and is restored from its edits.
    """
    if policies.get(EXISTS) == NO_DELETES:  # the record lives on elsewhere, and must not go back to older values
        return {name: edit for name, edit in edits.items() if policies.get(name) not in ACCUMULATING}
    existence = edits.get(EXISTS)
    if existence is None:
        return {}
    mistaken = deleted_at is not None and existence[VALUE] and existence[TIME] > deleted_at
    return edits if mistaken else {EXISTS: existence}


def total(numbers: list[Any]) -> Any:
    """The sum; floats are added as the decimals that they print as, so that a sum that is written back stays put."""
    if all(type(number) is int for number in numbers):
        return sum(numbers)
    exact = sum(Decimal(str(number)) for number in numbers)
    return exact if any(isinstance(number, Decimal) for number in numbers) else float(exact)


def ordered(elements: Any) -> list[Any]:
    """The canonical form of a union's value."""
    return sorted(set(elements), key=lambda element: (type(element).__name__, element))
