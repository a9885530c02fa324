"""Random schedules for `bootstrap_expect`: real stores and engines on the simulator's network and disks.

    python -m tests.replication.founding_sim FIRST LAST     runs the seeds from FIRST up to LAST

A run has three phases: faults while the nodes start; calm, in which one cluster must form; and the loss of some disks
while all other nodes are down or cut off. Every schedule stays within the assumptions of docs/design/membership.md.
"""

from __future__ import annotations

import itertools
import logging
import random
import sys
from collections import Counter
from collections.abc import Callable
from typing import Any

import msgspec

from crdtsync.devtools.sim.disk import SimCrash, SimDisk
from crdtsync.devtools.sim.network import Network, NetworkConditions, SimTransport
from crdtsync.devtools.sim.settings import BASE, BASE_TUNING
from crdtsync.devtools.sim.world import Event, Violation, World
from crdtsync.errors import DiskFull, JournalFailed
from crdtsync.replication.driver import Driver
from crdtsync.replication.engine import Engine
from crdtsync.replication.messages import Message
from crdtsync.storage.store import Store

NAME = "seeds.test:7400"
SHAPES = ((1, 1), (2, 2), (2, 3), (2, 3), (3, 3), (3, 3), (3, 4), (3, 5), (3, 5), (4, 4), (2, 4))  # expected, started
CALM = 120.0  # seconds without faults within which the cluster must be complete


class NamingTransport(SimTransport):
    """Adds one DNS name, which has the addresses of the running nodes."""

    def connect(self, address: str) -> None:
        if address == NAME:
            self.resolve(address)
            self.network.world.after(0.001, lambda: self.failed(address, "only the first address was dialed"))
        else:
            super().connect(address)

    def resolve(self, address: str) -> None:
        def reply() -> None:
            if self._events is not None:
                self._events.resolved(address, tuple(self.network.listening))

        self.network.world.after(0.0, reply)


class Machine:
    """A disk, and the process that runs on it."""

    def __init__(self, run: Run, name: str, address: str) -> None:
        self.run, self.world, self.name, self.address = run, run.world, name, address
        self.disk = SimDisk(self.world.rng)
        self.cluster = 0  # as last seen on this disk
        self.founder_or_member = False
        self.up = False
        self._wake: Event | None = None

    def boot(self) -> None:
        if self.up:
            return
        self.disk.next_process()
        config = msgspec.structs.replace(
            BASE, name=self.name, listen=self.address, join=self.run.join, bootstrap_expect=self.run.expect
        )
        rng, world = random.Random(self.world.rng.getrandbits(64)), self.world
        self.disk.full = False
        self.store = Store.open(
            None, config, disk=self.disk, maps=lambda: self.disk.map, random=rng, now_ms=world.wall_ms
        )
        self.engine = Engine(self.store, config, rng, world.now, world.wall_ms(), tuning=BASE_TUNING)
        self.transport = NamingTransport(self.run.network, self.name, self.address)
        self.driver = Driver(self.transport, self.store.flush, self._on_event)
        self.transport.start(self)
        self.up = True
        world.note(self.name, "boot")
        if self.run.faulty and world.rng.random() < 0.5:  # crash within one of the writes of the election or the join
            self.disk.end_after(world.rng.randint(1, 9), power=world.rng.random() < 0.5)
        self._step(lambda: None)

    def stop(self, power: bool) -> None:
        if self.up:
            self.world.note(self.name, "power off" if power else "killed")
            self.up = False
            self.transport.stop(silent=power)
            if power:
                self.disk.crash()

    def restart(self, power: bool) -> None:
        self.stop(power)
        self.world.after(self.world.rng.expovariate(3.0), lambda: self.boot() if self.run.faulty else None)

    def lose_disk(self) -> None:
        self.restart(power=True)
        self.world.note(self.name, "disk lost")
        self.world.count("disks lost")
        self.disk, self.cluster, self.founder_or_member = SimDisk(self.world.rng), 0, False

    def _step(self, action: Callable[[], None]) -> None:
        if not self.up:
            return
        try:
            action()
            self.driver.apply(self.engine.take_effects())
        except SimCrash as crash:
            self.world.count("crashes within a write")
            self.restart(crash.power)
            return
        except (DiskFull, JournalFailed):
            self.restart(power=False)
            return
        self.cluster = self.store.identity.cluster()
        self.founder_or_member = self.engine.state == "member"
        self.run.check(self)
        if self._wake is not None:
            self._wake.cancel()
        self._wake = self.world.at(self.engine.next_wakeup() or 0.0, lambda: self._step(self._tick))

    def _tick(self) -> None:
        self.engine.tick(self.world.now, self.world.wall_ms())

    def _on_event(self, event: str, details: dict[str, Any]) -> None:
        self.world.note(self.name, f"{event} {details}")
        if event == "bootstrap" and self.run.faulty and self.world.rng.random() < 0.1:
            self.world.after(self.world.rng.uniform(0.0, 0.05), lambda: self.run.fault(self))  # when it hurts most

    # -- TransportEvents
    def link_up(self, link: int, address: str, outgoing: bool, node: str = "") -> None:
        self._step(lambda: self.engine.link_up(link, address, outgoing, self.world.now))

    def link_down(self, link: int, reason: str) -> None:
        self._step(lambda: self.engine.link_down(link, self.world.now))

    def connect_failed(self, address: str, reason: str) -> None:
        self._step(lambda: self.engine.connect_failed(address, self.world.now))

    def resolved(self, name: str, addresses: tuple[str, ...]) -> None:
        self._step(lambda: self.engine.resolved(name, addresses, self.world.now))

    def message(self, link: int, message: Message) -> None:
        self._step(lambda: self.engine.receive(link, message, self.world.now, self.world.wall_ms()))


