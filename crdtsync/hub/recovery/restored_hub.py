"""A hub whose state was put back to an earlier copy writes nothing until it has read its sources again.

Each inbound flow gets a gap and a row here.  The node that runs its system removes the row once the flow is verified
and its log is read.  Until then, no flow writes the records of that entity.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Collection
from contextlib import closing

from crdtsync.hub.config.reach import reaches
from crdtsync.hub.records.merged import VERSION_STEP, next_version
from crdtsync.hub.recovery.held_rows import ANSWERING, QUESTION, UNDECIDED
from crdtsync.hub.recovery.lost_time import FORGETFUL, LOST_SINCE, OUTDATED, RESTORED, lost_since
from crdtsync.hub.recovery.open_gaps import GapKind, note_gap, open_gap
from crdtsync.hub.rules.identity.witnesses import Witnesses
from crdtsync.hub.rules.presence import is_away
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs import queues, verifications
from crdtsync.hub.store.logs.delivery_numbers import StoredNumbers
from crdtsync.hub.store.state import Rows, State
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason
from crdtsync.hub.tasks.steps import Signal, Steps

log = logging.getLogger("crdtsync.hub")

# RULE: it is above the versions that the last restore has lost, and below those of all changes since that was noticed.
# A record that is delivered again gets at least this version, or a target that compares them would keep a lost value.
VERSION_FLOOR = state.ROOT + "version-floor"
# 0.7.0 has such rows while it recovers, and a comparison needs none.
FORMER_NOTES = (state.ROOT + "forgotten-", state.ROOT + "postponed-deletions/")


def why_writes_wait(pipeline: Pipeline, witnesses: Witnesses, flow: Flow, *, to_repair: bool = False) -> Reason | None:
    """Return None if an outbound flow may write now.  Ask before each batch, once the connector has been obtained.

    A repair rests on the stored records alone, so it waits for a source that is down for as long as that takes.
    """
    rows = pipeline.state.rows
    if witnesses.are_awaited(flow.system, is_patient=to_repair):
        systems = (source.system for source in _sources_of(pipeline.config, flow))
        if silent := witnesses.unheard(pipeline.layouts.standing.systems.intersection(systems)):
            return conditions.WITNESS.about(silent[0])
    route = pipeline.routes[flow.name]
    is_undecided = rows.get(UNDECIDED + flow.entity) and not (rows.get(QUESTION) or (route.two_way and route.exact))
    if is_undecided or rows.get(ANSWERING) is not None:  # a copy or a shop would get records that are about to change
        return conditions.GAP.about(flow.name)
    if rows.get(RESTORED) is None:
        return None
    for source in _sources_of(pipeline.config, flow):
        if rows.get(OUTDATED + source.name) is not None and not _is_merged_later(pipeline, flow, source):
            return conditions.RESTORE.about(source.name)
    return None


def why_removals_wait(store: State) -> Reason | None:
    """Return None if the records are current enough to take a row away from a site."""
    for prefix, condition in ((OUTDATED, conditions.RESTORE), (UNDECIDED, conditions.GAP)):
        for key in store.bucket.keys(prefix):
            return condition.about(key.removeprefix(prefix))
    return None


def _is_merged_later(pipeline: Pipeline, flow: Flow, source: Flow) -> bool:
    """A system that has been read again goes on without a site that is away, once any other site is in reach.

    That one brings back the records which the restore has lost.  Without them, a write would undo the sites' edits.
    """
    config, store = pipeline.config, pipeline.state
    if not (config.two_way(flow) and is_away(config, store, source.system)):
        return False
    return any(not (reaches(config, name, store) or is_away(config, store, name)) for name in config.systems)


def _sources_of(config: HubConfig, flow: Flow) -> list[Flow]:
    entity = config.entities[flow.entity]
    flows = config.flows if _is_query(config, flow) else config.flows_about(entity.saga_of or flow.entity)
    return [each for each in flows if each.inbound]


def is_before_recovery(rows: Rows, moment: float) -> bool:
    """Return whether the records, as the hub had them at a time, may be older than what the targets have."""
    return bool(moment <= rows.get(RESTORED, 0))


def note_restore(pipeline: Pipeline, witness: str, state_time: float) -> None:
    """`witness` is the system that has seen a later state of this hub."""
    store, now = pipeline.state, pipeline.clock.time()
    reason = f"The hub's state is older than what {witness} has seen of it, as after a restore of its directory."
    log.warning("%s The hub reads its sources again before it writes.", reason)
    with pipeline.lock:
        store.rows.put(VERSION_FLOOR, next_version(0, now) - VERSION_STEP)
        for flow in pipeline.config.flows:
            since = _start_of_lost_time(pipeline, flow, state_time)
            if flow.inbound and not flow.dry_run:
                store.rows.put(OUTDATED + flow.name, now)
                store.rows.put(LOST_SINCE + flow.name, lost_since(store.rows, flow.name) or since)
            if flow.outbound:
                store.rows.put(FORGETFUL + flow.name, True)
            verify_at_once(pipeline, flow, "lost", reason, state_time=since)
        store.rows.put(RESTORED, now)  # last, since without the gaps it says that the recovery is over


def note_return(pipeline: Pipeline, system: str, state_time: float) -> None:
    """A site's new node has the office's records, so only its one-way copies have writes that no log will show."""
    reason = f"The lost node of {system} may have written rows of which the office never heard."
    with pipeline.lock:
        for flow in pipeline.config.flows_of(system):
            if flow.outbound and not pipeline.config.two_way(flow) and _is_verified(pipeline, flow):
                note_gap(pipeline.state, flow.name, "lost", reason, is_log_whole=True, state_time=state_time)


def _start_of_lost_time(pipeline: Pipeline, flow: Flow, state_time: float) -> float:
    """Return a time before every edit of the flow's records that the restore has lost.

    A shop dates an edit at the start of its second.
    """
    readers = (pipeline.routes[each.name] for each in pipeline.config.flows_about(flow.entity) if each.inbound)
    return math.nextafter(state_time // 1, 0) if any(route.rules.history for route in readers) else state_time


def verify_at_once(
    pipeline: Pipeline, flow: Flow, kind: GapKind, reason: str, *, state_time: float = 0, lacks_mark: bool = False
) -> None:
    """A flow that is not verified is read again instead, if it can be.  `state_time` is that of a restored hub."""
    store = pipeline.state
    with pipeline.lock:
        if not flow.outbound and kind == "restored":
            store.rows.put(state.WENT_BACK + flow.name, store.clock.time())
        if _is_verified(pipeline, flow):
            is_hub_restore = state_time > 0
            note_gap(
                store,
                flow.name,
                kind,
                reason,
                lacks_base=is_hub_restore and flow.inbound,
                is_log_whole=is_hub_restore,  # a log that does not reach back to that state gets a gap of its own
                state_time=state_time,
                lacks_mark=lacks_mark,
            )
        elif flow.inbound and kind != "restored" and store.rows.get(state.BACKFILLS + flow.name) is not None:
            queues.put(store, queues.inbox(flow.system), {"backfill": flow.name})
        StoredNumbers(store, flow.system).forget()


def _is_verified(pipeline: Pipeline, flow: Flow) -> bool:
    fingerprint = pipeline.routes[flow.name].fingerprint
    has_report = verifications.load_report(pipeline.state, flow.name, fingerprint) is not None
    return has_report and flow.verify


def release(
    pipeline: Pipeline, system: str, has_read_until: Callable[[float], bool], deliver_all: Callable[[Flow], None]
) -> None:
    """Let writes go on as far as a system's flows have been read again.  `has_read_until` is of its stream."""
    store = pipeline.state
    if store.rows.get(RESTORED) is None:
        return
    for flow in pipeline.config.flows_of(system):
        since = store.rows.get(OUTDATED + flow.name)
        if since is not None and has_read_until(since):
            with pipeline.lock:
                if store.rows.get(OUTDATED + flow.name) == since and _is_read_again(pipeline, flow, since):
                    _release_flow(pipeline, flow, deliver_all)


