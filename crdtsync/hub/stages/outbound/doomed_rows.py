"""Finds the rows that a shop is about to lose, so that they are read once more.

A shop cannot make a deletion depend on a row's state, and its last edit may not have been polled yet.  That edit would
go with the row, before `merge/contested_deletions.py` could ask about it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.extension import extension_of
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store.links.edit import EXISTS, NEVER


def doomed_refs(pipeline: Pipeline, route: Route, keys: Sequence[str]) -> list[tuple[Route, list[Any]]]:
    """Return the references of those rows among the keys that a two-way flow will delete in a shop.

    They are by route, since the rows of another flow may go with them.
    """
    if not (route.is_shop and route.two_way and route.flow.deletes) or route.flow.dry_run:
        return []
    doomed, refs = [], []
    with pipeline.lock:
        work = Work(pipeline.state)
        for record in work.records(route.flow.entity, list(keys)):
            merged = record.merged
            if merged.exists or merged.deleted_at == NEVER or merged.erased or merged.moved:
                continue
            link = work.link(record, route.link_prefix)
            if link.exists and link.ref and link.intent is None and not merged.open_conflict(EXISTS):
                doomed.append(record)
                refs.append(link.ref)
        if not doomed:
            return []
        return [(route, refs), *extension_of(route).doomed_parts(pipeline.config, pipeline.routes, work, route, doomed)]
