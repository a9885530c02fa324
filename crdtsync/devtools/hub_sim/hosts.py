"""The nodes with their hubs, and the faults of those."""

from __future__ import annotations

import bisect
import math
from collections.abc import Callable, Iterator
from functools import partial
from random import Random
from typing import Any

from crdtsync import errors
from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.plan import Action
from crdtsync.devtools.hub_sim.world import FOLDER, Machine, NodeFault, World
from crdtsync.hub.config import parse
from crdtsync.hub.records.work import Work
from crdtsync.hub.runtime.runner import Hub, run
from crdtsync.hub.store.state import POSITIONS

NAMES = ["a", "b", "c"]
FAILOVER_AFTER = 2.0  # seconds, in the hub file
FAULT_SECONDS = (0.1, 0.5, 1.5, 4.0)  # the last is long enough for a failover
TRAP_CHANCE = 0.25  # that a fault which waits for a call or a commit strikes at the next one
FAILING_COMMITS = 0.25  # their share while the store fails
FAILING_PAGES = 0.75  # likewise, of the last commits of pages that a change of key has committed in part


def draw_faults(random: Random, kinds: tuple[str, ...], nodes: list[str], times: list[float]) -> Iterator[Action]:
    """The first node is hit most often, since it runs the systems.  Only a lone hub is restored."""
    left_out = {"hub restore" if len(nodes) > 1 else "partition"}
    for at in times:
        kind, node = random.choice([kind for kind in kinds if kind not in left_out]), random.choice([nodes[0], *nodes])
        yield Action(at, kind, {"node": node, "seconds": random.choice(FAULT_SECONDS)}, is_fault=True)


