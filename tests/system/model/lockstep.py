"""A model node paired with a real `Replica` and `Store`. Every step runs on both, and the results are compared.

The model decides what happens. The store runs on a simulated disk that loses all unsynced data in a crash. Actor ids
are the model's actor names in eight bytes, so that both sides order them alike.
"""

from __future__ import annotations

import random

import pytest

from crdtsync import kernels
from crdtsync.config import ClusterSettings, Config
from crdtsync.datatypes.registry import TYPES
from crdtsync.devtools.sim.disk import SimDisk, SimFile
from crdtsync.errors import RowDamaged
from crdtsync.replication import replica as verdicts
from crdtsync.replication.replica import Incoming, Replica
from crdtsync.rows import values
from crdtsync.storage.store import Store
from crdtsync.storage.table.encoding import ROWS, physical
from tests.replication.deltas import open_transfer

from .lockstep_votes import LockstepVoting
from .node import Node
from .rows import CELL, LATEST, SET, covers
from .translate import (
    STATES,
    actor_id,
    actor_name,
    model_row,
    perform,
    place,
    to_ids,
    to_members,
)
from .world import Violation, World

BUCKET, CLUSTER = "default", 7
BATCH_BYTES = 16 * 1024  # small segments, so that opening a store is cheap and the WAL has several
SMALL = ClusterSettings(value_bytes_max=1024, batch_bytes_max=BATCH_BYTES)
OUTCOMES = {
    verdicts.STAGED: "more", verdicts.APPLIED: "applied", verdicts.EARLIER_START: "old",
    verdicts.EVICTED_SENDER: "old", verdicts.STALE_BASE: "stale", verdicts.OLD_NEWS: "behind",
    verdicts.BELOW_FLOOR: "below", verdicts.SHORT: "short",
}  # fmt: skip


class Difference(Violation):
    """The engine and the model disagree."""


class LoseUnsynced(random.Random):
    """A random source that makes the simulated disk lose all unsynced data in a crash."""

    def choice(self, options):
        return "none" if "none" in options else super().choice(options)

    def random(self):
        return 1.0

    def randint(self, low, high):
        return low


class ActorIdSource:
    """A random source that gives the store the id of the model's current actor."""

    def __init__(self, node):
        self.node = node

    def getrandbits(self, bits):
        return actor_id(self.node.actor)


def durable_copy(device):
    """Return a new disk with the durable contents of `device`."""
    copy = SimDisk(LoseUnsynced())
    copy.files = {name: SimFile(bytes(file.platter)) for name, file in device.files.items()}
    copy.map.copy_from(device.map)
    return copy


class LockstepWorld(World):
    """A world of lockstep nodes. `chance` decides when they checkpoint, independently of the schedule."""

    ALL_EVERY = 20  # steps between comparisons that include the unchanged nodes

    def __init__(self, rng, count, rules=None, node_class=None):
        self.chance = random.Random(count)
        self.checks = self.compared = 0
        super().__init__(rng, count, rules, LockstepNode)

    def check(self):
        self.checks += 1
        changed = dict(self.dirty)
        super().check()
        for node in self.nodes.values() if self.checks % self.ALL_EVERY == 0 else changed:
            node.compare(changed.get(node, ()))
            self.compared += 1


