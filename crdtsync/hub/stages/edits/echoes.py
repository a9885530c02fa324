"""Reads the echoes of writes that no link knows of, since a restore or a failed node has lost the hub's notes.

Such a value is a copy of an edit in another system.  It gets the mark ECHOED and the earliest time that is possible.
So it replaces only what its system had before, and counts only as long as the original is not read again.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.record import Record
from crdtsync.hub.store.links import assumptions, corrections
from crdtsync.hub.store.links.edit import (
    EXISTS,
    INITIAL,
    NEVER,
    UNKNOWN,
    EchoedEdit,
    Edit,
    Snapshot,
    first_time,
    just_after,
)
from crdtsync.hub.store.links.link import Link, Written
from crdtsync.hub.store.links.marks import Basis


def claim_amounts(echo: Snapshot, link: Link, record: Record, names: list[str]) -> None:
    """Mark these ledgers and sums as the hub's if an echo changes them, although the link knows of no such write.

    The node that made it may have died before the link had replicated.  As an edit, the amount would count twice.
    """
    for name in echo.keys() & names - link.written.keys():
        if link.known.get(name, UNKNOWN) != echo[name] and (name in link.known or name in record.merged.values):
            assumptions.assume_written(link, name, Written())


def claim_first_levels(echo: Snapshot, link: Link, ledgers: frozenset[str]) -> None:
    """Mark the levels that a row has got from the hub's insert without them.  A column's default is no count."""
    for name in (echo.keys() & ledgers) - link.known.keys() - link.written.keys():
        if echo[name] is not None and not link.known.get(EXISTS):
            assumptions.assume_written(link, name, Written())


def note_echoed_edits(record: Record, prefix: str, before: dict[str, Edit]) -> None:
    """Note the edits that an echo has added to a link's edits `before`, so that `merge/reunion.py` can undo them."""
    edits = record.links[prefix].edits
    if edits.get(EXISTS) != before.get(EXISTS):
        return  # a forgotten creation, which needs its values
    for name, edit in edits.items():
        replaced, noted = before.get(name), record.echoed.get((prefix, name))
        if edit != replaced and (edit.time > INITIAL or record.links[prefix].basis(name, edit.time) is Basis.ECHOED):
            if noted is not None and replaced is not None and noted.time == replaced.time:
                replaced = noted.replaced
            record.echoed[prefix, name] = EchoedEdit(prefix, name, edit.time, replaced)


def take_false_cascades(route: Route, record: Record, snapshot: Snapshot, arrival: Arrival) -> None:
    """Give the link a cascade as no edit, if the system that renamed the parent has written the reference itself.

    Such a row can arrive before the rename, and mean the record that has the old key now.
    """
    link = record.links[route.link_prefix]
    for name, winner in record.merged.winners.items() if arrival.version > link.version else ():
        is_plain = name != EXISTS and route.rules.policies.get(name, "lww") == "lww"
        if is_plain and name in snapshot and name in link.known and winner.system != route.flow.system:
            column = route.flow.map.get(name) or route.flow.column_for(name)
            keys = (each for each in arrival.reused_keys if each.value == arrival.event.data.get(column))
            if any(each.system == winner.system and each.since <= winner.time for each in keys):
                assumptions.pass_over(link, {name: snapshot[name]})


def backdate(route: Route, link: Link, names: Iterable[str]) -> None:
    """Mark edits as writes of the hub.  A copy of a first value must not beat the original that a backfill finds."""
    for name in names:
        edit, policy = link.edits[name], route.rules.policies.get(name, "lww")
        if edit.time > INITIAL and (policy != "fww" or edit.value == link.known.get(name)):
            is_first = edit.after == NEVER and policy == "lww" and name != EXISTS
            first = first_time(edit.value, edit.time, baseline=True)
            corrections.mark(link, name, Basis.ECHOED, first if is_first else just_after(edit.after))
