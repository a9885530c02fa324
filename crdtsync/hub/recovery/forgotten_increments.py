"""Casts doubt on a counter that looks unchanged after a lost log, although changes in it may have cancelled out.

- A restored hub knows an increment only from its echo.  The row of the system that it has come from need not show it.
  So the echo is noted for the other systems' verification, which knows whether their logs were whole.
- A delivery has got no answer.  Either it was not applied, or the application has made the opposite change.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.open_gaps import OpenGap, open_gap
from crdtsync.hub.store import state
from crdtsync.hub.store.links import corrections
from crdtsync.hub.store.links.edit import NEVER, UNKNOWN, Snapshot, moved, next_edit, number_in
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.state import State

NOTES = state.ROOT + "forgotten-increments/"  # + digests of the link and of the counter: [key, field]


def note(work: Work, route: Route, readers: Sequence[Route], record: Record, echo: Snapshot) -> None:
    """Call it before the link takes an echo.  `readers` are all routes that read the entity."""
    link = work.link(record, route.link_prefix)
    counters = (name for name in echo if route.rules.policies.get(name) == "sum")
    names = [name for name in counters if link.known.get(name, UNKNOWN) not in (echo[name], UNKNOWN)]
    for other in (each for each in readers if names and each.two_way and each.link_prefix != route.link_prefix):
        gap = open_gap(work.state, other.flow.name)
        for name in names if other.exact and gap and gap.state_time else ():
            if echo[name] != link.present(name):
                work.late[_prefix(other) + state.digest(record.key, name)] = [record.key, name]


def noted(store: State, route: Route) -> Iterator[list[str]]:
    """Yield the key and the field of each counter that was noted for a route."""
    return (counter for _, counter in store.rows.items(_prefix(route)))


def review(work: Work, route: Route, gap: OpenGap, counters: Iterable[list[str]]) -> None:
    """End the notes of these counters.  After a lost log, each counter is in doubt."""
    for key, name in counters:
        work.late[_prefix(route) + state.digest(key, name)] = None
        if not gap.is_log_whole:
            doubt(work, route, work.record(route.flow.entity, key), name, gap.state_time)


class UnansweredDelivery:
    """Finds the counters that were due when a delivery was sent whose answer and echo are both lost."""

    def __init__(self, store: State, route: Route, writer: Route, sent_at: float) -> None:
        self._log, self._route, self._sent_at = ChangeLog(store), route, sent_at
        counters = (name for name, policy in route.rules.policies.items() if policy == "sum")
        self._names = set(filter(writer.mapper.sends, counters))
        self._later: dict[str, Snapshot] = defaultdict(dict)  # by key, what other systems have added since
        self._versions: dict[str, int] = {}  # by key, the last change that this includes
        self._read_until = sent_at

    def changed_keys(self) -> set[str]:
        """Return the keys of the records that may have been due, even if their rows agree with them now."""
        self._read_log()
        return set(self._later)

    def _read_log(self) -> None:
        flow = self._route.flow
        for _, _, committed, change in self._log.entries(flow.entity, since=self._read_until):
            is_new = committed > self._sent_at and change.version > self._versions.get(change.key, 0)
            if is_new and change.system != flow.system:
                self._versions[change.key] = change.version
                added, old, new = self._later[change.key], change.old or {}, change.new or {}
                for name in self._names & new.keys():
                    added[name] = moved(added.get(name), number_in(old.get(name)), number_in(new[name]))
            self._read_until = committed

    def review(self, work: Work, keys: list[str]) -> None:
        """Cast doubt on each counter that lacks more than the later changes explain."""
        self._read_log()
        for record in work.records(self._route.flow.entity, keys):
            link, totals = work.link(record, self._route.link_prefix), record.merged.values
            for name in sorted(self._names & totals.keys()) if record.merged.exists and link.exists else ():
                if not link.has(name, moved(totals[name], self._later[record.key].get(name), 0)):
                    doubt(work, self._route, record, name, self._sent_at)


def doubt(work: Work, route: Route, record: Record, name: str, since: float) -> None:
    """Give a counter a found change of zero, unless its row has shown another since that time."""
    link = work.link(record, route.link_prefix)
    mark = link.marks.get(name)
    is_found = mark is not None and mark.share is not None and mark.time > since
    if is_found or record.merged.open_conflict(name) or link.known.get(name) is None:
        return
    value = link.known[name]
    corrections.take_edit(link, name, next_edit("sum", link.edits.get(name), value, value, work.clock.time(), NEVER))
    corrections.mark(link, name, Basis.FOUND, share=link.edits[name].value)
    record.dirty[route.link_prefix] = route.rules
    record.touch([name])


def _prefix(route: Route) -> str:
    return f"{NOTES}{state.digest(route.link_prefix)}/"
