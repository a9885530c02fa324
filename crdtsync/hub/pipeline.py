"""The state that all of a hub's threads share, and the one way in which they change records.

An edit passes through these stages, a page at a time.  `pages.py` has what they hand to each other.

| stage         | folder     | takes                 | gives                                           |
|---------------|------------|-----------------------|-------------------------------------------------|
| 1. read       | `inbound`  | a connector's events  | arrivals                                        |
| 2. map        | `mapping`  | arrivals              | readings: keys and typed fields                 |
| 3. find edits | `edits`    | readings              | findings, and edits in the records' links       |
| 4. merge      | `merge`    | records with edits    | merged records, and their changes               |
| 5. commit     | `commit`   | the unit of work      | rows, maps and the change log, in the store     |
| 6. plan       | `outbound` | the keys that are due | items                                           |
| 7. write      | `outbound` | items                 | a connector's results                           |
| 8. confirm    | `outbound` | items and results     | links and dead letters, which are committed too |

`inbound/intake.py` runs the first five, and `outbound/delivery.py` the last three, each in threads of their own.
Between them is the store: `outbound/backlog.py` finds there which records a flow has to deliver.

Every record can take this way, and one that a shop has always does.  For the ordinary changes of a settled record, as
between two databases, stages 3 and 4 and the two-way planning have compiled shortcuts; see `records/`.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub import state
from crdtsync.hub.commit.batches import Committer
from crdtsync.hub.commit.forks import Forks
from crdtsync.hub.config import shops
from crdtsync.hub.config.routes import compile_routes
from crdtsync.hub.edits.slow_reads import SlowReads
from crdtsync.hub.identity.witnesses import Witnesses
from crdtsync.hub.links.edit import ACCUMULATING
from crdtsync.hub.logs import cursors
from crdtsync.hub.logs.boundaries import Boundaries
from crdtsync.hub.logs.change_log import ChangeLog
from crdtsync.hub.logs.copies import Copies, Head
from crdtsync.hub.logs.event_log import EventLog
from crdtsync.hub.logs.stats import Stats
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.merge.conflicts import Conflicts
from crdtsync.hub.merge.merger import Merger
from crdtsync.hub.merge.shipment_lines import ShipmentLines
from crdtsync.hub.pages import Item
from crdtsync.hub.pii import Cipher
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Layout, Work, merged_links
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.state import LinkInfo, State
from crdtsync.hub.terms import require_current_term
from crdtsync.hub.tracing.context import HISTORY_MAX
from crdtsync.hub.verification.budget import Budget

if TYPE_CHECKING:
    from crdtsync import Node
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


class Standing(Struct, frozen=True):
    """This node's place among the hubs of its cluster."""

    format: int  # of the state that it may write
    merging: bool = True  # it is the node that merges
    alone: bool = True  # no other node has, or is meant to have, a hub
    systems: frozenset[str] = frozenset()  # that it runs


