"""The oracle. It sees every operation and what its author had observed, and checks the replicas after every step.

A replica must show the result of exactly the events that its version vector covers, and never a partial batch. At the
end, all replicas must show the result of all surviving events. Any other event must be in a rescue file, or have been
lost to a crash before it was synced, to a restored backup or to a forced eviction.
"""

from __future__ import annotations

from collections import defaultdict

from . import members as records
from .absence import GAP
from .node import Node
from .rows import CELL, LATEST, has, join, value_key
from .rules import Rules


class Violation(AssertionError):
    """The protocol broke one of its guarantees."""


class World:
    def __init__(self, rng, count, rules=None, node_class=Node):
        self.rng, self.rules, self.node_class = rng, rules or Rules(), node_class
        self.now = self.collected = self.crashes = self.rescues = self.start_overs = self.evictions = 0
        self.joins = self.scans = self.repairs = self.batches = self.steps = 0
        self.skew, self.nodes, self.minted = {}, {}, defaultdict(int)
        self.events = defaultdict(list)  # value key -> [(dot, row key, what, observed or payload)]
        self.by_dot = defaultdict(dict)  # actor -> {seq: row key}
        self.inside = set()  # dots in the middle of a batch, where no version vector may end
        self.lost, self.rescue = set(), defaultdict(list)  # dots that may be missing at the end; key -> rescued dots
        self.quarantined_contexts = {}  # (node, key) -> context of a quarantined row, which the node itself cannot read
        self.forced = self.votes_may_be_lost = False  # an eviction was forced; a restore may have lost votes
        self.stood, self.decided = 0, {}  # count of self-reinstatements; configuration -> its evicted node
        self.excused = set()  # (node, epoch) that may need a resync: evicted, restored, or sponsored by such a node
        self.dirty = {}
        self.absences = 0
        self.together = defaultdict(int)  # (node, other) -> when the node last ran while connected to the other
        self.listens = defaultdict(int)  # node -> since when it has run without a pause or partition
        self.ran, self.touched = defaultdict(int), defaultdict(int)  # node -> when it last ran; last reached a majority
        for _ in range(count):
            self.create()
        for node in self.nodes.values():
            node.found(dict.fromkeys(self.nodes, (1, records.MEMBER)))

    def create(self, state="member", private=False):
        name = f"n{len(self.nodes)}"
        self.skew[name] = self.rng.choice([0, 0, 0, 50, -50, 500])
        node = self.nodes[name] = self.node_class(name, self)
        node.state, node.epoch = state, 0 if state == "joining" else 1
        if private:
            node.private, node.members = [], {name: (1, records.MEMBER)}
        node.sync()
        return node

    def mint(self, name):
        self.minted[name] += 1
        return f"{name}.{self.minted[name]}"

    # ---- events reported by nodes ----

    def record(self, dot, key, what, payload):
        self.events[value_key(key)].append((dot, key, what, payload))
        self.by_dot[dot[0]][dot[1]] = key

    def batch_done(self, node, before):
        self.batches += 1
        first, last = before.get(node.actor, 0), node.clock.get(node.actor, 0) + len(node.postponed)
        self.inside |= {(node.actor, seq) for seq in range(first + 1, last)}
        self.dirty.setdefault(node, set())

    def touch(self, node, key):
        self.dirty.setdefault(node, set()).add(value_key(key))

    def touch_keys(self, node, keys):
        self.dirty.setdefault(node, set()).update(map(value_key, keys))

    def touch_all(self, node):
        self.dirty[node] = set(self.events)

    def touch_incoming(self, node, target):
        """Mark for checking the objects of the events that the node is about to cover."""
        touched = self.dirty.setdefault(node, set())
        for actor, seq in target.items():
            known = node.clock.get(actor, 0)
            if seq > known:
                keys = self.by_dot[actor]
                touched.update(value_key(keys[s]) for s in range(known + 1, seq + 1) if s in keys)

    def lose(self, node):
        """Record a crash: the node's own unsynced events may be lost."""
        self.listens[node.name] = self.ran[node.name] = self.touched[node.name] = self.now
        synced = node.disk["clock"].get(node.actor, 0)
        lost = {(node.actor, seq) for seq in range(synced + 1, node.clock.get(node.actor, 0) + 1)}
        if node.private is None:
            self.lost |= lost
            return
        for events in self.events.values():  # no other node has seen these dots, and they will be reused
            events[:] = [event for event in events if event[0] not in lost]
        for _, seq in lost:
            self.by_dot[node.actor].pop(seq, None)
        self.inside -= lost

    def restored(self, node, disk):
        """Record a restore: the node's newer events may be lost, and the joiners that it admitted may be forgotten."""
        for actor, seq in join(node.clock, node.disk["clock"]).items():
            self.lost |= {(actor, s) for s in range(disk["clock"].get(actor, 0) + 1, seq + 1)}
        self.votes_may_be_lost = True
        self.excused.add((node.name, disk["epoch"]))
        self.excuse_unknown(list(self.nodes.values()))

    def seen(self, node, linked):
        """Record, after each step, that a node is running and which nodes it is connected to."""
        for name in linked:
            self.together[node.name, name] = self.now
        reached = [name for name in linked if node.members.get(name, (0, 0))[1] == records.MEMBER]
        if 2 * len(reached) + 2 > len(records.counted(node.members)):
            self.touched[node.name] = self.now
        if self.now - min(self.ran[node.name], self.touched[node.name]) > GAP:
            self.listens[node.name] = self.now
        self.ran[node.name] = self.now

    def voted(self, node, ballot):
        """Check that a voter for an absence ran throughout the period and had no contact with the victim."""
        since = max(self.together[node.name, ballot.victim], self.listens[node.name])
        if ballot.absent and (self.now - since < ballot.absent or self.now - self.ran[node.name] > GAP):
            raise Violation(f"{node.name} votes that {ballot.victim} is absent without having observed it")

    def carried(self, ballot):
        """Check that evictions are serialized: at most one proposal passes per configuration."""
        if ballot.config in self.decided and not self.votes_may_be_lost:
            raise Violation(f"{ballot.victim} and {self.decided[ballot.config]} were evicted in one configuration")
        self.decided[ballot.config] = ballot.victim
        self.absences += bool(ballot.absent)
        if ballot.absent and self.now - self.together[ballot.proposer, ballot.victim] < ballot.absent:
            raise Violation(f"{ballot.victim} is evicted although it reconnected to {ballot.proposer}")

    def reinstated(self, node):
        self.stood += 1
        self.excused.add((node.name, node.epoch))
        self.excuse_unknown(list(self.nodes.values()))

    def evicted(self, node, name):
        self.evictions += 1
        self.excused.add((name, node.members[name][0]))
        self.excuse_unknown([node])

    def excuse_unknown(self, observers):
        """Excuse the joiners that these nodes have not heard of, because every node that knew them may be gone."""
        for node in self.nodes.values():
            if any(observer.members.get(node.name, (0, 0))[0] < node.epoch for observer in observers):
                self.excused.add((node.name, node.epoch))

    def sponsored(self, node, sponsor):
        if (sponsor.name, sponsor.epoch) in self.excused:
            self.excused.add((node.name, node.epoch))

    def resync_required(self, node, why):
        self.start_overs += 1
        if self.forced:  # a node that evicted all others collects alone, and collected rows cannot be rescued
            self.lost |= {(actor, s) for actor, seq in node.floor.items() for s in range(1, seq + 1)}
        if why != "damage" and (node.name, node.epoch) not in self.excused:
            raise Violation(f"{node.name} needs a full resync ({why}) but was neither evicted nor restored")

    def quarantined(self, node, key):
        self.quarantined_contexts[node, key] = node.rows[key].ctx

    def rescued(self, node, rescue):
        self.rescues += bool(rescue)
        for key, dots in rescue.items():
            self.rescue[key].append(dots)
        self.excuse_overwritten(node)

    def excuse_overwritten(self, node):
        """Excuse the overwritten writes of a quarantined register, because the node knows only the winning one."""
        for key in node.damaged:
            if key[1] == LATEST:
                self.rescue[key].append(self.quarantined_contexts[node, key])

    def publish(self, node):
        """Forget the events that a private store has collected. For the cluster, they never happened."""
        for key, ctx in node.private or []:
            events = self.events[value_key(key)]
            for event in [event for event in events if event[1] == key and has(ctx, event[0])]:
                events.remove(event)
                del self.by_dot[event[0][0]][event[0][1]]

    def joined(self, node):
        self.joins += 1

    # ---- checks ----

    def expected_value(self, key, clock):
        """Return an object's value according to the events that `clock` covers, or None if nothing is visible."""
        events = [event for event in self.events.get(key, ()) if event[0][1] <= clock.get(event[0][0], 0)]
        if not events:
            return None
        if key[1] == LATEST:
            body = max((payload for _, _, _, payload in events), key=lambda body: body[:2])
            return body if body[3] is not None else None
        return _sum(events) if key[1] == CELL else _survivors(events)

    def check(self):
        """Check that each changed replica shows exactly what its version vector covers, and no partial batch."""
        for node, keys in self.dirty.items():
            if not node.readable():
                continue
            for dot in node.clock.items():
                if dot in self.inside:
                    raise Violation(f"{node.name} shows a partial batch of {dot[0]}")
            damaged = {value_key(key) for key in node.damaged}
            for key in keys - damaged:
                shown, expected = node.value(key), self.expected_value(key, node.clock)
                if shown != expected:
                    raise Violation(f"{node.name} shows {key} as {shown}, its version vector implies {expected}")
        self.dirty.clear()

    def check_final(self):
        top, inside = {}, [node for node in self.nodes.values() if node.state != "left"]
        for node in inside:
            top = join(top, node.clock)
        expected = {key: self.expected_value(key, top) for key in self.events}
        expected = {key: value for key, value in expected.items() if value is not None}
        for node in inside:
            if node.view() != expected:
                raise Violation(f"{node.name} ends with {node.view()} instead of {expected}")
            dead = [key for key, row in node.rows.items() if row.dead()]
            if dead:
                raise Violation(f"{node.name} never collects {dead}")
        self._check_missing(top)

    def _check_missing(self, top):
        """Check that no event was lost silently."""
        for actor, keys in self.by_dot.items():
            for seq in range(top.get(actor, 0) + 1, max(keys, default=0) + 1):
                if (actor, seq) in self.lost or seq not in keys:
                    continue
                if not any(dots.get(actor, 0) >= seq for dots in self.rescue[keys[seq]]):
                    raise Violation(f"event {actor}, {seq} on {keys[seq]} was lost silently")


def _sum(events):
    resets = {}
    for _, row_key, what, payload in events:
        if what == "reset":
            resets[row_key] = max(payload, resets.get(row_key, 0))
    total = sum(by for dot, row_key, what, by in events if what == "count" and dot[1] > resets.get(row_key, 0))
    return total or None


def _survivors(events):
    written, gone = {}, set()
    for dot, _, what, payload in events:
        if what == "put":
            written[dot] = payload[0]
            gone |= payload[1]
        else:
            gone |= payload
    return frozenset((dot, value) for dot, value in written.items() if dot not in gone) or None
