"""The random scheduler. Links stay cut or slow for many steps, so that retirements overtake old messages."""

from __future__ import annotations

import random

from .world import COUNTERS, World

STEPS = 260
WEIGHTS = {
    "increment": 10, "reset": 3, "push": 22, "announce": 26, "delay": 6, "deliver": 4, "rewire": 4, "collect": 5,
    "propose": 5, "advance": 22, "restart": 4, "crash": 2, "token": 0.5, "backup": 1,
}  # fmt: skip
FAULTS = {"restore": 0.7, "clone": 0.5, "stop": 0.7, "evict": 0.4, "join": 0.8}  # each occurs in half the schedules


class Schedule:
    """Each step is a method that takes a random replica and another one."""

    def __init__(self, seed, rules):
        self.random = random.Random(seed)
        self.world = World("abc"[: self.random.choice((2, 3, 3))], rules)
        self.weights = {step: weight * self.random.uniform(0.3, 2) for step, weight in WEIGHTS.items()}
        self.weights |= {step: weight for step, weight in FAULTS.items() if self.random.random() < 0.5}
        self.delayed, self.backups, self.cut = [], {}, set()

    def run(self):
        world = self.world
        for step in self.random.choices(list(self.weights), list(self.weights.values()), k=STEPS):
            replica, other = self.random.sample(world.replicas, 2)
            getattr(self, step)(replica, other)
            for one in world.replicas:
                world.check(one)
        world.heal()
        world.retire_everything()
        world.seen.update(markers=len(world.proposed), folds=sum(map(len, world.folds.values())))
        return world

    def _reached(self, source):
        others = (other for other in self.world.replicas if other.name != source.name)
        return [other for other in others if (source.name, other.name) not in self.cut]

    def increment(self, replica, other):
        replica.increment(self.random.choice(COUNTERS), self.random.randint(-500, 1000))

    def reset(self, replica, other):
        replica.reset(self.random.choice(COUNTERS))

    def push(self, replica, other):
        for target in self._reached(replica):
            behind = target in self.world.replicas and self.world.send(replica, target) == "behind"
            if behind and self.world.is_member(replica):
                self.world.seen["resyncs"] += 1
                self.world.admit(target.name, replica)

    def announce(self, replica, other):
        self.world.announce(replica, self._reached(replica))

    def delay(self, replica, other):
        if other.name != replica.name:
            make = self.world.delta if self.random.random() < 0.8 else self.world.heartbeat
            self.delayed.append(make(replica, other))

    def deliver(self, replica, other):
        if waiting := [message for message in self.delayed if message.to == replica.name]:
            self.world.deliver(self.random.choice(waiting[-4:]), replica)

    def rewire(self, replica, other):
        link = replica.name, other.name
        self.cut = self.random.choice((set(), set(), {link}, {link, link[::-1]}))

    def collect(self, replica, other):
        replica.activate()
        replica.collect()

    def propose(self, replica, other):
        busy = any(marker not in replica.state.finished for marker in replica.heads())
        if not busy or self.random.random() < 0.25:
            stable, clock = replica.stable(), replica.short(replica.state.clock)
            ready = [actor for actor in clock if stable[actor] == clock[actor] or not replica.rules.listed_stable]
            if actors := [one for one in ready if one not in replica.state.markers and self.random.random() < 0.9]:
                replica.propose(actors)

    def advance(self, replica, other):
        replica.advance()

    def restart(self, replica, other):
        if replica.marker in (None, *replica.state.finished) or self.random.random() < 0.2:
            replica.sync()
            self.world.crash(replica)

    def crash(self, replica, other):
        self.delay(replica, other)
        self.world.crash(replica)

    def token(self, replica, other):
        self.world.tokens.append((replica.short(replica.state.clock), replica.state.clock))

    def backup(self, replica, other):
        self.backups.setdefault(replica.name, []).append(replica.disk)

    def restore(self, replica, other):
        if replica.name in self.backups:
            self.world.restore(replica, self.random.choice(self.backups[replica.name]))

    def clone(self, replica, other):
        if len(self.world.replicas) == len({one.name for one in self.world.replicas}):
            self.world.clone(replica)

    def stop(self, replica, other):
        if sum(one.name == replica.name for one in self.world.replicas) > 1:
            self.world.stop(replica)

    def evict(self, replica, other):
        if self.world.is_member(replica) and other.name != replica.name:
            self.world.evict(other.name, replica)

    def join(self, replica, other):
        if self.world.is_member(replica):
            self.world.admit("d" if self.world.is_member(other) else other.name, replica)


def run(seed, rules=None):
    """Run one schedule and return its world. Raises Violation."""
    return Schedule(seed, rules).run()
