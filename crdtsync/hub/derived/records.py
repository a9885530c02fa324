"""Writes the rows of a query's result as records, each with a version and an entry in the change log."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

from crdtsync.hub import state
from crdtsync.hub.commit.batches import REFUSED
from crdtsync.hub.links.edit import EXISTS
from crdtsync.hub.merge.publishing import Earlier, publish
from crdtsync.hub.pages import Invalid
from crdtsync.hub.pipeline import Pipeline
from crdtsync.hub.records.merged import Winner
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.records.work import EntityWork
from crdtsync.hub.spec import QUERY

Rows = Mapping[str, dict[str, Any] | None]  # by key; None deletes the record


def write(pipeline: Pipeline, entity: str, rows: Rows) -> dict[str, str]:
    """Returns, by key, why some rows cannot be stored.  Their records stay as they are."""
    refused = {
        key: f"A key must have at most {state.KEY_BYTES_MAX} bytes, and no NUL."
        for key in rows
        if len(key.encode()) > state.KEY_BYTES_MAX or "\0" in key
    }
    problems = {key: reason for key, reason in refused.items() if rows[key] is not None}
    keys = [key for key in rows if key not in refused]
    try:
        with pipeline.work() as work:
            records = work.entity(entity)
            records.load(keys)
            for key in keys if pipeline.merging else ():
                try:
                    _change(pipeline, records, key, rows[key])
                except Invalid as error:
                    problems[key] = str(error)
    except REFUSED as error:
        if len(keys) == 1:
            return problems | {keys[0]: str(error)}
        for key in keys:
            problems |= write(pipeline, entity, {key: rows[key]})
    return problems


def _change(pipeline: Pipeline, records: EntityWork, key: str, row: dict[str, Any] | None) -> None:
    fields, before = pipeline.mergers[records.entity].fields, read_published(records.row(key))
    values = {} if row is None else dict(fields.seal(key, fields.convert(row), before.values))
    if before.erased or (before.exists == (row is not None) and before.values == values):
        return
    record, winner = records.record(key), Winner(QUERY, time.time())
    merged = record.merged
    changed = {
        name: value for name, value in values.items() if name not in before.values or before.values[name] != value
    }
    merged.exists, merged.values = row is not None, {name: before.values.get(name) for name in values} | changed
    merged.winners = {name: each for name, each in merged.winners.items() if name in values or name == EXISTS}
    merged.winners |= dict.fromkeys(changed if before.exists and merged.exists else [*changed, EXISTS], winner)
    record.cause.system = QUERY
    record.cause.resolved = list(before.values.keys() - values.keys())  # so that their removal is the query's too
    record.delete = bool(record.cause.resolved)
    record.updates = dict(merged.values) if record.delete else changed
    records.changes += publish(record, Earlier(before.values, ()) if before.exists else None)
