"""The threads of the node that merges: they follow API writes, other nodes' edits, and operators' requests."""

from __future__ import annotations

import itertools
import logging
import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import Any

import msgspec

from crdtsync.hub import state
from crdtsync.hub.commit import queues
from crdtsync.hub.commit.work import REFUSED
from crdtsync.hub.edits.edit import EXISTS
from crdtsync.hub.mapping.validation import Invalid
from crdtsync.hub.merge.merged import Merged, Published
from crdtsync.hub.merge.merger import publish
from crdtsync.hub.runtime.pipeline import Pipeline
from crdtsync.hub.runtime.worker import WAKE, Worker
from crdtsync.hub.spec import STORE
from crdtsync.hub.state import State

log = logging.getLogger("crdtsync.hub")

LINGER = 0.005  # s between batches
LINGER_OWN = 0.05  # after a batch of only the hub's own writes, which are cheaper to skip in large batches


def consumer_names(entity: str) -> tuple[str, str]:
    """Of the records, and of the links."""
    return f"hub-records:{entity}", f"hub-links:{entity}"


def workers(pipeline: Pipeline, *, alone: bool) -> list[Worker]:
    """`alone`: no other node has a hub, so every link is merged as it is written."""
    found = [Worker(pipeline, "merge", partial(_serve, pipeline))]
    for entity in pipeline.config.entities:
        pipeline.unfollowed.add(entity)
        if pipeline.state.rows.get(state.POLICIES + entity) is None:
            pipeline.state.rows.put(state.POLICIES + entity, _rules(pipeline, entity))
        found.append(Worker(pipeline, f"records/{entity}", partial(_follow_records, pipeline, entity)))
        if not alone:
            found.append(Worker(pipeline, f"links/{entity}", partial(_follow_links, pipeline, entity)))
    return found


def _follow_records(pipeline: Pipeline, entity: str, worker: Worker) -> None:
    store, prefix, merged = pipeline.state, f"{entity}:", state.merged_prefix(entity)
    register = store.bucket.lwwregister
    with store.node.consumer(
        consumer_names(entity)[0], prefix, bucket=store.name, records=True, batch_size=500
    ) as consumer:
        pipeline.followers[entity] = consumer
        while not worker.stopping:
            if (batch := consumer.next(timeout=0 if entity in pipeline.unfollowed else WAKE)) is None:
                pipeline.unfollowed.discard(entity)
                continue
            changed = _foreign_writes(store, entity, batch)
            if batch.snapshot_end:  # a snapshot reports no deletions
                keys = (key[len(merged) :] for key in store.bucket.keys(merged))
                gone = (key for key in keys if prefix + key not in store.bucket)
                changed |= {key: 0 for key in gone if Published.unpack(register(merged + key).value).exists}
            _merge(pipeline, entity, changed, ())
            if pipeline.merging:
                consumer.commit()
            worker.succeeded()
            if len(batch) < 500:
                pipeline.unfollowed.discard(entity)
                worker.sleep(LINGER if changed else LINGER_OWN)


def _foreign_writes(store: State, entity: str, batch: Any) -> dict[str, float]:
    """{key: time, or 0} of the maps in a batch that are not as the hub wrote them."""
    changes = {}
    for change in batch:
        key = change.key[len(entity) + 1 :]
        if len(key) * 4 > state.KEY_BYTES_MAX and len(key.encode()) > state.KEY_BYTES_MAX:
            log.warning("The hub skips %s: its key is longer than %d bytes", change.key, state.KEY_BYTES_MAX)
        elif key and change.type == "map":
            changes[key] = change
    return {
        key: change.time_ms / 1000 if change.time_exact else 0
        for (key, change), packed in zip(
            changes.items(), store.rows.packed(state.merged_prefix(entity), changes), strict=True
        )
        if Published.unpack(packed).values != (change.value or {})
    }


def _follow_links(pipeline: Pipeline, entity: str, worker: Worker) -> None:
    store, prefix = pipeline.state, state.entity_prefix(entity) + "l/"
    with store.node.consumer(
        consumer_names(entity)[1], prefix, bucket=store.name, values=False, batch_size=500
    ) as consumer:
        while not worker.stopping:
            if (batch := consumer.next(timeout=WAKE)) is not None:
                _merge(pipeline, entity, {change.key[len(prefix) :].partition("/")[2]: 0 for change in batch}, None)
                if pipeline.merging:
                    consumer.commit()
                worker.succeeded()


