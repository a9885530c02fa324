"""The nemesis: injects one to three faults at a time for a few seconds, then undoes them."""

from __future__ import annotations

import random
import signal
import threading
from collections import Counter
from collections.abc import Callable

from .hosts import Hosts
from .processes import Machine

Undo = Callable[[], None]


class Nemesis(threading.Thread):
    """A thread that injects faults until it is stopped."""

    def __init__(self, hosts: Hosts, machines: dict[int, Machine], spare: Machine, seed: int) -> None:
        super().__init__(name="nemesis")
        self.hosts, self.machines, self.spare = hosts, machines, spare
        self.rng = random.Random(f"nemesis:{seed}")
        self.stopping = threading.Event()
        self.counts: Counter[str] = Counter()
        self.bug: BaseException | None = None

    def run(self) -> None:
        try:
            while not self.stopping.wait(self.rng.uniform(0.5, 2.0)):
                self.round()
        except BaseException as error:
            self.bug = error
            raise

    def round(self) -> None:
        """Inject several faults at once, on different machines, and undo them after a while."""
        free = list(self.machines)
        self.rng.shuffle(free)
        undo: list[Undo] = []
        for fault in self.rng.sample(FAULTS, self.rng.randint(1, 3)):
            if free or fault in NETWORK_FAULTS:
                self.counts[fault.__name__] += 1
                undo.append(fault(self, free))
        self.stopping.wait(self.rng.uniform(1.0, 6.0))
        for recover in undo:
            recover()

    def others(self, number: int) -> list[str]:
        """Return the addresses of the other nodes, to join through."""
        return [machine.address for other, machine in self.machines.items() if other != number]

    def replace(self, machine: Machine, old: str) -> None:
        """Start a new node on the machine's empty disk, and evict the node named `old`."""
        self.hosts.heal()  # start() waits for the join, which a partition would block
        machine.start(self.others(machine.number))
        evicted = machine.crdtsync("evict", old, "--force", "--yes")
        assert evicted.returncode == 0, evicted.stderr


# ---- network faults


def halves(nemesis: Nemesis, free: list[int]) -> Undo:
    """Partition the cluster into two sides."""
    side = [number for number in nemesis.machines if nemesis.rng.random() < 0.5]
    other = [number for number in nemesis.machines if number not in side]
    for number in nemesis.machines:
        nemesis.hosts.deafen(number, other if number in side else side)
    return nemesis.hosts.heal


def ring(nemesis: Nemesis, free: list[int]) -> Undo:
    """Let each node receive only from its two neighbours, so that no two nodes have the same view."""
    numbers = list(nemesis.machines)
    for at, number in enumerate(numbers):
        near = {numbers[at - 1], number, numbers[(at + 1) % len(numbers)]}
        nemesis.hosts.deafen(number, [other for other in numbers if other not in near])
    return nemesis.hosts.heal


def one_way(nemesis: Nemesis, free: list[int]) -> Undo:
    """Drop all traffic to one node, but not the traffic from it."""
    nemesis.hosts.deafen(nemesis.rng.choice(list(nemesis.machines)), nemesis.machines)
    return nemesis.hosts.heal


def loss(nemesis: Nemesis, free: list[int]) -> Undo:
    """Drop a fifth of all packets."""
    for number in nemesis.machines:
        nemesis.hosts.lose(number, 20)
    return nemesis.hosts.heal


# ---- machine faults


def kill(nemesis: Nemesis, free: list[int]) -> Undo:
    """Kill a node with SIGKILL, and restart it later."""
    machine = nemesis.machines[free.pop()]
    machine.kill()
    return lambda: machine.start(nemesis.others(machine.number))


def pause(nemesis: Nemesis, free: list[int]) -> Undo:
    """Suspend a node with SIGSTOP."""
    machine = nemesis.machines[free.pop()]
    machine.send(signal.SIGSTOP)
    return lambda: machine.send(signal.SIGCONT)


def clock(nemesis: Nemesis, free: list[int]) -> Undo:
    """Shift a wall clock by up to five minutes, or by hours."""
    machine = nemesis.machines[free.pop()]
    machine.shift(nemesis.rng.choice((-1, 1)) * nemesis.rng.choice((0.5, 20.0, 288.0, 7200.0)))
    return lambda: machine.shift(0.0)


def full_disk(nemesis: Nemesis, free: list[int]) -> Undo:
    """Fill a node's disk."""
    machine = nemesis.machines[free.pop()]
    machine.fill()
    return machine.drain


def lost_disk(nemesis: Nemesis, free: list[int]) -> Undo:
    """Stop a node gracefully, so that its writes are replicated, then wipe its disk and replace the node."""
    machine = nemesis.machines[free.pop()]
    old = machine.name
    if machine.stop() != 0:  # it may have unreplicated writes, so keep its disk
        return lambda: machine.start(nemesis.others(machine.number))
    machine.lose_disk()
    return lambda: nemesis.replace(machine, old)


def flipped_bits(nemesis: Nemesis, free: list[int]) -> Undo:
    """Flip bits in a stopped node's files, and replace the node if `crdtsync check` detects it."""
    machine = nemesis.machines[free.pop()]
    old = machine.name
    if machine.stop() != 0:  # as in lost_disk, keep unreplicated writes
        return lambda: machine.start(nemesis.others(machine.number))
    filename = machine.flip_bits(nemesis.rng)

    def recover() -> None:
        found = machine.check()
        assert b"Traceback" not in found.stderr, found.stderr
        nemesis.counts[f"flipped bits in {filename}, {'found' if found.returncode else 'nothing wrong'}"] += 1
        if found.returncode == 0:  # only unused space was hit, so the data must be intact
            machine.start(nemesis.others(machine.number))
            return
        machine.lose_disk()
        nemesis.replace(machine, old)

    return recover


def join_and_leave(nemesis: Nemesis, free: list[int]) -> Undo:
    """Let a sixth node join and then leave."""
    machine = nemesis.spare
    machine.start(nemesis.others(0))

    def leave() -> None:
        machine.crdtsync("leave")
        machine.stop()
        machine.lose_disk()

    return leave


NETWORK_FAULTS = (halves, ring, one_way, loss, join_and_leave)
FAULTS = (*NETWORK_FAULTS, kill, kill, pause, clock, full_disk, lost_disk, flipped_bits, flipped_bits)