class LockstepNode(LockstepVoting, Node):
    """A model node that repeats every step on a real store and `Replica`."""

    def __init__(self, name, world):
        self.device = SimDisk(LoseUnsynced())
        self.world, self.name, self.actor = world, name, name
        self.born = name  # the actor used while the store is private
        bounds = {"segment_bytes": 2 * BATCH_BYTES, "cache_bytes_max": 2000}
        self.config = Config(name=name, cluster=SMALL, **bounds).validate()
        self.copy = None
        self.boot()
        super().__init__(name, world)
        self.starts = self.store.identity.start
        self.sync()

    # ---- incarnations ----

    def boot(self):
        self.device.next_process()
        self.store = Store.open(
            None,
            self.config,
            disk=self.device,
            maps=lambda: self.device.map,
            slice_rows=3,
            random=ActorIdSource(self),
            now_ms=self.now_ms,
        )
        self.replica = Replica(self.store, self.config)
        self.decoded = {}  # (row key, encoded row) -> (key, Row); actor indexes are stable within an incarnation

    def now_ms(self):
        return max(self.world.now + self.world.skew[self.name], 0)

    def found(self, members):
        self.store.identity.publish(CLUSTER)
        self.store.identity.put_members(to_members(members))
        super().found(members)

    def sync(self):
        super().sync()
        self.store.flush()
        if self.world.chance.random() < 0.3:
            self.store.checkpoint()

    def crash(self):
        self.store.abandon()
        self.device.crash()
        super().crash()

    def next_start(self):
        if not self.store.wal.is_open:
            self.boot()
        else:
            self.store.identity.raise_start(self.store.identity.start)
        return self.store.identity.start

    def raise_start(self, start):
        self.store.identity.raise_start(start - 1)
        assert self.store.identity.start == start
        super().raise_start(start)

    def take_backup(self):
        super().take_backup()
        self.copy = durable_copy(self.device)

    def restore_backup(self):
        self.store.abandon()
        kept = durable_copy(self.copy)
        self.device = kept
        super().restore_backup()

    # ---- local operations ----

    def batch(self, operations):
        if not self.can_write() or any(self.hits_damage(op) for op in operations):
            return
        super().batch(operations)

        def run(txn):
            for operation in operations:
                perform(txn, *operation)

        self.store.transact(BUCKET, run)

    def in_order(self, keys):
        return sorted(keys, key=self.engine_key)

    def engine_key(self, key):
        """Return this store's row key for a model key."""
        held = place(key[0], key[1])
        if key[1] == CELL:
            actors = self.store.core.actors
            first = len(actors.ids)  # the index that an actor gets with its first write, which may be under way
            alone = self.store.identity.cluster() == 0 and key[2] == self.born
            return held.prefix + (0 if alone else actors.index.get(actor_id(key[2]), first)).to_bytes(4, "big")
        return held.prefix + (values.encode(key[2]) if key[1] == SET else b"")

    # ---- transfers ----

    def open_transfer(self, base):
        transfer = super().open_transfer(base)
        transfer.engine = open_transfer(self.replica, BUCKET, to_ids(base))
        self.assert_same("serves", transfer.engine is not None, True)
        return transfer

    def next_part(self, transfer, limit):
        part = super().next_part(transfer, limit)
        if not transfer.engine.done:
            transfer.last = transfer.engine.next_part(limit)
        part.engine = transfer.last
        self.assert_same("last part", part.engine.last, part.last)
        return part

    def accepts_from(self, part):
        self.replica.later_start(part.sender, part.start)
        return super().accepts_from(part)

    def receive(self, part, staged):
        if not self.accepts_deltas():
            return super().receive(part, staged)
        scan = self.snapshot_ended_by(part) if part.last else None
        if staged.engine is None:
            staged.engine = Incoming()
        if scan:
            staged.engine.scan_clock = to_ids(scan.t0)
        verdict = self.replica.receive(part.engine, staged.engine)
        outcome = super().receive(part, staged)
        # the engine rejects an evicted sender only at the end
        if not (verdict == verdicts.STAGED and outcome == "old"):
            self.assert_same("verdict", OUTCOMES[verdict], outcome)
        return outcome

    # ---- snapshot transfers ----

    def read_snapshot(self, scan, limit):
        """Read objects in the engine's order. The engine syncs before it reads, so the model does too."""
        after = scan.after[0] if scan.after else b""
        served = self.replica.open_scan(BUCKET, after, to_ids(scan.t0))
        self.assert_same("scans", served is not None, True)
        self.sync()
        parts, keys = [], []
        while len(parts) < limit and not served.done:
            parts.append(served.next_part(rows_max=1))
            keys += [key for key, _ in self.unpacked(parts[-1].rows)]
        return {key: self.rows[key] for key in keys}, (parts[-1].scan_next, parts), served.done

    def unpacked(self, packed):
        """Convert the rows of a chunk to model rows."""
        plain = kernels.rows_unpack(packed.count, packed.keys, packed.images, len(packed.actors))
        return [model_row(key, image, packed.actors, self.born) for key, image in plain]

    def stage(self, scan, read):
        taken = super().stage(scan, read)
        taken.parts, taken.new_parts = [*getattr(scan, "parts", ()), *read[1][1]], read[1][1]
        return taken

    def keep_scan(self, scan):
        super().keep_scan(scan)
        self.stage_parts(scan.new_parts, Incoming())

    def stage_parts(self, parts, incoming):
        for part in parts:
            self.assert_same("scan", self.replica.receive_scan(part, incoming), verdicts.STAGED)

    def drop_scan(self):
        super().drop_scan()
        self.store.staging.drop(BUCKET)

    # ---- join and full resync ----

    def write_rescue(self, clock):
        super().write_rescue(clock)
        self.rescued = sum(not covers(clock, row.ctx) for row in self.rows.values())

    def forget(self):
        super().forget()
        self.store.resync.begin(BUCKET)
        self.store.identity.new_actor()
        self.replica = Replica(self.store, self.config)

    def publish(self):
        if self.store.identity.cluster() == 0:
            self.store.identity.publish(CLUSTER)
        super().publish()

    def stage_bootstrap(self, attempt, part):
        super().stage_bootstrap(attempt, part)
        staged = attempt.transfer.staged
        if staged.engine is None:
            staged.engine = []
        if part.engine not in staged.engine:  # the chunk is requested again if the reply was lost
            staged.engine.append(part.engine)

    def apply_bootstrap(self, attempt, part):
        incoming, over = Incoming(joining=True), self.store.resync.is_pending(BUCKET)
        if attempt.scan:
            self.stage_parts(attempt.scan.parts, incoming)
        got = [self.replica.receive(part, incoming) for part in attempt.transfer.staged.engine]
        super().apply_bootstrap(attempt, part)
        self.assert_same("entry", got, [verdicts.STAGED] * (len(got) - 1) + [verdicts.APPLIED])
        self.assert_same("rescue", self.replica.last_applied.rescued, self.rescued if over else 0)

    def rewrite(self, writes, stamp_floor):
        Node.batch(self, writes)
        self.assert_same(
            "restamped", self.store.rebase.restamp(BUCKET, [actor_id(self.born)], stamp_floor), len(writes)
        )

    # ---- corruption ----

    def damage(self, key):
        rowkey = self.engine_key(key)
        self.sync()
        self.store.checkpoint()
        bucket = self.store.buckets.get(BUCKET)
        at, table = physical(bucket.number, rowkey), self.device.map.database(ROWS)
        table[at] = table[at][:-1] + bytes([table[at][-1] ^ 1])
        self.store.core.renew_reader()
        bucket.cache.clear()
        with pytest.raises(RowDamaged):
            bucket.get(rowkey)
        super().damage(key)

    def repair(self, server):
        keys = self.store.repair.damaged_keys(BUCKET)
        rows = server.store.repair.rows_at(BUCKET, keys)
        part = open_transfer(server.replica, BUCKET, to_ids(self.clock)).next_part()
        verdict = self.replica.receive_repair(keys, rows, part, Incoming())
        outcome = super().repair(server)
        self.assert_same("repair", OUTCOMES[verdict], outcome)
        return outcome

    # ---- heartbeats, members, garbage collection ----

    def accepts_heartbeat(self, heartbeat):
        taken = super().accepts_heartbeat(heartbeat)
        if taken:
            self.assert_same("start heard", self.replica.later_start(heartbeat.author, heartbeat.start), True)
            self.replica.hear(BUCKET, heartbeat.author, to_ids(heartbeat.clock), to_members(heartbeat.members))
        return taken

    def learn_records(self, members):
        before = self.members
        super().learn_records(members)
        if self.members != before:
            self.replica.merge_members(to_members(self.members))

    def note(self, node, record):
        super().note(node, record)
        self.store.identity.put_members(to_members({node: record}))

    def drop_announcement(self, node):
        super().drop_announcement(node)
        self.replica.forget(node)

    def collect(self):
        super().collect()
        self.replica.collect(BUCKET, self.store.core.hybrid.now())

    # ---- comparing ----

    def assert_same(self, what, engine, model):
        if engine != model:
            raise Difference(f"{self.name}, {what}: engine {engine}, model {model}")

    def decode(self, row):
        found = self.decoded.get(row)
        if found is None:
            found = self.decoded[row] = model_row(*row, self.store.core.actors.ids, self.born)
        return found

    def read(self, key):
        """Return the value that a handle would read from the store."""
        held, bucket = place(key[0], key[1]), self.store.buckets.get(BUCKET)
        rows = [] if bucket is None else [row for row in bucket.scan(held.prefix) if not kernels.row_dead(row[1])]
        return TYPES[held.code].value(rows, len(held.prefix))

    def model_value(self, key):
        """Return the model's value in the same form as `read`."""
        value = self.value(key)
        if key[1] == CELL:
            return value or 0
        if key[1] == SET:
            return set() if value is None else {key[2]}
        if key[1] == LATEST:
            return None if value is None else value[3]
        return sorted({payload for _, payload in value or ()})

    def compare(self, keys=()):
        """Compare all state that both sides have, and the visible values of the objects in `keys`."""
        store, bucket = self.store, self.store.buckets.get(BUCKET)
        rows = [] if bucket is None else bucket.all_rows(skip_damaged=True)
        held = dict(self.decode(row) for row in rows)
        if held != self.rows:
            for key in sorted(held.keys() | self.rows.keys()):
                self.assert_same(f"row {key}", held.get(key), self.rows.get(key))
        named = lambda clock: {actor_name(actor) if actor else self.born: seq for actor, seq in clock.items()}  # noqa: E731
        self.assert_same("clock", named(store.buckets.clock(BUCKET)), self.clock)
        self.assert_same("synced clock", named(store.buckets.synced_clock(BUCKET)), self.disk["clock"])
        self.assert_same("floor", named(store.buckets.floor(BUCKET)), self.floor)
        self.assert_same("stamp floor", store.buckets.stamp_floor(BUCKET), self.stamp_floor)
        stored = {node: (record.epoch, record.state) for node, record in store.identity.members().items()}
        if self.private is None:
            self.assert_same("members", stored, {node: (e, STATES[rank]) for node, (e, rank) in self.members.items()})
        self.assert_same("damaged", len(store.buckets.damaged(BUCKET)), len(self.damaged))
        announced = self.replica.announced.get(BUCKET, {})
        theirs = {node: named(clock) for node, clock in announced.items()}
        self.assert_same("announced", theirs, {node: clock for node, (_, clock) in self.announced.items()})
        if not self.damaged:
            for key in keys:
                self.assert_same(f"value of {key}", self.read(key), self.model_value(key))
        staging = store.staging.progress(BUCKET)
        self.assert_same("scan", staging and named(staging[0]), self.scan and self.scan.t0)
