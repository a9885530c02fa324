"""Corrects a link's share of a counter, where the differences between the states in its log would give a wrong one."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Any

from crdtsync.hub.store.links import assumptions
from crdtsync.hub.store.links.edit import NEVER, Edit, Snapshot, moved, number_in
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis, Mark


def become_counter(link: Link, name: str, as_number: Callable[[Any], Any]) -> None:
    """Convert what the system has in a field that is turned into a counter."""
    for values in link.known, link.pending:
        if name in values:
            values[name] = as_number(values[name])


def read_as_numbers(link: Link, counters: Collection[str]) -> None:
    """Convert the numbers that the link has as text, from before their fields were counters."""
    for values in link.known, link.pending:
        values.update({name: number_in(values[name]) for name in counters if type(values.get(name)) is str})


def skip_event(link: Link, counters: Snapshot) -> None:
    """Note the counters in an event that is quarantined or filtered."""
    link.skipped |= counters


def end_skipping(link: Link) -> None:
    """Forget the skipped events, because a later one is taken."""
    link.skipped = {}


def keep_totals(link: Link, before_deletion: Link, names: Iterable[str]) -> None:
    """Give a link whose row is deleted its shares of these fields back, since the record lives on."""
    for name in names:
        if name in before_deletion.known:
            link.known[name] = before_deletion.known[name]
        if name in before_deletion.edits:
            link.edits[name] = before_deletion.edits[name]


def deduct_copied_total(link: Link, name: str, total: Any) -> None:
    """Leave a total out of the original row's share, because the echo of the row's copy has added it already."""
    assumptions.assume(link, name, total)
    link.marks[name] = Mark(Basis.REPORTED, NEVER, total)


def take_back_copy(link: Link, name: str) -> None:
    """Undo what the mark of a field stands for: a copied total leaves the share, and a deducted one returns to it."""
    mark = link.marks.pop(name)
    edit = link.edits.setdefault(name, Edit(link.created_at, 0, None, NEVER))
    edit.value = moved(edit.value, mark.share, 0) if mark.is_copied_total else moved(edit.value, 0, mark.share)
