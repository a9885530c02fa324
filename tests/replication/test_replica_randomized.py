"""Randomized tests of two or three stores and their `Replica` rules, without engines.

Deltas, snapshots and catch-up rounds are interrupted at any point. Disks fill up, lose power, flip bits and are
restored from backups. Nodes resync and collect tombstones. About forty runs a second combine all of these, which a
simulator run rarely does.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable

import pytest

from crdtsync.clocks.vector import Clock, covers
from crdtsync.devtools.sim.disk import SimCrash, SimDisk
from crdtsync.errors import DiskFull, RowDamaged
from crdtsync.membership.records import MEMBER, MemberRecord
from crdtsync.replication import replica as verdicts
from crdtsync.replication.replica import Incoming, OutgoingSnapshot, Replica
from crdtsync.storage.bucket import HIDDEN
from crdtsync.storage.store import Store
from crdtsync.storage.table.encoding import decode_row
from tests.lengths import long_cases
from tests.replication.cluster import BUCKET
from tests.replication.deltas import open_transfer
from tests.storage.helpers import NOW, batch, bucket_of, check_invariants, config, run_scenarios

pytestmark = pytest.mark.long

NEVER = 2**62
# Verdicts that invalidate the staged rows.
DISCARD_STAGED = frozenset({verdicts.STALE_BASE, verdicts.BELOW_FLOOR, verdicts.OLD_NEWS})


class Machine:
    """A store on a simulated disk, with its `Replica`."""

    def __init__(self, name: str, rng: random.Random) -> None:
        self.name, self.rng = name, rng
        self.disk, self.copy = SimDisk(random.Random(rng.getrandbits(50))), SimDisk(rng)
        self.through: Machine | None = None  # the preferred source for its full resync
        self.open()
        self.store.identity.publish(7)

    def open(self) -> None:
        """Open the store from the disk's contents."""
        rng = self.rng
        slice_rows, checkpoint_bytes = rng.choice([2, 5, 1000]), rng.choice([1, 1 << 20])
        settings = config(name=self.name, checkpoint_bytes=checkpoint_bytes, part_bytes=rng.choice([4096, 1 << 19]))
        self.disk.next_process()
        self.store = Store.open(
            None, settings, disk=self.disk, maps=lambda: self.disk.map, random=random.Random(rng.getrandbits(60)),
            now_ms=lambda: NOW, slice_rows=slice_rows,
        )  # fmt: skip
        self.replica = Replica(self.store, settings)
        if self.is_resyncing():  # as `Bootstrap` does when it begins
            self.store.staging.drop(BUCKET)

    def restart(self, power: bool) -> None:
        """Kill the process, with a power cut if `power` is set, and restart it."""
        if power:
            self.disk.crash()
        self.disk.full = False
        self.open()

    def is_resyncing(self) -> bool:
        """Return whether a full resync is in progress."""
        return self.store.resync.is_pending(BUCKET)

    def is_damaged(self) -> bool:
        """Return whether a row is quarantined."""
        return bool(self.store.buckets.damaged(BUCKET))

    def serves(self) -> bool:
        """Return whether it may send transfers."""
        return not self.is_resyncing() and not self.is_damaged()

    def is_sound(self) -> bool:
        """Return whether every row in the table is intact, even those overwritten by writes that may still be lost."""
        rows = self.disk.map.databases().get("rows", {})
        return all(decode_row(key, value) is not None for key, value in rows.items())

    def clock(self) -> Clock:
        return self.store.buckets.clock(BUCKET)

    def flip(self) -> None:
        """Flip a bit of a row in the table, then read all rows."""
        rows = self.disk.map.databases().get("rows")
        if rows:
            key = list(rows)[self.rng.randrange(len(rows))]
            value = bytearray(rows[key])
            value[self.rng.randrange(len(value))] ^= 1 << self.rng.randrange(8)
            rows[key] = bytes(value)
            for bucket in self.store.core.numbered.values():
                bucket.cache.clear()
            self.read_all()

    def read_all(self) -> None:
        """Read all rows, which quarantines corrupt ones. A staged snapshot is read only once it is installed."""
        for bucket in [bucket for bucket in self.store.core.numbered.values() if bucket.state != HIDDEN]:
            list(bucket.all_rows(skip_damaged=True))


