"""Finds out in whose subsets a record is, before an erasure drops the values that show it.

The rows that follow the record stay only at those sites; see `rules/subsets/orphans.py`.  A log may still have a move
of the record, which the hub would ignore after the erasure, so the erasure waits for the logs.  But it is a legal duty.
If a log cannot be read in time, it goes ahead, with the owners that the hub knows.  No row leaves a site on a guess.
"""

from __future__ import annotations

import math

from crdtsync.hub.records.stored import load_link, read_merged
from crdtsync.hub.records.unmerged import is_merged
from crdtsync.hub.rules.subsets.applied import rules_following
from crdtsync.hub.rules.subsets.graph import Graph
from crdtsync.hub.rules.subsets.orphans import Orphans
from crdtsync.hub.rules.subsets.rows import RowReader
from crdtsync.hub.rules.subsets.shape import Shape, Shaper, stored_tables
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.inbound.log_waits import has_read_all_until
from crdtsync.hub.store import state
from crdtsync.hub.tasks.steps import Steps

PATIENCE_SECONDS = 10.0
LOOK_SECONDS = 0.1


class ErasureWait:
    """Make one for the requests that are taken together.  They share one wait, which ends for good."""

    def __init__(self, pipeline: Pipeline, worker: Worker) -> None:
        self._pipeline, self._worker, self._deadline = pipeline, worker, math.inf
        self._moment = math.nextafter(pipeline.clock.time(), math.inf)

    def await_moves(self, entity: str, key: str) -> Steps[bool]:
        """Wait until the record has every move from before the request, or the time is up.

        Returns False if the task has to stop first.  The request then stays in the queue.
        """
        pipeline, clock = self._pipeline, self._pipeline.clock
        if not rules_following(pipeline.config, pipeline.state, entity):
            return True
        # A database with a subset cannot edit another site's rows, so its moves are not awaited.
        readers = (flow for flow in pipeline.config.flows_about(entity) if flow.inbound and not flow.dry_run)
        whole = (flow for flow in readers if not pipeline.config.systems[flow.system].subset)
        flows = [flow for flow in whole if pipeline.routes[flow.name].exact]
        while not self._has_merged(flows, entity, key):
            self._deadline = min(self._deadline, clock.monotonic() + PATIENCE_SECONDS)
            if self._worker.stopping:
                return False
            if clock.monotonic() >= self._deadline:
                break
            yield LOOK_SECONDS
        return True

    def _has_merged(self, flows: list[Flow], entity: str, key: str) -> bool:
        store = self._pipeline.state
        is_read = has_read_all_until(self._worker.context, {flow.system for flow in flows}, self._moment)
        merged = read_merged(store.rows.packed(state.merged_prefix(entity), [key])[0])
        if not merged.exists:
            return True
        return is_read and all(
            is_merged(merged, flow.link, load_link(store, entity, key, flow.link)) and not store.is_paused(flow.name)
            for flow in flows
        )


def owners_of(pipeline: Pipeline, entity: str, key: str) -> list[str] | None:
    """Return the systems whose own row the record is, or was until its deletion.  None if no rows follow it."""
    config, store = pipeline.config, pipeline.state
    if not (by_system := rules_following(config, store, entity)):
        return None
    joins, reader, graph = Shaper(config, store, stored_tables(config, store), "").joins, RowReader(config), Graph()
    judges = {
        system: Orphans(store, config, reader, graph, Shape(rules, joins), system, lambda _entity: ())
        for system, rules in by_system.items()
    }
    return [system for system, judge in judges.items() if judge.was_own_parent((entity, key))]
