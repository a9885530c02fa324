"""Warns of the inbound flows whose last hours are unlike the same hours of earlier days.

A warning lasts until the flow is back at its former level, since a lasting fault soon becomes part of the history that
it is compared with.  After a week the change counts as normal.

These are guesses about a business, and a holiday or an import sets them off.  So they are only notes unless the file
asks for them, with a receiver or with `[hub.unusual]`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime

from msgspec.structs import replace

from crdtsync.hub.config import described
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.cron import zone_named
from crdtsync.hub.runtime.alerts.emptiness import Emptiness
from crdtsync.hub.runtime.alerts.volumes import STEPS_NEEDED, Deviation, Volumes
from crdtsync.hub.spec import Flow, HubConfig, Unusual
from crdtsync.hub.store.logs import trends
from crdtsync.hub.store.logs.alerts import EarlyWarning
from crdtsync.hub.store.logs.trends import STEP
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import alerts

STALLED_SECONDS = 300  # a step with more lag than this says nothing about its source
NORMAL_SECONDS = 7 * 86_400
FIELDS_NAMED_MAX = 5  # of one flow

Warnings = dict[str, EarlyWarning]  # by condition/flow or system/field


class Week:
    """What one flow has read in the last STEPS_NEEDED steps, oldest first."""

    def __init__(self, is_unknown: list[bool]) -> None:
        self.changes, self.busy_minutes, self.is_unknown = [0] * STEPS_NEEDED, [0] * STEPS_NEEDED, list(is_unknown)
        self.emptiness = Emptiness()


def is_holiday(settings: Unusual, time: float) -> bool:
    day = datetime.fromtimestamp(time, zone_named(settings.time_zone)).date().isoformat()
    return day in settings.holidays or day[5:] in settings.holidays


def unusual_flows(config: HubConfig, store: State, before: Warnings) -> Warnings:
    """Judge the steps before the present one.  `config` is the whole file, and `before` has the last result."""
    settings = config.hub.unusual or Unusual()
    now, ignored = store.clock.time(), set(settings.ignore)
    flows = [flow for flow in config.flows if flow.inbound and ignored.isdisjoint((flow.name, flow.system))]
    weeks = _read_weeks(settings, store, flows)
    judge = _Judge(now, {key: each for key, each in before.items() if now - each.since < NORMAL_SECONDS})
    found: Warnings = {}
    for system, some in grouped(flows, lambda flow: flow.system).items():
        of_system = dict(judge.volume(system, system, _volumes([weeks[flow.name] for flow in some])))
        found |= of_system
        for flow in some:
            if len(some) > 1 and not of_system:
                found.update(judge.volume(flow.name, system, _volumes([weeks[flow.name]])))
            found.update(judge.empty_values(flow, weeks[flow.name].emptiness, _columns(config, store, flow)))
    is_note = config.hub.unusual is None and not config.hub.notify
    return {key: replace(each, is_note=is_note) for key, each in found.items()}


def _columns(config: HubConfig, store: State, flow: Flow) -> set[str] | None:
    """Return the fields that a flow reads from a database's table, since one that a migration has removed is no fault.

    None stands for any field.
    """
    is_described = described.model_flow(config, flow.entity) == flow and not flow.transform
    description = described.load(store, flow.entity) if is_described else None
    return None if description is None else {column.name for column in description.columns}


def _read_weeks(settings: Unusual, store: State, flows: list[Flow]) -> dict[str, Week]:
    end, recorded = trends.step_of(store.clock.time()), set(trends.recorded_steps(store))
    starts = range(end - STEPS_NEEDED * STEP, end, STEP)
    is_unknown = [start not in recorded or is_holiday(settings, start) for start in starts]
    weeks = {flow.name: Week(is_unknown) for flow in flows}
    for start, step in trends.all_flows(store, starts[0]):
        if step.direction == "in" and start < end and (week := weeks.get(step.flow)):
            place = starts.index(start)
            week.changes[place], week.busy_minutes[place] = step.changes, step.busy_minutes
            week.is_unknown[place] |= step.lag_seconds > STALLED_SECONDS
            if not is_unknown[place]:
                week.emptiness.add(STEPS_NEEDED - 1 - place, step)
    return weeks


def _volumes(weeks: list[Week]) -> Volumes:
    def by_step(lists: Iterable[list[int] | list[bool]]) -> Iterator[tuple[int, ...]]:
        return zip(*lists, strict=True)

    return Volumes(
        list(map(sum, by_step(week.changes for week in weeks))),
        list(map(max, by_step(week.busy_minutes for week in weeks))),
        list(map(any, by_step(week.is_unknown for week in weeks))),
    )


class _Judge:
    def __init__(self, now: float, before: Warnings) -> None:
        self._now, self._before = now, before

    def volume(self, name: str, system: str, volumes: Volumes) -> Iterator[tuple[str, EarlyWarning]]:
        """`name` is that of a flow or of its system.  All flows of a system share a cause, since they fail together."""
        low, high = (f"{kind.name}/{name}" for kind in (alerts.LOW_VOLUME, alerts.HIGH_VOLUME))
        if found := volumes.too_few():
            text, flow = _described(name, found, "at least"), "" if name == system else name
            yield low, self._warning(low, alerts.LOW_VOLUME.alert(text, system, flow=flow))
        elif low in self._before and not volumes.has_recovered():
            yield low, self._before[low]
        elif found := volumes.too_many():
            yield high, self._warning(high, alerts.HIGH_VOLUME.alert(_described(name, found, "at most"), system))

    def empty_values(
        self, flow: Flow, emptiness: Emptiness, columns: set[str] | None
    ) -> list[tuple[str, EarlyWarning]]:
        prefix = f"{alerts.EMPTY_VALUES.name}/{flow.name}/"
        found = {
            key: each
            for key, each in self._before.items()
            if key.startswith(prefix) and not emptiness.has_recovered(key.removeprefix(prefix), each.usual)
        }
        for name, (share, usual) in emptiness.rises().items():
            text = (
                f"`{name}` is empty in {share:.0%} of the records that {flow.name} changes, and usually in {usual:.0%}."
            )
            alert = alerts.EMPTY_VALUES.alert(text, flow.system, flow.name)
            found.setdefault(prefix + name, EarlyWarning(alert, self._now, usual))
        keys = [key for key in found if columns is None or key.removeprefix(prefix) in columns]
        return [(key, found[key]) for key in keys[:FIELDS_NAMED_MAX]]

    def _warning(self, key: str, alert: alerts.Alert) -> EarlyWarning:
        return EarlyWarning(alert, self._before[key].since if key in self._before else self._now)


def _described(name: str, found: Deviation, bound: str) -> str:
    period = "an hour" if found.hours == 1 else f"{found.hours} hours"
    return f"{name} has had {found.changes:,} changes in {period}. At that time it usually has {bound} {found.usual:,}."
