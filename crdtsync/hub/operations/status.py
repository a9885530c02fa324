"""How a hub is doing, from its heartbeats, queues and cursors."""

from __future__ import annotations

import copy
import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from operator import attrgetter
from typing import Any, cast

import msgspec

from crdtsync import errors
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.operations import (
    clocks,
    contention,
    health,
    old_data,
    pauses,
    sagas,
    schedules,
    sites,
    totals,
    webhooks,
)
from crdtsync.hub.operations.description import Description, FlowInfo, describe
from crdtsync.hub.operations.health import FAILING, STATES
from crdtsync.hub.operations.letter_causes import LetterCauses
from crdtsync.hub.operations.life_cycles import LifeCycles, describe_wait
from crdtsync.hub.operations.node_warnings import add_node_warnings
from crdtsync.hub.operations.outages import Outages
from crdtsync.hub.operations.partitions import in_partition
from crdtsync.hub.operations.reading import ListedBucket, Row, backlog, instant
from crdtsync.hub.operations.undecided import Undecided
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.claims import WITHHELD
from crdtsync.hub.recovery import reports
from crdtsync.hub.rules.roles import MERGE
from crdtsync.hub.store import sites as registry
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import COPIED
from crdtsync.hub.store.inventory import removed_sites, retirement, usage
from crdtsync.hub.store.inventory.leftovers import leftovers
from crdtsync.hub.store.logs import cursors, queues
from crdtsync.hub.store.logs.alerts import EarlyWarning, load_early_warnings
from crdtsync.hub.store.logs.cursors import Lag
from crdtsync.hub.store.logs.heartbeats import absences, silence_allowed
from crdtsync.hub.store.logs.reloads import Outcome
from crdtsync.hub.store.logs.runs import RUNS
from crdtsync.hub.store.state import Rows, State
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert
from crdtsync.hub.tasks.lifecycle.waits import Waiting

REDELIVERIES = state.ROOT + "redeliveries/"  # + flow: the size of its latest outbound backfill
OF_EACH_FLOW = (
    state.PAUSED, state.BACKFILLS, REDELIVERIES, state.CURSORS, state.SEGMENTS, WITHHELD, RUNS, COPIED,
    *reports.ROWS,
)  # fmt: skip
PROGRESS_SECONDS = 10  # for which the rate of a first copy is shown after it was measured
CLOCK_SLACK = 5  # s by which the reader's clock may be ahead of a node's


def heartbeats(store: State) -> dict[str, Row]:
    """The last heartbeat of each node that has had a hub, with `state`: running, stopped or silent.

    `contact` is the time at which that hub was last known to be alive.
    """
    beats, now = dict(store.rows.items(state.HEARTBEATS)), store.clock.time()
    here = store.writer if any(beat.get("rests") for beat in beats.values()) else ""
    absent = absences(beats, here, now)
    if here in beats and _is_from_earlier_process(store, beats[here]):
        beats[here]["rests"] = 0
    for node, beat in beats.items():
        silent = node in absent or now - beat["time"] > silence_allowed(beat) + CLOCK_SLACK
        beat["state"] = "stopped" if beat["stopped"] else "silent" if silent else "running"
        is_resting = beat["state"] == "running" and beat.get("rests")
        beat["contact"] = now if is_resting else max(beat["time"], absent.get(node, 0))
    return beats


def _is_from_earlier_process(store: State, beat: Row) -> bool:
    """Return whether the node has been opened since its hub wrote a heartbeat.  A client cannot tell."""
    if store.hub_node or not hasattr(store.node, "members"):
        return False
    return bool(beat["time"] < store.clock.time() - store.node.status(count_lag=False)["up_seconds"])


def runners(beats: dict[str, Row]) -> defaultdict[str, str]:
    """Return `runner_of` for all roles at once."""
    running = (node for node, beat in beats.items() if beat["state"] == "running")
    found = defaultdict[str, str](str)
    for node in sorted(running, key=lambda node: -beats[node]["time"]):
        for role in beats[node]["roles"]:
            found.setdefault(role, node)
    return found


