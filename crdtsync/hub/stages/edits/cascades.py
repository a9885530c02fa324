"""Recognises a reference that has only followed its parent to a new key, as by `ON UPDATE CASCADE`.

It is an edit, since a target without such a foreign key needs it.  But the row still has the same parent, so it must
not undo another system's change of the reference, such as the `SET NULL` of the parent's deletion.  The edit gets a
mark, which `merge/candidates.py` reads.
"""

from __future__ import annotations

from collections.abc import Container, Hashable, Iterator, Sequence
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.connectors import sql
from crdtsync.hub.mapping.pages import Arrival, ChangedKey
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.spec import Flow
from crdtsync.hub.store.links import corrections
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis


class ChangedKeys:
    """Collects the keys that the application changes in each transaction.  Use it for each page of a log, in order.

    SQLite names no transactions, but gives all changes of a statement one time.
    """

    def __init__(self, routes: Sequence[Route]) -> None:
        self._resources = {each.flow.resource for each in routes if each.two_way and each.exact and each.moves_rows}
        self._parts: dict[tuple[str, float | None], set[ChangedKey]] = {}

    def look_at(self, events: Sequence[Event]) -> bool:
        """Return whether the page may have any cascades."""
        if self._resources and events:
            first = events[0].transaction, events[0].time
            self._parts = {first: self._parts[first]} if first in self._parts else {}
            for event in (each for each in events if each.previous and not each.own):
                if event.resource in self._resources and (parts := changed_parts(event)):
                    self._parts.setdefault((event.transaction, event.time), set()).update(parts)
        return bool(self._parts)

    def mark(self, arrivals: Sequence[Arrival]) -> None:
        for arrival in (each for each in arrivals if each.event.type == "update" and not each.event.own):
            arrival.changed_keys = self._parts.get((arrival.event.transaction, arrival.event.time))


def changed_parts(event: Event) -> list[ChangedKey]:
    """Return the table, the old value and the new value of each column of a key that an event changes."""
    pairs = ((old, event.data.get(name, old)) for name, old in (event.previous or {}).items())
    changed = ((old, new) for old, new in pairs if old is not None and old != new and _are_hashable(old, new))
    return [(_plain_name(event.resource), old, new) for old, new in changed]


def _plain_name(table: str) -> str:
    """The file may name a table with its schema, or in capitals."""
    return table.rpartition(".")[2].lower()


def _are_hashable(*values: Any) -> bool:
    return all(isinstance(value, Hashable) for value in values)


def mark_cascades(
    work: Work, route: Route, link: Link, changed: Container[ChangedKey], edited: Container[str]
) -> list[str]:
    """Mark those of the edits that have replaced a parent's changed key by its successor.  Return their fields."""
    marked = []
    for name, parent in references(work, route.flow):
        edit = link.edits.get(name) if name in edited else None
        if edit is None or route.rules.policies.get(name, "lww") != "lww" or not _are_hashable(edit.old, edit.value):
            continue
        if (parent, edit.old, edit.value) in changed and link.basis(name, edit.time) >= Basis.REPORTED:
            corrections.mark_cascade(link, name)
            marked.append(name)
    return marked


def references(work: Work, flow: Flow) -> Iterator[tuple[str, str]]:
    """Yield each field that a foreign key of the flow's table covers, with the table that it refers to."""
    if (model := model_in(work.cached, flow.system, flow.resource)) is None:
        return
    for key in model.table.foreign_keys:
        yield from ((name, _plain_name(key.table)) for name in sql.fields_from(flow, key.columns))
