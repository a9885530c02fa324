"""The index from a system's own ids to the keys of records, for events that carry no key."""

from __future__ import annotations

from crdtsync.hub import state
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.records.work import Work

KEYS_MAX = 4000  # under one alias; a Shopify product has up to 2,048 variants


def _row(route: Route, alias: str) -> str:
    return state.ALIASES + state.digest(route.link_prefix, alias)


def note_aliases(work: Work, route: Route, key: str, event: Event) -> None:
    for alias in event.aliases:
        refs = work.get(row := _row(route, alias)) or {}
        if key not in refs or (event.ref is not None and refs[key] != event.ref):
            work.early[row] = dict([*list(refs.items())[-KEYS_MAX:], (key, event.ref)])


def is_known(work: Work, route: Route, event: Event) -> bool:
    return work.get(_row(route, event.aliases[0])) is not None


def keys_under(work: Work, route: Route, event: Event) -> list[str]:
    """The keys that the system has under the event's first alias, except those that another record has taken over."""
    found = []
    for key, ref in (work.get(_row(route, event.aliases[0])) or {}).items():
        link = work.link(work.record(route.flow.entity, key), route.link_prefix)
        if event.erase or (link.exists and (ref is None or link.ref in (None, ref))):
            found.append(key)
    return found
