"""Member lists, heartbeats, and garbage collection by causal stability."""

from __future__ import annotations

from .members import COUNTED, EVICTED, LEFT, counted
from .messages import Heartbeat
from .rows import LATEST, covers, join
from .voting import join_ballots


class Stability:
    """The part of a node that tracks what members have on disk, and collects tombstones."""

    # ---- member lists and heartbeats ----

    def learn(self, members, ballots=None, author=""):
        """Merge a member list, which may reveal that this node has left or was evicted.

        `author` names the node whose complete list this is, if any.
        """
        self.ballots = join_ballots(self.ballots, ballots or {})
        self.learn_records(members)
        if author and self.state in ("member", "leaving"):
            self.heard_list(author)

    def learn_records(self, members):
        if members == self.members:
            return
        before, self.members = self.members, self.rules.join_records(self.members, members)
        for node, (epoch, _) in self.members.items():
            if epoch != before.get(node, (0, 0))[0] and self.rules.announced_by_epoch:
                # RULE: a reported version vector is valid within one epoch, because a resync may lower it
                self.announced.pop(node, None)
        epoch, rank = self.members.get(self.name, (0, 0))
        out = epoch > self.epoch or rank not in COUNTED
        if out and self.state in ("member", "leaving") and self.private is None:
            self.on_removed(epoch, rank)

    def on_removed(self, epoch, rank):
        if self.state == "leaving" and (epoch, rank) == (self.epoch, LEFT):
            self.state = "left"
        else:
            # RULE: a node that was evicted, or restored from a backup of an earlier epoch, does a full resync
            self.require_resync("evicted")

    def require_resync(self, why):
        self.state = "over"
        self.drop_scan()
        self.world.resync_required(self, why)

    def note(self, node, record):
        """Write a record into the local member list."""
        self.members = {**self.members, node: record}

    def heartbeat(self):
        return Heartbeat(self)

    def hear(self, heartbeat):
        """Process a heartbeat, received directly or relayed."""
        if self.private is not None or heartbeat.author == self.name or not self.accepts_heartbeat(heartbeat):
            return
        # RULE: a heartbeat carries its author's member list, so a node that counts it also waits for the author's
        # joiners
        self.learn(heartbeat.members, heartbeat.ballots, heartbeat.author)
        self.heartbeats[heartbeat.author] = heartbeat
        self.note_heartbeat(heartbeat)
        if self.members.get(heartbeat.author, (0, 0))[0] != heartbeat.epoch and self.rules.announced_by_epoch:
            return
        # RULE: a heartbeat reports the durable version vector, which counts only once the local vector covers it. After
        # that, no event of the author that is concurrent with what it covers can still arrive.
        if covers(self.clock, heartbeat.clock):
            _, known = self.announced.get(heartbeat.author, (0, {}))
            self.announced[heartbeat.author] = (heartbeat.epoch, join(known, heartbeat.clock))

    def accepts_heartbeat(self, heartbeat):
        if heartbeat.start < self.heard.get(heartbeat.author, 0):
            return False
        self.heard[heartbeat.author] = heartbeat.start
        epoch, rank = self.members.get(heartbeat.author, (0, 0))
        return heartbeat.epoch > epoch or (heartbeat.epoch == epoch and rank != EVICTED)

    def drop_announcement(self, node):
        self.announced.pop(node, None)

    # ---- garbage collection by causal stability ----

    def stable(self):
        """Return the stable version vector: what this node and every other counted node are known to have on disk."""
        others = [] if self.private is not None else [node for node in counted(self.members) if node != self.name]
        clocks = [self.disk["clock"], *(self.announced.get(node, (0, {}))[1] for node in others)]
        if not self.rules.stability:
            clocks = [self.clock]
        return {actor: min(clock.get(actor, 0) for clock in clocks) for actor in self.clock}

    def may_collect(self):
        return self.state in ("member", "leaving") and not self.damaged

    def collect(self):
        """Drop the tombstones whose entire context is stable."""
        stable, now = self.stable(), self.time()
        for key, row in list(self.rows.items()):
            # RULE: a deleted register is kept until the local time has reached its timestamp
            if row.dead() and covers(stable, row.ctx) and not (row.kind == LATEST and row.body[0] > now):
                self.unlist(key)
                del self.rows[key]
                self.floor = join(self.floor, row.ctx)
                if row.kind == LATEST:
                    self.stamp_floor = max(self.stamp_floor, row.body[0])
                if self.private is not None:
                    self.private = [*self.private, (key, row.ctx)]
                self.world.collected += 1
                self.world.touch(self, key)
