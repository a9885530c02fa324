"""For how long another hub may have worked at the same time as this one, and which copies of rows that calls for.

With leases, or with one list of `nodes` and a quorum for all systems, a node that is cut off stops within seconds.
Otherwise both sides of a partition go on, and their copies would grow without end.  So entities with several links are
not settled while another hub may be running out of reach.

All copies are kept while a branch is away that may merge without the office.  An office with one node and no such
branch needs none.
"""

from __future__ import annotations

import math
from collections.abc import Container
from typing import Any

from crdtsync.hub.config.branches import branch_systems, may_merge
from crdtsync.hub.records.settled import BRANCHES_FORMAT
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.copies import PageInfo
from crdtsync.hub.tasks.steps import Steps

MARGIN = 30.0  # s beyond `failover_after`, for which a node may still write after its last heartbeat has got out
RETURN_SECONDS = 600.0  # for which the rows of sites that have just met again may still be arriving
REMOVE_EVERY = 5.0  # s
WARNING_SECONDS = 3600.0  # after which the status says that copies pile up

Beats = dict[str, dict[str, Any]]  # by node


def is_exclusive(config: HubConfig, but: Container[str] = ()) -> bool:
    """Return whether only one side of a partition can merge or run systems, apart from the given ones."""
    if config.hub.coordination != "majority":
        return True
    if config.partition is not None:  # without leases, it moves only between the workers of one machine
        return True
    systems = (system for name, system in config.systems.items() if name not in but)
    lists = {tuple(system.nodes) if system.quorum or len(system.nodes) == 1 else () for system in systems}
    return len(lists) == 1 and () not in lists


class Concurrency:
    """The work of a task on the node that merges, unless that is alone."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline, self._store = pipeline, pipeline.state
        self._removed_at = pipeline.clock.monotonic()
        self._branches = branch_systems(pipeline.config)
        self._sites_apart_at = -math.inf  # when sites that are out of reach may last have been merging

    def run(self, worker: Worker) -> Steps[None]:
        self.look()
        worker.details["warnings"] = self._warnings_of_copies()
        with self._pipeline.work():  # which first joins the rows that have come late, also while no system is active
            pass
        if self._pipeline.clock.monotonic() >= self._removed_at + REMOVE_EVERY and not worker.stopping:
            self.remove_copies(self._pipeline.clock.time())
            self._removed_at = self._pipeline.clock.monotonic()
        worker.succeeded()
        yield 2 * WAKE

    def look(self) -> None:
        """Tell the pipeline whether another hub may be running out of reach."""
        config, layouts, me = self._pipeline.config, self._pipeline.layouts, self._store.writer
        if is_exclusive(config):
            return
        branches, members = (
            self._branches if layouts.standing.format >= BRANCHES_FORMAT else {},
            self._store.node.members(),
        )
        hubs = {node for name, system in config.systems.items() if name not in branches for node in system.nodes}
        if branches and hubs == {me} and not may_merge(branches, members, members):
            layouts.note_apart(
                False, has_rivals=self._pipeline.committer.copies.is_forked()
            )  # as under an earlier file
            return
        absent = {name for name, seconds in self._other_members().items() if seconds is not None}
        if branches and (me not in hubs or may_merge(branches, absent, members) or self._sites_apart_at == -math.inf):
            self._sites_apart_at = self._pipeline.clock.monotonic()
        hubs |= self._beats().keys() - set(branches.values())
        layouts.note_apart(bool(hubs & absent) and not is_exclusive(config, but=branches))

    def _warnings_of_copies(self) -> list[str]:
        clock = self._pipeline.clock
        if clock.monotonic() > self._sites_apart_at + REMOVE_EVERY:
            return []
        oldest = next(self._pipeline.committer.copies.pages(self._store.writer), None)
        if oldest is None or oldest.time > clock.time() - WARNING_SECONDS or not self._is_any_absent():
            return []
        return [
            "Sites that are out of reach may be merging by themselves, so the store keeps a copy of every changed "
            "row, and grows. Watch its disk until they are back, or remove those that are gone for good."
        ]

    def _is_any_absent(self) -> bool:
        return any(seconds is not None for seconds in self._other_members().values())

    def remove_copies(self, now: float) -> None:
        pipeline, members = self._pipeline, self._other_members()
        beats = {node: beat for node, beat in self._beats().items() if node in members and not beat["stopped"]}
        beats = {node: beat for node, beat in beats.items() if node not in self._branches.values()}
        with pipeline.work():  # the heartbeats come first: all that was written before them is joined now
            joined = pipeline.committer.copies.head
        pages = (page for page in pipeline.committer.copies.pages() if page.id <= joined.get(page.node, ""))
        self._store.rows.delete_all([page.key for page in pages if not self._is_needed(page, beats, now)])

    def _is_needed(self, page: PageInfo, beats: Beats, now: float) -> bool:
        """A row loses only to one with a later time, and a hub's last rows are about as old as its last heartbeat."""
        overlap = self._pipeline.config.hub.failover_after + MARGIN
        if page.time > now - overlap or (self._pipeline.layouts.is_apart and page.has_settled_links):
            return True
        if self._pipeline.clock.monotonic() < self._sites_apart_at + RETURN_SECONDS:
            return True
        for node, beat in beats.items():
            received = beat["time"] - overlap
            if page.node == self._store.writer:  # the other node may be far behind
                received = min(received, beat.get("seen", {}).get(page.node, received))
            if node != page.node and received < page.time <= beat["time"] + overlap:
                return True
        return False

    def _beats(self) -> Beats:
        return self._store.rows.remembered(state.HEARTBEATS)

    def _other_members(self) -> dict[str, float | None]:
        """Return the seconds for which each has been out of reach, or None."""
        members, absences = self._store.node.members(), self._store.node.absences()
        return {name: absences[name] for name in members.keys() & absences.keys() if members[name]["state"] == "member"}