def runner_of(beats: dict[str, Row], role: str) -> str:
    """The node that runs a system, or that merges; empty if there is none."""
    return runners(beats)[role]


def backfill_progress(store: State, flow: str, direction: str) -> Row | None:
    """Describe a flow's latest backfill: id, state (running or done), done, total (None if unknown) and started."""
    row = store.rows.get((REDELIVERIES if direction == "out" else state.BACKFILLS) + flow)
    if row is None:
        return None
    if direction == "out":
        left, _ = backlog(store, queues.outbox(flow), row["id"])
        row |= {"state": "running" if left else "done", "done": max(row["total"] - left, 0)}
    return {name: row[name] for name in ("id", "state", "done", "total")} | {"started": instant(row["started"])}


def queue_sizes(store: State) -> Row:
    """The numbers of open conflicts and of dead letters, without reading them."""
    prefixes = {"open_conflicts": state.OPEN_CONFLICTS, "dead_letters": state.DEAD_LETTERS}
    return {name: sum(1 for _ in store.bucket.keys(prefix)) for name, prefix in prefixes.items()}


def partition_buckets(store: State) -> list[Row]:
    """The bucket of each partition, and whether this node holds it.  It asks no other node."""
    count = describe(store).partition_count if store.rows.get(state.CONFIG) else 0
    buckets = [state.partition_bucket(store.name, number) for number in range(count)]
    return [{"bucket": name, "held": _is_held(State(store.node, name))} for name in buckets]


def _is_held(store: State) -> bool:
    try:
        return store.rows.get(state.CONFIG) is not None
    except errors.BucketNotHeld:
        return False


def outbound_lags(store: State, flows: list[FlowInfo]) -> dict[str, Lag]:
    """By flow, for those that have begun to deliver."""
    lags: dict[str, Lag] = {}
    nodes = {} if store.is_sites_copy else {site.system: name for name, site in registry.load_all(store).items()}
    for node, some in grouped(flows, lambda flow: nodes.get(flow.system, "")).items():
        copy = registry.copy_of(store, node) if node else store
        lags |= _lags_in(copy if copy.rows.get(registry.FILE) is not None else store, some)
    return lags


def _lags_in(store: State, flows: list[FlowInfo]) -> dict[str, Lag]:
    lags, by_consumer = {}, {}
    for flow in (flow for flow in flows if flow.outbound):
        if (cursor := cursors.load(store, flow.name, flow.fingerprint)) is not None:
            lags[flow.name] = cursors.lag(store, cursor)
        else:
            by_consumer[flow.consumer] = flow
    for info in store.node.consumers(bucket=store.name) if by_consumer else ():
        if info.name in by_consumer:
            flow = by_consumer[info.name]
            lags[flow.name] = cursors.lag_of_consumer(store, flow.entity, info)
    return lags


def _with_listed_rows(store: State) -> State:
    own: Any = copy.copy(store)
    logs: Any = ListedBucket(store.logs.bucket, (state.VERIFIED,), keys_only=(state.QUEUES,))
    own.bucket = ListedBucket(store.bucket, OF_EACH_FLOW)
    own.rows, own.logs = Rows(own.bucket, store.clock), Rows(logs, store.clock)
    return cast(State, own)


