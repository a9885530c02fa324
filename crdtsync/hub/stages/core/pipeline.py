"""The unit of work: the one way in which a hub's tasks change records.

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

`inbound/intake.py` runs the first five, and `outbound/loop.py` the last three, each in tasks of their own.
Between them is the store: `outbound/dues.py` finds there which records a flow has to deliver.

Every record can take this way, and one that a shop has always does.  For the ordinary changes of a settled record, as
between two databases, stages 3 and 4 and the two-way planning have compiled shortcuts; see `records/`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route, compile_routes
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.terms import require_current_term
from crdtsync.hub.kit.trace_context import HISTORY_MAX
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Conversion, EntityWork, Work, merged_links
from crdtsync.hub.rules.extension import extension_of
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.stages.commit.forks import Forks
from crdtsync.hub.stages.core.applications import Applications
from crdtsync.hub.stages.core.layouts import Layouts
from crdtsync.hub.stages.core.lock import AtomicLock, FairLock
from crdtsync.hub.stages.core.signals import WritesInFlight
from crdtsync.hub.stages.core.unread_moves import UnreadMoves
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.merger import Merger
from crdtsync.hub.stages.merge.rename_notices import RenameNotices
from crdtsync.hub.stages.merge.switches import Switch
from crdtsync.hub.store import contacts
from crdtsync.hub.store.links import corrections
from crdtsync.hub.store.logs.boundaries import Boundaries
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.logs.copies import Head
from crdtsync.hub.store.logs.stats import Stats
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State

if TYPE_CHECKING:
    from crdtsync import Node
    from crdtsync.hub.stages.tracing.inbound import InboundSpans


class Pipeline:
    """It has no threads and no connections, so a test can drive it step by step."""

    def __init__(self, node: Node, config: HubConfig, spans: InboundSpans | None = None) -> None:
        self.state, self.stats, self.lock = State(node, config.hub.bucket), Stats(), FairLock()
        self.clock, self.unread_moves = self.state.clock, UnreadMoves(self.state, lambda name: self.layouts.runs(name))
        self.atomic_lock = AtomicLock(
            self.lock, lambda: node.hold_replication() if self.layouts.is_spread else nullcontext()
        )
        self.spans = spans  # None unless tracing is on
        self.state.check_held()
        self._build(config, is_alone=True)

    def configure(self, config: HubConfig) -> None:
        """Take another file.  No task may be running, but webhooks are received meanwhile."""
        self._build(config, is_alone=self.layouts.standing.alone)

    def _build(self, config: HubConfig, *, is_alone: bool) -> None:
        self.cipher, self.config = Cipher.of(config), config
        self.routes = compile_routes(config, self.cipher, self.state)
        self.change_log = ChangeLog(self.state)
        self.boundaries = Boundaries(self.state, config.flows, lambda: self.merging or not self.follows_links)
        self.committer = Committer(self.state, self.change_log, self.boundaries)
        by_entity = {name: [self.routes[flow.name] for flow in config.flows_about(name)] for name in config.entities}
        self._follower = extension_of(config).record_follower(config, self.routes)
        layouts = Layouts(self.state, config, by_entity, self._follower.entities, self.lock)
        layouts.take_standing(replace(layouts.standing, alone=is_alone))
        self.layouts = layouts
        self.mergers = {entity: self._merger_of(entity, routes) for entity, routes in by_entity.items()}
        self.switches = {entity: Switch(self.state, merger) for entity, merger in self.mergers.items()}
        self._forks = Forks(self.state, self.committer.copies, self.mergers, config, self.routes.values())
        self._notices = RenameNotices(self.state, self.routes)
        self.in_flight = WritesInFlight()
        self.applications = Applications(config.flows, self.clock)

    def _merger_of(self, entity: str, routes: list[Route]) -> Merger:
        links, systems = merged_links(self.layouts.links[entity]), list(self.config.systems)
        readers = [route for route in routes if route.flow.inbound and not (route.flow.movements or route.flow.dry_run)]
        readers.sort(key=lambda route: (route.traits.gives_way, systems.index(route.flow.system)))
        fields = Fields(self.config.entities[entity], self.cipher, self.state)
        conflicts = Conflicts(self.state, self.stats)
        return Merger(self.config, fields, readers, links, conflicts, lambda name: self.mergers[name].creations)

    @property
    def merging(self) -> bool:
        return self.layouts.standing.merging

    @property
    def follows_links(self) -> bool:
        """Whether the node that merges looks for edits that were stored without a merge.

        With leases a lone hub does too, since it can get the lease of a system before the one for merging.
        """
        return not self.layouts.standing.alone or self.config.hub.coordination != "majority"

    def is_cut_off(self) -> bool:
        """Return whether no record can change here, since this node neither merges nor reaches another."""
        if self.merging:
            return False
        return None not in contacts.absences(self.state).values()

    @contextmanager
    def work(self) -> Iterator[Work]:
        """A unit of work.  At its end, the records that it touched go through the merge and commit stages.

        Raises Unavailable, and commits nothing more, if another node's rows for its records arrive meanwhile.
        """
        with self.lock:
            self.follow_renames()
            heads = self.committer.copies.other_heads() if self.layouts.has_copies else None
            if heads is not None:
                self._forks.join(heads, partial(self._unit, heads))
            with self._unit(heads) as work:
                yield work

    def join_fork(self) -> bool:
        """Join concurrent rows for a task that reads without a unit of work.  Return whether there were any."""
        if not (self.layouts.has_copies and self.committer.copies.is_forked()):
            return False
        with self.work():
            return True

    def follow_renames(self) -> None:
        """Move the links of this node's systems after the records that the office has renamed."""
        if self.layouts.own_systems:
            with self.lock:
                for system, notice in self._notices.due(sorted(self.layouts.own_systems)):
                    with self._unit(None) as work:
                        self._notices.take(work, system, notice)

    @contextmanager
    def _unit(self, heads: dict[str, Head] | None) -> Iterator[Work]:
        """`heads` are the other nodes' from before it has read anything, if rows are copied."""
        finish = partial(self._finish, heads)
        work = Work(self.state, self.layouts, self.committer.is_untouched, finish, self._conversion)
        yield work
        self._finish(heads, work)

    def _conversion(self, work: Work, entity: str) -> Conversion | None:
        return self.switches[entity].conversion(work, self.layouts[entity]) if entity in self.switches else None

    def _finish(self, heads: dict[str, Head] | None, work: Work) -> None:
        require_current_term()
        with self.committer.posting(work, merges=self.merging):
            for records in work.entities.values():
                if records.moved:
                    self._merge_moved(work, records)
                if self.merging and (merger := self.mergers.get(records.entity)) and merger.equal_rows.are_shared:
                    merger.equal_rows.find_rival_updates(work, records)
                for record in list(records.expanded.values()):
                    if record.to_merge:
                        self._merge(work, record)
            self._follower.note(work)
            if heads is not None and (work.entities or work.place_copies):
                self._forks.check_unaffected(work, heads)
            self.in_flight.note_changes(work)
            if work.remote_systems and self.follows_links:
                self.boundaries.begin_merging(work.remote_systems)
            self.committer.commit(work, owns_records=self.merging or self.layouts.standing.alone)
        self.in_flight.follow_renames(work.moved_links)

    def _merge_moved(self, work: Work, records: EntityWork) -> None:
        """The records that cannot be merged in their rows are expanded."""
        if self.merging and not self.spans and records.entity not in self._follower.entities:
            self.mergers[records.entity].moved_rows.merge(work, records)
        for key in list(records.moved):
            records.record(key)

    def _merge(self, work: Work, record: Record) -> None:
        self.switches[record.entity].check_converted(work, record, merges=self.merging)
        if not self.merging:
            self._leave_unmerged(record)
        elif self.spans:
            self.spans.merge(self.mergers[record.entity], work, record)
        else:
            self.mergers[record.entity].merge(work, record)

    def _leave_unmerged(self, record: Record) -> None:
        """Mark the record's edits for the node that merges.  Raises Unavailable if that would never find them."""
        if record.dirty and not self.follows_links:
            raise Unavailable("The hub is not merging at the moment. It reads these changes again once it is.")
        for prefix in record.dirty:
            link = record.links[prefix]
            waiting = link.traces if self.spans and link.unmerged not in record.merged.inputs.values() else []
            corrections.await_merge(link, self.clock.unique_id(), [*waiting, *record.cause.traces][-HISTORY_MAX:])
