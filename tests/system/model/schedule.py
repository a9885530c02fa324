"""The random scheduler. One seed gives one history of operations and faults, after which the cluster heals."""

from __future__ import annotations

import random
from itertools import accumulate

from . import bootstrap
from .members import is_counted
from .messages import Staged
from .node import Node
from .rows import join
from .voting import last_resort
from .world import Violation, World

HEALING_ROUNDS = 6


class Schedule:
    def __init__(self, seed, count, steps, rules=None, loss=0.3, more=None, world_class=World, node_class=Node):
        self.rng, self.steps, self.loss = random.Random(seed), steps, loss
        self.world = world_class(self.rng, count, rules, node_class)
        self.nodes, self.bound = self.world.nodes, count + 2
        self.net, self.pulls, self.cut = [], [], set()
        self.isolated, self.paused = set(), set()  # names of the isolated nodes; of the paused nodes
        self.weights = list(accumulate(weight * (more or {}).get(name, 1) for weight, name in self.STEPS))

    STEPS = (
        (40, "write"), (14, "push"), (6, "open_pull"), (14, "pull_part"), (13, "deliver"), (3, "announce"),
        (1, "relay"), (2.5, "collect"), (2.5, "scan"), (6, "enter"), (0.7, "add_node"), (0.3, "expire"),
        (0.3, "leave"), (1, "propose"), (5, "vote"), (4, "count"), (0.05, "force"), (0.8, "backup"), (0.25, "restore"),
        (0.4, "damage"), (3, "repair"), (1, "crash"), (2, "partition"), (2, "heal_partitions"),
        (0.1, "isolate"), (0.3, "reconnect"), (0.1, "pause"), (0.5, "resume"), (0.5, "propose_absent"),
    )  # fmt: skip
    # Weight multipliers. Membership churn, in every third schedule:
    CHURN = {
        "add_node": 3,
        "enter": 2,
        "expire": 3,
        "leave": 5,
        "propose": 3,
        "vote": 2,
        "count": 2,
        "restore": 4,
        "crash": 3,
    }
    # Operators who evict each other's nodes, in every seventh:
    RIVAL_EVICTIONS = {
        "propose": 4, "vote": 12, "count": 1.5, "force": 20, "enter": 6, "restore": 0.2, "partition": 4,
        "announce": 8, "write": 0.3,
    }  # fmt: skip
    # Long absences, in every fourth:
    ABSENT = {
        "isolate": 15, "reconnect": 1, "pause": 4, "resume": 3, "propose_absent": 15, "vote": 10, "count": 2,
        "announce": 15, "relay": 4, "propose": 0.2, "partition": 0.2, "heal_partitions": 2, "write": 0.3, "crash": 0.5,
    }  # fmt: skip
    NAMES = [name for _, name in STEPS]

    def run(self):
        """Run the steps, then heal the cluster. Raises Violation."""
        for _ in range(self.steps):
            self.step()
        self.heal()
        return self.world

    def step(self):
        world, rng = self.world, self.rng
        world.now += rng.randint(0, 5)
        world.steps += 1
        running = [node for node in self.nodes.values() if node.name not in self.paused]
        node = rng.choice(running or list(self.nodes.values()))
        if rng.random() < 0.3:
            node.sync()
        what = rng.choices(self.NAMES, cum_weights=self.weights)[0]
        getattr(self, what)(node)
        world.check()
        self.tick()

    def tick(self):
        """Let every running node hear from the nodes that it is connected to."""
        for node in self.nodes.values():
            if node.name not in self.paused:
                linked = [o.name for o in self.nodes.values() if o is not node and self.linked(node, o)]
                self.world.seen(node, linked)
                node.tick(linked)

    def other(self, node):
        return self.rng.choice([n for n in self.nodes.values() if n is not node])

    def linked(self, node, other):
        return not self.apart(node, other) and other.private is None and node.private is None

    def apart(self, node, other):
        names = frozenset((node.name, other.name))
        return names in self.cut or not names.isdisjoint(self.isolated) or not names.isdisjoint(self.paused)

    def connect(self, node, other):
        """Return whether two nodes are connected, and if so run the handshake."""
        if not self.linked(node, other):
            return False
        bootstrap.contact(node, other)
        return True

    # ---- local ----

    def write(self, node):
        if node.postponed:
            rest, node.postponed = node.postponed, []
            for name, *arguments in rest:
                getattr(node, name)(*arguments)
            return
        size = 1 if self.rng.random() < 0.7 else self.rng.randint(2, 4)
        node.batch([self.operation() for _ in range(size)])

    def operation(self):
        rng = self.rng
        where = rng.random()
        if where < 0.7:
            path = (rng.choice("abc"),)
        elif where < 0.97:
            path = rng.choice((("m", "f"), ("m", "g"), ("m", "g", "h")))
        else:
            return ("clear_map", rng.choice((("m",), ("m", "g"))))
        roll = rng.random()
        if roll < 0.22:
            return ("add", path)
        if roll < 0.40:
            return ("remove", path)
        if roll < 0.60:
            return ("write", path, rng.choice([None, 1, 2, 3]))
        if roll < 0.78:
            return ("increment", path, rng.choice([1, 2, -1]))
        if roll < 0.85:
            return ("reset", path)
        return ("set_value", path, rng.choice([1, 2])) if roll < 0.95 else ("clear_values", path)

    def collect(self, node):
        if node.may_collect():
            node.collect()

    def crash(self, node):
        node.crash()

    def backup(self, node):
        if node.private is None:
            node.take_backup()

    def restore(self, node):
        if node.backup and self.serving(but=node) >= 2:
            node.restore_backup()

    def damage(self, node):
        clean = [key for key, row in node.rows.items() if node.disk["rows"].get(key) is row]
        if clean and node.serves() and self.serving(but=node) >= 2:
            node.damage(self.rng.choice(sorted(clean)))

    def serving(self, but):
        """Count the nodes other than `but` that are certainly able to sponsor.

        The schedule keeps some, as an operator would. If all nodes are corrupt, evicted or restored from backups, there
        is no state to resync from.
        """
        able = [n for n in self.nodes.values() if n.serves() and n.state == "member" and n is not but]
        return sum((n.name, n.epoch) not in self.world.excused for n in able)

    # ---- transfers ----

    def push(self, node):
        other = self.other(node)
        if not node.serves() or other.private is not None:
            return
        met = self.connect(node, other)
        if not node.serves():
            return
        known = node.announced.get(other.name, (0, {}))[1]
        part = node.push(self.rng.choice([other.clock, known, node.pushed.get(other.name, {})]))
        node.pushed[other.name] = join(node.pushed.get(other.name, {}), part.target)
        if met and self.rng.random() > self.loss:
            self.net += [(other, part)] * self.rng.choice([1, 1, 1, 1, 2])

    def may_pull(self, reader, server):
        return self.connect(reader, server) and server.serves() and reader.state in ("member", "leaving")

    def open_pull(self, node):
        other = self.other(node)
        if self.may_pull(node, other):
            self.pulls.append((node, other, other.open_transfer(node.clock)))

    def pull_part(self, node):
        if not self.pulls:
            return
        pull = self.rng.choice(self.pulls)
        reader, server, _ = pull
        broken = self.rng.random() < 0.1 or not self.linked(reader, server)
        if broken or self.take_part(*pull, self.rng.choice([1, 2, 5])) != "more":
            self.pulls.remove(pull)

    def take_part(self, reader, server, transfer, limit):
        part = server.next_part(transfer, limit)
        outcome = reader.receive(part, transfer.staged)
        if outcome == "applied":
            reader.hear(part.heartbeat)
        elif outcome == "below":
            reader.require_resync("below")
        return outcome

    def deliver(self, node):
        if not self.net:
            return
        rng = self.rng
        to, message = self.net.pop(rng.randrange(len(self.net))) if rng.random() < 0.9 else rng.choice(self.net)
        if to.name in self.paused:
            self.net.append((to, message))
        else:
            self.deliver_to(to, message)

    def deliver_to(self, to, message):
        if not hasattr(message, "rows"):
            to.hear(message)
        elif to.receive(message, Staged()) == "applied":
            to.hear(message.heartbeat)

    def announce(self, node):
        other = self.other(node)
        if self.connect(node, other) and node.serves():
            self.net.append((other, node.heartbeat()))

    def relay(self, node):
        other = self.other(node)
        if node.heartbeats and self.connect(node, other):
            self.net.append((other, node.heartbeats[self.rng.choice(sorted(node.heartbeats))]))

    def scan(self, node):
        other = self.other(node)
        if self.connect(node, other) and (node.scan or self.rng.random() < 0.3):
            bootstrap.scan(node, other, self.rng.choice([2, 5, 20]))
            self.world.scans += 1

    # ---- membership ----

    def add_node(self, node):
        if len(self.nodes) < self.bound:
            private = self.rng.random() < 0.4
            self.world.create("member" if private else "joining", private)

    def enter(self, node):
        """Advance the bootstrap of a random node that is not a member of the cluster."""
        out = [n for n in self.nodes.values() if n.state in ("joining", "over") or n.private is not None]
        left = [n for n in self.nodes.values() if n.state == "left"]
        if left and self.rng.random() < 0.05:
            node = self.rng.choice(left)
        elif out:
            node = self.rng.choice(out)
        else:
            return
        if node.private is not None and node.state == "member":
            if self.rng.random() < 0.2:
                node.state = "joining"
                node.sync()
            return
        self.advance_bootstrap(node, self.other(node), self.rng.choice([1, 2, 5]))

    def advance_bootstrap(self, node, other, limit):
        rng = self.rng
        if node.attempt is None:
            last_resort(node, [one for one in self.nodes.values() if one is not node and self.linked(node, one)])
            if node.state in ("joining", "over") and self.reaches(node, other):
                bootstrap.begin(node, other, by_scan=rng.random() < 0.4)
            return
        sponsor = self.nodes[node.attempt.sponsor]
        if rng.random() < 0.05:
            node.attempt.transfer = None  # the transfer is interrupted
        elif rng.random() < 0.03:
            node.attempt = None
        elif self.reaches(node, sponsor):
            bootstrap.proceed(node, sponsor, limit, reply_lost=rng.random() < 0.1)

    def reaches(self, node, other):
        if self.apart(node, other) or other.private is not None:
            return False
        if node.private is None:
            bootstrap.contact(node, other)
        return True

    def expire(self, node):
        if node.sponsoring:
            bootstrap.expire(node)

    def leave(self, node):
        leavers = [n for n in self.nodes.values() if n.state == "leaving"]
        node = leavers[0] if leavers and self.rng.random() < 0.9 else node
        other = self.other(node)
        if self.serving(but=node) >= 2 and self.connect(node, other):
            bootstrap.leave(node, other, self.rng.random() < 0.3)

    def propose(self, node):
        node.propose(self.other(node).name)

    def vote(self, node):
        able = [one for one in self.nodes.values() if one.name not in self.paused and one.electable() is not None]
        if able:
            self.rng.choice(able).vote()

    def count(self, node):
        running = [one for one in self.nodes.values() if one.name not in self.paused]
        proposers = [one for one in running if one.proposal(one.name) is not None]
        if proposers:
            self.rng.choice(proposers).count(patience=self.rng.random() < 0.9)

    def propose_absent(self, node):
        node.propose_absent()

    def force(self, node):
        node.force_evict(self.other(node).name)

    def repair(self, node):
        damaged = [n for n in self.nodes.values() if n.damaged and n.state in ("member", "leaving")]
        if not damaged:
            return
        node = self.rng.choice(damaged)
        other = self.other(node)
        if self.connect(node, other) and node.state in ("member", "leaving"):
            self.try_repair(node, other, patience=0.95)

    def try_repair(self, node, other, patience):
        if node.repairable_by(other) and node.repair(other) == "applied":
            self.world.repairs += 1
        elif self.rng.random() > patience:
            node.require_resync("damage")

    def partition(self, node):
        self.cut.add(frozenset((node.name, self.other(node).name)))

    def heal_partitions(self, node):
        self.cut.clear()

    def isolate(self, node):
        self.isolated.add(node.name)

    def reconnect(self, node):
        if self.isolated:
            self.isolated.remove(self.rng.choice(sorted(self.isolated)))

    def pause(self, node):
        """Pause a node, as SIGSTOP or a suspended machine would."""
        self.paused.add(node.name)

    def resume(self, node):
        if self.paused:
            self.paused.remove(self.rng.choice(sorted(self.paused)))

    # ---- healing ----

    def heal(self):
        for apart in (self.cut, self.isolated, self.paused):
            apart.clear()
        self.pulls.clear()
        self.world.now += 10_000
        for node in self.nodes.values():
            node.postponed = []
            node.count(patience=False)
            if node.private is not None:
                node.state = "joining"
        for turn in range(HEALING_ROUNDS):
            self.connect_all()
            self.bootstrap_all()
            self.pull_all()
            self.settle()
            if turn == 2:
                for to, message in self.net:
                    self.deliver_to(to, message)
                    self.world.check()
        self.world.check_final()

    def connect_all(self):
        for node in self.nodes.values():
            for other in self.nodes.values():
                if node is not other and self.linked(node, other):
                    bootstrap.contact(node, other)

    def bootstrap_all(self):
        for node in self.nodes.values():
            if node.damaged and node.state in ("member", "leaving"):
                for other in self.nodes.values():
                    if node.damaged and other is not node and self.linked(node, other):
                        self.try_repair(node, other, patience=1)
                if node.damaged:
                    node.require_resync("damage")
            if node.state == "left" and is_counted(node.members, node.name):
                node.state = "over"  # it had begun to rejoin, and then an earlier backup was restored
        for node in self.nodes.values():
            last_resort(node, [one for one in self.nodes.values() if one is not node and self.linked(node, one)])
        for node in self.nodes.values():
            tries = 0
            while node.state in ("joining", "over"):
                tries += 1
                if tries > 1000:
                    raise Violation(f"{node.name} finds no sponsor")
                self.advance_bootstrap(node, self.other(node), 5)
                self.world.check()

    def pull_all(self):
        for reader in self.nodes.values():
            for server in self.nodes.values():
                if reader is not server and self.may_pull(reader, server):
                    transfer, outcome = server.open_transfer(reader.clock), "more"
                    while outcome == "more":
                        outcome = self.take_part(reader, server, transfer, self.rng.choice([1, 3, 100]))
                    self.world.check()

    def settle(self):
        active = [node for node in self.nodes.values() if node.state in ("member", "leaving")]
        for node in active:
            node.sync()
        for node in active:
            for other in active:
                if node is not other and node.state == "leaving" and other.state == "member":
                    bootstrap.leave(node, other, False)
                if node is not other and node.serves():
                    other.hear(node.heartbeat())
        for node in active:
            if node.may_collect():
                node.collect()
        self.world.check()


def run(seed, rules=None, **classes):
    """Run the schedule for one seed and return its world. Raises Violation."""
    more = Schedule.RIVAL_EVICTIONS if seed % 7 == 3 else Schedule.ABSENT if seed % 4 == 1 else None
    more = more or (Schedule.CHURN if seed % 3 == 0 else None)
    steps = 100 + seed * 37 % 600 + (300 if more is Schedule.ABSENT else 0)
    return Schedule(seed, 2 + seed % 5, steps, rules, more=more, **classes).run()