def status(store: State) -> Row:
    """Nodes, sites, systems, flows (a row for each direction), derived entities, first copies, conflicts and letters.

    `problems` are why data does not move.  `warnings` stop nothing else, but some need a person.  `notes` need no
    action.  `healthy` is false with a problem, an open conflict or a held row.  `state` is `failing` with a problem,
    `degraded` with those two or a warning, and otherwise `healthy`.  A hub that has partitions also lists `partitions`,
    and everything else includes them.  One cause gives one warning, which ends with the next step.
    `alerts` has each problem and warning again, with its condition and its remedy.  `ready` says whether there is no
    problem, and every target has its first copy with all keys and indexes.
    """
    store = _with_listed_rows(store)
    hub, beats, now = describe(store), heartbeats(store), store.clock.time()
    letters, by_system, losses = Counter[tuple[str, str]](), Counter[str](), []
    causes, undecided = LetterCauses(store, hub), Undecided(hub)
    of_sagas: list[Row] = []
    for _, row in store.rows.items(state.DEAD_LETTERS):
        letters[row["flow"], row["kind"]] += 1
        by_system[row["system"]] += 1
        losses += [row] if row.get("lost") else []
        of_sagas += [row] if "saga" in row else []
        causes.add(row)
    conflicts, doubts, of_counters = [], [], []
    asked: dict[str, list[Row]] = defaultdict(list)  # by flow, the conflicts that its verification does not show
    for _, row in store.rows.items(state.OPEN_CONFLICTS):
        conflicts.append((row["entity"], math.inf if row["kind"] == flow_conflicts.DROPPED else row["deadline"]))
        undecided.add(row)
        if row["kind"] in health.QUESTIONS:
            asked[row["flow"]].append(row)
        doubts += [row] if row["kind"] == "identity" else []
        of_counters += [row] if row["kind"] in contention.KINDS else []
    lags, nodes, flows_of = outbound_lags(store, hub.flows), runners(beats), grouped(hub.flows, attrgetter("system"))
    systems, flows = [], []
    for name, system in hub.systems.items():
        node, (inbox, oldest) = nodes[name], backlog(store, queues.inbox(name))
        systems.append(
            {"name": name, "type": system["type"], "node": node, "inbox": inbox, "dead_letters": by_system[name]}
        )
        for flow in flows_of.get(name, ()):
            beat = beats.get(node, {"workers": {}})
            if flow.inbound:
                flows.append(_inbound(store, flow, beat, inbox, oldest) | {"dead_letters": letters[flow.name, "event"]})
            if flow.outbound:
                row = _outbound(store, flow, beat, lags.get(flow.name))
                flows.append(row | {"dead_letters": letters[flow.name, "delivery"]})
    life_cycles = _life_cycles(store, hub, beats, asked, doubts)
    _add_health(store, hub, beats, flows, asked, losses, life_cycles)
    found = {
        "bucket": store.name,
        "nodes": [_node(name, beat) for name, beat in beats.items()],
        "systems": systems,
        "flows": flows,
        "derived": life_cycles.derived(),
        "sagas": sagas.status(hub, beats.get(runner_of(beats, MERGE), {}).get("workers", {}), now),
        "first_copy": _first_copy(store, hub, beats),
        "old_data": old_data.listed(store),
        "open_conflicts": len(conflicts),
        "overdue_conflicts": sum(deadline < now for _, deadline in conflicts),
        "conflicts_by_entity": dict.fromkeys(hub.entities, 0) | Counter(entity for entity, _ in conflicts),
        "concurrent_edits": contention.counts(store, hub),
        "dead_letters": letters.total(),
    }
    wrong = [*map(_doubt, doubts), *_problems(hub, beats, flows)]
    wrong += [*_of_nodes(found, hub, beats), *_warnings(found, life_cycles), *_of_flows(flows, causes, undecided)]
    wrong += [*sagas.awaiting_replay(of_sagas), *contention.warnings(of_counters), *pauses.warnings(store, hub)]
    wrong += [*webhooks.warnings(store, hub, beats), *clocks.warnings(clocks.offsets(hub, beats, nodes), nodes)]
    wrong += [*reports.about_hub(store, (flow.name for flow in hub.flows)), *(_setup(text) for text in hub.risks)]
    wrong += undecided.warnings({*(alert.subject for alert in wrong), *(row["id"] for row in doubts + of_counters)})
    early = _early_warnings(store, hub, beats)
    wrong += [each.alert for each in early if not each.is_note]
    notes = [text for _, text in _from_workers(beats, "notes")] + [each.alert.text for each in early if each.is_note]
    found = {"alerts": [alert.as_row() for alert in wrong], "notes": notes + contention.notes(store, hub), **found}
    partitions = [_partition_status(store, number) for number in range(hub.partition_count if hub.partitions else 0)]
    if partitions:
        found = totals.status(found, partitions)
        _add_shared_streams(found, hub, beats, now)
    _forget_unread_backlogs(found)
    sites.add_sites(store, hub, beats, found)
    add_node_warnings(beats, found)
    _add_inventory(store, hub, found)
    return _with_verdict(found, not conflicts and _holds_nothing(store, partitions))


