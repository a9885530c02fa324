"""The tasks of the node that merges.  They follow writes through the API, other nodes' edits, and requests."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING

import msgspec

from crdtsync.hub.config.branches import branch_systems
from crdtsync.hub.config.derived import partitioned_sources
from crdtsync.hub.kit.shares import Share
from crdtsync.hub.operations.reading import chunks, record_keys
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.recovery.held_levels import compare_held_levels
from crdtsync.hub.recovery.held_question import HeldQuestion
from crdtsync.hub.recovery.held_rows import FOUND
from crdtsync.hub.runtime import counters, link_follower, requests
from crdtsync.hub.runtime.concurrency import Concurrency
from crdtsync.hub.runtime.former_owners import ErasureWait
from crdtsync.hub.runtime.repeats import find_repeats
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.commit import long_ledgers
from crdtsync.hub.stages.commit.batches import REFUSED
from crdtsync.hub.stages.commit.followers import MapFollower
from crdtsync.hub.stages.core.layouts import HAD_BRANCHES
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker, WorkerContext
from crdtsync.hub.stages.merge.calls import CALLS, keys_with_calls, notes_of_calls
from crdtsync.hub.stages.merge.races import RACES, notes_of
from crdtsync.hub.stages.merge.repeats import contested_counters
from crdtsync.hub.stages.merge.service_edits import races_in
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes, idle_refresh_seconds
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.logs.site_renames import REQUESTS
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.budget import Budget
from crdtsync.hub.tasks.steps import Signal, Steps, Wait

if TYPE_CHECKING:
    from crdtsync import ChangeBatch, Consumer

log = logging.getLogger("crdtsync.hub")

LANE = "merge"
BATCH_SIZE = 500
REMERGE_SLICE = 250
LINGER = 0.005  # s between batches
LINGER_OWN = 0.05  # after a batch of only the hub's own writes, which are cheaper to skip in large batches

WrittenAt = dict[str, float]  # by the key of a record, when a service wrote to it; 0 if that is not known


def consumer_names(entity: str) -> tuple[str, str]:
    """Return the names of the consumers that follow an entity's records and its links."""
    return f"hub-records:{entity}", link_follower.consumer_name(entity)


def workers(pipeline: Pipeline, context: WorkerContext, exchange: Exchange | None, budget: Budget) -> list[Worker]:
    """It needs the `exchange` if the file has partitions."""
    found = [Worker(context, "merge", partial(_serve, pipeline), lane=LANE)]
    if not pipeline.layouts.standing.alone:
        concurrency = Concurrency(pipeline)
        concurrency.look()  # before the systems' tasks start
        found.append(Worker(context, "copies", concurrency.run, lane=LANE))
    if pipeline.follows_links:  # otherwise every link is merged as it is written
        follower = link_follower.LinkFollower(pipeline, partial(_merge_all_fields, pipeline))
        found.append(Worker(context, "links/all", follower.run, lane=LANE))
    else:
        with pipeline.lock:
            pipeline.boundaries.end_merging(set())
    if contested_counters(pipeline.config):
        found.append(Worker(context, "repeats", partial(find_repeats, pipeline), lane=LANE))
    if branch_systems(pipeline.config) and not pipeline.state.rows.get(HAD_BRANCHES):
        pipeline.state.rows.put(HAD_BRANCHES, True)
    for entity in pipeline.config.entities:
        context.progress.unfollowed.add(entity)
        if pipeline.state.rows.get(state.POLICIES + entity) is None:
            pipeline.state.rows.put(state.POLICIES + entity, _rules(pipeline, entity))
        found.append(Worker(context, f"records/{entity}", partial(_follow_records, pipeline, entity), lane=LANE))
        if pipeline.config.entities[entity].sql:
            from crdtsync.hub.stages.derived.deriver import derive  # only a hub that has one loads the query's modules

            found.append(Worker(context, f"derived/{entity}", partial(derive, pipeline, exchange, entity, budget)))
        if pipeline.config.entities[entity].saga_of:
            from crdtsync.hub.stages.sagas.coordinator import coordinate  # likewise

            found.append(Worker(context, f"saga/{entity}", partial(coordinate, pipeline, entity)))
    if exchange is not None and pipeline.config.partition is not None:
        found += _outlets(pipeline, context, exchange)
    return found


def _outlets(pipeline: Pipeline, context: WorkerContext, exchange: Exchange) -> Iterator[Worker]:
    """A partition has one for each derived entity that reads it."""
    file = pipeline.config.whole
    for name in file.entities:
        if pipeline.config.entities.keys() & partitioned_sources(file, name):
            from crdtsync.hub.stages.derived.outlet import serve

            yield Worker(context, f"outlet/{name}", partial(serve, pipeline, exchange, name))


# -- writes through the API


