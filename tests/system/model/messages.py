"""What replicas exchange, and the state of a transfer at each end: chunks, heartbeats, deltas and snapshots."""

from __future__ import annotations

from .rows import join


class Part:
    """One chunk of a delta. Every chunk identifies its sender; the last one carries the sender's version vector."""

    def __init__(self, sender, base, rows, last, **final):
        self.sender, self.start, self.epoch = sender.name, sender.starts, sender.epoch
        self.base, self.rows, self.last = base, rows, last
        self.target = final.get("target", {})
        self.floor, self.stamp_floor = final.get("floor", {}), final.get("stamp_floor", 0)
        self.heartbeat = final.get("heartbeat")
        self.engine = None  # the engine's equivalent, in lockstep runs


class Heartbeat:
    """A heartbeat: its author's durable version vector, member list and ballots. Other nodes may relay it."""

    def __init__(self, node):
        self.author, self.start, self.epoch = node.name, node.starts, node.epoch
        self.clock, self.members = node.disk["clock"], node.members
        self.ballots, self.number = node.ballots, node.next_heartbeat_number()


class Staged(dict):
    """The rows of a delta that has not fully arrived."""

    engine = None


class Transfer:
    """A delta being served: every row that a replica at `base` lacks, read from one consistent state."""

    def __init__(self, node, base):
        self.base, self.rows, self.sent = dict(base), node.lacking(base), 0
        self.target, self.floor, self.stamp_floor = node.clock, node.floor, node.stamp_floor
        self.heartbeat, self.staged = Heartbeat(node), Staged()
        self.engine = None

    def is_over(self, node):
        """Return whether the sender has restarted or resynced since it opened the transfer."""
        return (self.heartbeat.start, self.heartbeat.epoch) != (node.starts, node.epoch)


class Scan:
    """A snapshot as its receiver stages it on disk: rows in key order up to `after`, from states that cover T0."""

    def __init__(self, t0, rows=None, after=None, complete=False):
        self.t0, self.rows, self.after, self.complete = t0, rows or {}, after, complete
        self.start = 0  # the latest incarnation that sent a chunk
        self.engine = None

    def holds(self):
        """Return the join of the staged rows' contexts. Chunks are read at different times, so it may exceed T0."""
        clock = {}
        for row in self.rows.values():
            clock = join(clock, row.ctx)
        return clock