def _of_flows(flows: list[Row], causes: LetterCauses, undecided: Undecided) -> list[Alert]:
    """Return what degrades the flows, without the alerts that only repeat a dead letter or an incident."""
    drifting = (row for row in flows if row["verification"] and row["verification"]["state"] == "drift")
    explained = {row["name"] for row in drifting if causes.explains(row)}
    repeated = {alerts.DRIFT.name: explained, alerts.QUESTION.name: undecided.covered}
    found = [each for each in health.alerts_of_flows(flows) if each.subject not in repeated.get(each.condition, ())]
    causes.degrade(flows)
    for row in (row for row in flows if row["verification"]):
        row["verification"] = undecided.marked(row["verification"], row["entity"], row["system"])
    return [*causes.warnings(undecided.disputed), *found]


def _forget_unread_backlogs(found: Row) -> None:
    """Only a system that is being read shows what waits in it.  For any other, a 0 is from earlier."""
    for row in (row for row in found["flows"] if row["direction"] == "in" and row["state"] != "running"):
        row["lag"] = row["lag"] or None
        row["source_backlog"] = row["source_backlog"] if (row["source_backlog"] or {}).get("size") else None


def _early_warnings(store: State, hub: Description, beats: dict[str, Row]) -> list[EarlyWarning]:
    """The stored ones count only while the task runs that would end them."""
    if "history" not in beats.get(runner_of(beats, MERGE), {}).get("workers", {}):
        return []
    return [each for each in load_early_warnings(store).values() if each.alert.system in ("", *hub.systems)]


def _holds_nothing(store: State, partitions: list[Row | str]) -> bool:
    return not reports.holds_rows(store) and all(isinstance(each, dict) and each["healthy"] for each in partitions)


def _with_verdict(found: Row, is_decided: bool) -> Row:
    present = msgspec.convert(found["alerts"], list[Alert])
    outages = Outages(present, found["flows"])
    found["alerts"] = [alert.with_advice().as_row() for alert in present if not outages.explains(alert)]
    problems, warnings = (
        [row["text"] for row in found["alerts"] if row["level"] == level] for level in ("problem", "warning")
    )
    overall = "failing" if problems else "degraded" if warnings or not is_decided else "healthy"
    is_ready = not problems and all(row["ready"] for row in found["flows"])
    verdict = {"healthy": is_decided and not problems, "state": overall, "ready": is_ready}
    return {**verdict, "problems": problems, "warnings": warnings, **found}


def _add_inventory(store: State, hub: Description, found: Row) -> None:
    """What has left the file.  Of a hub that has been removed, nothing else matters."""
    found["notes"] += old_data.notes(found["old_data"])
    if retirement.is_retired(store):
        found |= {"alerts": [alerts.REMOVED.alert(retirement.explanation(store)).as_row()], "leftovers": []}
        return
    if sites.is_removed_here(store, hub):
        text = f"{removed_sites.explanation(store.writer)} {removed_sites.CLEAN_UP}"
        found |= {"alerts": [alerts.REMOVED.alert(text).as_row()], "leftovers": []}
        return
    file = store.rows.get(usage.FILE)  # which a partition and an earlier release lack
    left = leftovers(store, [*hub.flows, *hub.partitioned_flows]) if file else []
    found["leftovers"] = [each.as_row(file, hub.systems) for each in left]
    found["alerts"] += [
        _setup(row["text"], row["system"]).as_row() for row in found["leftovers"] if row["needs_removal"]
    ]


def _first_copy(store: State, hub: Description, beats: dict[str, Row]) -> list[Row]:
    """The stages that are under way, those that read first; see `runtime/progress.py`."""
    stages, nodes = [], runners(beats)
    for system, row in store.rows.items(state.PROGRESS):
        is_moving = nodes[system] and store.clock.time() - row["time"] < PROGRESS_SECONDS + CLOCK_SLACK
        pace = {} if is_moving else {"per_second": 0.0, "seconds_left": None}
        stages += [{"system": system, **stage, **pace} for stage in row["stages"] if system in hub.systems]
    return sorted(stages, key=lambda stage: stage["direction"])


