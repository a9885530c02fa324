"""Says how right and how current each flow is, and why one is degraded.

While the status is being made, a row's `degraded` has alerts.  In the end it has their texts.
"""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.operations.description import Description, FlowInfo
from crdtsync.hub.operations.reading import Row, instant
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.recovery import reports
from crdtsync.hub.stages.merge import level_conflicts
from crdtsync.hub.store.logs import cursors, metrics, verifications
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.logs.histogram import Histogram
from crdtsync.hub.store.logs.verifications import Report
from crdtsync.hub.store.state import OPEN_CONFLICTS, State
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert

FAILING = ("open", "fallback", "retrying")
STATES = (*FAILING, "stopped", "paused", "waiting", "running")  # of a flow; the worst of its tasks counts
RECENT_SECONDS = 30  # latency counts for the minutes that reach into this time
LASTING_MINUTES = 5  # as in the alert
DELIVERIES_MIN = 10  # a single one after an outage says little
STALLED_SECONDS = 10  # beyond `latency_max`, from which a flow is degraded at once
BATCH_STALLED_SECONDS = 300  # the same in the tier `batch`, where one write can rewrite many large files
FIGURE = re.compile(r"\b\d[\w,.:-]*")  # a number or a time
CANNOT_VERIFY = "It cannot be verified."
DROPPED = "a record of {0} whose dead letter was dropped. Correct it in its source, and run `crdtsync hub verify {1}`."
QUESTIONS = {  # by the kind of a flow's conflict
    "gap": "Changes were lost.",
    "held": "Rows are held, and each database keeps its own until a person decides.",
    "existing": "The target has rows of its own, which are not overwritten until a person decides.",
    "removals": "Deletions wait for a person.",
    "changed": "Its new `resource` or `key` waits for a person.",
    "pairing": "A person has to say whether some rows are the same in both databases.",
    "reused": "A person has to say whether some rows are new. The database is not read until then.",
    "rename": "A person has to say whether a table or a column was renamed.",
    "lossy": "A copy would lose values by following a migration.",
}


def add_questions(store: State, row: Row, flow: FlowInfo, conflicts: list[Row]) -> None:
    """Degrade a flow's row in the status for its conflicts of those kinds, and for writes that will be judged."""
    for conflict in conflicts:
        advice = f"See: crdtsync hub conflicts show {conflict['id']}"
        row["degraded"].append(
            alerts.QUESTION.alert(f"{QUESTIONS[conflict['kind']]} {advice}", flow.system, conflict["id"])
        )
        if row["verification"] and conflict["kind"] != "gap":
            row["verification"] |= {"state": "decision", "detail": advice}
    if not conflicts and flow.outbound and Claims(store, flow).withheld_at:
        text = "Writes that would destroy rows are withheld while the hub counts them."
        row["degraded"].append(alerts.SLOW.alert(text, flow.system, remedy="Wait until it has counted them."))


def verified_flow(hub: Description, flow: FlowInfo) -> FlowInfo:
    """Return the one that reads of a two-way link's flows.  Any other flow is verified under its own name."""
    return hub.reader_by_links.get(flow.links, flow) if flow.two_way else flow


def verification_of(store: State, hub: Description, flow: FlowInfo, letters: float = math.inf) -> Row | None:
    """Return None if the flow cannot be verified.  Both directions of a two-way link have the same.

    `letters` is the number of the link's dead letters, if some may have been cured since the last pass.

    Its `state` is the first that applies of `decision` (a conflict waits for a person), `failed`, `gap`, `drift`,
    `verified`, `off` and `pending`.
    """
    reader = verified_flow(hub, flow)
    report = verifications.load_report(store, reader.name, reader.fingerprint)
    if report is None:
        return None
    report, is_outdated = _since_the_pass(report, reader, letters)
    if report.question is not None and report.question.conflict:
        state, detail = "decision", f"See: crdtsync hub conflicts show {report.question.conflict}"
    elif report.error:
        state, detail = "failed", report.error
    elif entry := reports.state_of(store, reader.name, reader.entity):
        state, detail = entry
    elif report.unlisted:
        state, detail = "off", report.unlisted
    elif report.drift:
        state, detail = "drift", report.example
    elif doubt := _doubt_about_levels(store, hub, reader):
        state, detail = doubt
    else:
        is_off = reader.verify_every is not None and not reader.verify_every
        state, detail = "verified" if report.finished and not is_outdated else "off" if is_off else "pending", ""
        if report.orphans:
            detail = f"Some rows have no parent for {'; '.join(report.orphans)}. Correct them in the source."
    has_counts = report.finished is not None
    return {
        "state": state,
        "detail": detail,
        "last": instant(report.finished),
        "age": None if report.finished is None else round(max(store.clock.time() - report.finished, 0), 3),
        "records": report.records if has_counts else None,
        "agreed": max(1 - report.different / max(report.records, 1), 0) if has_counts else None,
        "drift": report.drift,
        "foreign": report.foreign,
        "repaired": report.repaired,
    }


