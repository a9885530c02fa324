"""Holds a derived entity back while its sources are incomplete.

A result from half of the stock would ask for reorders, and one from half of the categories would delete records.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from crdtsync.hub.config import described
from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.derived import sources_of
from crdtsync.hub.config.reach import is_far_copy
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.signals import Progress
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.store.first_copies import is_read
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Check, Reason
from crdtsync.hub.tasks.steps import Steps


def wait_for_sources(pipeline: Pipeline, entity: str, worker: Worker) -> Steps[None]:
    """Until the entities that it builds on have all their records, or the worker is stopped."""
    columns, worker.details = sources_of(pipeline.config, entity), {}
    for source in _sources(pipeline, entity):
        for check in completeness(pipeline, worker.context.progress, source, columns.get(source, [])):
            yield from wait_out(check, worker)


def wait_out(check: Check, worker: Worker) -> Steps[None]:
    """Show the worker as waiting until the check has no reason, or the worker is stopped."""
    while not worker.stopping and (reason := check()) is not None:
        worker.wait_for(reason)
        yield WAKE / 4
    worker.wait_for(None)


def until(is_done: Callable[[], bool], reason: Reason) -> Check:
    return lambda: None if is_done() else reason


def completeness(pipeline: Pipeline, progress: Progress, source: str, columns: list[str]) -> Iterator[Check]:
    """What an entity needs to have all its records, with these columns.  Await each before taking the next."""
    readers = (flow for flow in pipeline.config.flows_about(source) if flow.inbound and not flow.dry_run)
    readers = (flow for flow in readers if not is_far_copy(pipeline.config, flow, pipeline.state))
    flows = [flow.name for flow in readers if flow.backfill and connector_can(pipeline.config, flow.system, "scan")]
    yield lambda: next((conditions.BACKFILL.about(flow) for flow in flows if not _is_complete(pipeline, flow)), None)
    yield until(lambda: _is_described(pipeline, source, columns), conditions.COLUMNS.about(source))
    since = pipeline.clock.monotonic()
    if pipeline.config.entities[source].sql:
        yield until(lambda: progress.derived.has_reached(source, since), conditions.COMPUTATION.about(source))
        return
    yield until(lambda: source not in progress.unfollowed, conditions.MERGING.about(source))
    if not pipeline.layouts.standing.alone:  # another node may have made the backfill
        yield until(lambda: progress.merged_links.has_reached(source, since), conditions.MERGING.about(source))


def _sources(pipeline: Pipeline, entity: str) -> list[str]:
    """All that it builds on, each after its own.  Those with partitions are awaited by their outlets."""
    direct = [name for name in sources_of(pipeline.config, entity) if name in pipeline.config.entities]
    return list(dict.fromkeys(each for source in direct for each in (*_sources(pipeline, source), source)))


def _is_described(pipeline: Pipeline, entity: str, columns: list[str]) -> bool:
    """Without the description of its table, the columns of the key would be null, and equal rows would count once."""
    flow, key = described.model_flow(pipeline.config, entity), described.key_columns(pipeline.config, entity)
    if flow is None or not (flow.is_keyless or set(map(str.lower, key)) & set(map(str.lower, columns))):
        return True
    table = described.load(pipeline.state, entity)
    return table is not None and list(table.key_names) == key


def _is_complete(pipeline: Pipeline, flow: str) -> bool:
    return is_read(pipeline.state, flow, pipeline.routes[flow].fingerprint)
