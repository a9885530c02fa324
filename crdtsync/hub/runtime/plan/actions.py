"""Finds the shipments, cancellations and notes that a start would send."""

from __future__ import annotations

from itertools import chain

from crdtsync.hub.commerce.actions.planner import HELD, ActionPlanner
from crdtsync.hub.commerce.actions.starts import note_starts, scanned_sources
from crdtsync.hub.commerce.shops import is_action
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.mapping.pages import Item, Plan
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.runtime.plan.targets import Writes
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.first_copy import is_backfilled


def prepare_actions(pipeline: Pipeline) -> set[str]:
    """Set the old records aside as a start does.  Call it before the sources are read.

    Returns the names of the flows that can have something to send.  Any other is new, or its sources have not been
    backfilled, so all that they have counts as old.
    """
    config, store, now, begun = pipeline.config, pipeline.state, pipeline.clock.time(), set()
    note_starts(config, store, pipeline.routes)
    for route in (route for route in pipeline.routes.values() if is_action(config, route.flow)):
        planner, sources = ActionPlanner(pipeline, route), scanned_sources(config, pipeline.routes, route.flow)
        if planner.start.time < now and (planner.start.prepared or all(is_backfilled(store, each) for each in sources)):
            begun.add(route.flow.name)
            if planner.start.prepared != route.fingerprint:
                for _ in chain(planner.lines.index_existing() if planner.lines else (), planner.set_old_aside()):
                    pass
    return begun


def _items_of(plan: Plan) -> list[Item]:
    """Raises Unavailable where a running hub would wait."""
    if plan.waits_for is not None:
        raise Unavailable(plan.waits_for.sentence)
    return plan.items


class Actions(Writes):
    def run(self) -> None:
        planner = ActionPlanner(self._pipeline, self._route)
        for keys in self._pages_of_keys():
            # The plan has found these by a scan, which would make them old.  A start reads them from the log.
            records = zip(keys, load_published(self._store, self._flow.entity, keys), strict=True)
            new = {key for key, record in records if self._previous.is_news(record) and planner.mark_of(key) != HELD}
            items = _items_of(planner.plan(sorted(new), force=True))
            for item in items + _items_of(planner.plan([key for key in keys if key not in new])):
                if item.error:
                    self._refuse(item.write.key, item.error)
                else:
                    self._effects(self._group_of(item.write.key)).of("create").add(item.write.key)
                    self._count_emails(item.write)
        self._finish()