def _follow_records(pipeline: Pipeline, entity: str, worker: Worker) -> Steps[None]:
    store, (name, _) = pipeline.state, consumer_names(entity)
    with pipeline.lock:
        if pipeline.merging:
            long_ledgers.put_back(store, entity)
    with store.node.consumer(name, f"{entity}:", bucket=store.name, records=True, batch_size=BATCH_SIZE) as consumer:
        follower = pipeline.committer.map_followers[entity] = MapFollower(consumer, entity, Signal())
        consumer.listen(follower.wake)
        was_busy, idle_seconds = False, idle_refresh_seconds(pipeline.config)
        try:
            while not worker.stopping:
                follower.news.clear()
                follower.is_idle = not was_busy  # while it is busy, it passes the batches that it ignores in bulk
                rest = _merge_next_writes(pipeline, follower, worker)
                wait = Wait(follower.news, WAKE if was_busy else idle_seconds)
                follower.is_idle &= rest is None
                was_busy = rest is not None
                yield wait if rest is None else rest
        finally:
            del pipeline.committer.map_followers[entity]


def _merge_next_writes(pipeline: Pipeline, follower: MapFollower, worker: Worker) -> float | None:
    """Returns the seconds to rest, or None if nothing has changed."""
    entity, consumer = follower.entity, follower.consumer
    if (batch := consumer.next(timeout=0)) is None:
        worker.context.progress.unfollowed.discard(entity)
        return None
    written = WrittenAt()
    if len(batch) or follower.unmerged:
        with pipeline.lock:  # a unit writes movements and counts before the record's row
            written = dict.fromkeys(sorted(follower.unmerged), 0) | service_writes(pipeline.state, entity, batch)
            follower.unmerged.clear()
    if batch.snapshot_end:  # a snapshot reports no deletions
        written |= dict.fromkeys(_deleted_maps(pipeline.state, entity), 0)
        written = dict.fromkeys(keys_with_calls(pipeline.state, entity), 0.0) | written
    _merge(pipeline, entity, _in_this_partition(pipeline, entity, written), all_fields=False)
    if pipeline.merging:
        consumer.commit()
    worker.succeeded()
    if _is_last_page(consumer, batch):
        worker.context.progress.unfollowed.discard(entity)
    # After ignored batches it catches up at once, which spares the commits from reading maps.
    return 0 if len(batch) in (0, BATCH_SIZE) else LINGER if written else LINGER_OWN


def _is_last_page(consumer: Consumer, batch: ChangeBatch) -> bool:
    """A page is also short if its records are large, or if many other writes lie between them."""
    return len(batch) < BATCH_SIZE and not consumer.reader.is_mid_scan


def service_writes(store: State, entity: str, batch: ChangeBatch) -> WrittenAt:
    """The maps in a batch that are not as the hub wrote them, or whose calls have cancelled out and left notes."""
    changes, has_notes = {}, any(store.bucket.keys(CALLS))
    for change in batch:
        if (key := store.names.whole_name(change.key)[len(entity) + 1 :]) and change.type == "map":
            changes[key] = change
    return {
        key: change.time_ms / 1000 if change.time_ms and change.time_exact else 0
        for (key, change), merged in zip(changes.items(), load_published(store, entity, changes), strict=True)
        if merged.values != (change.value or {}) or (has_notes and notes_of_calls(store, f"{entity}:{key}"))
    }


def _merge_races(pipeline: Pipeline) -> bool:
    """Merge the records of the next notes, and delete those.  Returns whether there were any."""
    with pipeline.lock:
        if not (pipeline.merging and (notes := list(islice(notes_of(pipeline.state), BATCH_SIZE)))):
            return False
        with pipeline.work() as work:
            for entity, _, key in (note.record.partition(":") for note in notes if races_in(note)):
                if entity in pipeline.mergers:
                    record = work.record(entity, key)
                    record.cause.has_races = True
                    record.touch(())
            work.late |= dict.fromkeys(row for note in notes for row in note.rows)
    return True


def _in_this_partition(pipeline: Pipeline, entity: str, written: WrittenAt) -> WrittenAt:
    """Two partitions with the same record would undo each other's writes."""
    if (partition := pipeline.config.partition) is None:
        return written
    share = Share(partition, pipeline.config.entities[entity].partitions)
    for key in (key for key in written if not share.has(key)):
        log.error("The hub skips %s:%s, which is in the wrong partition. Use crdtsync.hub.bucket_of.", entity, key)
        pipeline.stats.count(STORE, "in", "failed")
    return {key: written_at for key, written_at in written.items() if share.has(key)}


def _deleted_maps(store: State, entity: str) -> Iterator[str]:
    """The keys of the records that exist, but have no map."""
    for key in record_keys(store, entity):
        if f"{entity}:{key}" not in store.bucket and load_published(store, entity, [key])[0].exists:
            yield key


def _merge_all_fields(pipeline: Pipeline, entity: str, keys: list[str]) -> None:
    _merge(pipeline, entity, dict.fromkeys(keys, 0), all_fields=True)


