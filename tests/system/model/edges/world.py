"""Servers and edges, their exchanges and faults, and the oracle that checks every replica."""

from __future__ import annotations

from collections import Counter, defaultdict

from ..rows import CELL, LATEST, SET, VALUES, covers, has, join
from ..world import Violation
from .edge import Edge
from .replica import EMPTY, Rules, delta
from .server import Server

OBJECTS = {"x": CELL, "y": CELL, "r": LATEST, "q": LATEST, "s": SET, "v": VALUES}


class World:
    def __init__(self, servers=2, edges=1, rules=None):
        self.rules, self.time, self.skew, self.seen = rules or Rules(), 1000, {}, Counter()
        self.events = defaultdict(list)  # object -> [(dot, what the event did)]
        self.deletions = []  # (a register's value, the dot that deleted it)
        self.reported = set()  # counters that a replay could not keep exact
        self.copied = set()  # edges that have had a second copy
        self.servers = [Server(self, f"s{n}", EMPTY) for n in range(servers)]
        self.edges = [Edge(self, f"e{n}", EMPTY) for n in range(edges)]
        self._checked = {}

    def tick(self):
        self.time += 1
        return self.time

    # ---- exchanges; a function that one of them returns delivers the message, which may happen late, twice or never

    def gossip(self, source, target):
        message = delta(source.state, target.state.clock)
        return lambda: target.apply(message)

    def heartbeat(self, source, target):
        message = source.name, source.disk.clock, source.stand_in()
        return lambda: target.hear(*message)

    def link(self, edge, server):
        """Grant or renew a lease, and exchange durable vectors."""
        server.leases.setdefault(edge.name, {})
        server.hear_edge(edge.name, edge.disk.clock)
        edge.note_acknowledged(server.disk.clock)
        if covers(edge.disk.clock, server.disk.clock) and not edge.disk.marked:
            edge.leased_at.add(server)

    def expire(self, server, name):
        if server.leases.pop(name, None) is not None:
            self.seen["expiries"] += 1
        for edge in self.edges:
            if edge.name == name:
                edge.leased_at.discard(server)

    def send(self, edge, server, meanwhile=lambda: None):
        message = delta(edge.state, server.state.clock)
        meanwhile()
        edge.note_sent(message)
        return lambda: server.accept(message)

    def fetch(self, edge, server):
        """RULE: a server sends an edge only durable state."""
        if edge.state.marked:
            edge.fetched = server.disk, edge.state
            return lambda: None
        message = delta(server.disk, edge.state.clock)
        return lambda: edge.apply(message)

    def exchange(self, edge, server):
        """Synchronize an edge with a server completely."""
        for _ in range(2):
            self.link(edge, server)
            self.send(edge, server)()
            server.sync()
            self.fetch(edge, server)()
            if edge.state.marked:
                self.fetch(edge, server)
                edge.replay()
            edge.sync()
        self.link(edge, server)

    def settle(self, servers, rounds=1, collecting=None):
        """Let these servers exchange everything, and those that are `collecting` collect and fold."""
        pairs = [(source, target) for source in servers for target in servers if source is not target]
        for _ in range(rounds):
            for source, target in pairs:
                self.gossip(source, target)()
            for server in servers:
                server.sync()
            for source, target in pairs:
                self.heartbeat(source, target)()
            for server in servers if collecting is None else collecting:
                server.collect()
                server.advance()
                server.sync()

    # ---- faults

    def crash(self, replica, kept):
        """Restart a replica with only the first `kept` of its unsynced records."""
        replica.journal = replica.journal[: kept + 1][-1:]
        replica.restart()
        self.seen["crashes"] += 1

    def copy(self, name, state, replaces=None, backup=False):
        """Start another copy of an edge's directory. A backup does not have the notes."""
        self.copied.add(name)
        if backup:
            state = state._replace(notes={}, acknowledged={}, marked=False)
        self.edges = [edge for edge in self.edges if edge is not replaces] + [Edge(self, name, state)]
        self.seen["copies"] += 1
        return self.edges[-1]

    # ---- what replicas tell the oracle

    def record(self, name, dot, what):
        self.events[name].append((dot, what))

    def deleted(self, replica, value, dot):
        self.deletions.append((value, dot, replica.name))

    def report(self, counter):
        self.seen["reports"] += counter not in self.reported
        self.reported.add(counter)

    def note_missing(self, edge, counter):
        if edge.name not in self.copied:
            raise Violation(f"{edge.name} has no note of what it sent")
        self.report(counter)

    def behind(self, edge):
        if edge.leased_at and edge.name not in self.copied:
            raise Violation(f"{edge.name} is behind a GC horizon although it has a lease")

    # ---- checks

    def expected(self, name, clock):
        events = [(dot, what) for dot, what in self.events[name] if dot[1] <= clock.get(dot[0], 0)]
        if OBJECTS[name] == CELL:
            gone = {}
            for _, seen in events:
                gone = join(gone, seen) if isinstance(seen, dict) else gone
            return sum(by for dot, by in events if isinstance(by, int) and not has(gone, dot))
        if OBJECTS[name] == LATEST:
            body = max((body for _, body in events), key=lambda body: body[:2], default=(None,) * 4)
            return None if body[3] is None else body
        gone = {dot for _, (_, seen) in events for dot in seen}
        return frozenset((dot, value) for dot, (value, _) in events if value is not None and dot not in gone) or None

    def check(self):
        """Check that each replica shows exactly what its version vector covers."""
        for replica in (*self.servers, *self.edges):
            state, before = replica.state, self._checked.get(replica, EMPTY)
            if state.rows is before.rows and state.clock is before.clock:
                continue
            self._checked[replica] = state
            for name, kind in OBJECTS.items():
                shown, expected = replica.value(name, kind), self.expected(name, state.clock)
                if shown != expected and name not in self.reported:
                    raise Violation(f"{replica.name} shows {name} as {shown}, its version vector implies {expected}")
                if kind == LATEST and shown and not self.skew:
                    self._check_not_deleted(replica, shown)

    def _check_not_deleted(self, replica, body):
        """Check that no restamp has brought back a deleted value. Every value is written only once."""
        for value, dot, node in self.deletions:
            by_a_copy = node in self.copied and body[1].startswith(node + ".")
            if value == body[3] and has(replica.state.clock, dot) and not by_a_copy:
                raise Violation(f"{replica.name} shows the deleted value {value}")

    def heal(self):
        """Connect everything, and check that the replicas agree, have lost nothing and keep nothing extra."""
        replicas, written = (*self.servers, *self.edges), {}
        for replica in replicas:
            written = join(written, replica.state.clock)
        self.time += 1000
        for _ in range(3):
            self.settle(self.servers)
            for edge in self.edges:
                self.exchange(edge, self.servers[0])
            self.check()
        for server in self.servers:
            for edge in self.edges:
                self.expire(server, edge.name)
        self.settle(self.servers, 5)
        for edge in self.edges:
            edge.restart()
            self.exchange(edge, self.servers[-1])
            edge.collect()
        self.check()
        views = [{name: replica.value(name, kind) for name, kind in OBJECTS.items()} for replica in replicas]
        for replica, view in zip(replicas, views, strict=True):
            if view != views[0] or not covers(replica.state.clock, written):
                raise Violation(f"{replica.name} ends with {view}, and {replicas[0].name} with {views[0]}")
            # An edge keeps a tombstone with an event that changed nothing on the servers, until its next replay.
            dead = replica in self.servers and any(row.dead() for row in replica.state.rows.values())
            if dead or replica.state.notes:
                raise Violation(f"{replica.name} keeps tombstones or notes for ever")