def _merge(pipeline: Pipeline, entity: str, keys: dict[str, float], fields: tuple[()] | None) -> None:
    """Merge records, given with the time of a service's write.  One that the store refuses holds up no other."""
    if not keys:
        return
    try:
        with pipeline.work() as work:
            for key, stored_at in keys.items():
                record = work.record(entity, key)
                record.stored_at = stored_at
                record.touch(fields)
    except REFUSED as error:
        if len(keys) == 1:
            log.error("The hub cannot merge %s:%s: %s", entity, next(iter(keys)), error)
            pipeline.stats.count(STORE, "in", "failed")
        for key in keys if len(keys) > 1 else ():
            _merge(pipeline, entity, {key: keys[key]}, fields)


def _rules(pipeline: Pipeline, entity: str) -> str:
    """A digest of what merging depends on."""
    fields = msgspec.to_builtins(pipeline.config.entities[entity].fields, enc_hook=float)
    readers = [[r.links, r.fingerprint] for r in pipeline.routes.values() if r.flow.entity == entity and r.flow.inbound]
    return state.digest(fields, readers)


def _remerge(pipeline: Pipeline, entity: str) -> Iterator[None]:
    """Merge all records again if the rules have changed.  Yields between slices."""
    rows, prefix, rules = pipeline.state.rows, state.merged_prefix(entity), _rules(pipeline, entity)
    if rows.get(state.POLICIES + entity) != rules:
        keys = iter(pipeline.state.bucket.keys(prefix))
        while some := list(itertools.islice(keys, 250)):
            _merge(pipeline, entity, {key[len(prefix) :]: 0 for key in some}, None)
            yield
        rows.put(state.POLICIES + entity, rules)


def _serve(pipeline: Pipeline, worker: Worker) -> None:
    remerging = (None for entity in pipeline.mergers for _ in _remerge(pipeline, entity))
    with closing(queues.Reader(pipeline.state, queues.MERGE)) as reader:
        while not worker.stopping:
            busy = not pipeline.unfollowed and next(remerging, False) is None
            for entry in reader.take(0 if busy else WAKE):
                with pipeline.lock:
                    if not pipeline.merging:
                        return
                    request = entry[1]
                    if "resolve" in request:
                        resolve(pipeline, request["resolve"], request["value"], request["by"], request["reason"])
                    elif request["entity"] in pipeline.mergers:
                        erase(pipeline, request["entity"], request["erase"], request.get("trace", ""))
                    reader.done([entry])
                worker.succeeded()


def resolve(pipeline: Pipeline, id: str, value: Any, by: str, reason: str) -> None:
    """Settle an open conflict.  A value that does not fit leaves it open, with the reason."""
    with pipeline.work() as work:
        row = work.get(state.OPEN_CONFLICTS + id)
        if row is None or row["entity"] not in pipeline.mergers:
            log.warning("Conflict %s is no longer open, so the resolution by %s is not applied", id, by)
            return
        merger, record, name = pipeline.mergers[row["entity"]], work.record(row["entity"], row["key"]), row["field"]
        fields = merger.fields
        try:
            value = fields.seal(record.key, fields.convert(fields.unseal({name: value})))[name]
            if value is None and name in fields.ledgers:
                raise Invalid("A count needs a whole number.")
        except (Invalid, ValueError) as error:
            work.late[state.OPEN_CONFLICTS + id] = row | {"reason": f"The resolution by {by} was refused: {error}"}
        else:
            record.correlation = f"conflict-{id}"
            merger.resolve(work, record, name, value, by, reason)


def erase(pipeline: Pipeline, entity: str, key: str, trace: str = "") -> None:
    """Forget a record: in the store, the sync state and the logs.  Flows then delete it in every target."""
    rows = pipeline.state.rows
    for prefix in (state.OPEN_CONFLICTS, state.CLOSED_CONFLICTS, state.DEAD_LETTERS):
        rows.delete_all([prefix + id for id, row in rows.items(prefix) if (row["entity"], row["key"]) == (entity, key)])
    pipeline.event_log.erase(f"{entity}:{key}")
    with pipeline.work() as work:
        record, now = work.record(entity, key), time.time()
        record.merged = Merged(record.merged.version, erased=True, deleted_at=now, winners={EXISTS: ["forget", now]})
        record.delete = True
        publish(record)
        record.merged.traces = [[record.merged.version, trace]] if trace else ()
        record.rows |= {prefix + key: None for prefix in pipeline.links[entity]}
        for route in pipeline.routes.values():
            if route.flow.entity == entity and route.flow.inbound and not route.flow.movements:
                link = work.link(record, route.links)
                link.known, link.pending = {EXISTS: True}, {}  # a system that has not reported the person may have them
                record.links[route.links] = link.erased()
                record.dirty[route.links] = route.rules
    log.info("Erased a record of %s", entity)
