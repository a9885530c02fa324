"""Casts doubt on a counter whose increment a restored hub knows only from its echo.

The increment has come from another system.  If that has lost its log, its row need not show the change, since the
increments that it has got itself may cancel it.  The echo is then the only trace, so it is noted for the other systems'
verification, which knows whether their logs were whole.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import NEVER, UNKNOWN, Snapshot, next_edit
from crdtsync.hub.store.links.marks import Basis, Mark
from crdtsync.hub.store.logs import verifications
from crdtsync.hub.store.logs.verifications import OpenGap
from crdtsync.hub.store.state import State

NOTES = state.ROOT + "forgotten-increments/"  # + digests of the link and of the counter: [key, field]


def note(work: Work, route: Route, readers: Sequence[Route], record: Record, echo: Snapshot) -> None:
    """Call it before the link takes an echo.  `readers` are all routes that read the entity."""
    link = work.link(record, route.link_prefix)
    counters = (name for name in echo if route.rules.policies.get(name) == "sum")
    names = [name for name in counters if link.known.get(name, UNKNOWN) not in (echo[name], UNKNOWN)]
    for other in (each for each in readers if names and each.two_way and each.link_prefix != route.link_prefix):
        gap = verifications.open_gap(work.state, other.flow.name)
        for name in names if other.exact and gap and gap.state_time else ():
            if echo[name] != link.present(name):
                work.late[_prefix(other) + state.digest(record.key, name)] = [record.key, name]


def noted(store: State, route: Route) -> Iterator[list[str]]:
    """Yield the key and the field of each counter that was noted for a route."""
    return (counter for _, counter in store.rows.items(_prefix(route)))


def review(work: Work, route: Route, gap: OpenGap, counters: Iterable[list[str]]) -> None:
    """End their notes.  After a lost log, each gets a found change of zero, unless the row has shown another."""
    for key, name in counters:
        work.late[_prefix(route) + state.digest(key, name)] = None
        record = work.record(route.flow.entity, key)
        link = work.link(record, route.link_prefix)
        is_found = name in link.marks and link.marks[name].time > gap.state_time
        if gap.is_log_whole or is_found or record.merged.open_conflict(name) or link.known.get(name) is None:
            continue
        value = link.known[name]
        edit = link.edits[name] = next_edit("sum", link.edits.get(name), value, value, work.clock.time(), NEVER)
        link.marks[name] = Mark(Basis.FOUND, edit.time, edit.value)
        record.dirty[route.link_prefix] = route.rules
        record.touch([name])


def _prefix(route: Route) -> str:
    return f"{NOTES}{state.digest(route.link_prefix)}/"
