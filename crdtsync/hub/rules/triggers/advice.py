"""What the status, a plan, a check and a dead letter say about the triggers of a system."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing
from typing import NamedTuple

from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.kit.prospects import Change
from crdtsync.hub.kit.triggers import FlowChecks, RunningCheck
from crdtsync.hub.rules.triggers.checks import checked_counters
from crdtsync.hub.rules.triggers.survey import Survey, copied_tables, is_written_database
from crdtsync.hub.rules.triggers.verdicts import Verdict
from crdtsync.hub.spec import Flow, HubConfig, System
from crdtsync.hub.store.state import State


def wanted_guards(system: System, verdicts: Sequence[Verdict]) -> list[tuple[Verdict, bool]]:
    """The triggers that the hub has to change, and whether each gets a guard or loses one."""
    wishes = ((each, system.guard_triggers and each.needs_guard) for each in verdicts if each.trigger.kind != "column")
    return [(each, is_wanted) for each, is_wanted in wishes if is_wanted != each.trigger.is_guarded]


def subject(system: System, verdict: Verdict) -> str:
    return f"The {verdict.trigger.kind} {verdict.trigger.label} in {system.name}"


def warnings(system: System, verdicts: Sequence[Verdict], lacking_privilege: str) -> Iterator[str]:
    """About what is left to a person."""
    table = f"[systems.{system.name}]"
    if lacking_privilege and system.guard_triggers:
        yield f"The hub cannot see the triggers in {system.name}, so they may run twice. Run: {lacking_privilege}"
    for each in (each for each in verdicts if each.trigger.kind != "column"):
        if each.needs_guard and not (system.guard_triggers or each.is_optional):
            yield (
                f"{subject(system, each)} runs again for the hub's writes: {each.reason}. To let the hub guard it, set "
                f"guard_triggers = true under {table}, and run: crdtsync hub reload"
            )
        elif each.doubt:
            choice, other = ("guard", "run") if each.needs_guard else ("run", "guard")
            yield (
                f"{subject(system, each)} {'is skipped' if each.needs_guard else 'runs'} for the hub's writes. "
                f'{each.doubt} If that is right, add triggers.{json.dumps(each.trigger.label)} = "{choice}" under '
                f'{table}, and otherwise "{other}". Then run: crdtsync hub reload'
            )


def checks_of(config: HubConfig, flow: Flow, verdicts: Sequence[Verdict], guarded: Collection[str]) -> FlowChecks:
    """`guarded` has the labels of the triggers that have a guard now."""
    running = [
        RunningCheck(each.trigger.label, check, flow.resource in each.set_off_by, _way_to_skip(config, flow, each))
        for each in verdicts
        if (check := each.trigger.check) and each.trigger.label not in guarded
    ]
    return FlowChecks(running, checked_counters(flow, (v.trigger for v in verdicts if v.trigger.label in guarded)))


def _way_to_skip(config: HubConfig, flow: Flow, verdict: Verdict) -> str:
    system = config.systems[flow.system]
    lines = [] if system.guard_triggers else ["guard_triggers = true"]
    lines += [] if verdict.needs_guard else [f'triggers.{json.dumps(verdict.trigger.label)} = "guard"']
    if not lines:
        return "The status says why it has no guard yet."
    step = (
        " in the site's own file, start its node with that as --hub" if config.site else ", run `crdtsync hub reload`"
    )
    return (
        f"To skip it for the hub's writes, set {' and '.join(lines)} under [systems.{system.name}]{step}, and replay "
        "this letter."
    )


class Foreseen(NamedTuple):
    """What a start would do with a system's triggers."""

    notes: list[str]
    warnings: list[str]
    guards: list[Change]  # those that the hub would put in or take out


def foresee(config: HubConfig, store: State | None, connector: Connector) -> Foreseen:
    """Without a `store`, it foresees a first start."""
    system = connector.system
    if not is_written_database(config, system.name):
        return Foreseen([], [], [])
    with closing(Survey(config, store, system.name)) as survey:
        survey.refresh(connector)
        try:
            verdicts = survey.verdicts(connector, after_copies=True)
        except Unavailable as error:
            return Foreseen([], [undecided(system, error)], [])
        changes, found = [], list(warnings(system, verdicts, survey.reading.lacking_privilege))
        found += _about_copied_triggers(config, connector, survey)
    guards = []
    for each, is_wanted in wanted_guards(system, verdicts):
        outcome = f"gets a guard, so that it does not run for the hub's writes: {each.reason}"
        changes.append(f"{subject(system, each)} {outcome if is_wanted else 'loses its guard'}.")
        if obstacle := connector.triggers().obstacle(each.trigger):
            found.append(refused(system, each, obstacle, is_wanted=is_wanted))
        else:
            detail = f"on {each.trigger.table}, {'gets a' if is_wanted else 'loses its'} guard"
            guards.append(Change("alter", each.trigger.kind, each.trigger.name, detail))
    running = (each for each in verdicts if each.reason and not each.needs_guard and each.trigger.kind != "column")
    changes += [f"{subject(system, each)} runs for the hub's writes: {each.reason}." for each in running]
    return Foreseen(changes, found, guards)


def _about_copied_triggers(config: HubConfig, connector: Connector, survey: Survey) -> Iterator[str]:
    for origin in survey.origins:
        tables = copied_tables(config, origin.name, connector.system.name)
        if tables and (obstacle := connector.triggers().creation_obstacle()):
            origin.refresh()
            present = {each.label for each in survey.reading.triggers}
            missing = (each for each in origin.reading.triggers if each.table in tables and each.label not in present)
            if any(each.kind == "trigger" for each in missing):
                yield f"The triggers of {origin.name} cannot be copied to {connector.system.name}. {obstacle}"


def given_up(system: System, verdict: Verdict, *, is_out: bool) -> str:
    """About a guard that is needed, and goes because of `guard_triggers = false`."""
    if not is_out:
        return f"{subject(system, verdict)} keeps its guard until the pending changes are delivered."
    return (
        f"{subject(system, verdict)} has lost its guard, so the writes that would run it again wait. To go on, set "
        f"guard_triggers = true under [systems.{system.name}], or add triggers.{json.dumps(verdict.trigger.label)} = "
        '"run" there. To leave, run `crdtsync hub remove`.'
    )


def undecided(system: System, error: Unavailable) -> str:
    return f"The hub cannot tell which triggers in {system.name} need a guard. {error}"


def refused(system: System, verdict: Verdict, why: str, *, is_wanted: bool) -> str:
    if is_wanted and verdict.is_optional:
        return f"{subject(system, verdict)} has no guard, so it may refuse rows that have passed it elsewhere. {why}"
    if is_wanted:
        return f"{subject(system, verdict)} would run again for the hub's writes, which wait for its guard. {why}"
    return f"{subject(system, verdict)} should run for the hub's writes, but keeps its guard. {why}"
