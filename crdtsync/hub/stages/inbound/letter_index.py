"""Knows which record each quarantined event is about, so that a later state of that record ends its dead letter.

Only an event whose values were refused is superseded, and only by one that has all its fields or deletes the record.
A replay would then change nothing.  Any other letter may hold the only copy of a change, and stays.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.alias_scopes import PARTS, split_scope
from crdtsync.hub.mapping.pages import EXTREME, Invalid
from crdtsync.hub.mapping.validation import Violation
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import Version
from crdtsync.hub.store.state import State


class Subject(NamedTuple):
    """The state of a record that an event shows.  A letter stores it under `subject`."""

    resource: str
    ids: list[str]  # digests of the system's ids for the record
    keys: list[str]  # the digest of its key, if it has one
    version: Version
    fields: list[str]  # that the event has
    owners: list[str] = []  # digests of the ids of what it is a part of, as a variant is of its product

    @property
    def names(self) -> list[str]:
        return [*self.ids, *self.keys, *self.owners]


class LetterIndex:
    """Indexes the dead letters of one system.  Use it under the pipeline's lock."""

    def __init__(self, store: State, prefix: str, routes: Sequence[Route]) -> None:
        """`prefix` is the start of the ids of the system's letters."""
        self._routes = {route.flow.name: route for route in routes}
        self._has_coarse_versions = any(route.rules.history for route in routes)
        self._letters: dict[str, tuple[str, Subject]] = {}  # by id, the flow if there is one, and the subject
        self._ids: dict[str, set[str]] = defaultdict(set)  # by a subject's name
        self._by_resource: dict[str, dict[str, int]] = {}  # how many letters each flow has
        for id, letter in store.rows.items(state.DEAD_LETTERS + prefix):
            if letter.get("subject") and (not letter["flow"] or letter["flow"] in self._routes):
                self.add(prefix + id, letter["flow"], Subject(*letter["subject"]))

    def __bool__(self) -> bool:
        return bool(self._letters)

    def add(self, id: str, flow: str, subject: Subject) -> None:
        self.remove(id)
        self._letters[id] = flow, subject
        for name in subject.names:
            self._ids[name].add(id)
        counts = self._by_resource.setdefault(subject.resource, {})
        counts[flow] = counts.get(flow, 0) + 1

    def remove(self, id: str) -> None:
        if id not in self._letters:
            return
        flow, subject = self._letters.pop(id)
        for name in subject.names:
            self._ids[name].discard(id)
            if not self._ids[name]:
                del self._ids[name]
        counts = self._by_resource[subject.resource]
        counts[flow] -= 1
        if not counts[flow]:
            del counts[flow]

    def subject_of(self, flow: Flow | None, event: Event, version: Version, error: Invalid) -> Subject | None:
        """Return None for a refused event that no later one can supersede."""
        if event.deleted or event.erase or (flow is not None and (flow.dry_run or _may_be_only_copy(flow))):
            return None
        owners = [state.digest(event.resource, "alias", each) for each in event.aliases[1:]]
        subject = Subject(event.resource, _ids_of(event), [], version, [], owners)
        if not event.error:  # otherwise its data may be anything, and only an id tells its record
            if flow is None or not self._has_bad_values(flow, event, error):
                return None
            subject = subject._replace(keys=self._key_of(flow.name, event), fields=self._fields_of(flow.name, event))
        return subject if subject.names else None

    def superseded(self, event: Event, version: Version, *, is_refused: bool = False) -> Iterator[tuple[str, str]]:
        """Yield the id of each letter of whose record the event shows a later state, and the flow that has to take it.

        That is "" for all flows, as for a document, which is refused as a whole.
        """
        if event.own or not (flows := self._by_resource.get(event.resource)):
            return  # the hub's write may have replaced the change, of which the letter is then the only trace
        ids = _ids_of(event)
        names = [*ids, *(name for flow in flows for name in self._key_of(flow, event))]
        for id in sorted({id for name in names for id in self._ids.get(name, ())}):
            flow, subject = self._letters[id]
            theirs = [*subject.ids, *(subject.owners if event.deleted else ())]
            if ids and subject.ids and set(ids).isdisjoint(theirs):
                continue  # another row has the same key, or this is a state of its owner
            may_be_earlier = self._has_coarse_versions and not (event.current or is_refused)
            if version < subject.version or (version == subject.version and may_be_earlier):
                continue
            if event.deleted or set(subject.fields).issubset(self._fields_of(flow, event)):
                yield id, "" if flow and self._routes[flow].flow.each else flow

    def is_later(self, id: str, version: Version) -> bool:
        """Return whether a letter has a later state of its record than this version."""
        return id in self._letters and bool(self._letters[id][1].version > version)

    def _has_bad_values(self, flow: Flow, event: Event, error: Invalid) -> bool:
        if isinstance(error, Violation) or flow.each or flow.movements:
            return True
        mapper = self._routes[flow.name].mapper
        try:
            if mapper.key(event.data) is None:
                return True
            mapper.read(event.data)
        except (Invalid, *EXTREME):
            return True
        return False

    def _key_of(self, flow: str, event: Event) -> list[str]:
        """The key of a document's element, or one that several rows have, does not name what the event is about."""
        route = self._routes.get(flow)
        if route is None or route.flow.each or event.shares_key or event.error:
            return []
        try:
            key = _document_id(route.flow, event) if route.flow.movements else route.mapper.key(event.data)
        except (Invalid, *EXTREME):
            return []
        return [] if key is None else [state.digest(flow, key)]

    def _fields_of(self, flow: str, event: Event) -> list[str]:
        if (route := self._routes.get(flow)) is None or not isinstance(event.data, dict):
            return []
        if not route.flow.map or route.flow.each or route.flow.transform:
            return [str(name) for name in event.data]
        return [name for name, expression in route.flow.map.items() if _has(event.data, expression)]


def _may_be_only_copy(flow: Flow) -> bool:
    """Return whether the flow has documents with movements that their next version does not correct as a whole.

    Only a receipt is corrected in that way.
    """
    return flow.movements is not None and not flow.movements.receipts


def _document_id(flow: Flow, event: Event) -> str | None:
    id = expressions.getter(flow.row_paths[0])(event.data)
    return None if id is None or id is expressions.MISSING else str(id)


def _ids_of(event: Event) -> list[str]:
    if event.aliases and split_scope(event.aliases[0])[1] == PARTS:  # it says nothing about the row of its `ref`
        return []
    ids = [("ref", event.ref)] if event.ref is not None else []
    return [state.digest(event.resource, *each) for each in (*ids, *(("alias", each) for each in event.aliases[:1]))]


def _has(data: dict[str, Any], expression: str) -> bool:
    try:
        return expressions.getter(expression)(data) is not expressions.MISSING
    except (ValueError, TypeError, *EXTREME):  # a function of JMESPath has refused the value that the data has
        return True