class Pipeline:
    """It has no threads and no connections, so a test can drive it step by step."""

    def __init__(self, node: Node, config: HubConfig, spans: InboundSpans | None = None) -> None:
        self.config, self.state, self.stats = config, State(node, config.hub.bucket), Stats()
        self.spans = spans  # None unless tracing is on
        self.state.check_held()
        self.cipher = Cipher.of(config)
        self.routes = compile_routes(config, self.cipher, self.state)
        self.event_log = EventLog(self.state, config.hub.retention.event_ids)
        self.change_log = ChangeLog(self.state)
        self.boundaries = Boundaries(self.state, config.flows)
        self.copies = Copies(self.state)
        self.committer = Committer(self.state, self.change_log, self.boundaries, self.copies)
        self.conflicts = Conflicts(self.state, self.stats)
        self.links = {entity: self._links_of(entity) for entity in config.entities}
        self.mergers = {entity: self._merger_of(entity) for entity in config.entities}
        self._shipment_lines = ShipmentLines(config)
        self._forks = Forks(self.state, self.copies, self.mergers)
        self.lock = FairLock()
        self.slow_reads = SlowReads()
        self.witnesses = Witnesses()
        self.in_flight: dict[str, list[Item]] = {}  # by link prefix, the two-way writes that await their results
        self.unanswered_at: dict[str, float] = {}  # by link prefix, when two-way writes last failed to get a result
        self.unfollowed: set[str] = set()  # entities whose writes through the API the merger has yet to catch up with
        self.links_merged_until: dict[str, float] = {}  # by entity, the monotonic time up to which edits are merged
        self.derived_until: dict[str, float] = {}  # by derived entity, the monotonic time up to which it is current
        self.parcels_until: dict[str, float] = {}  # in a partition, by system, its stream's `read_until`
        self.budget = Budget()  # for all verification on this node
        self.receiving_cpu = 0.0  # s of processor time that the threads which answer webhooks have used so far
        self.behind: set[str] = set()  # critical flows that have a backlog and are working it off
        self.is_apart = False  # another hub may be running out of reach; see `runtime/concurrency.py`
        self.standing = Standing(self.state.rows.get(state.FORMAT_KEY, state.FORMAT))
        self.layouts = {entity: self._layout_of(entity) for entity in config.entities}

    def _links_of(self, entity: str) -> dict[str, LinkInfo]:
        """All that it has ever had, by the prefix of their rows."""
        links = self.state.links(entity)
        for route in self.routes.values():
            flow = route.flow
            if flow.entity == entity and flow.inbound and not flow.movements:
                links[route.link_prefix] = LinkInfo(flow.system, flow.link, merged=not flow.dry_run)
        return links

    def _merger_of(self, entity: str) -> Merger:
        links, systems = merged_links(self.links[entity]), list(self.config.systems)
        readers = [
            route
            for route in self.routes.values()
            if route.flow.entity == entity and route.flow.inbound and not (route.flow.movements or route.flow.dry_run)
        ]
        # What was typed into a checkout must not replace what an account or a database has.
        readers.sort(key=lambda route: (shops.reads_buyers(route.flow), systems.index(route.flow.system)))
        return Merger(Fields(self.config.entities[entity], self.cipher, self.state), readers, links, self.conflicts)

    def _layout_of(self, entity: str) -> Layout:
        standing, links = self.standing, merged_links(self.links[entity])
        writers = [route.flow for route in self.routes.values() if route.two_way and route.flow.outbound]
        may_settle = standing.format >= 2 and standing.merging and self._fits_settled_form(entity, links)
        return Layout(
            links,
            settles=may_settle and self._writes_all(links),
            alone=standing.alone,
            writers=frozenset(flow.link for flow in writers if flow.entity == entity),
            renames=standing.format >= 2 and standing.merging and self._runs_all(entity),
            copies=may_settle and bool(links) and not standing.alone,
            format=standing.format,
        )

    def _runs_all(self, entity: str) -> bool:
        """Whether this node runs all systems whose sync state a rename changes."""
        routes = [route for route in self.routes.values() if route.flow.entity == entity and not route.flow.movements]
        systems = {route.flow.system for route in routes if route.flow.inbound or route.moves_rows}
        return self.standing.alone or systems <= self.standing.systems

    def _writes_all(self, links: dict[str, LinkInfo]) -> bool:
        """A settled row holds all links.  The copies that make up for that are kept only for a short overlap."""
        if self.standing.alone:
            return True
        # The link of a system that was removed from the file has no writer.
        systems = {link.system for link in links.values()} & self.config.systems.keys()
        return systems <= self.standing.systems and not (self.is_apart and len(links) > 1)

    def _fits_settled_form(self, entity: str, links: dict[str, LinkInfo]) -> bool:
        """Whether all its systems have exact logs, and each of its values is that of one edit."""
        if entity in self._shipment_lines.entities:  # the compiled routines would not index them
            return False
        if any(route.rules.history for route in self.routes.values() if route.link_prefix in links):
            return False
        return all(
            field.merge not in ("ledger", *ACCUMULATING) for field in self.config.entities[entity].fields.values()
        )

    @property
    def merging(self) -> bool:
        return self.standing.merging

    def take_standing(self, standing: Standing) -> None:
        """It waits for the lock only to change something, so that a long unit of work delays no heartbeat."""
        if standing != self.standing:
            with self.lock:
                self.standing = standing
                self.layouts = {entity: self._layout_of(entity) for entity in self.config.entities}

    def note_apart(self, is_apart: bool) -> None:
        if is_apart != self.is_apart:
            with self.lock:
                self.is_apart = is_apart
                self.layouts = {entity: self._layout_of(entity) for entity in self.config.entities}

    def stop_merging(self) -> None:
        """It takes no lock, since a thread that was abandoned may hold it."""
        self.layouts = {
            entity: replace(layout, settles=False, renames=False) for entity, layout in self.layouts.items()
        }
        self.standing = replace(self.standing, merging=False)

    @contextmanager
    def work(self) -> Iterator[Work]:
        """A unit of work.  At its end, the records that it touched go through the merge and commit stages.

        Raises Unavailable, and commits nothing more, if another node's rows for its records arrive meanwhile.
        """
        with self.lock:
            has_copies = any(layout.copies for layout in self.layouts.values())
            heads = self.copies.other_heads() if has_copies else None
            if heads is not None:
                self._forks.join(heads, partial(self._unit, heads))
            with self._unit(heads) as work:
                yield work

    @contextmanager
    def _unit(self, heads: dict[str, Head] | None) -> Iterator[Work]:
        """`heads` are the other nodes' from before it has read anything, if rows are copied."""
        work = Work(self.state, self.layouts, self.committer.is_untouched, partial(self._finish, heads))
        yield work
        self._finish(heads, work)

    def _finish(self, heads: dict[str, Head] | None, work: Work) -> None:
        require_current_term()
        self.committer.post_movements(work)
        for records in work.entities.values():
            for record in list(records.expanded.values()):
                if record.to_merge:
                    self._merge(work, record)
        self._shipment_lines.note(work)
        if heads is not None and work.entities:
            self._forks.check_unaffected(work, heads)
        self.committer.commit(work, owns_records=self.merging or self.standing.alone)
        for prefix, old_key, new_key in work.moved_links:
            for item in self.in_flight.get(prefix, ()):
                if (item.renamed_to or item.write.key) == old_key:
                    item.renamed_to = new_key

    def _merge(self, work: Work, record: Record) -> None:
        if not self.merging:
            self._leave_unmerged(record)
        elif self.spans:
            self.spans.merge(self.mergers[record.entity], work, record)
        else:
            self.mergers[record.entity].merge(work, record)

    def _leave_unmerged(self, record: Record) -> None:
        """Mark the record's edits for the node that merges."""
        for prefix in record.dirty:
            link = record.links[prefix]
            waiting = link.traces if self.spans and link.unmerged not in record.merged.inputs.values() else []
            link.unmerged, link.traces = state.unique_id(), [*waiting, *record.cause.traces][-HISTORY_MAX:]

    def cipher_for(self, system: str) -> Cipher | None:
        """The cipher for a system's raw events, if they can hold personal data.

        That is so for every system that touches an entity with personal fields, whichever fields it maps.
        """
        file = self.config.file or self.config  # another partition may have that entity
        entities = (file.entities[flow.entity] for flow in file.flows_of(system))
        return self.cipher if any(entity.has_personal_fields for entity in entities) else None

    def paused(self, flow: Flow) -> bool:
        return self.state.rows.get(state.PAUSED + flow.name) is not None

    def entities_with_row_readers(self) -> set[str]:
        """Those with a one-way flow that has no cursor in the change log yet."""
        return {
            route.flow.entity
            for name, route in self.routes.items()
            if route.flow.outbound and not route.two_way and cursors.load(self.state, name, route.fingerprint) is None
        }
