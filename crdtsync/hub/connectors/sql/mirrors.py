"""Finds what would go wrong in any kind of database if the hub wrote it without foreign keys."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from crdtsync.hub.kit.catalogue import OWN_PREFIXES
from crdtsync.hub.kit.triggers import Trigger


class Link(NamedTuple):
    """The tables of a foreign key, named as in `Trigger.table`."""

    child: str
    parent: str


def running_triggers(triggers: Iterable[Trigger], written: Collection[str]) -> list[Trigger]:
    """Return those that the hub's writes may set off, also through each other."""
    unguarded = [each for each in triggers if each.events and not each.is_guarded and each.kind != "column"]
    tables = set(written)
    while True:
        running = [each for each in unguarded if each.table in tables]
        if any(each.unreadable for each in running):
            return unguarded
        reached = {change.table for each in running for change in each.changes}
        if reached <= tables:
            return running
        tables |= reached


class Obstacles(NamedTuple):
    """Why foreign keys cannot be turned off.  Each is empty if they can."""

    unchecked: str = ""  # for a mirror, which checks no reference
    checked: str = ""  # even if the references are checked before each commit


def link_obstacles(links: Sequence[Link], running: Sequence[Trigger], written: Collection[str]) -> Obstacles:
    """Foreign keys are off for all that happens in the hub's transactions, and not only for the tables of its flows."""
    links = sorted(link for link in links if not link.child.rpartition(".")[2].startswith(OWN_PREFIXES))
    of_triggers = _trigger_obstacle(links, running, written)
    for child, parent in links:
        if parent in written and child not in written:
            return Obstacles(
                f"The table {child} has a foreign key to {parent}, and no flow writes it, so its rows could lose "
                f"their parents. Drop that foreign key, or give {child} a flow.",
                of_triggers,
            )
    return Obstacles(of_triggers, of_triggers)


def _trigger_obstacle(links: Sequence[Link], running: Sequence[Trigger], written: Collection[str]) -> str:
    for trigger in running:
        emptied = {change.table for change in trigger.changes if change.event == "DELETE"}
        for child, parent in links:
            if parent in emptied or (trigger.unreadable and parent not in written):
                return (
                    f"The {trigger.kind} {trigger.label} may delete rows of {parent}, and the foreign key of {child} "
                    f"would not act on that. Drop that foreign key, or guard the {trigger.kind} in `triggers`."
                )
    return ""
