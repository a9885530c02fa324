"""The index from a system's own ids to its keys, for events that carry no key or a new one."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.alias_scopes import CREATED, ITSELF, split_mark, split_scope
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state

DELETED = "/deleted"  # after the key of an alias: the version of its early deletion
MOVED = "/moved"  # after the key of an alias: its row's latest new key, with the version that first showed it
KEYS_MAX = 4000  # under one alias; a Shopify product has up to 2,048 variants


def _row(route: Route, alias: str) -> str:
    return state.ALIASES + state.digest(route.link_prefix, split_scope(alias)[0])


def note_aliases(work: Work, route: Route, key: str, event: Event) -> None:
    for alias in (each for each in event.aliases if not each.startswith(CREATED)):
        refs = work.get(row := _row(route, alias)) or {}
        if key not in refs or (event.ref is not None and refs[key] != event.ref):
            work.early[row] = dict([*list(refs.items())[-KEYS_MAX:], (key, event.ref)])


def follow_row(work: Work, route: Route, arrival: Arrival, old_key: str, key: str) -> None:
    """Index a row under its new key.  Call it in the unit of work that takes the row's record away from the old one.

    The rest of the page may fail.  A late webhook would then find no record by its id, and create a second one.
    """
    event = arrival.event
    if route.rules.history and event.aliases and has_had(work, route, event, old_key):
        note_aliases(work, route, key, event)
        work.early[_row(route, event.aliases[0]) + MOVED] = {key: arrival.version}


def may_precede_move(work: Work, route: Route, arrival: Arrival, key: str) -> bool:
    """Return whether an event may be from before its row got this key.  After a failed page, the link cannot tell."""
    versions = work.get(_row(route, arrival.event.aliases[0]) + MOVED) or {}
    return key in versions and bool(arrival.version <= versions[key])


def note_early_deletion(work: Work, route: Route, arrival: Arrival) -> None:
    """A deletion that has only the id of an unknown row may have overtaken the webhook of its creation."""
    event, row = arrival.event, _row(route, arrival.event.aliases[0])
    if route.rules.history and event.deleted and not (split_scope(event.aliases[0])[1] or work.get(row)):
        work.early[row + DELETED] = arrival.version


def precedes_deletion(work: Work, route: Route, arrival: Arrival) -> bool:
    """Return whether a webhook is from before such a deletion."""
    if not route.rules.history or arrival.origin.kind != "inbox" or arrival.event.deleted or arrival.event.erase:
        return False
    deleted = work.get(_row(route, arrival.event.aliases[0]) + DELETED)
    return deleted is not None and bool(arrival.version <= deleted)


def has_had(work: Work, route: Route, event: Event, key: str) -> bool:
    """Whether the event's row has ever been seen under a key."""
    return key in (work.get(_row(route, event.aliases[0])) or ())


def keys_under(work: Work, route: Route, event: Event) -> list[str]:
    """The records that the system has under the event's first alias, except those that another row has taken over."""
    refs = work.get(_row(route, event.aliases[0])) or {}
    refs = {key: ref for key, ref in refs.items() if _is_in_scope(event, ref)}
    return _records(work, route, refs, even_deleted=event.erase) or _being_created(work, route, event)


def _is_in_scope(event: Event, ref: Any) -> bool:
    """Whether an event is about a row that is under its first alias."""
    scope = split_scope(event.aliases[0])[1]
    return not scope or (ref == event.ref) == (scope == ITSELF)


class PageAliases:
    """The rows that a page shows.  The index has them only once the page is stored."""

    def __init__(self, events: Iterable[Event]) -> None:
        self._refs: dict[str, list[Any]] = {}
        for event in (each for each in events if not each.deleted):
            for alias in event.aliases:
                self._refs.setdefault(split_scope(alias)[0], []).append(event.ref)

    def has_row_under(self, event: Event) -> bool:
        """Like `keys_under`, for these rows."""
        return any(_is_in_scope(event, ref) for ref in self._refs.get(split_scope(event.aliases[0])[0], ()))


def _being_created(work: Work, route: Route, event: Event) -> list[str]:
    """The record whose unanswered creation has made the event's row.  It indexes the row, as the answer would have."""
    for alias in (each for each in event.aliases if each.startswith(CREATED)):
        write_id, created = split_mark(alias.removeprefix(CREATED))
        for record in work.records(route.flow.entity, list(Places(work, route).records_at(created))):
            if (intent := work.link(record, route.link_prefix).intent) and intent.id == write_id:
                note_aliases(work, route, created, event)
                return [record.key]
    return []


def keys_with_alias(work: Work, route: Route, alias: str, *, even_deleted: bool = False) -> list[str]:
    """Like `keys_under`, for any alias."""
    return _records(work, route, work.get(_row(route, alias)) or {}, even_deleted=even_deleted)


def _records(work: Work, route: Route, refs: dict[str, Any], *, even_deleted: bool) -> list[str]:
    """`refs` are by the system's key."""
    found, places = {}, Places(work, route)
    for system_key, ref in refs.items():
        for key in places.records_at(system_key):
            link = work.link(work.record(route.flow.entity, key), route.link_prefix)
            if even_deleted or (link.exists and (ref is None or link.ref in (None, ref))):
                found[key] = True
    return list(found)