class Hosts:
    """Its methods start and stop processes, so they are called between steps."""

    def __init__(self, world: World, nodes: int, hub_file: str) -> None:
        self._world, self._hub_file = world, hub_file
        self._cluster = SimulatedCluster(world.time, NAMES[:nodes])
        self._endings: list[tuple[float, Callable[[], None]]] = []  # of the faults that last, the next first
        self._commits_fail_until: dict[str, float] = {}  # by node
        self._pages_fail_until: dict[str, float] = {}  # by the key of a stream's position
        for name in NAMES[:nodes]:
            world.machines[name] = Machine(name, self._cluster.node(name))

    def start(self) -> None:
        for machine in self._world.machines.values():
            self._start(machine)

    def perform(self, action: Action) -> None:
        machine, seconds = self._world.machines.get(action.arguments["node"]), action.arguments["seconds"]
        if machine is None or machine.hub is None or machine.frozen_until > self._world.time.now:
            return
        faults: dict[str, Callable[[Machine, float], None]] = {
            "kill": self._kill,
            "kill in a call": lambda machine, seconds: self._set_trap(machine, lambda: self._kill(machine, seconds)),
            "restart": self._restart,
            "failed store commit": self._fail_commits,
            "failed end of a page": partial(self._fail_pages, action.arguments.get("systems", [])),
            "freeze": self._freeze,
            "partition": self._partition,
            "hub restore": self._back_up,
        }
        faults[action.kind](machine, seconds)

    def next_ending(self) -> float:
        """When `end_faults` has something to do, by `VirtualTime.now`."""
        return self._endings[0][0] if self._endings else math.inf

    def end_faults(self) -> None:
        """Those whose time is over."""
        while self.next_ending() <= self._world.time.now:
            self._endings.pop(0)[1]()

    def _end_after(self, seconds: float, ending: Callable[[], None]) -> None:
        bisect.insort(self._endings, (self._world.time.now + seconds, ending), key=lambda each: each[0])

    def disarm(self) -> None:
        """No further fault strikes."""
        self._commits_fail_until, self._pages_fail_until = {}, {}
        for machine in self._world.machines.values():
            machine.trap = None

    def close(self) -> None:
        self._world.machines.clear()
        self._cluster.close()

    def _start(self, machine: Machine) -> None:
        if machine.node is None:
            machine.node = self._cluster.start(machine.name)
        self._world.trace(f"{machine.name} starts its hub")
        machine.hub = run(machine.node, parse(self._hub_file, FOLDER / "hub.toml"), scheduler=self._world.time)
        self._watch_commits(machine, machine.hub)

    def _watch_commits(self, machine: Machine, hub: Hub) -> None:
        world, commit = self._world, hub.pipeline.committer.commit

        def risky_commit(work: Work, **options: Any) -> None:
            if work.entities:
                world.spring_trap("commit")
                is_failing = world.time.now < self._commits_fail_until.get(machine.name, 0)
                if is_failing and world.random.random() < FAILING_COMMITS:
                    world.count("store commit failed")
                    raise errors.DiskFull("The simulated disk is full.")
            is_failing = any(
                world.time.now < until for key, until in self._pages_fail_until.items() if key in work.late
            )
            if is_failing and work.flushes and world.random.random() < FAILING_PAGES:
                world.count("page read again")
                raise errors.DiskFull("The simulated disk is full.")
            commit(work, **options)

        setattr(hub.pipeline.committer, "commit", risky_commit)  # noqa: B010

    def _note(self, kind: str, machine: Machine, seconds: float, ending: Callable[[], None] = lambda: None) -> None:
        world, now = self._world, self._world.clock.time()
        world.trace(f"FAULT {kind} of {machine.name} for {seconds} s")
        world.count(f"fault: {kind}")
        world.node_faults.append(NodeFault(kind, machine.name, now, now + seconds))
        self._end_after(seconds, ending)

    def _set_trap(self, machine: Machine, fault: Callable[[], None]) -> None:
        def trap(place: str) -> None:
            if self._world.random.random() < TRAP_CHANCE:
                machine.trap = None
                self._world.trace(f"{machine.name} is in a {place}")
                self._world.count(f"fault within a {place.split()[0]}")
                fault()

        machine.trap = trap

    def _kill(self, machine: Machine, seconds: float) -> None:
        self._note("kill", machine, seconds, lambda: self._start(machine))
        machine.node = machine.hub = machine.trap = None
        self._cluster.kill(machine.name)

    def _restart(self, machine: Machine, seconds: float) -> None:
        self._note("restart", machine, seconds, lambda: self._start(machine))
        self._stop(machine)

    def _stop(self, machine: Machine) -> None:
        hub, machine.hub, machine.trap = machine.hub, None, None
        if hub is not None:
            hub.stop()
        machine.node = None
        self._cluster.stop(machine.name)

    def _fail_commits(self, machine: Machine, seconds: float) -> None:
        self._note("failed store commit", machine, seconds)
        until = self._commits_fail_until.get(machine.name, 0)
        self._commits_fail_until[machine.name] = max(until, self._world.time.now + seconds)

    def _fail_pages(self, systems: list[str], machine: Machine, seconds: float) -> None:
        """The hub reads such a page of these systems again, although it has stored a part of its effects."""
        self._note("failed end of a page", machine, seconds)
        self._pages_fail_until |= {f"{POSITIONS}{name}/stream": self._world.time.now + seconds for name in systems}

    def _freeze(self, machine: Machine, seconds: float) -> None:
        """Between two steps, or within one.  That one goes on only after all the others' steps of that time."""
        time = self._world.time

        def freeze() -> None:
            self._note("freeze", machine, seconds)
            machine.frozen_until = time.now + seconds
            if time.running:
                time.run_until(lambda: self._world.problem, seconds)

        if self._world.random.random() < 0.5:
            freeze()
        else:
            self._set_trap(machine, freeze)

    def _partition(self, machine: Machine, seconds: float) -> None:
        self._note("partition", machine, seconds, self._cluster.heal)
        self._cluster.partition([machine.name], [name for name in self._world.machines if name != machine.name])

    def _back_up(self, machine: Machine, seconds: float) -> None:
        """After so many seconds, the administrator starts the hub from this backup."""
        backup, taken = self._cluster.backup(machine.name), self._world.clock.time()

        def restore() -> None:
            if machine.hub is not None:
                self._world.trace(f"FAULT {machine.name} is restored from its backup of {seconds} s ago")
                self._world.count("fault: hub restore")
                self._stop(machine)
                self._world.node_faults.append(NodeFault("hub restore", machine.name, taken, self._world.clock.time()))
                machine.node = self._cluster.restore(machine.name, backup)
                self._start(machine)

        self._end_after(seconds, restore)
