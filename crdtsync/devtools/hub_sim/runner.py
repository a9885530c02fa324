"""Draws the plan of a seed, and runs a plan."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from random import Random
from typing import Any

from msgspec.structs import replace

from crdtsync.devtools.hub_sim import held
from crdtsync.devtools.hub_sim.hosts import FAILOVER_AFTER, NAMES, Hosts, draw_faults
from crdtsync.devtools.hub_sim.plan import FAULTS_MIN, WRITES_MIN, Action, Plan
from crdtsync.devtools.hub_sim.scenario import HOST_FAULTS, Scenario
from crdtsync.devtools.hub_sim.scenarios import ROTATION, SCENARIOS
from crdtsync.devtools.hub_sim.violation import Violation
from crdtsync.devtools.hub_sim.waits import check_waits
from crdtsync.devtools.hub_sim.watch import watching
from crdtsync.devtools.hub_sim.world import World
from crdtsync.devtools.sim.runner import Verdict, undisturbed
from crdtsync.hub.operations import Rejected, actions, letters, views
from crdtsync.hub.operations.errors import NotFound
from crdtsync.hub.operations.status import status
from crdtsync.hub.records.merged import HELD
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Steps, Task

NODE_COUNTS = (1, 1, 1, 1, 1, 1, 2, 3)  # a cluster takes twice the time
OPERATOR_SECONDS = 2.0  # between two looks at the open conflicts
LOOK_SECONDS = 0.5  # between two comparisons of the systems


def draw(seed: int, scenario: str = "") -> Plan:
    """The seeds take the scenarios in turn, unless one is named."""
    name = scenario or ROTATION[seed % len(ROTATION)].name
    random = Random(f"plan {seed}")
    nodes = NAMES[: random.choice(NODE_COUNTS)]
    draft = SCENARIOS[name].draw(random, nodes)
    writes = [action for action in draft.actions if not action.is_fault]
    assert len(writes) >= WRITES_MIN, f"{name} has drawn only {len(writes)} writes"
    times = [max(write.at - 0.001, 0) for write in random.sample(writes[:-10], FAULTS_MIN + random.randint(-1, 2))]
    faults = list(draw_faults(random, draft.node_faults, nodes, times))
    hub_file = f"[hub]\nfailover_after = {FAILOVER_AFTER}\n{draft.hub_settings}\n{draft.hub_file}"
    return Plan(seed, name, len(nodes), hub_file, draft.setup, sorted(draft.actions + faults, key=lambda each: each.at))


def run(plan: Plan, show: Callable[[str], None] | None = None) -> Verdict:
    """`show` gets each line of the trace.  A failure is in the verdict, and never raised."""
    world, settled_in = World(plan.world_seed, show), 0.0
    began = world.time.now
    with undisturbed(), watching(world), world.network, ExitStack() as stack:
        try:
            hosts = Hosts(world, plan.nodes, plan.hub_file)
            stack.callback(hosts.close)
            scenario = SCENARIOS[plan.scenario](world, plan)
            stack.callback(scenario.close)
            settled_in = _play(world, hosts, scenario)
        except Exception as error:
            world.fail(error)
        world.trace(f"the end, after {world.time.steps} steps")
        world.count(f"scenario: {plan.scenario}")
        return Verdict(
            seed=plan.seed,
            ok=not world.problem,
            problem=world.problem,
            trace_hash=world.digest(),
            operations=sum(not action.is_fault for action in plan.actions),
            nodes=plan.nodes,
            virtual_time=world.time.now - began,
            settled_in=settled_in,
            counters=Counter(world.counters),
            inside=Counter(steps=world.time.steps),
            tail=list(world.tail) if world.problem else [],
        )


def run_orders(plan: Plan, orders: int, show: Callable[[str], None] | None = None) -> tuple[Plan, Verdict]:
    """Run a plan in so many orders, from its own on, and stop at the first that fails.

    Returns the plan in the last order that was run, and its verdict with the counts of all the runs.
    """
    verdict = run(plan, show)
    for order in range(plan.order + 1, plan.order + orders):
        if not verdict.ok:
            break
        earlier, verdict = verdict, run(plan := replace(plan, order=order), show)
        verdict.counters += earlier.counters
        verdict.inside += earlier.inside
    return plan, verdict


def _play(world: World, hosts: Hosts, scenario: Scenario) -> float:
    """Returns the seconds from the end of the faults until the systems agreed."""
    hosts.start()
    began, plan = world.time.now, scenario.plan
    own = [action for action in plan.actions if action.kind not in HOST_FAULTS]
    application = Task("application", _apply(world, scenario, own, began), world.clock)
    application.start(world.time)
    Task("operator", _operate(world, scenario), world.clock).start(world.time)
    for action in plan.actions:
        if action.kind in HOST_FAULTS:
            _run_hosts(world, hosts, began + action.at)
            hosts.perform(action)
    while not application.has_ended:
        _run_hosts(world, hosts, world.time.now + LOOK_SECONDS)
    hosts.disarm()
    while (ending := hosts.next_ending()) < float("inf"):
        _run_hosts(world, hosts, ending)
    world.trace("the faults are over")
    scenario.heal()
    settled_in = _settle(world, scenario)
    scenario.check()
    return settled_in


def _run_hosts(world: World, hosts: Hosts, until: float) -> None:
    """A fault that strikes within a step can bring the next ending forward."""
    hosts.end_faults()
    while world.time.now < until:
        ending = hosts.next_ending()
        world.wait(lambda: hosts.next_ending() < ending, min(until, ending) - world.time.now)  # noqa: B023
        hosts.end_faults()


def _settle(world: World, scenario: Scenario) -> float:
    began = world.time.now
    while world.wait(lambda: not scenario.differences(), began + scenario.patience - world.time.now, LOOK_SECONDS):
        settled_in = world.time.now - began
        if not world.wait(scenario.differences, scenario.calm, LOOK_SECONDS):
            return settled_in
    raise Violation(f"agreement: after {scenario.patience} s, " + "; ".join(scenario.differences()[:5]))


def _apply(world: World, scenario: Scenario, own: Sequence[Action], began: float) -> Steps[None]:
    for action in own:
        yield max(began + action.at - world.time.now, 0)
        scenario.perform(action)


def _operate(world: World, scenario: Scenario) -> Steps[None]:
    """An answer that a fault has lost is given again, since its conflict is still open."""
    while True:
        yield OPERATOR_SECONDS
        for hub in world.hubs():
            check_waits(hub.workers())
        if (state := world.state()) is None:
            continue
        conflicts = list(views.conflict_log(state, status="open"))
        if not conflicts and (ids := [each["id"] for each in views.dead_letters(state) if scenario.wants_replay(each)]):
            world.trace(f"the operator replays {ids}")
            world.count("dead letters replayed")
            letters.replay(state, ids, wait=0)
        for letter in () if conflicts else list(views.dead_letters(state)):
            if scenario.wants_deletion(letter, state):
                world.trace(f"the operator deletes {letter['entity']}:{letter['key']}")
                world.count("record deleted by the operator")
                state.bucket.delete(f"{letter['entity']}:{letter['key']}")
            scenario.correct(letter, state)
        for conflict in conflicts:
            for id, answer in _answers(scenario, conflict, state):
                world.trace(f"the operator answers {conflict['kind']} {id} with {answer}")
                world.count(f"answer: {conflict['kind']}")
                with suppress(Rejected, NotFound):
                    actions.resolve(state, id, by="operator", reason="Simulated.", wait=0, **answer)


def _answers(scenario: Scenario, conflict: Mapping[str, Any], state: State) -> list[tuple[str, dict[str, Any]]]:
    if conflict["kind"] != HELD:
        return [] if (answer := scenario.answer(conflict)) is None else [(conflict["id"], answer)]
    if status(state)["state"] == "healthy":
        raise Violation("status: it is healthy, although rows are held")
    rows = list(held.held_rows(state, conflict))
    if not (scenario.world.node_faults or all(row.restored for row in rows)):
        raise Violation("question: the hub holds rows, although no node has failed and no database has gone back")
    sides = {row.id: scenario.side_for(row, state) for row in rows}
    return [(id, {"side": side}) for id, side in held.answers(conflict, sides)]