def _release_flow(pipeline: Pipeline, flow: Flow, deliver_all: Callable[[Flow], None]) -> None:
    for target in _unverified_copies(pipeline, flow):
        log.warning("%s cannot be verified, so the restored hub delivers all records again", target.name)
        deliver_all(target)
    rows = pipeline.state.rows
    rows.put(RESTORED, pipeline.clock.time())
    rows.delete(OUTDATED + flow.name)
    rows.delete(LOST_SINCE + flow.name)


def rest(store: State, woken: Signal, sleep: Steps[None]) -> Steps[None]:
    """Let the task that calls `release` sleep while there is nothing to release.  A restore sets `woken`."""
    with closing(Changes(store, OUTDATED, woken)):
        if next(iter(store.bucket.keys(OUTDATED)), None) is None:
            yield from sleep


def drop_leftovers(store: State, flows: Collection[str]) -> None:
    """Remove the rows of all other flows, which the hub no longer reads."""
    for prefix in (OUTDATED, LOST_SINCE):
        store.rows.delete_all([prefix + name for name, _ in store.rows.items(prefix) if name not in flows])
    store.rows.delete_all([key for prefix in FORMER_NOTES for key in store.bucket.keys(prefix)])


def _unverified_copies(pipeline: Pipeline, source: Flow) -> list[Flow]:
    """Return the flows that wait only for this source, and keep a whole copy that the hub cannot read back.

    Such a copy has values that the hub has forgotten.  If the source has gone back too, no change will replace them.
    """
    config, rows = pipeline.config, pipeline.state.rows
    return [
        flow
        for flow in config.flows
        if flow.outbound and flow.backfill and flow.repair and (flow.entity == source.entity or _is_query(config, flow))
        if not (flow.is_saga or flow.dry_run or flow.movements or config.two_way(flow) or _is_verified(pipeline, flow))
        if [each.name for each in _sources_of(config, flow) if rows.get(OUTDATED + each.name)] == [source.name]
    ]


def _is_query(config: HubConfig, flow: Flow) -> bool:
    return bool(config.entities[flow.entity].sql)


def _is_read_again(pipeline: Pipeline, flow: Flow, since: float) -> bool:
    backfill = pipeline.state.rows.get(state.BACKFILLS + flow.name)
    if backfill is not None and backfill["finished"] is None:
        return False
    if _is_verified(pipeline, flow):
        return open_gap(pipeline.state, flow.name) is None
    return backfill is None or backfill["started"] >= since