def _merge(pipeline: Pipeline, entity: str, keys: WrittenAt, *, all_fields: bool) -> None:
    """Merge the fields that services have edited, or all.  A record that the store refuses holds up no other."""
    if not keys:
        return
    try:
        with pipeline.work() as work:
            for record in work.records(entity, list(keys)):
                record.cause.stored_at, record.cause.may_have_calls = keys[record.key], not all_fields
                record.touch(None if all_fields else ())
    except REFUSED as error:
        if len(keys) == 1:
            log.error("The hub cannot merge %s:%s: %s", entity, next(iter(keys)), error)
            pipeline.stats.count(STORE, "in", "failed")
            return
        for key, written_at in keys.items():
            _merge(pipeline, entity, {key: written_at}, all_fields=all_fields)


# -- changed rules, and requests


def _rules(pipeline: Pipeline, entity: str) -> str:
    """Return what merging depends on, as a digest for the office and one for each branch, with spaces between them."""
    fields = msgspec.to_builtins(pipeline.config.entities[entity].fields, enc_hook=float)
    for field in fields.values():
        del field["start"]  # it decides how rows are read, not how their edits are merged
        for key in ("locations", "nullable"):
            if not field[key]:  # so that an upgrade does not merge all records again
                del field[key]
    readers = [pipeline.routes[flow.name] for flow in pipeline.config.flows_about(entity) if flow.inbound]
    branches = _branch_digests(pipeline, entity)
    of_office = [[route.link_prefix, route.fingerprint] for route in readers if route.link_prefix not in branches]
    return " ".join([state.digest(fields, of_office), *branches.values()])


def _branch_digests(pipeline: Pipeline, entity: str) -> dict[str, str]:
    """Return a digest of each flow that reads a branch, by the prefix of its links."""
    readers = (pipeline.routes[flow.name] for flow in pipeline.config.flows_about(entity) if flow.inbound)
    return {
        route.link_prefix: state.digest(route.link_prefix, route.fingerprint)[:8]
        for route in readers
        if route.rules.at_branch
    }


def _has_only_gained_branches(pipeline: Pipeline, entity: str, former_rules: str) -> bool:
    """Return whether the only changes are branches that have no links yet, and so can alter no record."""
    former, keys = former_rules.split(), pipeline.state.bucket.keys
    gained = {each: prefix for prefix, each in _branch_digests(pipeline, entity).items() if each not in former}
    empty = {each for each, prefix in gained.items() if next(keys(prefix), None) is None}
    return [each for each in _rules(pipeline, entity).split() if each not in empty] == former


def _remerge(pipeline: Pipeline) -> Iterator[bool]:
    """Merge all records of the entities whose rules have changed.  Yields True after each slice."""
    rows = pipeline.state.rows
    for entity in pipeline.mergers:
        rules, former_rules = _rules(pipeline, entity), rows.get(state.POLICIES + entity, "")
        if rules == former_rules:
            continue
        if not _has_only_gained_branches(pipeline, entity, former_rules):
            for some in chunks(record_keys(pipeline.state, entity), REMERGE_SLICE):
                _merge_all_fields(pipeline, entity, some)
                yield True
        rows.put(state.POLICIES + entity, rules)


def _serve(pipeline: Pipeline, worker: Worker) -> Steps[None]:
    passes, arrived = chain(counters.catch_up(pipeline), _remerge(pipeline)), Signal()
    question = HeldQuestion(pipeline)
    with (
        closing(queues.Reader(pipeline.state, queues.MERGE, arrived)) as reader,
        closing(Changes(pipeline.state, FOUND, arrived)) as found,
        closing(Changes(pipeline.state, REQUESTS, arrived)) as renames,
        closing(Changes(pipeline.state, RACES, arrived)) as races,
    ):
        has_races = True
        while not worker.stopping:
            is_followed = not worker.context.progress.unfollowed
            busy = is_followed and next(passes, None)  # False: a pass has to wait
            busy = compare_held_levels(pipeline) if busy is None else busy
            arrived.clear()
            found.take()
            has_races = (bool(races.take()) or has_races) and _merge_races(pipeline)
            if renames.take() and not pipeline.follows_links:  # otherwise `LinkFollower` takes them
                question.note_rename_requests()
            if is_followed and not busy and (is_asking := question.step()) is not None:
                busy = is_asking
            entries, erasure_wait = reader.take(), ErasureWait(pipeline, worker)
            for key, request in entries:
                if "erase" in request:
                    may_erase = yield from erasure_wait.await_moves(request["entity"], request["erase"])
                    if not may_erase:
                        return
                with pipeline.lock:
                    if not pipeline.merging:
                        return
                    requests.carry_out(pipeline, request)
                    reader.done([(key, request)])
                    if "resolve" in request or "erase" in request:
                        question.note_answer()
                if "counter" in request:
                    passes = chain(passes, counters.catch_up(pipeline))
                worker.succeeded()
                yield 0
            if busy or entries or has_races:
                yield 0
            elif busy is False:
                yield Wait(arrived, WAKE)
            else:
                worker.succeeded()  # nothing is left to do, so whatever has failed is done
                yield from worker.rest(arrived)