def _partition_status(store: State, number: int) -> Row | str:
    """Or why it is not known."""
    try:
        return in_partition(store, number, status)
    except errors.Closed:
        raise
    except errors.CrdtsyncError as error:
        return error.message


def _add_shared_streams(found: Row, hub: Description, beats: dict[str, Row], now: float) -> None:
    """The main hub reads for the partitions, which do not know when that fails or is paused."""
    for row in found["flows"]:
        if row["direction"] != "in" or row["entity"] not in hub.partitions or row["state"] == "paused":
            continue
        workers = beats.get(runner_of(beats, row["system"]), {}).get("workers", {})
        stream = workers.get(f"stream/{row['system']}", {"state": "stopped", "error": ""})
        if STATES.index(stream["state"]) < STATES.index(row["state"]):
            row |= {"state": stream["state"], "error": stream["error"]}
            row["waiting_for"] = (waiting := Waiting.of_task(stream)) and describe_wait(waiting, now, 0)
        if stream["state"] in FAILING:
            found["alerts"].append(
                alerts.FAILING.alert(f"{row['name']} (in): {stream['error']}", row["system"], flow=row["name"]).as_row()
            )


def _life_cycles(
    store: State, hub: Description, beats: dict[str, Row], asked: dict[str, list[Row]], doubts: list[Row]
) -> LifeCycles:
    """`doubts` are the open conflicts about who a system is, which concern all its flows."""
    nodes = runners(beats)
    tasks = {role: beats.get(nodes[role], {}).get("workers", {}) for role in (*hub.systems, MERGE)}
    in_doubt = {row["sides"][0]["system"] for row in doubts}
    return LifeCycles(store, hub, tasks, {*asked, *(flow.name for flow in hub.flows if flow.system in in_doubt)})


def _add_health(
    store: State,
    hub: Description,
    beats: dict[str, Row],
    flows: list[Row],
    asked: dict[str, list[Row]],
    losses: list[Row],
    life_cycles: LifeCycles,
) -> None:
    """Give each flow's row its `verification`, `schedule`, `phase` and `waiting_for`, and why it is `degraded`.

    `losses` are dead letters.
    """
    letters = Counter[tuple[str, str]]()
    for row in flows:
        letters[row["system"], row["entity"]] += row["dead_letters"]
    specs, latencies = {flow.name: flow for flow in hub.flows}, health.latencies(store)
    workers = {name for beat in beats.values() for name in beat["workers"]}
    polled = {name: each.get("poll_interval", 0) for name, each in hub.systems.items() if f"poll/{name}" in workers}
    polled |= {flow.system: math.inf for flow in hub.flows if flow.inbound and flow.schedule}
    sources, nodes = grouped((flow for flow in hub.flows if flow.inbound), attrgetter("entity")), runners(beats)
    ahead = clocks.offsets(hub, beats, nodes)  # the edits of a clock that is behind only seem to be late
    delays = {name: polled.get(name, 0) + max(-ahead.get(name, 0), 0) for name in hub.systems}
    slack = {entity: max(delays[each.system] for each in some) for entity, some in sources.items()}
    for row in flows:
        flow = specs[row["name"]]
        row["verification"] = health.verification_of(store, hub, flow, letters[flow.system, flow.entity])
        schedules.add_schedule(store, row, flow)
        up_seconds = store.clock.time() - beats.get(nodes[flow.system], {}).get("started", 0)
        row["degraded"] = health.degradations(
            row, flow, latencies.get(flow.name), slack.get(flow.entity, 0), up_seconds
        )
        row["degraded"] += [alerts.SCHEDULE.alert(text, flow.system, flow.name) for text in schedules.degradations(row)]
        health.add_questions(store, row, flow, asked.get(flow.name, []))
        life_cycles.add_to(row, flow)
        if flow.deliver == "changes":
            missed = _missed_changes(store, hub, nodes, flow, losses)
            row["degraded"] += [alerts.MISSED_CHANGES.alert(text, flow.system, flow.name) for text in missed]


