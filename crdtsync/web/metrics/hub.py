"""The metrics of a hub. Counters and histograms are this node's; gauges come from the store, so all nodes agree."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate
from typing import TYPE_CHECKING, Any

from prometheus_client.core import HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from crdtsync.hub.operations.health import FAILING
from crdtsync.hub.operations.status import status
from crdtsync.hub.store.logs.histogram import BOUNDS
from crdtsync.hub.store.logs.stats import Totals
from crdtsync.web.metrics import definitions
from crdtsync.web.metrics.collector import simple_families
from crdtsync.web.metrics.definitions import COUNTER, GAUGE
from crdtsync.web.metrics.samples import Read

if TYPE_CHECKING:
    from crdtsync.hub import Hub

FLOW = ("flow", "direction")
LATENCY, LATENCY_LABELS = "crdtsync_hub_latency_seconds", ("flow", "stage", "tier")
OUTCOMES = {"in": ("applied", "quarantined", "failed"), "out": ("delivered", "retried", "dead", "failed")}
VERIFICATION_STATES = ("decision", "failed", "gap", "drift", "verified", "off", "pending")
CONFLICT_KINDS = ("concurrent", "manual", "review", "negative", "error", "creation", "unexplained")


def _counted(name: str) -> Read:
    return lambda found: ((tuple(map(str, labels)), number) for labels, number in found[name].items())


def _per_flow(read: Any) -> Read:
    return lambda found: (
        ((row["name"], row["direction"]), value) for row in found["flows"] if (value := read(row)) is not None
    )


def _per_site(name: str) -> Read:
    return lambda found: (((row["name"],), row[name]) for row in found["sites"] if row[name] is not None)


def _verified(name: str) -> Read:
    return _per_flow(lambda row: row["verification"] and row["verification"][name])


def _verification_states(found: dict[str, Any]) -> Iterator[tuple[tuple[str, ...], float]]:
    for row in found["flows"]:
        for state in VERIFICATION_STATES if row["verification"] else ():
            yield (row["name"], row["direction"], state), row["verification"]["state"] == state


def _source_backlogs(found: dict[str, Any]) -> Iterator[tuple[tuple[str, ...], float]]:
    for row in found["flows"]:
        if (backlog := row["source_backlog"]) is not None:
            yield (row["name"], row["direction"], backlog["unit"]), backlog["size"]


def _phases(found: dict[str, Any]) -> Iterator[tuple[tuple[str, ...], float]]:
    for row in found["flows"]:
        yield (row["name"], row["direction"], row["phase"]), 1


def _waits(found: dict[str, Any]) -> Iterator[tuple[tuple[str, ...], float]]:
    for row in found["flows"]:
        if (wait := row["waiting_for"]) is not None:
            yield (row["name"], row["direction"], wait["condition"]), wait["age"]
    for row in (*found["derived"], *found["sagas"]):
        if (wait := row["waiting_for"]) is not None:
            yield (row["name"], "in", wait["condition"]), wait["age"]


def _saga_states(found: dict[str, Any]) -> Iterator[tuple[tuple[str, ...], float]]:
    for row in found["sagas"]:
        yield from (((row["name"], state), count) for state, count in row["states"].items() if count is not None)


def _saga_ages(found: dict[str, Any]) -> Iterator[tuple[tuple[str, ...], float]]:
    for row in found["sagas"]:
        yield (row["name"],), max((each["age"] for each in row["unfinished"]), default=0)


def _source_delay(row: dict[str, Any]) -> float | None:
    backlog = row["source_backlog"]
    return None if backlog is None else backlog["seconds"] if backlog["size"] else 0


def _backfilled(row: dict[str, Any]) -> float | None:
    progress = row["backfill"]
    if progress is None or progress["state"] == "done":
        return progress and 1
    return min(progress["done"] / progress["total"], 1) if progress["total"] else 0


METRICS = (
    definitions.Metric(
        "crdtsync_hub_events_total", COUNTER, "Events read and records written, by outcome.", _counted("outcomes"),
        (*FLOW, "outcome"),
    ),
    definitions.Metric(
        "crdtsync_hub_webhooks_total", COUNTER, "Webhooks answered, by HTTP status.", _counted("webhooks"),
        ("system", "status"),
    ),
    definitions.Metric(
        "crdtsync_hub_conflicts_total", COUNTER, "Conflicts that arose.", _counted("conflicts"), ("entity", "kind")
    ),
    definitions.Metric(
        "crdtsync_hub_concurrent_edits_total", COUNTER, "Merges that met concurrent edits of a field.",
        lambda found: (((row["entity"], row["field"]), row["count"]) for row in found["concurrent_edits"]),
        ("entity", "field"),
    ),
    definitions.Metric(
        "crdtsync_hub_healthy", GAUGE, "1 when every system has a node and no flow fails.",
        lambda found: [((), found["healthy"])],
    ),
    definitions.Metric(
        "crdtsync_hub_degraded", GAUGE, "1 when the hub's status has a warning.",
        lambda found: [((), bool(found["warnings"]))],
    ),
    definitions.Metric(
        "crdtsync_hub_flow_degraded", GAUGE, "1 when a flow may be wrong or late, or needs a person.",
        _per_flow(lambda row: bool(row["degraded"])), FLOW,
    ),
    definitions.Metric(
        "crdtsync_hub_verification_state", GAUGE, "1 for the present state of a flow's verification.",
        _verification_states, (*FLOW, "state"),
    ),
    definitions.Metric(
        "crdtsync_hub_verification_age_seconds", GAUGE, "Time since a flow was last verified.", _verified("age"), FLOW
    ),
    definitions.Metric(
        "crdtsync_hub_agreement_ratio", GAUGE, "The share of records that agreed when a flow was last verified.",
        _verified("agreed"), FLOW,
    ),
    definitions.Metric(
        "crdtsync_hub_drift_records", GAUGE, "Records that differ and were not repaired.", _verified("drift"), FLOW
    ),
    definitions.Metric(
        "crdtsync_hub_source_backlog", GAUGE, "What waits inside a source, in the unit that it reports.",
        _source_backlogs, (*FLOW, "unit"),
    ),
    definitions.Metric(
        "crdtsync_hub_source_backlog_seconds", GAUGE, "How far a flow is behind its source.", _per_flow(_source_delay),
        FLOW,
    ),
    definitions.Metric(
        "crdtsync_hub_system_running", GAUGE, "1 when a node runs the system.",
        lambda found: (((row["name"],), bool(row["node"])) for row in found["systems"]), ("system",),
    ),
    definitions.Metric(
        "crdtsync_hub_site_contact_age_seconds", GAUGE, "Time since a site was last heard.", _per_site("contact_age"),
        ("site",),
    ),
    definitions.Metric(
        "crdtsync_hub_site_backlog_changes", GAUGE, "Changes that wait for a site.", _per_site("backlog"), ("site",)
    ),
    definitions.Metric(
        "crdtsync_hub_inbox_events", GAUGE, "Events received but not yet applied.",
        lambda found: (((row["name"],), row["inbox"]) for row in found["systems"]), ("system",),
    ),
    definitions.Metric(
        "crdtsync_hub_lag_changes", GAUGE, "Changes that an outbound flow has not processed yet.",
        _per_flow(lambda row: row["lag"] if row["direction"] == "out" else None), FLOW,
    ),
    definitions.Metric(
        "crdtsync_hub_freshness_seconds", GAUGE, "Time since a flow last was up to date or made progress.",
        _per_flow(lambda row: row["freshness"]), FLOW,
    ),
    definitions.Metric(
        "crdtsync_hub_flow_failing", GAUGE, "1 when a flow's last attempt failed.",
        _per_flow(lambda row: row["state"] in FAILING), FLOW,
    ),
    definitions.Metric(
        "crdtsync_hub_breaker_open", GAUGE, "1 when a flow's circuit breaker is open.",
        _per_flow(lambda row: row["state"] in ("open", "fallback")), FLOW,
    ),
    definitions.Metric(
        "crdtsync_hub_flow_paused", GAUGE, "1 when a flow is paused.", _per_flow(lambda row: row["state"] == "paused"),
        FLOW,
    ),
    definitions.Metric(
        "crdtsync_hub_flow_phase", GAUGE, "1 for the phase that a flow is in.", _phases, (*FLOW, "phase")
    ),
    definitions.Metric(
        "crdtsync_hub_flow_waiting_seconds", GAUGE, "Time for which a flow has been waiting for a condition.", _waits,
        (*FLOW, "waiting_for"),
    ),
    definitions.Metric(
        "crdtsync_hub_backfill_ratio", GAUGE, "The share of a flow's latest backfill that is done.",
        _per_flow(_backfilled), FLOW,
    ),
    definitions.Metric(
        "crdtsync_hub_dead_letters", GAUGE, "Dead letters awaiting replay or drop.",
        lambda found: (((row["name"],), row["dead_letters"]) for row in found["systems"]), ("system",),
    ),
    definitions.Metric("crdtsync_hub_sagas", GAUGE, "Sagas in each state.", _saga_states, ("saga", "state")),
    definitions.Metric(
        "crdtsync_hub_saga_age_seconds", GAUGE, "The age of the oldest unfinished saga.", _saga_ages, ("saga",)
    ),
    definitions.Metric(
        "crdtsync_hub_open_conflicts", GAUGE, "Conflicts awaiting manual resolution.",
        lambda found: (((name,), number) for name, number in found["conflicts_by_entity"].items()), ("entity",),
    ),
    definitions.Metric(
        "crdtsync_hub_overdue_conflicts", GAUGE, "Open conflicts that are past their deadline.",
        lambda found: [((), found["overdue_conflicts"])],
    ),
)  # fmt: skip


class HubCollector(Collector):
    def __init__(self, hub: Hub) -> None:
        self._hub = hub
        self._tiers = {flow.name: flow.tier for flow in hub.config.flows}  # also of those that have stopped since

    def describe(self) -> list[Metric]:
        return []

    def collect(self) -> Iterator[Metric]:
        """Yield the hub's metrics. Raises Closed."""
        found, totals = status(self._hub.pipeline.state), self._hub.totals()
        # These start at 0, because Prometheus does not count the first sample of a series as an increase.
        zeros = {
            (row["name"], row["direction"], each): 0 for row in found["flows"] for each in OUTCOMES[row["direction"]]
        }
        conflicts = {(entity, kind): 0 for entity in found["conflicts_by_entity"] for kind in CONFLICT_KINDS}
        conflicts |= totals.conflicts
        counts = {"outcomes": zeros | totals.outcomes, "webhooks": totals.webhooks, "conflicts": conflicts}
        yield from simple_families(METRICS, found | counts)
        if totals.latencies:
            yield self._latencies(totals)

    def _latencies(self, totals: Totals) -> Metric:
        family = HistogramMetricFamily(LATENCY, "The time that each stage of a flow takes.", labels=LATENCY_LABELS)
        self._tiers |= {flow.name: flow.tier for flow in self._hub.config.flows}
        bounds = [*(str(float(bound)) for bound in BOUNDS), "+Inf"]
        for (flow, stage), histogram in totals.latencies.items():
            buckets = list(zip(bounds, accumulate(histogram.counts), strict=True))
            family.add_metric(
                (flow, stage, self._tiers.get(flow, "normal")), buckets=buckets, sum_value=histogram.total
            )
        return family
