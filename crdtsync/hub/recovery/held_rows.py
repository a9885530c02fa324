"""Stores which records wait for `rule.py` or for a person, and keeps the merge and the writes away from them.

A comparison leaves a finding in the link, which travels to the node that merges like an edit.  That node lists the
record as *found*.  Once all its sides are compared, `verdicts.py` either ends the findings or *holds* the record.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.merged import HELD, Merged
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state
from crdtsync.hub.store.links import assumptions, gaps
from crdtsync.hub.store.links.edit import ACCUMULATING, EXISTS, Snapshot, Time
from crdtsync.hub.store.links.link import Finding, Link
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle.conditions import GAP, Reason

KIND: Final = HELD  # of the question about all held rows, and of the conflict of each
ID_PREFIX = f"{KIND}-"  # of the latter
UNDECIDED = state.ROOT + "undecided/"  # + entity, while it has a row of the next two kinds
FOUND = state.ROOT + "found/"  # + the id of a row: its record's key
ROWS = state.ROOT + "held/"  # + the same: its conflict.  They are too many for the queue of conflicts
RELEASED = state.ROOT + "released/"  # + entity: when it last ceased to have such rows
QUESTION = state.ROOT + "held-question"  # its id
ANSWERING = state.ROOT + "held-answer"  # while an answer is carried out, so that related rows are written together
CORRELATION = "answer"  # of the writes that carry it out.  The gate saves the rows that they replace
# The internal keys of a row's conflict.
NOTES = (
    "findings", "taken", "references", "missing_like", "new_like", "changes", "related", "new_key", "within", "undone",
)  # fmt: skip

Row = dict[str, Any]


def id_prefix(entity: str) -> str:
    return ID_PREFIX + state.digest(entity)[:8]


def id_of(entity: str, key: str) -> str:
    return id_prefix(entity) + state.digest(key)[:16]


def conflicts(store: State, entity: str = "") -> Iterator[Row]:
    """Yield the conflict of each held row."""
    return (row for _, row in store.rows.items(ROWS + (id_prefix(entity) if entity else "")))


def count(store: State) -> int:
    return sum(1 for _ in store.bucket.keys(ROWS))


def has_any(store: State, prefix: str, entity: str) -> bool:
    """`prefix` is FOUND or ROWS."""
    return next(iter(store.bucket.keys(prefix + id_prefix(entity))), None) is not None


def among(store: State, entity: str, keys: list[str]) -> set[str]:
    """Return those of the keys whose records are held."""
    if not store.rows.get(UNDECIDED + entity):
        return set()
    rows = store.rows.packed(ROWS, [id_of(entity, key) for key in keys])
    return {key for key, row in zip(keys, rows, strict=True) if row is not None}


def reason_to_plan_again(store: State, route: Route, keys: list[str]) -> Reason | None:
    """Return None unless a record has become held since its two-way write was planned."""
    if not (route.two_way and store.rows.get(UNDECIDED + route.flow.entity)):
        return None
    rows = store.rows.packed(state.merged_prefix(route.flow.entity), keys)
    return GAP.about(route.flow.name) if any(row and read_merged(row).is_held for row in rows) else None


def is_listed(work: Work, entity: str, key: str) -> bool:
    """Return whether a record is found or held."""
    id = id_of(entity, key)
    return bool(work.cached(UNDECIDED + entity) and (work.get(FOUND + id) or work.get(ROWS + id)))


def is_undecided(merged: Merged, name: str, link: Link) -> bool:
    """Return whether the row of the link with this name must not be written."""
    return merged.is_held or open_finding(merged, name, link) is not None


def open_finding(merged: Merged, name: str, link: Link) -> Finding | None:
    return link.found if link.found is not None and merged.inputs.get(_input(name)) != link.found.id else None


def note_decision(merged: Merged, name: str, link: Link) -> None:
    """Only the node that runs a system writes its link, so the record says which finding has ended."""
    if link.found is not None:
        merged.inputs[_input(name)] = link.found.id


def decisions(merged: Merged) -> dict[str, str]:
    """Return the inputs that say which findings have ended.  They have to follow the links to another key."""
    return {name: id for name, id in merged.inputs.items() if name.startswith(_input(""))}


def end_finding(record: Record, route: Route, link: Link) -> None:
    """Remove the link's finding if it is decided.  `route` reads or writes the link's table."""
    if link.found is not None and not is_undecided(record.merged, route.flow.link, link):
        gaps.end_finding(link, record.merged.deleted_at)
        shown = link.known.keys() - link.pending.keys()
        for name, value, time in _values_meant_for(route, record.merged) if link.exists else ():
            if link.last_seen(name) < time and name in shown and link.has(name, value):
                assumptions.assume_form(link, name, value, link.present(name), time)  # so its next edit follows that
        record.dirty[route.link_prefix] = route.rules


def _values_meant_for(route: Route, merged: Merged) -> Iterator[tuple[str, Any, Time]]:
    """Yield with field and time the values that a compared row may have, although its link shows no delivery of them.

    Those are the decided ones and, in a two-way database, the other systems' edits.  Amounts add up in any order.
    """
    for name, decision in merged.decisions.items():
        yield name, decision.edit.value, decision.edit.time
    values = merged.values | {EXISTS: merged.exists}
    for name, winner in merged.winners.items() if route.two_way and route.exact else ():
        is_amount = route.rules.policies.get(name) in (*ACCUMULATING, "ledger")
        if name in values and winner.system != route.flow.system and not is_amount:
            yield name, values[name], winner.time


def replaces_lost_row(record: Record, link: Link, row: Snapshot) -> bool:
    """Return whether a row has the key of a record that a restore has taken from its table, and other values."""
    if not (link.found and link.found.has_gone_back and link.has_missed_row and record.merged.exists):
        return False
    return not all(equal(value, link.found.base.get(name, value)) for name, value in row.items())


def reused_key(route: Route) -> Invalid:
    return Invalid(
        f"{route.flow.system} was restored, and has given a new row the key of a record that it lost. "
        "Give the row another key there, or replay this event to overwrite the record."
    )


def list_if_undecided(record: Record, routes: Iterable[Route]) -> bool:
    """Have a record that is being merged decided, or its previews renewed.  Return whether it needs that.

    The routes' links have to be loaded.
    """
    is_due = any(is_undecided(record.merged, route.flow.link, record.links[route.link_prefix]) for route in routes)
    if is_due:
        record.rows[FOUND + id_of(record.entity, record.key)] = record.key
        record.rows[UNDECIDED + record.entity] = True
    return is_due


def _input(name: str) -> str:
    return f"found in {name}"