def _missed_changes(
    store: State, hub: Description, nodes: defaultdict[str, str], flow: FlowInfo, losses: list[Row]
) -> Iterator[str]:
    """Why a flow that is to deliver every change does not."""
    yield from (f"{loss['reason']} See dead letter {loss['id']}." for loss in losses if loss["flow"] == flow.name)
    if health.has_fallen_behind(store, flow):
        yield "The change log has lost changes that the flow has not sent. See [hub.retention]."
    for source in hub.readers(flow.entity):
        if nodes[source.system] not in ("", nodes[MERGE]):
            yield (
                f"{source.system} is not read by the node that merges, so changes in quick succession may arrive "
                "as one. Give the systems the same `nodes`."
            )


def _node(name: str, beat: Row) -> Row:
    roles = beat["roles"] if beat["state"] == "running" else []
    return {
        "name": name, "state": beat["state"], "merges": MERGE in roles, "systems": [role for role in roles if role],
        "webhooks": beat["address"], "started": instant(beat["started"]), "heartbeat": instant(beat["time"]),
    }  # fmt: skip


def _flow(store: State, flow: FlowInfo, direction: str, workers: list[Row]) -> Row:
    worst = min(workers, key=lambda each: STATES.index(each["state"]), default={"state": "stopped", "error": ""})
    paused = store.rows.get(state.PAUSED + flow.name) is not None
    return {
        "name": flow.name, "direction": direction, "system": flow.system, "entity": flow.entity, "tier": flow.tier,
        "dry_run": flow.dry_run, "state": "paused" if paused else worst["state"], "error": worst["error"],
        "backfill": backfill_progress(store, flow.name, direction), "source_backlog": None, "is_paused": paused,
    }  # fmt: skip


def _inbound(store: State, flow: FlowInfo, beat: Row, inbox: int, oldest: float | None) -> Row:
    """Its freshness is the time since the system was last read, or the age of its oldest unread webhook."""
    workers = {kind: beat["workers"].get(f"{kind}/{flow.system}") for kind in ("stream", "poll", "scan", "inbox")}
    row = _flow(store, flow, "in", [worker for worker in workers.values() if worker])
    ages = [store.clock.time() - oldest if oldest else 0]
    if reader := workers["stream"] or workers["poll"]:
        ages.append(beat["time"] - (reader["succeeded"] or beat["started"]))
    stream = workers["stream"] or {}
    if backlog_inside := stream.get("backlog"):
        row["source_backlog"] = backlog_inside
        ages.append(backlog_inside["seconds"] or 0 if backlog_inside["size"] else 0)
    if (reason := (reader or {}).get("blocked", {}).get(flow.name)) and row["state"] == "running":
        row |= {"state": "retrying", "error": reason}
    return row | {"lag": inbox, "freshness": round(max(0, *ages), 3) if workers["inbox"] else None}


def _outbound(store: State, flow: FlowInfo, beat: Row, lag: Lag | None) -> Row:
    """Its freshness is 0 without a backlog, and otherwise the time since it last made progress."""
    worker = beat["workers"].get(queues.outbox(flow.name))
    row = _flow(store, flow, "out", [worker] if worker else [])
    if lag is None:
        return row | {"lag": None, "freshness": None}
    requested, _ = backlog(store, queues.outbox(flow.name))
    return row | {"lag": lag.changes + requested, "freshness": round(lag.seconds, 3)}


def _doubt(conflict: Row) -> Alert:
    text = f"{conflict['reason']} See: crdtsync hub conflicts show {conflict['id']}"
    return alerts.IDENTITY.alert(text, conflict["sides"][0]["system"])


