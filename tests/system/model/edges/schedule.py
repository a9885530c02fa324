"""The random scheduler. Each seed draws its own mix of steps, so that rare combinations get dense schedules too."""

from __future__ import annotations

import random

from ..rows import CELL, LATEST
from .world import OBJECTS, World

STEPS = 160
EDGES_MAX = 4
WEIGHTS = {
    "edge_writes": 22, "server_writes": 12, "send": 7, "fetch": 7, "link": 3, "exchange": 5, "replay": 6, "expire": 9,
    "gossip": 3, "heartbeat": 2, "settle": 12, "collect": 3, "retire": 5, "sync": 3, "deliver": 3, "crash": 4,
    "save": 2, "copy": 2, "absence": 5,
}  # fmt: skip


class Schedule:
    def __init__(self, seed, rules=None):
        rng = self.rng = random.Random(seed)
        self.world = World(rng.choice([1, 2, 2, 3]), rng.choice([1, 2]), rules)
        if rng.random() < 0.3:
            self.world.skew = {r.name: rng.choice([0, 40, -40]) for r in (*self.world.servers, *self.world.edges)}
        self.weights = [weight * rng.choice([0.3, 1, 1, 2]) for weight in WEIGHTS.values()]
        self.objects = rng.choice([list(OBJECTS), ["x"], ["x", "y"], ["r", "q"]])
        self.removals = rng.choice([0.1, 0.3, 0.5])
        self.delayed, self.saved = [], []

    def run(self):
        for step in self.rng.choices(list(WEIGHTS), self.weights, k=STEPS):
            self.world.tick()
            getattr(self, step)(self.rng.choice(self.world.edges), self.rng.choice(self.world.servers))
            self.world.check()
        self.world.heal()
        return self.world

    def write(self, replica):
        name, remove = self.rng.choice(self.objects), self.rng.random() < self.removals
        kind, value = OBJECTS[name], None if remove else self.world.tick()
        if kind == CELL and remove:
            replica.reset(name)
        elif kind == CELL:
            replica.increment(name, self.rng.choice([1, 1, -1]) * self.rng.randint(1, 999))
        elif kind == LATEST:
            replica.write(name, value)
        else:
            replica.set_dots(name, kind, value)

    def post(self, message):
        fate = self.rng.random()
        if fate < 0.75:
            message()
        if 0.65 < fate < 0.9:
            self.delayed.append(message)

    # ---- steps; each gets a random edge and a random server

    def edge_writes(self, edge, server):
        self.write(edge)

    def server_writes(self, edge, server):
        self.write(server)

    def send(self, edge, server):
        overtaken = self.rng.random() < 0.3
        self.post(self.world.send(edge, server, lambda: overtaken and self.write(edge)))
        if overtaken and self.rng.random() < 0.3:
            self.world.crash(edge, max(len(edge.journal) - 2, 0))

    def fetch(self, edge, server):
        self.post(self.world.fetch(edge, server))

    def link(self, edge, server):
        self.world.link(edge, server)

    def exchange(self, edge, server):
        self.world.exchange(edge, server)

    def replay(self, edge, server):
        """Take a replay one step further. Nothing is sent afterwards, so the edge may expire again."""
        if edge.fetched is None or not edge.state.marked:
            self.world.fetch(edge, server)()
            self.world.fetch(edge, server)
        if edge.fetched is not None and edge.state.marked and self.rng.random() < 0.7:
            edge.replay()

    def expire(self, edge, server):
        for each in self.world.servers if self.rng.random() < 0.7 else [server]:
            self.world.expire(each, edge.name)

    def gossip(self, edge, server):
        self.post(self.world.gossip(self.rng.choice(self.world.servers), server))

    def heartbeat(self, edge, server):
        self.post(self.world.heartbeat(self.rng.choice(self.world.servers), server))

    def settle(self, edge, server):
        servers = [each for each in self.world.servers if each is server or self.rng.random() < 0.9]
        self.world.settle(servers, self.rng.choice([1, 1, 3]), self.rng.choice([None, [server]]))

    def collect(self, edge, server):
        self.rng.choice([edge, server]).collect()

    def retire(self, edge, server):
        state, stable = server.state, server.stable()
        actors = [a for a, seq in state.clock.items() if a not in state.markers and stable.get(a) == seq]
        if server.marker is None or self.rng.random() < 0.2:
            server.propose([actor for actor in actors if self.rng.random() < 0.8])

    def absence(self, edge, server):
        """Keep the edges away while the servers write, restart, collect and perhaps fold."""
        world, rng = self.world, self.rng
        for each in world.servers:
            for name in list(each.leases):
                world.expire(each, name)
        for _ in range(rng.randrange(4)):
            self.write(rng.choice([edge, server, server]))
        world.settle(world.servers, 2, rng.choice([None, [server]]))
        if rng.random() < 0.6:
            self.retire(edge, server)
            world.settle(world.servers, rng.randint(1, 5))

    def sync(self, edge, server):
        self.rng.choice([edge, server]).sync()

    def deliver(self, edge, server):
        if self.delayed:
            self.delayed.pop(self.rng.randrange(len(self.delayed)))()

    def crash(self, edge, server):
        replica = self.rng.choice([edge, edge, server])
        self.world.crash(replica, self.rng.choice([len(replica.journal), self.rng.randrange(len(replica.journal))]))

    def save(self, edge, server):
        self.saved.append((edge.name, edge.state))

    def copy(self, edge, server):
        name, state = self.rng.choice([(edge.name, edge.state), *self.saved[-2:]])
        replaces = next(each for each in self.world.edges if each.name == name)
        if len(self.world.edges) < EDGES_MAX and self.rng.random() < 0.7:
            replaces = None
        self.world.copy(name, state, replaces, backup=self.rng.random() < 0.1)


def run(seed, rules=None):
    return Schedule(seed, rules).run()