def _since_the_pass(report: Report, flow: FlowInfo, letters: float) -> tuple[Report, bool]:
    """Return a report without the drift whose dead letters are cured, and with that of the dropped ones.

    Also return whether any are cured, so that the report's figures are from before.
    """
    if report.dropped:
        example = DROPPED.format(flow.entity, flow.name)
        return replace(report, drift=max(report.drift, report.dropped), example=example), False
    if letters or not report.refused:
        return report, False
    return replace(report, drift=max(report.drift - report.refused, 0), example=report.other_example), True


def _doubt_about_levels(store: State, hub: Description, flow: FlowInfo) -> tuple[str, str] | None:
    """Return a state with its detail while stock levels differ.  A pass leaves those to the ledger's own comparison."""
    if not flow.inbound or all(each.merge != "ledger" for each in hub.entities[flow.entity].fields.values()):
        return None
    for _, row in store.rows.items(OPEN_CONFLICTS):
        is_about_level = (row["kind"], row["entity"]) == (level_conflicts.KIND, flow.entity)
        if is_about_level and any(side["system"] == flow.system for side in row["sides"]):
            return "decision", f"See: crdtsync hub conflicts show {row['id']}"
    return reports.state_of_levels(store, flow.entity, flow.links)


def has_fallen_behind(store: State, flow: FlowInfo) -> bool:
    """Return whether the change log has lost the next change of a flow, which may be paused and not know yet."""
    log, cursor = ChangeLog(store), cursors.load(store, flow.name, flow.fingerprint)
    return cursor is not None and any(
        cursor.unread(segment, end) and log.page(flow.entity, segment, cursor.position(segment).page) is None
        for segment, end in log.ends(flow.entity).items()
    )


class Latency(NamedTuple):
    """Holds the p95 of a flow in seconds, from the change in the source to the target."""

    recent: float  # in about the last minute
    lasting: float  # the lowest of each of the last LASTING_MINUTES


def latencies(store: State) -> dict[str, Latency]:
    """Return the latencies by flow, for those that have delivered enough lately."""
    now = store.clock.time()
    by_flow: dict[str, dict[int, Histogram]] = defaultdict(dict)
    for start, minute in metrics.minutes(store, now - 60 * LASTING_MINUTES):
        for (flow, stage), histogram in minute.latencies.items():
            if stage == "total":
                by_flow[flow][start] = histogram
    found = {}
    for flow, minutes in by_flow.items():
        recent = metrics.combined([each for start, each in minutes.items() if start + 60 > now - RECENT_SECONDS])
        if sum(recent.counts) >= DELIVERIES_MIN:
            lasting = min(map(_p95, minutes.values())) if len(minutes) >= LASTING_MINUTES else 0
            found[flow] = Latency(_p95(recent), lasting)
    return found


def _p95(histogram: Histogram) -> float:
    return metrics.percentile(histogram, 0.95) or 0


def degradations(row: Row, flow: FlowInfo, latency: Latency | None, slack: float, up_seconds: float) -> list[Alert]:
    """Return why a flow's row in the status is degraded.

    `slack` is what its sources add to its latency, by their poll interval or by a clock that is behind.  `up_seconds`
    is the time since its hub started.
    """
    reasons = list(_unverified(row["verification"], flow)) if row["verification"] else []
    if flow.latency_max and row["state"] == "running" and not flow.dry_run:
        texts = _behind(row, flow) if row["direction"] == "in" else _slow(row, flow, latency, slack, up_seconds)
        reasons += [alerts.SLOW.alert(text, flow.system) for text in texts]
    return reasons


