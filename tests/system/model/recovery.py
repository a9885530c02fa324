"""Taking state from a member: join, full resync with a rescue file, and repair of corrupt rows."""

from __future__ import annotations

from .rows import covers


class Recovery:
    """The part of a node that installs state from others. bootstrap.py and schedule.py decide when."""

    # ---- join and full resync (see bootstrap.py) ----

    def write_rescue(self, clock):
        """RULE: rows that the sponsor's durable version vector does not cover go to a rescue file before the resync."""
        rescue = {key: row.ctx for key, row in self.rows.items() if not covers(clock, row.ctx)}
        rescue |= {key: dots for key, dots in self.damaged.items() if not covers(clock, dots)}
        self.world.rescued(self, rescue)

    def forget(self):
        """Discard the rows, version vector and GC horizon. Later writes use a new actor."""
        self.world.touch_all(self)
        self.clock, self.rows, self.log, self.floor, self.damaged = {}, {}, {}, {}, {}
        self.drop_scan()
        self.sponsoring = {}
        self.new_start()

    def publish(self):
        """RULE: a private store brings its rows into the cluster, but not its GC horizon.

        That horizon covers events that no other node has seen, so every other node would appear to be behind it.
        """
        self.world.publish(self)
        self.floor = {}
        if self.private is not None:
            self.private = None
            self.actor = self.world.mint(self.name)  # published events keep their actor; later ones get a new one

    def stage_bootstrap(self, attempt, part):
        attempt.transfer.staged.update(part.rows)

    def apply_bootstrap(self, attempt, part):
        """Apply the sponsor's complete state atomically."""
        start = attempt.scan.start if attempt.scan else 0
        self.heard[part.sender] = max(part.start, start, self.heard.get(part.sender, 0))
        self.apply(attempt.scan, attempt.transfer.staged, part.target, part.floor, part.stamp_floor)

    def rewrite(self, writes, stamp_floor):
        self.batch(writes)

    # ---- corruption ----

    def damage(self, key):
        """Quarantine a row that fails its checksum, in memory and on disk."""
        dots = dict(self.rows[key].log_dots())
        self.world.quarantined(self, key)
        self.unlist(key)
        del self.rows[key]
        self.damaged = {**self.damaged, key: dots}
        self.sync()
        self.world.touch(self, key)

    def repairable_by(self, server):
        """RULE: a server can repair the quarantined rows if its version vector covers their dots.

        It need not cover the whole local vector, and may be unable to: a node with quarantined rows serves nothing, so
        no peer has its later writes.
        """
        return server.serves() and all(covers(server.clock, dots) for dots in self.damaged.values())

    def repair(self, server):
        """RULE: a repair is a pull whose response also has the quarantined rows, whatever the version vectors say.

        The rows are taken as the server has them (a missing row was collected), together with the server's delta and
        version vector. The rows alone could contain events beyond the local version vector.
        """
        part = server.push(self.clock)
        repaired = {key: server.rows[key] for key in self.damaged if key in server.rows}
        refused = "old" if not self.accepts_from(part) else self.rejection(part, None)
        if refused:
            return refused
        for key, row in repaired.items():
            self.put(key, row)
        self.world.touch_keys(self, self.damaged)
        self.world.excuse_overwritten(self)
        self.damaged = {}
        self.apply(None, part.rows, part.target, part.floor, part.stamp_floor)
        # RULE: a repair is durable before the node serves again. Snapshots read from disk, where the row would be
        # missing under a version vector that covers it, so a joiner would finish its bootstrap without the row.
        self.sync()
        self.hear(part.heartbeat)
        return "applied"
