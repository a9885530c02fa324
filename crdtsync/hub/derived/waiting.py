"""Holds a derived entity back while its sources are incomplete, or it would delete records and create them again."""

from __future__ import annotations

import time
from contextlib import closing

from crdtsync.hub import state
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.config.derived import definition_of
from crdtsync.hub.pipeline import Pipeline
from crdtsync.hub.worker import WAKE, Worker


def wait_for_sources(pipeline: Pipeline, entity: str, worker: Worker, *, backfills: bool) -> None:
    """Until each derived entity that it builds on is current, and with `backfills` until the others have had theirs."""
    for source in _sources(pipeline, entity):
        since = time.monotonic()
        if pipeline.config.entities[source].sql:
            worker.details = {"warnings": [f"{entity} waits for {source} to be computed."]}
            while pipeline.derived_until.get(source, 0) < since and not worker.stopping:
                worker.sleep(WAKE / 4)
        elif backfills:
            worker.details = {"warnings": [f"The new query of {entity} waits for the backfill of {source}."]}
            flows = _backfilled_flows(pipeline, source)
            while not (worker.stopping or all(_is_complete(pipeline, flow) for flow in flows)):
                worker.sleep(WAKE / 4)


def _sources(pipeline: Pipeline, entity: str) -> list[str]:
    """All that it builds on, each after its own."""
    spec = pipeline.config.entities[entity]
    direct = definition_of(spec).columns if spec.sql else ()
    return list(dict.fromkeys(each for source in direct for each in (*_sources(pipeline, source), source)))


def _backfilled_flows(pipeline: Pipeline, entity: str) -> list[str]:
    found = []
    for flow in pipeline.config.flows:
        if flow.entity == entity and flow.inbound and flow.backfill and not flow.dry_run:
            with closing(new_connector(pipeline.config, flow.system)) as connector:
                found += [flow.name] if connector.can("scan") else []
    return found


def _is_complete(pipeline: Pipeline, flow: str) -> bool:
    backfill = pipeline.state.rows.get(state.BACKFILLS + flow, {})
    return bool(backfill.get("complete") == pipeline.routes[flow].fingerprint)
