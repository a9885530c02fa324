"""What all parts of a run share: the time, the machines, the trace, and the moments within a connector's call."""

from __future__ import annotations

import hashlib
import random
import traceback
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from crdtsync.devtools.hub_sim.systems import Call, Change, Database, Network
from crdtsync.devtools.hub_sim.violation import Violation
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Steps, Task
from crdtsync.support.clock import Clock

if TYPE_CHECKING:
    from crdtsync import Node
    from crdtsync.hub.runtime.runner import Hub

FOLDER = Path("/simulated")  # of the hub file, by which connectors find their network.  It need not exist
ROUTINE = ("stream", "identity", "data_epoch")  # the calls of an idle hub, on which a fault would be wasted
TAIL = 60  # lines of the trace that a failure shows
SLOW_CALLS = 0.3  # the share of a connector's calls during which other tasks work
CALL_SECONDS = (0.002, 0.01, 0.05)  # such a call takes up to one of these
CALLS_AT_ONCE = 3  # a call can end only after those that began within it, so more would make all of them slow


class Killed(BaseException):
    """Unwinds a step whose process has died.  The hub cannot catch it."""


class NodeFault(NamedTuple):
    """The times are those of `World.clock`.  `end` is when the node is due to work again."""

    kind: str
    node: str
    start: float
    end: float


@dataclass
class Machine:
    """Both `node` and `hub` are None while it is down."""

    name: str
    node: Node | None = None
    hub: Hub | None = None
    frozen_until: float = 0  # by `VirtualTime.now`
    trap: Callable[[str], None] | None = None  # a fault that waits for a call or a commit of the hub


class _Time(VirtualTime):
    """No exception leaves a step, since the hub would take it for a failure of the call in which that step ran."""

    def __init__(self, world: World, seed: int) -> None:
        super().__init__(seed)
        self._world = world

    def step(self) -> bool:
        world, held = self._world, len(self._world.lock_holders)
        try:
            has_stepped = super().step()
        except Killed:
            return True
        except Exception as error:
            world.fail(error)
            return True
        if len(world.lock_holders) > held:
            world.fail(Violation(f"lock: {world.lock_holders[-1].name} has yielded while it holds a lock"))
        return has_stepped


class World:
    def __init__(self, seed: int, show: Callable[[str], None] | None = None) -> None:
        """`show` gets each line of the trace."""
        self.seed = seed
        self.time: VirtualTime = _Time(self, seed)
        self.time.may_step = self._may_step
        self.clock = self.time.clock()  # the true time, which the systems have
        self.random = random.Random(f"world {seed}")
        self.network = Network(FOLDER, self.clock)
        self.network.before_call, self.network.after_call = self._during_call, self._after_call
        self.machines: dict[str, Machine] = {}
        self.node_faults: list[NodeFault] = []
        self.lock_holders: list[Task] = []  # for each lock of a hub that is held now
        self.counters: Counter[str] = Counter()
        self.problem = ""  # the first
        self.tail: deque[str] = deque(maxlen=TAIL)
        self._show, self._digest, self._began = show, hashlib.sha256(), self.time.now
        self._later = 0
        self._traced: dict[Database, int] = {}  # the length of each journal at the hub's last commit

    def trace(self, text: str) -> None:
        """Add a line to the trace.  It must be the same in each run of the plan."""
        line = f"{self.time.now - self._began:9.4f} {text}"
        self._digest.update(line.encode())
        if not self.problem:
            self.tail.append(line)
        if self._show is not None:
            self._show(line)

    def digest(self) -> str:
        """Return a digest of the trace.  Its times depend on every step, and on every look at a clock."""
        return self._digest.hexdigest()[:16]

    def count(self, situation: str, times: int = 1) -> None:
        """A campaign reports how often each situation has occurred."""
        self.counters[situation] += times

    def fail(self, error: Exception) -> None:
        """End the run as soon as the current step is over."""
        problem = str(error)
        if not isinstance(error, Violation):
            problem = f"{type(error).__name__}: {error}\n{''.join(traceback.format_exception(error))}"
        self.problem = self.problem or problem

    def wait(self, condition: Callable[[], object], seconds: float, every: float = 0) -> bool:
        """Run the tasks until the condition holds, and return whether it does.  Raises Violation after a failure."""
        has_held = self.time.run_until(lambda: self.problem or condition(), seconds, every)
        if self.problem:
            raise Violation(self.problem)
        return has_held

    def later(self, seconds: float, action: Callable[[], object]) -> None:
        """Call it in a step of its own, which can be within a connector's call."""

        def steps() -> Steps[None]:
            yield seconds
            action()

        self._later += 1
        Task(f"later {self._later}", steps(), self.clock).start(self.time)

    def hubs(self) -> list[Hub]:
        """Those that could take a request now."""
        return [each.hub for each in self.machines.values() if each.hub is not None and self._is_free(each)]

    def state(self) -> State | None:
        """For `crdtsync.hub.operations`, as an operator would reach it.  None if no hub answers."""
        return next((hub.pipeline.state for hub in self.hubs()), None)

    def machine_with(self, clock: Clock) -> Machine | None:
        """None if the process that had this clock has ended."""
        for machine in self.machines.values():
            if machine.node is not None and machine.node.time_source is clock:
                return machine
        return None

    def _after_call(self, call: Call) -> None:
        if call.commits and isinstance(call.server, Database):
            journal, first = call.server.journal, self._traced.get(call.server, 0)
            self._traced[call.server] = len(journal)
            for change in (change for change in journal[first:] if change.by == "hub"):
                self.trace(f"  the hub writes {call.connector.system.name}: {_describe(change)}")
        self._during_call(call)

    def _during_call(self, call: Call) -> None:
        """Before and after a connector's call, other tasks may work, and its node may die or freeze.  Raises Killed."""
        if not self.time.running or self.time.running[-1].clock is self.clock:
            return
        clock = self.time.running[-1].clock
        if call.method not in ROUTINE:
            self.spring_trap(f"{call.method} of {call.connector.system.name}")
        if len(self.time.running) <= CALLS_AT_ONCE and self.random.random() < SLOW_CALLS:
            self.time.run_until(lambda: self.problem, self.random.random() * self.random.choice(CALL_SECONDS))
        if self.machine_with(clock) is None:
            raise Killed

    def spring_trap(self, place: str) -> None:
        """The current step is at a place where a fault of its machine can strike.  Raises Killed."""
        if not self.time.running or (clock := self.time.running[-1].clock) is self.clock:
            return
        if (machine := self.machine_with(clock)) is not None and machine.trap is not None:
            machine.trap(place)
        if self.machine_with(clock) is None:
            raise Killed

    def _is_free(self, machine: Machine) -> bool:
        """In one thread nothing can wait for a lock, so a hub rests while a call that is under way holds one."""
        if machine.node is None or machine.frozen_until > self.time.now:
            return False
        return all(task.clock is not machine.node.time_source for task in self.lock_holders)

    def _may_step(self, task: Task) -> bool:
        machine = self.machine_with(task.clock)
        return machine is None or self._is_free(machine)


def _describe(change: Change) -> str:
    """A row goes by its first two columns."""
    before, after = change.before or {}, change.after or {}
    row = f"{change.table} {list((before or after).values())[:2]}"
    if not (before and after):
        return f"{'deletes' if before else 'inserts'} {row}"
    return f"updates {row} with { {name: value for name, value in after.items() if before.get(name) != value} }"