def _problems(hub: Description, beats: dict[str, Row], flows: list[Row]) -> Iterator[Alert]:
    running = {node: beat for node, beat in beats.items() if beat["state"] == "running"}
    if not running:
        yield alerts.NOT_RUN.alert("No hub is running.")
        return
    nodes = runners(beats)
    for name in (name for name in hub.systems if not nodes[name]):
        yield alerts.NOT_RUN.alert(f"No node runs the system {name}.", name)
    if not nodes[MERGE]:
        yield alerts.NOT_RUN.alert("No node merges.")
    for row in (row for row in flows if row["state"] in FAILING):
        yield alerts.FAILING.alert(
            f"{row['name']} ({row['direction']}): {row['error']}", row["system"], flow=row["name"]
        )
    for node, beat in running.items():
        for name, worker in beat["workers"].items():
            if worker["state"] in FAILING and name.partition("/")[0] not in ("stream", "poll", "scan", "inbox", "out"):
                system = _system_of_task(hub, name)
                yield alerts.FAILING.alert(f"{name} on {node}: {worker['error']}", system, "" if system else name)


def _system_of_task(hub: Description, task: str) -> str:
    """Return "" for a task of the whole hub."""
    name = task.partition("/")[2]
    return name if name in hub.systems else next((flow.system for flow in hub.flows if flow.name == name), "")


def _reloads(beats: dict[str, Row]) -> dict[str, Outcome]:
    """By node, of the hubs that are running and can reload."""
    outcomes = {node: Outcome.of_heartbeat(beat) for node, beat in beats.items() if beat["state"] == "running"}
    return {node: outcome for node, outcome in outcomes.items() if outcome is not None}


def _refused_files(beats: dict[str, Row]) -> list[str]:
    return [
        f"The hub on {node} has refused {outcome.path}, and runs the file as it was before. "
        f"{' '.join(outcome.error.splitlines())} When that is corrected, run: crdtsync hub reload"
        for node, outcome in _reloads(beats).items()
        if outcome.state == "refused"
    ]


def differing_files(beats: dict[str, Row]) -> list[str]:
    """Return a warning if the hubs disagree on systems, entities or flows.  `beats` are from `heartbeats`."""
    outcomes = _reloads(beats)
    groups = grouped((node for node in outcomes if outcomes[node].digest), lambda node: outcomes[node].digest).values()
    if len(groups) < 2:
        return []
    sides = " and another on ".join(", ".join(nodes) for nodes in groups)
    return [f"The hubs run different files: one on {sides}. Give each node the same file, and run: crdtsync hub reload"]


def _from_workers(beats: dict[str, Row], key: str) -> Iterator[tuple[str, str]]:
    """Yield the name of the task with each text."""
    for beat in (beat for beat in beats.values() if beat["state"] == "running"):
        yield from ((name, text) for name, worker in beat["workers"].items() for text in worker.get(key, ()))


def _setup(text: str, system: str = "") -> Alert:
    """Such a warning has only its words to tell it from others.  Its figures may change."""
    return alerts.SETUP.alert(text, system, state.short_digest(re.sub(r"[\d,]+", "", text)))


def _of_nodes(found: Row, hub: Description, beats: dict[str, Row]) -> Iterator[Alert]:
    for node in (node for node in found["nodes"] if node["state"] == "silent"):
        text = f"The hub on {node['name']} has been silent since {node['heartbeat']}."
        yield alerts.SILENT_NODE.alert(text, subject=node["name"])
    for task, text in _from_workers(beats, "warnings"):
        kind, _, name = task.partition("/")
        yield alerts.RECEIVER.alert(text, "", name) if kind == "notify" else _setup(text, _system_of_task(hub, task))
    for task, text in dict.fromkeys(_from_workers(beats, "held_rows")):
        system = _system_of_task(hub, task) or task.split("/")[1]  # a shared loop is `writer/SYSTEM/FLOW`
        yield alerts.HELD_ROW.alert(text, system, state.short_digest(text))
    yield from map(alerts.FILE.alert, _refused_files(beats) + differing_files(beats))


def _warnings(found: Row, life_cycles: LifeCycles) -> Iterator[Alert]:
    yield from sagas.warnings(found["sagas"], life_cycles)
    for row in found["derived"]:
        if (wait := row["waiting_for"]) is not None and wait["overdue"]:
            yield life_cycles.overdue(row["entity"], wait)