def _unverified(verification: Row, flow: FlowInfo) -> Iterator[Alert]:
    state, detail = verification["state"], verification["detail"]
    if state == "decision":
        text = f"Some changes are held back until a person decides. {detail}"
        yield alerts.QUESTION.alert(text, flow.system, detail.rpartition(" ")[2])
    elif state == "failed":
        yield alerts.UNVERIFIED.alert(f"{CANNOT_VERIFY} {detail}", flow.system)
    elif state == "drift":
        text = f"Records that differ: {verification['drift']:,}. For example, {detail}"
        yield alerts.DRIFT.alert(text, flow.system, flow.name)
    yield from reports.about_flow(flow.system, state, detail)


def alerts_of_flows(rows: list[Row]) -> list[Alert]:
    """Return one alert for each cause among the flows' reasons, and leave the texts of all reasons in the rows."""
    reasons = [(row, alert) for row in rows for alert in row["degraded"]]
    for row in rows:
        row["degraded"] = []
    found = []
    for alike in grouped(reasons, lambda reason: _cause_of(reason[1])).values():
        further = len({row["name"] for row, _ in alike}) - 1
        for row, alert in alike:
            row["degraded"].append(alert.text + _outlook(row, alert, is_shared=further > 0))
        row, alert = max(alike, key=lambda reason: reason[0]["lag"] or 0) if _is_slow(alike[0][1]) else alike[0]
        text = about_flows(row["name"], further, alert.text + _outlook(row, alert, is_shared=further > 0))
        found.append(replace(alert, text=text, flow=alert.flow if alert.kind is alerts.WAITING else row["name"]))
    return found


def about_flows(first: str, further: int, reason: str) -> str:
    """Return the text of a warning whose reason degrades one flow, and perhaps a number of `further` ones."""
    if not further:
        return f"{first} is degraded. {reason}"
    return f"{first} and {further:,} other flow{'s' * (further > 1)} are degraded. {reason}"


def _is_slow(alert: Alert) -> bool:
    return alert.kind is alerts.SLOW and alert.remedy == alerts.SLOW.remedy


def _cause_of(alert: Alert) -> str:
    """A question is one cause, and so is a slow system, whatever their symptoms are in each flow."""
    is_whole = alert.kind is alerts.QUESTION or _is_slow(alert)
    return alert.cause if is_whole else f"{alert.cause}/{FIGURE.sub('', alert.text)}"


def _outlook(row: Row, alert: Alert, *, is_shared: bool) -> str:
    """Only a flow that fails its verification alone, and has never passed one, may be one that cannot be verified."""
    if not alert.text.startswith(CANNOT_VERIFY):
        return ""
    may_never_work = not (is_shared or row["verification"]["last"] or row["state"] in FAILING)
    return " To do without, set `verify = false`." if may_never_work else " The hub tries again."


def _behind(row: Row, flow: FlowInfo) -> Iterator[str]:
    backlog = row["source_backlog"]
    if backlog and backlog["size"] and (backlog["seconds"] or 0) > flow.latency_max + STALLED_SECONDS:
        yield f"It is {backlog['seconds']:,.0f} s behind, and {backlog['size']:,} {backlog['unit']} wait in the system."


def _slow(row: Row, flow: FlowInfo, latency: Latency | None, slack: float, up_seconds: float) -> Iterator[str]:
    has_had_time = flow.tier == "batch" or up_seconds > flow.latency_max + STALLED_SECONDS  # for what gathered before
    if row["lag"] and row["freshness"] > flow.latency_max + _patience(flow) and has_had_time:
        yield f"It has a backlog, and has made no progress for {row['freshness']:,.0f} s."
    if flow.tier == "batch" or latency is None:
        return
    limit = flow.latency_max + slack
    is_catching_up = (row["lag"] or 0) >= DELIVERIES_MIN  # once it has caught up, one late burst is history
    if latency.lasting > limit or (is_catching_up and latency.recent > limit + STALLED_SECONDS):
        yield f"Changes take {latency.recent:,.1f} s to arrive (p95), and `latency_max` is {flow.latency_max:g} s."


def _patience(flow: FlowInfo) -> float:
    """Seconds without progress, beyond `latency_max`.  With a schedule they count from the start of the run."""
    if flow.tier != "batch":
        return STALLED_SECONDS
    if flow.schedule:
        return BATCH_STALLED_SECONDS
    # A two-way flow knows only when it last delivered, and not since when its backlog waits.
    return math.inf if flow.two_way else flow.every + BATCH_STALLED_SECONDS
