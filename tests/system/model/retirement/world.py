"""The cluster: its replicas, member lists, messages and faults, and the oracle that checks every replica."""

from __future__ import annotations

import copy
from collections import Counter
from typing import NamedTuple

from ..rows import covers, join
from ..world import Violation
from .replica import EMPTY, Delta, Replica, Rules, implied

COUNTERS = ("x", "y")


class Message(NamedTuple):
    """A delta, or a heartbeat with the durable vector `synced`."""

    to: str
    name: str
    start: int
    epoch: int
    view: int
    delta: Delta | None
    synced: dict
    clock: dict  # the sender's complete vector, for the oracle only


def bodies(state):
    """Return the cells without their contexts, which may differ in events that had no effect."""
    return {key: row.body for key, row in state.cells.items()}


class World:
    def __init__(self, names, rules=None):
        self.rules, self.time, self.seen = rules or Rules(), 0, Counter()
        self.lists = [dict.fromkeys(names, 0)]  # every member list so far: name -> epoch
        self.counts = {counter: [] for counter in COUNTERS}  # (actor, seq, amount)
        self.resets = {counter: [] for counter in COUNTERS}  # (actor, last seq, the vector that it had seen)
        self.folds = {counter: [] for counter in COUNTERS}  # (marker, last seq, {owner: seq}, the author's vector)
        self.tokens = []  # (short vector, complete vector)
        self.proposed = {}  # marker -> time
        self.orphaned = {}  # a reset's dot -> when a replica first lost it, or held it while cut off
        self.strays = set()  # (such a dot, a marker that this replica had too)
        self.forked = False  # whether a replica may be behind a GC horizon through no fault of the protocol
        self.replicas = [Replica(self, name, EMPTY, 0) for name in names]
        self._checked = {}

    def tick(self):
        self.time += 1
        return self.time

    # ---- messages

    def delta(self, source, target):
        """Return a delta for what `target` has now. It may be delivered late, twice or never."""
        delta = source.delta(target.short(target.state.clock))
        return Message(target.name, source.name, source.start, source.epoch, source.view, delta, {}, source.state.clock)

    def heartbeat(self, source, target):
        synced = source.short(source.disk[0].clock)
        return Message(target.name, source.name, source.start, source.epoch, source.view, None, synced, {})

    def deliver(self, message, to):
        """Deliver a message. Return the verdict on a delta."""
        listed = self.lists[max(to.view, message.view)].get(message.name) == message.epoch
        if message.start < to.heard.get(message.name, 0) or not listed:
            return "dropped"
        to.heard[message.name], to.view = message.start, max(to.view, message.view)
        if message.delta is None:
            return to.hear(message.name, message.epoch, message.synced)
        before, verdict = to.state.clock, to.apply(message.delta)
        if verdict == "applied" and to.state.clock != join(before, message.clock):
            raise Violation(f"{to.name} did not recover the complete vector of {message.name}")
        if verdict == "behind" and not self.forked:
            raise Violation(f"{to.name} is behind a GC horizon although it was always a member")
        self.check(to)
        return verdict

    def send(self, source, target):
        return self.deliver(self.delta(source, target), target)

    def announce(self, source, targets):
        source.sync()
        for target in targets:
            if target.name != source.name:
                self.deliver(self.heartbeat(source, target), target)

    # ---- faults and membership

    def crash(self, replica):
        self._note_lost(replica.state, replica.disk[0].clock)
        replica.restart()

    def restore(self, replica, disk):
        self.forked, replica.disk = True, disk
        self.crash(replica)

    def clone(self, replica):
        """Start a copy of the disk while the original runs on."""
        twin = copy.copy(replica)
        twin.restart()
        self.forked = True
        self.replicas.append(twin)
        return twin

    def stop(self, replica):
        """Discard one of two copies. The other takes a higher incarnation number."""
        self._note_lost(replica.state, {})
        self.replicas.remove(replica)
        for other in self.replicas:
            if other.name == replica.name:
                other.start = self.tick()

    def evict(self, name, by):
        self.forked = True
        self.lists.append({member: epoch for member, epoch in self.lists[-1].items() if member != name})
        by.view = len(self.lists) - 1

    def admit(self, name, sponsor):
        """Let a new node join, or an old one resync. The sponsor records it durably before it copies its state."""
        self.lists.append({**self.lists[-1], name: self.tick()})
        sponsor.view = len(self.lists) - 1
        sponsor.sync()
        for old in [replica for replica in self.replicas if replica.name == name]:
            self._note_lost(old.state, sponsor.state.clock)
            self.replicas.remove(old)
        self.replicas.append(Replica(self, name, sponsor.state, sponsor.view))
        return self.replicas[-1]

    def is_member(self, replica):
        return self.lists[-1].get(replica.name) == replica.epoch

    def _note_lost(self, state, kept):
        for resets in self.resets.values():
            for actor, seq, _ in resets:
                if kept.get(actor, 0) < seq <= state.clock.get(actor, 0):
                    self.orphaned.setdefault((actor, seq), self.time)
                    self.strays.update(((actor, seq), marker) for marker in state.markers)

    # ---- the oracle

    def check(self, replica):
        state = replica.state
        if not self.is_member(replica) or sum(other.name == replica.name for other in self.replicas) > 1:
            self._note_lost(state, {})
        if self._checked.get(replica) is state:
            return
        self._checked[replica] = state
        for counter in COUNTERS:
            value, expected = replica.value(counter), self.expected(counter, state.clock)
            if value != expected and not self.excused(counter, state.clock):
                raise Violation(f"{counter} is {value} on {replica.name}, and should be {expected}")
        for token, complete in self.tokens:
            if replica.satisfies(token) != covers(state.clock, complete):
                raise Violation(f"the token {token} has changed its meaning on {replica.name}")

    def expected(self, counter, clock):
        """Return the sum of the increments within `clock` that no reset within `clock` has seen."""
        removed = {}
        for actor, seq, seen in self.resets[counter]:
            if seq <= clock.get(actor, 0):
                removed = join(removed, seen)
        return sum(by for actor, seq, by in self.counts[counter] if removed.get(actor, 0) < seq <= clock.get(actor, 0))

    def excused(self, counter, clock):
        """Return whether the limit in the package's docstring applies to a counter."""
        for marker, last, cells, author in self.folds[counter]:
            for actor, seq, seen in self.resets[counter]:
                both = last <= clock.get(marker, 0) and author.get(actor, 0) < seq <= clock.get(actor, 0)
                stray = ((actor, seq), marker) in self.strays and self.orphaned[actor, seq] < self.proposed[marker]
                if both and stray and not covers(seen, cells):
                    self.seen["excused"] = 1
                    return True
        return False

    # ---- healing

    def exchange(self):
        """Let all replicas exchange everything, and collect."""
        for source in self.replicas * 2:
            for target in self.replicas:
                if target is not source and source.state.clock != target.state.clock:
                    self.send(source, target)
        for source in self.replicas:
            self.announce(source, self.replicas)
        for replica in self.replicas:
            replica.activate()
            replica.collect()
            self.check(replica)

    def heal(self):
        """Keep one copy of each member, and resync those that cannot be merged with the first."""
        for replica in list(self.replicas):
            if sum(other.name == replica.name for other in self.replicas) > 1:
                self.stop(replica)
        first = next((replica for replica in self.replicas if self.is_member(replica)), None)
        first = first or self.admit(self.replicas[0].name, self.replicas[0])
        for replica in list(self.replicas):
            first.view = replica.view = len(self.lists) - 1
            if replica is not first and not (self.is_member(replica) and self.send(replica, first) == "applied"):
                self.admit(replica.name, first)
        for replica in list(self.replicas):
            if replica is not first and self.send(first, replica) != "applied":
                self.admit(replica.name, first)
        self.exchange()

    def retire_everything(self):
        """Run one more retirement, and check that it leaves one vector entry and one small cell per counter."""
        author = self.replicas[0]
        author.propose(author.short(author.state.clock))
        for _ in range(3):
            self.exchange()
            for _ in range(len(COUNTERS) * len(author.state.clock)):
                author.advance()
        self.exchange()
        for replica in self.replicas:
            state = replica.state
            if bodies(state) != bodies(author.state) or state.clock != author.state.clock:
                raise Violation(f"{replica.name} and {author.name} have not converged")
            if state.clock and list(replica.short(state.clock)) != [author.marker]:
                raise Violation(f"{replica.name} still lists {replica.short(state.clock)}")
            if len(state.cells) > len({key[0] for key in state.cells}):
                raise Violation(f"{replica.name} still has the cells {list(state.cells)}")
        self.seen["retired"] += len(implied([author.marker], author.state.markers))