class Run:
    """One schedule. `play` raises Violation if two clusters exist, or if one does not form."""

    def __init__(self, seed: int) -> None:
        self.world = World(seed)
        rng = self.rng = self.world.rng
        self.expect, count = rng.choice(SHAPES)
        self.network = Network(self.world, NetworkConditions(
            delay=rng.choice([(0.001, 0.02), (0.01, 0.15)]), loss=rng.choice([0.0, 0.02, 0.1]), breaks=0.5,
            doubled=rng.choice([0.0, 0.05]), reordered=rng.choice([0.0, 0.1]), late=rng.choice([0.0, 0.05]),
        ))  # fmt: skip
        names = rng.sample("abcdefg", count)
        self.machines = [Machine(self, name, f"127.0.0.1:{7001 + at}") for at, name in enumerate(names)]
        everyone = tuple(machine.address for machine in self.machines)
        self.join = everyone if count >= 2 * self.expect else rng.choice([everyone, everyone, everyone[:1], (NAME,)])
        self.early_losses = count == self.expect and rng.random() < 0.5
        self.faulty = True

    def check(self, machine: Machine) -> None:
        clusters = {each.cluster for each in self.machines} - {0}
        if len(clusters) > 1:
            raise Violation(f"two clusters: {[(each.name, each.cluster) for each in self.machines]}")
        if machine.engine.founding.waiting and machine.cluster and not machine.engine.founding.elected:
            raise Violation(f"election: {machine.name} still takes part, although it has a cluster")
        if machine.engine.writable and not machine.cluster:
            raise Violation(f"writable: {machine.name} accepts writes without a cluster")

    def fault(self, machine: Machine) -> None:
        """Inject one fault, at or around a machine."""
        rng = self.rng
        if not self.faulty:
            return
        kind = rng.choice(["restart", "restart", "isolate", "isolate", "split", "full", "lose"])
        if kind == "restart" and machine.up:
            machine.restart(power=rng.random() < 0.5)
        elif kind == "isolate":
            self.partition([machine], rng.uniform(0.5, 6.0))
        elif kind == "split":
            self.partition(rng.sample(self.machines, len(self.machines) // 2), rng.uniform(0.5, 6.0))
        elif kind == "full":
            machine.disk.full = True
        elif kind == "lose" and self.early_losses:
            machine.lose_disk()

    def partition(self, side: list[Machine], seconds: float) -> None:
        others = [machine for machine in self.machines if machine not in side]
        pairs = [(a.name, b.name) for pair in itertools.product(side, others) for a, b in (pair, pair[::-1])]
        self.cut(pairs, seconds)

    def cut(self, pairs: list[tuple[str, str]], seconds: float) -> None:
        self.network.separate(pairs)
        self.world.after(seconds, lambda: self.network.rejoin(pairs) if self.faulty else None)

    def play(self) -> None:
        self.start_under_faults()
        cluster = self.settle()
        if cluster and len(self.machines) > 1:
            self.lose_disks()
            if self.settle() != cluster:
                raise Violation("two clusters: the cluster was replaced after disks were lost")

    def start_under_faults(self) -> None:
        rng, world, seconds = self.rng, self.world, self.rng.uniform(1.0, 6.0)
        for machine in self.machines:
            world.after(rng.choice([0.0, rng.uniform(0.0, seconds / 2)]), machine.boot)
        for a, b in itertools.combinations(self.machines, 2):  # not transitive: some nodes see both sides
            if rng.random() < 0.4:
                self.cut([(a.name, b.name), (b.name, a.name)], rng.uniform(0.0, 2 * seconds))
        for _ in range(rng.randint(0, 6)):
            world.after(rng.uniform(0.0, seconds), lambda: self.fault(rng.choice(self.machines)))
        world.run_until(seconds)

    def settle(self) -> int:
        """End all faults, and return the cluster once every node is its member; 0 if it lost all its members' disks."""
        self.faulty = False
        self.network.heal()
        self.network.weather = self.network.weather.without_faults()
        for machine in self.machines:
            machine.disk.full = False
            machine.disk.end_after(0, False)
            machine.boot()
        began = self.world.now
        while not all(self.complete(machine) for machine in self.machines):
            self.world.run_until(self.world.now + 0.25)
            if self.early_losses and self.world.now > began + 10 and not self.first_cluster_survives():
                return 0
            if self.world.now > began + CALM:
                states = [(m.name, m.engine.state, m.engine.founding.report()) for m in self.machines]
                raise Violation(f"liveness: {states}")
        self.world.count("clusters formed")
        return self.machines[0].cluster

    def first_cluster_survives(self) -> bool:
        """Return False if some nodes wait to join a cluster whose members have all lost their disks."""
        gone = not any(machine.founder_or_member for machine in self.machines)
        return not (gone and any(not machine.engine.founding.waiting for machine in self.machines))

    def complete(self, machine: Machine) -> bool:
        members = [record for record in machine.store.identity.members().values() if record.state == "member"]
        return machine.up and machine.engine.state == "member" and len(members) == len(self.machines)

    def lose_disks(self) -> None:
        """Empty fewer than `bootstrap_expect` disks, and leave these nodes to themselves."""
        self.world.run_until(self.world.now + 1.0)
        lost = self.rng.sample(self.machines, self.expect - 1)
        for machine in self.machines:
            if machine in lost:
                machine.lose_disk()
            elif self.rng.random() < 0.7:
                machine.stop(power=False)
        self.partition(lost, 0.0)  # until `settle` heals it
        for machine in lost:
            machine.boot()
        self.world.run_until(self.world.now + 2.0)


def play(seeds: range) -> Counter[str]:
    """Run these seeds, and return the counts of what happened. A Violation names its seed."""
    totals: Counter[str] = Counter()
    logging.disable(logging.CRITICAL)
    try:
        for seed in seeds:
            run = Run(seed)
            try:
                run.play()
            except Violation as violation:
                raise Violation(f"{violation} (seed {seed})\n" + "\n".join(run.world.lines[-60:])) from None
            totals += run.world.counters
    finally:
        logging.disable(logging.NOTSET)
    return totals


if __name__ == "__main__":
    print(dict(play(range(int(sys.argv[1]), int(sys.argv[2])))))
