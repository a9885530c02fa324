"""The oracle that has seen every write, and the random scheduler."""

from __future__ import annotations

import random
from collections import Counter
from itertools import count, permutations

from ..rows import SET, covers, has
from ..world import Violation
from .member import EVICTED, LEFT, MEMBER, Member, Record, names
from .rules import Rules

BUCKETS = ("x", "y")
KEYS = [(("s",), SET, element) for element in "pq"]
NODES_MAX = 5
STEPS = 600
HEALING_ROUNDS = 25


class World:
    """The nodes, the messages in flight and the oracle of one schedule."""

    def __init__(self, seed, rules):
        self.rng, self.rules, self.rough = random.Random(seed), rules, seed % 2 == 1
        self.mint = count(1).__next__
        self.seen = Counter()
        self.events = {bucket: {} for bucket in BUCKETS}  # dot -> (is an addition, the dots that it removes)
        self.unsynced = {}  # node -> its (bucket, dot) that are not on its disk yet
        self.durable, self.excused = set(), set()
        self.expected = {}  # (node, bucket) -> the vectors of all holders when the node acquired the bucket
        self.departed = set()  # recorded as having left; one that carries on without knowing it is as if evicted
        self.network = []
        founders = "abc"[: self.rng.randint(2, 3)]
        members = {name: Record(1, MEMBER, 0, 0, BUCKETS, BUCKETS, 0) for name in founders}
        self.nodes = {name: Member(name, self, members) for name in founders}

    # ---- the oracle

    def wrote(self, node, bucket, dot, add, removed):
        if dot in self.events[bucket]:
            raise Violation(f"{node.name} uses the dot {dot} of {bucket} twice")
        self.events[bucket][dot] = add, tuple(removed)
        self.unsynced.setdefault(node, []).append((bucket, dot))

    def synced(self, node):
        self.durable.update(self.unsynced.pop(node, ()))

    def check_copy(self, bucket, copy):
        known = {dot: event for dot, event in self.events[bucket].items() if has(copy.clock, dot)}
        live = {dot for dot, (add, _) in known.items() if add} - {dot for _, gone in known.values() for dot in gone}
        if live != {dot for row in copy.rows.values() for dot in row.body}:
            raise Violation(f"a copy of {bucket} does not match its version vector")

    def excuse(self, bucket, clock):
        self.excused.update((bucket, dot) for dot in self.events[bucket] if has(clock, dot))

    def rescued(self, bucket, old, new):
        if not covers(new, old):
            self.seen["rescues"] += 1
            if not self.rough:
                raise Violation(f"rows of {bucket} went to a rescue file")
            self.excuse(bucket, {actor: seq for actor, seq in old.items() if seq > new.get(actor, 0)})

    def behind(self, node, bucket):
        self.rough |= node.name in self.departed
        if not self.rough:
            raise Violation(f"{node.name} is behind a GC horizon of {bucket}")

    def loaded(self, node, bucket):
        self.seen["loads"] += 1
        clocks = self.expected.pop((node.name, bucket), None)
        if clocks and not self.rough:
            for dot in self.events[bucket]:
                if all(has(clock, dot) for clock in clocks) and not has(node.copy(bucket).clock, dot):
                    raise Violation(f"{node.name} has loaded {bucket} without {dot}, which every holder had")

    def left(self, name, record):
        self.seen["leaves"] += 1
        self.departed.add(name)
        self.rough |= self.nodes[name].start != record.start  # it has restarted as a member, so this evicts it

    def check_end(self):
        members = [node for node in self.nodes.values() if node.active]
        for bucket in BUCKETS:
            clocks = [node.copy(bucket).clock for node in members if bucket in node.record.ready]
            for _, dot in (event for event in self.durable - self.excused if event[0] == bucket):
                if not any(has(clock, dot) for clock in clocks):
                    raise Violation(f"the write {dot} to {bucket} is lost")

    def settled(self):
        members = [node for node in self.nodes.values() if node.state != "left"]
        if any(node.state != "member" or node.record.wanted != node.record.ready for node in members):
            return False
        copies = [[node.copy(bucket) for node in members if node.holds(bucket)] for bucket in BUCKETS]
        return all(one.clock == two.clock for group in copies for one in group for two in group)

    # ---- operators

    def some_buckets(self):
        return names(bucket for bucket in BUCKETS if self.rng.random() < 0.5)

    def set_buckets(self, node, other):
        if node.state != "member":
            return
        wanted, before = self.some_buckets(), node.record.wanted
        if node.set_buckets(wanted):
            for bucket in set(wanted) - set(before):
                having = [n for n in self.nodes.values() if n.state != "left" and n.disk[1].get(bucket)]
                waiting = any(bucket in n.record.ready and n not in having for n in self.nodes.values())
                self.expected[node.name, bucket] = [] if waiting else [n.disk[1][bucket].clock for n in having]

    def write(self, node, other):
        bucket = self.rng.choice(BUCKETS)
        if node.holds(bucket):
            node.write(bucket, self.rng.choice(KEYS), self.rng.random() < 0.4)

    def crash(self, node, other):
        self.unsynced.pop(node, None)
        self.rough |= node.name in self.departed and node.state != "left"
        node.restart()

    def add_node(self, node, other):
        if len(self.nodes) < NODES_MAX:
            name = "abcde"[len(self.nodes)]
            self.nodes[name] = Member(name, self, {name: Record(0, EVICTED, 0, 0, self.some_buckets(), (), 0)})

    def leave(self, node, other):
        if node.state == "member" and sum(one.state == "member" for one in self.nodes.values()) > 1:
            node.leave()

    def evict(self, node, other):
        """Node a is never evicted, and alone evicts: the main model covers votes and conflicting evictions."""
        first = self.nodes["a"]
        if self.rough and first.state == "member" and other.name in first.others():
            first.learn({other.name: first.members[other.name]._replace(rank=EVICTED)})
            first.sync()
            self.seen["evictions"] += 1

    def force_drop(self, node, other):
        for bucket in list(node.owed) if self.rough and node.state == "member" else ():
            self.excuse(bucket, node.copy(bucket).clock)
            node.delete(bucket)

    def old_copy(self, node, other):
        if self.rough and node.backup and node.name != "a":
            for bucket, copy in node.copies.items():
                self.excuse(bucket, copy.clock)
            node.disk = node.backup
            self.crash(node, other)
            self.seen["old_copies"] += 1
        elif node.state == "member":
            node.backup = node.disk

    # ---- the protocol

    def send(self, handler, *message):
        self.network.append((handler, message))

    def deliver(self, node=None, other=None):
        """Deliver a message: usually a recent one, and sometimes again later."""
        if self.network:
            at = self.rng.randrange(len(self.network)) if self.rng.random() < 0.25 else -1
            handler, message = self.network[at] if self.rng.random() < 0.1 else self.network.pop(at)
            handler(*message)

    def heartbeat(self, node, other):
        if node.active:
            self.send(other.on_heartbeat, *node.heartbeat())

    def push(self, node, other):
        for bucket in node.record.ready if node.active else ():
            self.send(other.on_push, node.name, node.members, bucket, node.copy(bucket))

    def advance(self, node, other):
        """Take the next steps of a node's join, load, drop or leave, with `other` as its partner."""
        if node.state == "joining":
            node.join_step()
        elif node.state == "over" and other.state == "member":
            node.join_through(other)
        elif node.active and (node.owed or node.loading() or node.state == "leaving"):
            self.send(self.answer, node, other, node.query())
            self.load(node, other)
            self.give_up(node, other)

    def answer(self, node, other, query):
        reply = other.on_query(*query)
        if reply is not None:
            self.send(node.on_reply, *reply)

    def load(self, node, other):
        for bucket in node.loading() if node.state == "member" else ():
            node.finish_loading(bucket)
            if bucket in node.loading() and other.name in node.sources(bucket):
                self.send(self.serve, node, other, node.round, bucket)

    def serve(self, node, other, token, bucket):
        if other.active and bucket in other.record.ready:
            other.sync()
            self.send(node.on_pulled, token, bucket, other.copy(bucket))

    def give_up(self, node, other):
        if node.state == "leaving":
            if bye := node.finish_leaving():
                self.send(other.on_bye, *bye)
        else:
            for bucket in list(node.owed):
                node.finish_dropping(bucket)

    def collect(self, node, other):
        for bucket in node.record.ready if node.state == "member" else ():
            node.collect(bucket)

    # ---- schedules

    def run(self):
        weights = {
            self.deliver: 130, self.advance: 70, self.write: 14, self.heartbeat: 25, self.push: 15, self.collect: 25,
            lambda node, other: node.sync(): 20, self.set_buckets: 8, self.crash: 1.5, self.add_node: 1,
            self.leave: 0.7, self.evict: 1, self.force_drop: 1, self.old_copy: 1.5,
        }  # fmt: skip
        skewed = [weight * self.rng.choice((0.3, 1, 1, 2)) for weight in weights.values()]
        for step in self.rng.choices(list(weights), skewed, k=STEPS):
            step(*self.rng.sample(list(self.nodes.values()), 2))
        self.heal()
        self.check_end()
        return self

    def heal(self):
        for _ in range(HEALING_ROUNDS):
            for node, other in permutations(self.nodes.values(), 2):
                for step in (self.heartbeat, self.push, self.advance):
                    step(node, other)
                while self.network:
                    handler, message = self.network.pop(0)
                    handler(*message)
            if self.settled():
                return
            self.unblock()
        raise Violation(f"not settled: {[(n.name, n.state, n.record) for n in self.nodes.values()]}")

    def unblock(self):
        """Do what the main protocol does where the model leaves it out."""
        nodes = list(self.nodes.values())
        for node in nodes:  # a node that has left says so when it is dialed
            for other in nodes if node.state == "left" else ():
                if other.active and other.members.get(node.name, node.record)[:2] < (node.record.epoch, LEFT):
                    other.learn({node.name: node.record})
        if not any(node.state == "member" for node in nodes):  # the last node stays, or reinstates itself
            last = min((node for node in nodes if node.state != "left"), key=lambda node: not node.active)
            if not last.active:
                epoch = max(node.members.get(last.name, last.record).epoch for node in nodes) + 1
                wanted = names(last.record.wanted, last.copies)
                ready = names(b for b in last.record.ready if not last.copy(b).stale and last.record.rank == EVICTED)
                last.publish(epoch=epoch, rank=MEMBER, wanted=wanted, ready=ready)
            last.sync()
            last.restart()


def run(seed, rules=None):
    """Run one schedule and return its world. Raises Violation."""
    return World(seed, rules or Rules()).run()
