"""Has the hub verify flows now, at full speed, instead of at their next turn."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from crdtsync.hub.config import derived
from crdtsync.hub.operations import health, totals
from crdtsync.hub.operations.description import Description, FlowInfo, describe
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.operations.partitions import in_partition, partitions_with
from crdtsync.hub.operations.reading import Row, wait_until
from crdtsync.hub.records import duplicates
from crdtsync.hub.records.flow_conflicts import is_about_flow
from crdtsync.hub.spec import QUERY
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.logs import verifications
from crdtsync.hub.store.state import State
from crdtsync.support.threads import ThreadPool

UNCOMPARED: Row = dict.fromkeys(("last", "age", "records", "agreed")) | {"drift": 0, "foreign": 0, "repaired": 0}


def verify(store: State, name: str = "", *, wait: float = 600) -> list[Row]:
    """Verify and repair a flow, a system's flows, a derived entity or all.  The request is stored, like a backfill's.

    Returns for each flow its `verification` as the status has it, with `flow`, and with `done`: whether the hub has got
    through it within `wait` seconds.  `repaired` counts only since the request.  Partitions are verified side by side.
    A flow for which anything waits for a person is never `verified`, and is listed even if it cannot be verified.
    """
    hub = describe(store)
    with ThreadPool(max(hub.partition_count, 1), "verify") as pool:
        numbers = partitions_with(hub, name)
        others = [pool.submit(in_partition, store, number, verify_own, name, wait=wait) for number in numbers]
        rows = verify_own(store, name, wait=wait)
        by_flow = defaultdict(list)
        for row in (row for other in others for row in other.result()):
            by_flow[row["flow"]].append(row)
    rows += [totals.verification(some) | {"done": all(row["done"] for row in some)} for some in by_flow.values()]
    if not rows:
        raise Rejected(
            f"{f'No flow of {name}' if name else 'No flow'} can be verified.",
            hint="That takes a system that can list its records, and a hub that has run it.",
        )
    return rows


def verify_own(store: State, name: str, *, wait: float) -> list[Row]:
    """`verify` for the flows of one bucket, which may be none."""
    hub, request = describe(store), store.clock.unique_id()
    named = (health.verified_flow(hub, flow) for flow in _flows_named(hub, name))
    before = {flow.name: report for flow in named if (report := _report(store, flow)) is not None}
    flows = [flow for flow in _flows_named(hub, "") if flow.name in before]
    for flow in flows:
        store.rows.put(state.VERIFY_REQUESTS + flow.name, request)
    store.node.sync()

    def is_done(flow: FlowInfo) -> bool:
        report = _report(store, flow)
        return report is None or report.request == store.rows.get(state.VERIFY_REQUESTS + flow.name)

    wait_until(store.clock, lambda: all(map(is_done, flows)), store.clock.monotonic() + wait)
    done = {flow.name: is_done(flow) for flow in flows}
    rows = {
        flow.name: {"done": done[flow.name], **row, "repaired": row["repaired"] - before[flow.name].repaired}
        for flow in flows
        if (row := health.verification_of(store, hub, flow)) is not None
    }
    for flow, advice in _questions(store, _flows_named(hub, name)):
        row = rows.setdefault(health.verified_flow(hub, flow).name, {"done": True, **UNCOMPARED})
        if row.get("state", "verified") == "verified":
            row |= {"state": "decision", "detail": advice}
    return [{"flow": flow, **row} for flow, row in rows.items()]


def _questions(store: State, flows: list[FlowInfo]) -> Iterator[tuple[FlowInfo, str]]:
    """Yield the flows for which something waits for a person, each with the next step."""
    by_entity, by_flow = dict[str, str](), dict[str, str]()  # the name of a system may stand for its flows
    for id, conflict in store.rows.items(state.OPEN_CONFLICTS):
        if is_about_flow(conflict) and conflict["kind"] != duplicates.KIND:
            by_flow[conflict["flow"]] = id
        else:
            by_entity[conflict["entity"]] = id
    for flow in flows:
        if asked := by_flow.get(flow.name) or by_flow.get(flow.system) or by_entity.get(flow.entity):
            yield flow, f"See: crdtsync hub conflicts show {asked}"
        elif refusal := sites.refusal(store, flow.system):
            yield flow, refusal


def _flows_named(hub: Description, name: str) -> list[FlowInfo]:
    """A derived entity is verified like a flow from its query."""
    queries = [
        FlowInfo(QUERY, entity.name, "in", name=derived.verified_as(entity), fingerprint=derived.fingerprint(entity))
        for entity in hub.entities.values()
        if entity.sql
    ]
    if not name:
        return queries + hub.flows
    if any(name in (flow.name, flow.system) for flow in hub.flows):
        return hub.flows_named(name)
    return [each for each in queries if name in (each.name, each.entity)] or hub.flows_named(name)


def _report(store: State, flow: FlowInfo) -> verifications.Report | None:
    return verifications.load_report(store, flow.name, flow.fingerprint)
