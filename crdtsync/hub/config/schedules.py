"""Checks the `schedule` and `time_zone` of flows."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator

from crdtsync.hub.connector import Connector, Problem
from crdtsync.hub.kit import cron
from crdtsync.hub.spec import Flow, HubConfig

IN_STEP = "Give both the same `schedule` and `time_zone`"


def mistakes(config: HubConfig, flow: Flow) -> Iterator[tuple[str, str]]:
    """(key of the flow, message) for what shows without a connector."""
    if not flow.schedule:
        if flow.time_zone != "UTC":
            yield "time_zone", '`time_zone` is that of a `schedule`. Add one, such as "0 2 * * *", or remove it.'
        return
    key, now = "time_zone", time.time()
    try:
        cron.zone_named(flow.time_zone)
        key = "schedule"
        if cron.next_time(flow.schedule, flow.time_zone, now) == math.inf:
            raise ValueError(f"`schedule` names no day that exists. {cron.FORM}")
    except ValueError as error:
        yield key, str(error)
        return
    if flow.tier == "critical":
        yield key, 'A flow with tier = "critical" must not wait for a `schedule`. Remove one of the two.'
    if flow.deliver == "changes":
        rest = cron.longest_rest(flow.schedule, flow.time_zone, int(now // cron.DAY))
        if rest >= config.hub.retention.changes:
            yield (
                key,
                f"Runs can be {rest / 3600:,.0f} hours apart, so the change log would lose changes before they are "
                "sent. Run it more often, or raise `changes` in [hub.retention] above that.",
            )


def unfit_flows(config: HubConfig, connector: Connector) -> Iterator[Problem]:
    """The flows of one system that cannot keep their schedule."""
    if not any(flow.schedule for flow in connector.flows):
        return
    readers = [flow for flow in connector.flows if flow.inbound]
    scheduled = next((flow for flow in readers if flow.schedule), None)
    if scheduled and (obstacle := _reading_obstacle(connector, scheduled, readers)):
        yield Problem(obstacle, scheduled, "schedule")
    writers = [flow for flow in connector.flows if flow.outbound]
    for flow in writers if connector.is_shop else ():
        sent = (name for name in flow.map or flow.fields if name in flow.fields and name not in flow.read_only)
        if flow.schedule and (flow.lines or any(flow.fields[name].merge == "ledger" for name in sent)):
            message = "A shop needs stock levels and shipments at once. Remove `schedule` from this flow."
            yield Problem(message, flow, "schedule")
    if connector.can("transaction"):
        yield from _related_tables(config, connector.system.name, writers)


def _reading_obstacle(connector: Connector, flow: Flow, readers: list[Flow]) -> str:
    name, kind = connector.system.name, connector.system.type
    elsewhere = 'Remove `schedule`, or put it on a flow with direction = "out".'
    if connector.can("stream"):
        return f"{name} is read from a log or a queue, which would pile up between runs. {elsewhere}"
    if not connector.can("poll"):
        return f"With these settings, {kind} is not polled, so there is nothing to schedule. {elsewhere}"
    if other := next((each for each in readers if each.timetable != flow.timetable), None):
        return (
            f"One poll of {name} reads for this flow and for {other.name}. {IN_STEP}, or move one to a second system "
            "with the same settings."
        )
    return ""


def _related_tables(config: HubConfig, system: str, writers: list[Flow]) -> Iterator[Problem]:
    """A row that comes hours before its parent, or goes hours after it, is refused by the database."""
    for child in writers:
        parents = (flow for entity in set(child.foreign_keys.values()) for flow in config.flows_about(entity))
        for parent in (flow for flow in parents if flow.system == system and flow.outbound):
            if parent.timetable != child.timetable and child.deliver == parent.deliver == "state":
                message = f"The table of {child.name} refers to that of {parent.name}. {IN_STEP}."
                yield Problem(message, child if child.schedule else parent, "schedule")
