"""Deltas and snapshots. A delta is read from one consistent state, and applied atomically with its version vector."""

from __future__ import annotations

from .members import EVICTED
from .messages import Part, Scan, Transfer
from .rows import covers, has, join, merge


class Transfers:
    """The part of a node that serves and receives transfers."""

    # ---- serving ----

    def serves(self):
        """RULE: a node serves nothing while it joins, resyncs or has a quarantined row, or after it has left."""
        return self.state in ("member", "leaving") and not self.damaged and self.private is None

    def lacking(self, clock):
        """Return the rows with a dot that `clock` does not cover, in dot order."""
        found = {}
        for dot in sorted(d for d in self.log if d[1] > clock.get(d[0], 0)):
            assert has(self.clock, dot)  # no row is ahead of the local version vector
            key = self.log[dot]
            found[key] = self.rows[key]
        return found

    def open_transfer(self, base):
        return Transfer(self, base)

    def next_part(self, transfer, limit):
        keys = list(transfer.rows)[transfer.sent : transfer.sent + limit]
        transfer.sent += limit
        rows = {key: transfer.rows[key] for key in keys}
        if transfer.sent < len(transfer.rows):
            part = Part(self, transfer.base, rows, False)
        else:
            part = Part(
                self, transfer.base, rows, True, target=transfer.target, floor=transfer.floor,
                stamp_floor=transfer.stamp_floor, heartbeat=transfer.heartbeat,
            )  # fmt: skip
        part.start, part.epoch = transfer.heartbeat.start, transfer.heartbeat.epoch
        return part

    def push(self, believed):
        """Return a single-chunk delta for the version vector that the peer is assumed to have."""
        return self.next_part(self.open_transfer(believed), 10**9)

    # ---- receiving ----

    def accepts_from(self, part):
        """Return whether the chunk comes from a current incarnation and epoch of its sender."""
        if part.start < self.heard.get(part.sender, 0):
            return False  # RULE: a delayed message from an earlier incarnation is dropped
        self.heard[part.sender] = part.start
        epoch, rank = self.members.get(part.sender, (0, 0))
        # RULE: nothing is accepted from an evicted node, or from an epoch before it rejoined
        return part.epoch > epoch or (part.epoch == epoch and rank != EVICTED)

    def receive(self, part, staged):
        """Stage a chunk and return the outcome. The last chunk applies or rejects the entire delta."""
        if not self.accepts_deltas():
            return "busy"
        if not self.accepts_from(part):
            return "old"
        staged.update(part.rows)
        if not part.last:
            if not self.rules.whole_claim:
                self.apply(None, part.rows, {}, {}, 0)
            return "more"
        scan = self.snapshot_ended_by(part)
        refused = self.rejection(part, scan)
        if refused == "short":
            self.drop_scan()
        if refused:
            return refused
        self.apply(scan, staged, part.target, part.floor, part.stamp_floor)
        if scan:
            self.drop_scan()
        return "applied"

    def accepts_deltas(self):
        """RULE: a joining or resyncing node accepts only its bootstrap, and one with quarantined rows only a repair.

        A merge would treat the contents of a quarantined row as removed. If row {d1} is quarantined and {d1, d2}
        arrives, d1 is lost, because the local version vector covers it.
        """
        return self.state in ("member", "leaving") and not self.damaged and self.private is None

    def snapshot_ended_by(self, part):
        """Return the snapshot that this delta completes, if any."""
        return self.scan if self.scan and self.scan.complete and part.base == self.scan.t0 else None

    def rejection(self, part, scan):
        """Return why this delta cannot be applied, or "" if it can."""
        holds = join(self.clock, scan.t0) if scan else self.clock
        if self.rules.start_check and not covers(holds, part.base):
            return "stale"  # RULE: the delta builds on events that are missing here, so drop it and pull instead
        if not covers(part.target, self.floor):
            if not covers(self.clock, part.floor) and self.name > part.sender:
                return "below"  # RULE: if each is behind the other's GC horizon, the higher name resyncs
            return "behind"  # RULE: a delta from behind the local GC horizon is dropped
        if self.clock and not covers(self.clock, part.floor):
            return "below"  # RULE: a node behind the sender's GC horizon (restored or evicted) does a full resync
        if scan and not covers(part.target, scan.holds()):
            return "short"  # RULE: a snapshot's final delta must cover all staged rows, which are read after T0
        return ""

    def apply(self, scan, rows, target, floor, stamp_floor):
        """RULE: rows merge under the old version vector, then the vector and GC horizons advance, all atomically."""
        for key, incoming in (merge_final_delta(scan, rows) if scan else rows).items():
            row = merge(key, self.rows.get(key), incoming, self.clock)
            if row is not None:
                self.put(key, row)
        self.world.touch_incoming(self, target)
        self.floor, self.stamp_floor = join(self.floor, floor), max(self.stamp_floor, stamp_floor)
        self.clock = join(self.clock, target)

    # ---- snapshot transfers ----

    def read_snapshot(self, scan, limit):
        """Read the next rows of a snapshot from disk, in key order. Return (rows, last key, whether it is complete)."""
        rows = self.disk["rows"]
        keys = sorted(key for key in rows if scan.after is None or key > scan.after)
        last = keys[min(limit, len(keys)) - 1] if keys else scan.after
        return {key: rows[key] for key in keys[:limit]}, last, len(keys) <= limit

    def stage(self, scan, read):
        """Return the snapshot with the rows in `read` added.

        RULE: staged rows are invisible until the final delta is applied. An empty joiner serves no reads, so it may
        write them in place.
        """
        rows, last, complete = read
        return Scan(scan.t0, {**scan.rows, **rows}, last, complete)

    def keep_scan(self, scan):
        self.scan = scan

    def drop_scan(self):
        self.scan = None


def merge_final_delta(scan, rows):
    """Return a staged snapshot merged with its final delta, which starts from T0.

    The staged rows act as a separate replica at T0. Only the combined result is merged into the receiver's rows.
    """
    complete = dict(scan.rows)
    for key, incoming in rows.items():
        row = merge(key, complete.get(key), incoming, scan.t0)
        if row is not None:
            complete[key] = row
    return complete