class World:
    """Machines that are members of one cluster."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.machines = [Machine(name, rng) for name in "abc"[: rng.choice([2, 3])]]
        self.counts: Counter[str] = Counter()
        self.calm = False  # no more faults
        for machine in self.machines:
            machine.store.identity.put_members(
                [MemberRecord(node=m.name, epoch=1, state=MEMBER) for m in self.machines]
            )
            machine.store.checkpoint()
            machine.copy.copy_from(machine.disk)

    def others_serve(self, machine: Machine) -> bool:
        """Return whether all other machines can serve, and still could after a fault."""
        others = [other for other in self.machines if other is not machine]
        return all(other.serves() and (self.calm or other.is_sound()) for other in others)

    # -- transfers
    def catch_up(self, reader: Machine, server: Machine, parts: int = 1 << 30, long: bool = False) -> None:
        """Attempt one delta or snapshot transfer. A snapshot is interrupted after `parts` chunks."""
        through = reader.through
        if not server.serves():
            return
        if reader.is_resyncing() and through is not None and through is not server and through.serves():
            return
        if reader.is_resyncing():
            server.store.flush()  # its durable version vector decides what the reader rescues
        if long or reader.store.staging.progress(BUCKET) is not None:
            verdict = self._by_scan(reader, server, parts)
        else:
            verdict = self._by_delta(server, reader, Incoming(reader.is_resyncing()), reader.replica.clock(BUCKET))
        self.counts[verdict] += 1
        if verdict in DISCARD_STAGED:
            reader.store.staging.drop(BUCKET)
        if verdict == verdicts.BELOW_FLOOR and not reader.is_resyncing() and self.others_serve(reader):
            self.begin_resync(reader, through=server)

    def _by_delta(self, server: Machine, reader: Machine, staged: Incoming, base: Clock) -> str:
        outgoing = open_transfer(server.replica, BUCKET, base)
        verdict = verdicts.STAGED
        while outgoing is not None and verdict == verdicts.STAGED:
            verdict = reader.replica.receive(outgoing.next_part(), staged)
        return verdict

    def _by_scan(self, reader: Machine, server: Machine, parts: int) -> str:
        store, rng = reader.store, self.rng
        t0, resume = store.staging.progress(BUCKET) or (None, b"")
        if t0 is None or resume:
            if t0 is not None and not covers(server.clock(), t0):
                store.staging.drop(BUCKET)
                return "afresh"
            scan = server.replica.open_scan(BUCKET, resume, t0)
            verdict = verdicts.STALE_BASE if scan is None else self._stage(scan, reader, server, parts)
            if verdict != verdicts.STAGED:
                return verdict
        while rng.random() < 0.6:
            verdict = self._round(reader, server)
            if verdict != verdicts.STAGED:
                return verdict
        if rng.random() < 0.2:
            return "broken off"
        staging, staged = store.staging.progress(BUCKET), Incoming(reader.is_resyncing())
        assert staging is not None
        staged.scan_clock = staging[0]
        return self._by_delta(server, reader, staged, staging[0])

    def _round(self, reader: Machine, server: Machine) -> str:
        """Run a catch-up round with the changes since the snapshot."""
        if self.rng.random() < 0.8:
            batch(server.store, self.rng)
        if self.rng.random() < 0.2:
            server.store.flush()
            server.replica.collect(BUCKET, NEVER)
        staging = reader.store.staging.progress(BUCKET)
        assert staging is not None
        changes = server.replica.open_changes(BUCKET, staging[0])
        if changes is None:
            return "another sender"
        self.counts["rounds"] += 1
        try:
            return self._stage(changes, reader, server, self.rng.choice([1, 1 << 30]))
        finally:
            changes.close()

    def _stage(self, scan: OutgoingSnapshot, reader: Machine, server: Machine, parts: int) -> str:
        """Stage a snapshot's chunks, with writes on both sides between them."""
        staged, rng = Incoming(reader.is_resyncing()), self.rng
        while not scan.done:
            if parts <= 0:
                return "broken off"
            parts -= 1
            verdict = reader.replica.receive_scan(scan.next_part(rows_max=rng.choice([0, 1, 1])), staged)
            if verdict != verdicts.STAGED:
                return verdict
            if rng.random() < 0.2:
                batch(server.store, rng)
                server.store.flush()
            if rng.random() < 0.1 and not reader.is_resyncing():
                batch(reader.store, rng)
        return verdicts.STAGED

    # -- corruption
    def repair(self, machine: Machine) -> None:
        """Fetch corrupt rows from the others, as `Repair` does. Resync if none of them can help."""
        others = [other for other in self.machines if other is not machine]
        if not any(self._repair_from(machine, other) for other in others) and self.others_serve(machine):
            self.begin_resync(machine)

    def _repair_from(self, machine: Machine, other: Machine) -> bool:
        store = machine.store
        keys = store.repair.damaged_keys(BUCKET)
        if not keys.count or not covers(other.clock(), store.repair.damaged_clock(BUCKET)):
            return False
        try:
            rows = other.store.repair.rows_at(BUCKET, keys)
        except RowDamaged:
            return False
        assert rows is not None
        if rows.count == keys.count:
            store.repair.apply(BUCKET, keys, rows)
        if not machine.is_damaged():
            return True
        outgoing = open_transfer(other.replica, BUCKET, machine.clock()) if other.serves() else None
        staged = Incoming()
        while outgoing is not None:
            part = outgoing.next_part()
            if part.last:
                return machine.replica.receive_repair(keys, rows, part, staged) == verdicts.APPLIED
            machine.replica.receive(part, staged)
        return False

    def begin_resync(self, machine: Machine, through: Machine | None = None) -> None:
        """Begin a full resync."""
        self.counts["resyncs"] += 1
        machine.through = through
        for other in self.machines:
            if other is not machine:
                other.replica.forget(machine.name)
                other.store.flush()
        machine.store.staging.drop(BUCKET)
        machine.store.resync.begin(BUCKET)
        machine.store.identity.new_actor()
        machine.store.flush()
        machine.replica.announced.clear()

    # -- actions
    def write(self, one: Machine, other: Machine) -> None:
        if not one.is_resyncing():
            batch(one.store, self.rng)

    def pull(self, one: Machine, other: Machine) -> None:
        self.catch_up(one, other, self.rng.choice([1, 3, 1 << 30]), long=self.rng.random() < 0.6)

    def push(self, one: Machine, other: Machine) -> None:
        if not one.is_resyncing() and other.serves():
            part = other.replica.push(BUCKET, one.clock())
            if part is not None:
                self.counts[one.replica.receive(part, Incoming())] += 1

    def hear(self, one: Machine, other: Machine) -> None:
        if not one.is_resyncing() and other.serves():
            other.store.flush()
            one.replica.hear(BUCKET, other.name, other.store.buckets.synced_clock(BUCKET))

    def collect(self, one: Machine, other: Machine) -> None:
        if one.serves():
            one.store.flush()
            self.counts["collected"] += one.replica.collect(BUCKET, NEVER).rows

    def kill(self, one: Machine, other: Machine) -> None:
        one.restart(power=False)

    def copy(self, one: Machine, other: Machine) -> None:
        one.copy.copy_from(one.disk)

    def restore(self, one: Machine, other: Machine) -> None:
        """Restore the data directory from its backup."""
        if self.others_serve(one):
            one.disk.copy_from(one.copy)
            for machine in self.machines:
                machine.replica.forget(one.name)
            one.restart(power=False)
            one.store.identity.raise_start(max(machine.replica.heard.get(one.name, 0) for machine in self.machines))
            self.counts["restores"] += 1

    def resync(self, one: Machine, other: Machine) -> None:
        if not one.is_resyncing() and self.others_serve(one):
            self.begin_resync(one)

    def damage(self, one: Machine, other: Machine) -> None:
        if self.others_serve(one):
            one.flip()
            self.counts["flips"] += 1

    def step(self) -> None:
        """Run one random action, possibly on a full disk or interrupted by a crash."""
        one, other = self.rng.sample(self.machines, 2)
        (action,) = self.rng.choices(ACTIONS, WEIGHTS)
        if self.rng.random() < 0.3:
            one.disk.full = self.rng.random() < 0.5
        if self.rng.random() < 0.1:
            one.disk.end_after(self.rng.randint(1, 30), self.rng.random() < 0.6)
        try:
            if one.is_damaged() and not one.is_resyncing():
                self.repair(one)
            else:
                action(self, one, other)
        except (DiskFull, RowDamaged) as fault:
            self.counts[type(fault).__name__] += 1
        except SimCrash as crash:
            self.counts["power cuts" if crash.power else "kills"] += 1
            one.restart(crash.power)
        finally:
            one.disk.end_after(0, power=False)

    def converge(self) -> None:
        """Stop injecting faults, and check that all machines converge."""
        self.calm = True
        for _ in range(30):
            for one in self.machines:
                one.disk.full = False
                for other in self.machines:
                    other.store.flush()
                    if one.is_damaged() and not one.is_resyncing():
                        self.repair(one)
                    elif one is not other:
                        try:
                            self.catch_up(one, other)
                        except RowDamaged:
                            pass  # this read has quarantined the row
            for one in self.machines:
                one.read_all()
            if all(one.serves() and one.clock() == self.machines[0].clock() for one in self.machines):
                return
        raise AssertionError("The replicas did not converge.")


ACTIONS: list[Callable[[World, Machine, Machine], None]] = [
    World.write, World.pull, World.push, World.hear, World.collect, World.kill, World.copy, World.restore,
    World.resync, World.damage,
]  # fmt: skip
WEIGHTS = [30, 30, 10, 15, 8, 2, 1, 1, 1.5, 2]


def run_world(seed: int) -> Counter[str]:
    """Run one world to the end, and return counts of what happened in it."""
    world = World(seed)
    for _ in range(world.rng.choice([20, 60, 120])):
        world.step()
    world.converge()
    held = [one for one in world.machines if one.store.buckets.get(BUCKET) is not None]
    assert len({bucket_of(one.store).digest() for one in held}) <= 1, "Replicas differ."
    for one in held:
        check_invariants(one.store)
    return world.counts


@pytest.mark.timeout(0)
def test_random_faults_end_in_convergence() -> None:
    counts = run_scenarios(run_world, range(long_cases(10_000, at_least=140)))
    wanted = ("applied", "rounds", "collected", "resyncs", "restores", "flips", "power cuts", "DiskFull")
    assert all(counts[what] >= 10 for what in wanted), counts
