"""Hides the key of an erased record once nothing needs it any more; see `store/hidden_keys.py`.

The key is needed to delete the record in the systems, and the change log has it until those changes expire.  Whatever
writes the record's rows again, such as a repeated `hub forget`, shows the key until a later sweep.
"""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from crdtsync.hub.config.ids import is_local
from crdtsync.hub.operations.reading import chunks, record_keys
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.stored import is_shown, read_merged
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store import state
from crdtsync.hub.store.hidden_keys import HIDDEN, Summary, hidden_name, summary_of
from crdtsync.hub.store.inventory import retained
from crdtsync.hub.store.logs import purges
from crdtsync.hub.store.logs.dead_letters import delivery_id
from crdtsync.hub.tasks.steps import Steps
from crdtsync.version import __version__

KEYS_AT_ONCE = 500
REST = 0.005  # s between them
RENAMES_MAX = 100  # that are followed from a key which a record has left


def hide_erased_keys(pipeline: Pipeline, worker: Worker) -> Steps[None]:
    store = pipeline.state
    beats = (beat for _, beat in store.rows.items(state.HEARTBEATS))
    if any(beat.get("release") != __version__ and not beat.get("retired") for beat in beats):
        return  # an earlier release would not find the hidden rows, and bring the records back
    old_data = (table for name, _ in store.rows.items(retained.RETAINED) for table in retained.load(store, name))
    awaited = {table.entity for table in old_data if table.is_due(store)}
    for entity, _ in list(store.rows.items(state.ERASED)):
        if entity in awaited or is_local(pipeline.config, entity):  # a local id is a number that must stay in use
            continue
        for keys in chunks(record_keys(store, entity), KEYS_AT_ONCE):
            rows = store.rows.packed(state.merged_prefix(entity), keys)
            if gone := [key for key, row in zip(keys, rows, strict=True) if row and not is_shown(row)]:
                with pipeline.lock:
                    _hide(pipeline, entity, gone)
            yield REST
            if worker.stopping:
                return
        _purge_if_due(pipeline, state.merged_prefix(entity))


def _hide(pipeline: Pipeline, entity: str, keys: list[str]) -> None:
    store, work, prefix = pipeline.state, Work(pipeline.state), state.merged_prefix(entity)
    if not (due := [each for each in work.records(entity, keys) if _is_due(pipeline, work, each)]):
        return
    links = list(store.links(entity))
    in_sources = Counter((summary_of(store.bucket, prefix) or Summary()).in_sources)
    in_sources.update(link for each in due for link in links if each.merged.erased and work.link(each, link).exists)
    # The store's feed goes on naming a deleted row for a while after it has been collected.
    purge_at = pipeline.clock.time() + 2 * store.node.config.feed_retention
    with store.bucket.batch():
        store.rows.put(HIDDEN + prefix, Summary(purge_at, dict(in_sources)))
        for record in due:
            merged = record.merged
            bare = Merged(merged.version, merged.time, erased=merged.erased, deleted_at=merged.deleted_at)
            bare.winners, bare.former_owners = merged.winners, merged.former_owners
            store.bucket.lwwregister(hidden_name(prefix + record.key)).set(bare.pack())
            for each in prefix, *links:
                store.rows.delete(each + record.key)


def _is_due(pipeline: Pipeline, work: Work, record: Record) -> bool:
    """Return whether the key is an erased record's or was so, and every system that the hub writes has the erasure."""
    last, rows = record.merged, pipeline.state.rows
    for _ in range(RENAMES_MAX):
        if last.moved is None or last.exists:
            break
        last = read_merged(rows.packed(state.merged_prefix(record.entity), [last.moved.key])[0])
    if not last.erased or last.deleted_at + pipeline.config.hub.retention.changes > pipeline.clock.time():
        return False
    writers = (each for each in pipeline.routes.values() if each.flow.entity == record.entity and each.flow.outbound)
    return not any(
        rows.get(state.DEAD_LETTERS + delivery_id(each.flow, record.key))
        or (each.two_way and work.link(record, each.link_prefix).may_exist)
        for each in writers
    )


def _purge_if_due(pipeline: Pipeline, prefix: str) -> None:
    store = pipeline.state
    if (summary := summary_of(store.bucket, prefix)) and 0 < summary.purge_at <= pipeline.clock.time():
        purges.request(store)
        store.rows.put(HIDDEN + prefix, replace(summary, purge_at=0))
