"""Decides about the triggers that only check rows, and tells the flows what follows for their writes.

A delivery has a row's final values, and may come after the changes that the row has caused.  So a check that the row
has passed at its own site can refuse it elsewhere.  It is skipped if all systems that supply the rows have it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from crdtsync.hub.kit.triggers import Check, Trigger
from crdtsync.hub.rules.triggers.sides import Side, fields_in
from crdtsync.hub.spec import Flow


def is_passed_elsewhere(trigger: Trigger, writers: Sequence[Flow], others: Sequence[Side]) -> bool:
    """Return whether every row that the `writers` bring to the trigger's table has passed the same check.

    A database that has yet to get its tables, or to be described, has sent no rows.  It changes no guard.
    """
    answers = [
        _has_check(other, reader, trigger) and not (writer.transform or writer.transform_out or reader.transform)
        for writer in writers
        for other in others
        for reader in other.readers_of(writer.entity)
        if other.is_described and not other.awaits_copy(reader.resource)
    ]
    is_supplied = any(other.readers_of(writer.entity) for writer in writers for other in others)
    return all(answers) if answers else is_supplied and trigger.is_guarded


def _has_check(other: Side, reader: Flow, trigger: Trigger) -> bool:
    return all(
        any(_is_same(trigger.check, each.check) for each in other.fired_by(reader.resource, event, through=_never))
        for event in trigger.events
    )


def _never(table: str) -> bool:
    return False


def _is_same(ours: Check | None, theirs: Check | None) -> bool:
    """The code of two dialects cannot be compared, so there the messages and the limits have to be equal."""
    if ours is None or theirs is None:
        return False
    if ours.dialect == theirs.dialect:
        return ours.digest == theirs.digest
    return ours.messages == theirs.messages and "" not in ours.messages and _limits(ours) == _limits(theirs)


def _limits(check: Check) -> set[str]:
    return {word for word in check.words if word.isdigit()} - {"0", "1"}  # which idioms such as SELECT 1 use


def checked_counters(flow: Flow, skipped: Iterable[Trigger]) -> dict[str, str]:
    """Return the flow's counters that one of the triggers seems to check, each with that trigger's label."""
    counters = {name.lower(): name for name, field in flow.fields.items() if field.merge == "sum"}
    table = flow.resource.rpartition(".")[2].lower()
    return {
        counters[name]: trigger.label
        for trigger in skipped
        if trigger.check and (trigger.table == flow.resource or table in trigger.check.words)
        for word in trigger.check.words
        for name in fields_in(flow, word)
        if name in counters
    }
