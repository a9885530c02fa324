"""The values that a shop's product keeps, although the record that is written to it has nulls for them.

A flow's first write of a record may find a product that the shop has had all along.  The record's nulls then only say
that its source has no such values, so they erase nothing.  A two-way flow goes on to read the shop's values.  A one-way
flow sends the nulls again with every change, so the fields are noted, until the record has had a value for them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from copy import deepcopy
from functools import reduce
from typing import Any

from crdtsync.hub.connector import Event, Notes, Write
from crdtsync.hub.connectors.directions import is_two_way
from crdtsync.hub.spec import Flow

DEPTH_MAX = 3  # of a field, as in metafields.NAMESPACE.KEY.  What that holds is written as a whole

Data = dict[str, Any]
Path = tuple[str, ...]  # of a field, which may be nested


class KeptValues:
    def __init__(self, flow: Flow, flows: Sequence[Flow], notes: Notes) -> None:
        self.flow, self.is_two_way, self._notes = flow, is_two_way(flow, flows), notes

    def not_found(self, write: Write) -> None:
        """Note whether a product that appears later is the staff's.  Call it before a creation is sent."""
        name = self._name("is foreign", write.key)
        if write.is_first or (self.flow.creates and self._notes.get(name)):
            self._notes.put(name, not self.flow.creates)

    def changes(self, write: Write, ref: Any, present: Data) -> Data:
        """What to send of a write without a reference, which has found the product `ref` with the data `present`."""
        if (kept := self._kept(write, ref, present)) is None:
            return write.changed
        if not self.is_two_way:
            name = self._name("kept in", ref)
            if (noted := self._notes.get(name)) is None or len(kept) != len(noted):
                self._notes.put(name, [list(path) for path in kept])
        return reduce(without, kept, write.changed)

    def shown(self, write: Write, found: Event) -> Data:
        """The data of the product that a write has found, with nulls for the values that it would leave alone."""
        data = deepcopy(found.data)
        if write.ref is None:
            _set_null(data, self._kept(write, found.ref, data) or ())
        return data

    def _kept(self, write: Write, ref: Any, present: Data) -> list[Path] | None:
        """None for a product that the flow has created."""
        nulls = list(_nulls(write.changed))
        if self.is_two_way:
            return nulls
        if (noted := self._notes.get(self._name("kept in", ref))) is not None:
            return [path for path in nulls if list(path) in noted]
        if self._is_foreign(write):
            return [path for path in nulls if _value(present, path) not in (None, "", [])]
        return None

    def hide(self, events: list[Event]) -> None:
        """Show the kept values of a scan as null, or verification would take them for differences."""
        for event in () if self.is_two_way else events:
            _set_null(event.data, self._notes.get(self._name("kept in", event.ref)) or ())

    def _is_foreign(self, write: Write) -> bool:
        """Whether the flow has never written to the product that it has found."""
        noted = self._notes.get(self._name("is foreign", write.key))
        return write.is_first if noted is None else bool(noted)

    def _name(self, kind: str, subject: Any) -> str:
        return f"{self.flow.entity} {kind} {subject}"


def _nulls(data: Data, above: Path = ()) -> Iterator[Path]:
    for name, value in data.items():
        if value is None:
            yield (*above, name)
        elif isinstance(value, dict) and len(above) + 1 < DEPTH_MAX:
            yield from _nulls(value, (*above, name))


def _set_null(data: Data, paths: Iterable[Sequence[str]]) -> None:
    for path in paths:
        if isinstance(owner := _value(data, path[:-1]), dict):
            owner[path[-1]] = None


def _value(data: Any, path: Sequence[str]) -> Any:
    for name in path:
        data = data.get(name) if isinstance(data, dict) else None
    return data


def without(data: Data, path: Path) -> Data:
    """The data without the field at a path.  It is not changed in place."""
    if not path or path[0] not in data:
        return data
    if len(path) > 1 and isinstance(data[path[0]], dict):
        return data | {path[0]: without(data[path[0]], path[1:])}
    return {name: value for name, value in data.items() if name != path[0]}
