"""One replica: its durable state, its per-incarnation state, and what readers see."""

from __future__ import annotations

from .absence import AbsenceTracking
from .recovery import Recovery
from .rows import CELL, LATEST, cell_value, value_key
from .stability import Stability
from .transfers import Transfers
from .voting import Voting
from .writing import Writing


class Node(Writing, Transfers, Stability, AbsenceTracking, Voting, Recovery):
    """A replica. Version vectors, rows, member lists and the values in `disk` are replaced, never mutated."""

    DURABLE = (
        "clock", "rows", "log", "members", "epoch", "state", "floor", "stamp_floor", "starts", "damaged", "scan",
        "attempt", "sponsoring", "private", "ballots",
    )  # fmt: skip

    def __init__(self, name, world):
        self.name = self.actor = name
        self.world, self.rules = world, world.rules
        # The version vector is exact: clock[a] = s means that the rows reflect all of a's events up to s, and no more.
        self.clock = {}
        self.rows, self.log = {}, {}  # key -> Row; (actor, seq) -> key
        self.ballots = {}  # name -> ((epoch, start, revision), Ballot or None): each node's proposal or vote
        self.members, self.epoch = {}, 1  # the member list; this node's epoch
        self.state = "member"  # "joining", "member", "leaving", "left" or "over" (needs a full resync)
        self.floor = {}  # GC horizon: the join of the contexts of all collected rows
        self.stamp_floor = 0  # greatest timestamp of a register collected here or by the sender of an applied delta
        self.starts = 0  # incarnation
        self.damaged = {}  # quarantined rows: key -> the dots under which the log lists the row
        self.scan = None  # the snapshot transfer in progress
        self.attempt = None  # the join or full resync in progress
        self.sponsoring = {}  # joiner admitted here -> its epoch
        self.private = None  # only for a store that was never in a cluster: [(key, ctx)] of the rows collected so far
        self.backup = None  # an old copy of the disk
        self._start()
        self.sync()

    def found(self, members):
        """Make this node a founding member of the cluster."""
        self.members = members
        self.sync()

    def _start(self):
        """Reset the state that is not durable."""
        # RULE: peers' reported version vectors are lost in a crash, and heartbeats restore them
        self.announced = {}  # member -> (epoch, its durable version vector), once covered here
        self.heartbeats = {}  # member -> its latest heartbeat, kept for relaying
        self.heard = {}  # member -> latest incarnation seen
        self.pushed = {}  # peer -> its version vector, assuming that every push arrived
        self.postponed = []  # the rest of a batch; used only when `Rules.whole_batches` is off
        self.reset_silence_timers()

    # ---- durability: a crash loses what is not on disk, and the next incarnation writes under a new actor ----

    def sync(self):
        self.disk = {name: getattr(self, name) for name in self.DURABLE}
        self.disk["rows"], self.disk["log"] = dict(self.rows), dict(self.log)

    def crash(self):
        self.world.lose(self)
        disk = self.disk
        for name in self.DURABLE:
            setattr(self, name, disk[name])
        self.rows, self.log = dict(disk["rows"]), dict(disk["log"])
        if self.attempt:
            self.attempt.transfer = None
        self.new_start()
        ballot = self.ballot(self.name)
        if ballot is not None and ballot.proposer == self.name:
            self.put_ballot(None)  # RULE: a proposal does not outlive the incarnation that made it
        self.world.crashes += 1
        self.world.touch_all(self)

    def next_start(self):
        return self.starts + 1

    def raise_start(self, start):
        self.starts = start
        self.sync()

    def take_backup(self):
        self.backup = self.disk

    def restore_backup(self):
        """Replace the disk with the backup, and restart."""
        self.world.restored(self, self.backup)
        self.disk = self.backup
        self.crash()

    def new_start(self):
        self.starts = self.next_start()
        # No other node has seen the writes of a private store, so it may keep one actor across restarts.
        if self.rules.actor_per_start and self.private is None:
            # RULE: an actor lives for at most one incarnation, so no dot is ever used twice
            self.actor = self.world.mint(self.name)
        self._start()

    # ---- what readers see ----

    def readable(self):
        """RULE: a joiner serves no reads until it is bootstrapped, unless it brings its own data."""
        return self.state != "joining" or self.private is not None

    def value(self, key):
        """Return an object's value, or None if nothing is visible."""
        if key[1] == CELL:
            return sum(cell_value(row) for k, row in self.rows.items() if k[1] == CELL and k[0] == key[0]) or None
        row = self.rows.get(key)
        if row is None or row.dead():
            return None
        return row.body if row.kind == LATEST else frozenset(row.body.items())

    def view(self):
        values = {key: self.value(key) for key in {value_key(key) for key in self.rows}}
        return {key: value for key, value in values.items() if value is not None}
