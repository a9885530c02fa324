"""Whether a flow, as it is now, has had its first copy.

Until then, what its gate has withheld is not judged, and the flows that refer to its table do not begin theirs.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.reach import is_far_copy
from crdtsync.hub.config.routes import Route
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.first_copies import BEGUN, COPIED, is_read, was_computed
from crdtsync.hub.store.state import State


class FirstCopy:
    def __init__(
        self, config: HubConfig, store: State, route: Route, sources: Sequence[Route], *, has_run: bool
    ) -> None:
        """`sources` are the flows about its entity."""
        self._store, self._rows, self._route = store, store.rows, route
        stored = self._rows.get(COPIED + route.flow.name)
        self.is_new = stored is None and not has_run  # no earlier run of a hub can have written any of it
        if stored is None:  # it is new, or version 0.2.0 has run it
            stored = route.fingerprint if has_run else BEGUN
            self._rows.put(COPIED + route.flow.name, stored)
        self.is_done = stored == route.fingerprint
        self.has_ever_ended = stored != BEGUN  # as the flow is now, or as it was before
        awaited = (source for source in sources if not is_far_copy(config, source.flow, store))
        self._unread = [] if self.is_done else [source for source in awaited if _is_scanned(config, source.flow)]
        self._has_backfills = bool(self._unread)
        # A run that ended before the query's first result would deliver nothing until the next one.
        self._awaits_query = bool(route.flow.schedule and config.entities[route.flow.entity].sql) and not self.is_done
        self._read_at = 0.0  # when the last of those backfills was seen to be complete

    @property
    def is_copying(self) -> bool:
        """Whether it may be delivering the records of a backfill."""
        return self._has_backfills and not self.is_done

    def is_read(self) -> bool:
        """Whether the hub has all the records that the entity's sources had."""
        if not self._read_at:
            self._unread = [source for source in self._unread if not is_backfilled(self._store, source)]
            self._awaits_query = self._awaits_query and not was_computed(self._store, self._route.flow.entity)
            self._read_at = 0 if self._unread or self._awaits_query else self._store.clock.time()
        return bool(self._read_at)

    def note(self, delivered_until: float) -> None:
        if not self.is_done and self.is_read() and delivered_until >= self._read_at:
            self._rows.put(COPIED + self._route.flow.name, self._route.fingerprint)
            self.is_done = self.has_ever_ended = True


def is_backfilled(store: State, source: Route) -> bool:
    return is_read(store, source.flow.name, source.fingerprint)


def _is_scanned(config: HubConfig, flow: Flow) -> bool:
    is_wanted = flow.inbound and flow.backfill and not (flow.dry_run or flow.movements)
    return is_wanted and connector_can(config, flow.system, "scan")
