"""The state that all of a hub's threads share, and the one way in which they change records."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from crdtsync.hub import state
from crdtsync.hub.commit.event_log import EventLog
from crdtsync.hub.commit.work import Record, Work
from crdtsync.hub.config.routes import compile_routes
from crdtsync.hub.mapping.mapper import Fields
from crdtsync.hub.merge.conflicts import Conflicts
from crdtsync.hub.merge.merger import Merger
from crdtsync.hub.pii import Cipher
from crdtsync.hub.runtime.stats import Stats
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.state import State
from crdtsync.hub.tracing.context import HISTORY_MAX

if TYPE_CHECKING:
    from crdtsync.hub.tracing.inbound import InboundSpans


class FairLock:
    """A reentrant lock that a busy thread cannot take again before one that waits, as it can a plain one."""

    def __init__(self) -> None:
        self._lock, self._turnstile = threading.Lock(), threading.Lock()
        self._owner, self._depth = 0, 0

    def __enter__(self) -> None:
        if self._owner != threading.get_ident():
            with self._turnstile:
                self._lock.acquire()
            self._owner = threading.get_ident()
        self._depth += 1

    def __exit__(self, *_: object) -> None:
        self._depth -= 1
        if not self._depth:
            self._owner = 0
            self._lock.release()


class Pipeline:
    """It has no threads and no connections, so a test can drive it step by step."""

    def __init__(self, node: Any, config: HubConfig, spans: InboundSpans | None = None) -> None:
        self.spans = spans  # None unless tracing is on
        self.config, self.state, self.stats = config, State(node, config.hub.bucket), Stats()
        self.state.check_held()
        self.cipher = Cipher.of(config)
        self.routes = compile_routes(config, self.cipher)
        self.event_log = EventLog(self.state, config.hub.retention.event_ids)
        self.conflicts = Conflicts(self.state, self.stats)
        self.lock = FairLock()
        self.merging = True  # whether this node is the one that merges
        self.unfollowed: set[str] = set()  # entities whose writes through the API the merger has yet to catch up with
        self.followers: dict[str, Any] = {}  # by entity, the consumer that finds those writes
        self.receiving_cpu = 0.0  # s of processor time that the threads which answer webhooks have used so far
        self.behind: set[str] = set()  # critical flows that have a backlog and are working it off
        order = list(config.systems)
        readers = [r for r in self.routes.values() if r.flow.inbound and not r.flow.movements and not r.flow.dry_run]
        readers.sort(key=lambda route: order.index(route.flow.system))
        self.links = {name: self.state.rows.get(state.LINKS + name, {}) for name in config.entities}
        for route in self.routes.values():
            if route.flow.inbound and not route.flow.movements:
                self.links[route.flow.entity][route.links] = [
                    route.flow.system,
                    route.flow.link,
                    not route.flow.dry_run,
                ]
        self.mergers = {
            name: Merger(
                Fields(entity, self.cipher),
                [r for r in readers if r.flow.entity == name],
                self.links[name],
                self.conflicts,
            )
            for name, entity in config.entities.items()
        }

    @contextmanager
    def work(self) -> Iterator[Work]:
        """A unit of work.  At its end the records that it touched are merged, and everything is written."""
        with self.lock:
            work = Work(self.state, tuple(self.followers.values()))
            yield work
            work.post()
            for record in work.records.values():
                if not record.to_merge:
                    continue
                if not self.merging:
                    self._leave_unmerged(record)
                elif self.spans:
                    self.spans.merge(self.mergers[record.entity], work, record)
                else:
                    self.mergers[record.entity].merge(work, record)
            work.commit()

    def _leave_unmerged(self, record: Record) -> None:
        """Mark the record's edits for the node that merges."""
        for prefix in record.dirty:
            link = record.links[prefix]
            waiting = link.traces if self.spans and link.unmerged not in record.merged.inputs.values() else ()
            link.unmerged, link.traces = state.unique_id(), (*waiting, *record.traces)[-HISTORY_MAX:]

    def cipher_for(self, system: str) -> Cipher | None:
        """The cipher for a system's raw events, if they can hold personal data.

        That is so for every system that touches an entity with personal fields, whichever fields it maps.
        """
        entities = {flow.entity for flow in self.config.flows_of(system)}
        return self.cipher if any(self.mergers[name].fields.personal for name in entities) else None

    def paused(self, flow: Flow) -> bool:
        return self.state.rows.get(state.PAUSED + flow.name) is not None
