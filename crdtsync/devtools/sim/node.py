"""One simulated node: the production store, engine and driver, without real threads, sockets or disks."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from crdtsync.config import Config
from crdtsync.devtools.sim.checkers import Checkers
from crdtsync.devtools.sim.disk import SimCrash, SimDisk
from crdtsync.devtools.sim.fast_path import FastPath
from crdtsync.devtools.sim.history import Change
from crdtsync.devtools.sim.leftovers import LeftoverAudit, record_removals
from crdtsync.devtools.sim.network import Network, SimTransport
from crdtsync.devtools.sim.plan import Patterns, Plan
from crdtsync.devtools.sim.replays import ReplayRecorder
from crdtsync.devtools.sim.replica import SimReplica
from crdtsync.devtools.sim.retirements import record_marker_events
from crdtsync.devtools.sim.workload import Operation, perform
from crdtsync.devtools.sim.world import WALL_START_MS, Event, Violation, World
from crdtsync.errors import (
    DiskFull,
    EnvironmentFault,
    JournalFailed,
    LastHolder,
    MembershipMisuse,
    QuorumMissing,
    StoreDamaged,
)
from crdtsync.membership.placement import HELD, READ_ONLY
from crdtsync.replication import peers as states
from crdtsync.replication.driver import Driver
from crdtsync.replication.edge.engine import EdgeEngine
from crdtsync.replication.engine import Engine
from crdtsync.replication.messages import Message
from crdtsync.replication.tuning import Tuning
from crdtsync.storage.idempotency_table import Request, WriteOutcome
from crdtsync.storage.store import Store
from crdtsync.storage.txn import Txn

FLUSH_EVERY = (0.01, 0.2)  # seconds between WAL flushes
CHECKPOINT_EVERY = (0.3, 1.5)  # seconds between checkpoints
MODEL_CHECK_SHARE = 0.15  # share of writes whose effect on the value is compared with a plain Python model
FULL_CHECK_SHARE = 0.05  # share of checkpoints after which every row is checked
CONCURRENT_WRITES = (1, 1, 3, 9)  # number of client operations during such a sync or commit


class Written(NamedTuple):
    """The result of a write: the number of rows changed, and the answer to its request id if it had one."""

    rows: int
    answer: WriteOutcome | None


class SessionListener(Protocol):
    """The node events that the session checker follows. `sessions.Sessions` implements it."""

    def started(self, node: SimNode) -> None: ...
    def restarted(self, node: SimNode) -> None: ...
    def resync_started(self, node: SimNode) -> None: ...
    def power_lost(self, node: SimNode) -> None: ...
    def forget(self, node: SimNode) -> None: ...
    def in_doubt(self, node: SimNode, bucket: str, request: Request) -> None: ...


class Host(Protocol):
    """What a node needs from its surroundings. `cluster.Cluster` implements and documents it."""

    regained: dict[str, int]
    world: World
    plan: Plan
    checkers: Checkers
    endings: LeftoverAudit
    totals: Counter[str]
    ahead: float

    @property
    def network(self) -> Network: ...
    @property
    def sessions(self) -> SessionListener: ...
    def replicas(self) -> list[SimReplica]: ...

    # Starting a node.
    def fresh_address(self) -> str: ...
    def placeholder_id(self) -> int: ...
    def config(self, node: SimNode) -> Config: ...
    def tuning(self) -> Tuning: ...
    def opened(self, node: SimNode) -> None: ...

    # The operator's response to a failure.
    def power_off(self, node: SimNode) -> None: ...
    def kill(self, node: SimNode) -> None: ...
    def wipe(self, node: SimNode) -> None: ...
    def lost_state(self, node: SimNode) -> None: ...
    def boot_later(self, node: SimNode) -> None: ...

    # Client writes during a sync or commit.
    def working(self) -> bool: ...
    def operate(self, node: SimNode) -> None: ...

    # Membership events.
    def admitted(self, node: SimNode, sponsor: str) -> None: ...
    def evicts(self, operator: SimNode, victim: str) -> None: ...
    def check_behind_horizon(self, node: SimNode, other: str) -> None: ...
    def check_resync_cause(self, node: SimNode, reason: str) -> None: ...


class SimNode:
    """A machine: its clocks, and the process that runs on its `SimReplica`."""

    def __init__(self, cluster: Host, name: str, disk: SimDisk, sponsor: SimNode | None, identity: str = "") -> None:
        """Create a stopped node. `identity` is its name in the cluster, which differs from `name` for a clone."""
        self.cluster, self.world = cluster, cluster.world
        self.name, self.sponsor, self.identity = name, sponsor, identity or name
        self.fixed_address = sponsor is None  # the founder keeps its address, because all nodes use it as a seed
        self.skew = 0.0  # error of the wall clock, in seconds
        self.latest_wall_ms = 0  # the latest time that the wall clock has shown
        self._rate, self._offset = 1.0, 0.0  # local time = world time * rate + offset
        self.accept_damage = False  # whether the next start sets `accept_damage`
        self.address = cluster.fresh_address()
        self.replica = SimReplica(name, self.identity, disk, cluster.placeholder_id(), cluster.replicas)
        self.replays: Counter[str] = Counter()  # how often an edge node has fetched each bucket again
        self.retired = False  # never started again
        self.driver: Driver
        self.transport: SimTransport
        self._membership_reported = False  # whether this process has reported that it is a member
        self._last_sponsor = ""  # the last process's sponsor, if that process ended before reporting membership
        self._fast_path = FastPath(self.replica, self.world, cluster.checkers)
        self._wake: Event | None = None
        self._due: float | None = None  # the next wakeup, in local time
        self._timers: list[Event] = []
        self._paused_until = 0.0
        self._concurrent = False  # whether a client thread is running while another thread waits for the disk

    @property
    def up(self) -> bool:
        return self.replica.up

    @property
    def disk(self) -> SimDisk:
        return self.replica.disk

    @property
    def store(self) -> Store:
        return self.replica.store

    @property
    def engine(self) -> Engine | EdgeEngine:
        return self.replica.engine

    @property
    def member(self) -> Engine:
        """The engine of a node that is not an edge node."""
        assert isinstance(self.replica.engine, Engine)
        return self.replica.engine

    @property
    def edge(self) -> bool:
        return self.replica.edge

    # -- process
    def boot(self) -> None:
        """Start a process on the node's disk."""
        if self.replica.up or self.retired or self.disk.unrecoverable:
            return
        self.replica.boots += 1
        self.disk.next_process()
        self.disk.meanwhile, self.disk.ending = self._write_during_io, self.replica.note_crash
        if self.replica.boots > 1 and not self.fixed_address and self.world.rng.random() < 0.3:
            self.address = self.cluster.fresh_address()
        self._guarded(self._start)

    def _start(self) -> None:
        world, config = self.world, self.cluster.config(self)
        rng = random.Random(world.rng.getrandbits(64))
        cut_short = self.disk.ends_at_a_flip()
        self.replica.store = Store.open(
            None, config, disk=self.disk, maps=lambda: self.disk.map, random=rng, now_ms=self.wall_ms
        )
        self.cluster.opened(self)
        if self.accept_damage and not self.edge and not self.store.identity.cluster():
            # The surviving state predates the node's join. Continuing with it would found a second cluster.
            self.accept_damage = False
            self.cluster.wipe(self)
            return
        self.replica.started()
        record_marker_events(self.replica, self.cluster.checkers)
        self._attach_leftovers()
        if self.edge:
            ReplayRecorder(self.replica, self.cluster.checkers).attach()
        self.cluster.sessions.started(self)
        world.note(self.name, f"boot {self.replica.boots} at {self.address}")
        if self.accept_damage or (cut_short and self.replica.lacks_promised()):
            self.cluster.lost_state(self)
            self.cluster.checkers.damage_accepted(self.replica, self.replica.checkpointed)
            self.cluster.sessions.forget(self)
            self.accept_damage = False
        else:
            self.cluster.checkers.restarted(self.replica, dict(self.replica.promised))
            self.cluster.sessions.restarted(self)
        arguments = self.store, config, rng, self.time(), self.wall_ms()
        try:
            engine = EdgeEngine(*arguments) if self.edge else Engine(*arguments, tuning=self.cluster.tuning())
        except DiskFull as fault:  # the store opens on a full disk, but a node that has a new address must record it
            self._check_injected(fault)
            self.cluster.kill(self)
            return
        self.replica.engine = engine
        self._membership_reported = False
        if self.engine.state == states.MEMBER and self._last_sponsor:
            self.cluster.admitted(self, self._last_sponsor)
        self.transport = SimTransport(self.cluster.network, self.name, self.address)
        if self.replica.role is not None:
            self.transport.certificate = self.identity, self.replica.role
        self.driver = Driver(self.transport, self.store.flush, self._on_event)
        self.transport.start(self)
        self._step(lambda: None)
        self._every(FLUSH_EVERY, self.store.flush)
        self._every(CHECKPOINT_EVERY, self._checkpoint)

    def _attach_leftovers(self) -> None:
        record_removals(self.replica, self.cluster.checkers)
        self.store.leftovers.may_write, self.store.leftovers.on_written = self.accepts, self._push_soon

    def _push_soon(self) -> None:
        self.world.after(0.0, lambda: self._step(lambda: self.engine.local(self.time())))

    def power_off(self) -> None:
        """Cut the power. Unsynced data may be lost."""
        if self.replica.up:
            self.world.note(self.name, "power off")
            self._record_promises(power=True)
            self._stop(silent=self.world.rng.random() < 0.5)
            self.disk.crash()

    def kill(self) -> None:
        """Kill the process. The machine keeps running, so nothing that was written is lost."""
        if self.replica.up:
            self.world.note(self.name, "killed")
            self._record_promises(power=False)
            self._stop(silent=False)
            self.disk.next_process()

    def drop(self) -> None:
        """Stop the process without any checks, at the end of a run."""
        if self.replica.up:
            self._stop(silent=True)

    def _stop(self, silent: bool) -> None:
        self.replica.up = False
        for counters in (self.engine.ctx.counters, self.store.counters):
            self.cluster.totals.update(counters)
        self._paused_until = 0.0
        for timer in self._timers:
            timer.cancel()
        self._timers.clear()
        if self._wake is not None:
            self._wake.cancel()
        self._wake = self._due = None
        self.transport.stop(silent)

    def _record_promises(self, power: bool) -> None:
        """Record what the next incarnation must recover, and excuse the loss of the rest."""
        self.replica.stopping(power)
        self._last_sponsor = "" if self._membership_reported or self.edge else self.member.bootstrap.sponsor
        if power:
            self.cluster.sessions.power_lost(self)
            for bucket, synced in self.replica.promised.items():
                self.cluster.checkers.power_lost(self.replica, bucket, synced)

    def pause(self, time: float) -> None:
        """Suspend the process for `time` seconds, as SIGSTOP does."""
        self._paused_until = self.world.now + time

    def resume(self) -> None:
        """End a pause."""
        self._paused_until = 0.0

    # -- running
    def _guarded(self, action: Callable[..., None], *arguments: Any) -> None:
        """Run a step of the process, handling crashes and disk faults."""
        try:
            action(*arguments)
        except SimCrash as gone:
            self.world.count("ended within a write")
            self._on_crash(gone.power)
        except StoreDamaged as damage:
            self._on_corruption(damage)
        except EnvironmentFault as fault:
            self._on_fault(fault)

    def _on_crash(self, power: bool) -> None:
        """Handle a crash within a disk operation, possibly during startup, and restart later."""
        if self.replica.up and power:
            self.cluster.power_off(self)
        elif self.replica.up:
            self.cluster.kill(self)
        else:
            if power:
                self.disk.crash()
            self.cluster.boot_later(self)

    def _on_corruption(self, damage: StoreDamaged) -> None:
        """Handle a start that failed on corruption: retry with `accept_damage`, then replace the disk."""
        if not self.disk.flipped:
            raise Violation(f"damage: {self.name} reports corruption on an intact disk: {damage}") from damage
        self.world.count("damage refused at a start")
        self.world.note(self.name, f"refuses to start: {damage}")
        if self.accept_damage:
            self.accept_damage = False
            self.cluster.wipe(self)
        else:
            self.accept_damage = True
            self.cluster.boot_later(self)

    def _on_fault(self, fault: EnvironmentFault) -> None:
        """Handle a disk fault as an operator would: reopen the store if it failed to start or its WAL failed."""
        self._check_injected(fault)
        self.world.count(f"refused: {fault.counter}")
        self.world.note(self.name, f"trouble: {type(fault).__name__}")
        if not self.replica.up:
            self.cluster.boot_later(self)
        elif isinstance(fault, JournalFailed):
            self.cluster.kill(self)

    def _step(self, action: Callable[[], None]) -> None:
        """Handle one event: run the action, check the replica, apply the engine's effects and schedule a wakeup."""
        if not self.replica.up:
            return
        if self._concurrent:
            self._run_concurrently(action)
            return
        if self.world.now < self._paused_until:
            boots = self.replica.boots
            self.world.at(self._paused_until, lambda: self._step(action) if boots == self.replica.boots else None)
            return
        self._guarded(self._act, action)

    def _act(self, action: Callable[[], None]) -> None:
        action()
        self.cluster.checkers.step(self.replica)
        self.cluster.endings.check(self.replica, self.accepts)
        self.driver.apply(self.engine.take_effects())
        self._schedule_wakeup()

    def _write_during_io(self) -> None:
        """Issue client writes while a thread that does not hold the store's lock waits for the disk."""
        if self._concurrent or not self.writable() or self.store.lock._is_owned():
            return
        if not self.cluster.working() or self.world.rng.random() >= self.cluster.plan.overlap:
            return
        self.world.count("written during a sync or commit")
        self._concurrent = True
        try:
            for _ in range(self.world.rng.choice(CONCURRENT_WRITES)):
                self.cluster.operate(self)
            if not self.store.core.writer.syncing:  # during a row table commit, the WAL's own thread may flush too
                self._run_concurrently(self.store.flush)
        finally:
            self._concurrent = False

    def _run_concurrently(self, write: Callable[[], None]) -> None:
        """Run a concurrent write. A crash ends the entire process, and the next sync reports a failed WAL."""
        try:
            write()
        except EnvironmentFault as fault:
            self._check_injected(fault)
            self.world.count(f"refused: {fault.counter}")

    def _check_injected(self, fault: EnvironmentFault) -> None:
        """Check that a reported disk error was injected."""
        if isinstance(fault, DiskFull | JournalFailed) and not self.disk.refused:
            raise Violation(f"refused: {self.name}: {fault}, but no disk fault was injected") from fault

    def _schedule_wakeup(self) -> None:
        due = self.engine.next_wakeup()
        if due == self._due:
            return
        if self._wake is not None:
            self._wake.cancel()
            self._wake = None
        self._due = due
        if due is not None:
            self._wake = self.world.at((due - self._offset) / self._rate, self._woken)

    def _woken(self) -> None:
        self._step(self._tick)

    def _tick(self) -> None:
        now, due = self.time(), self._due
        self._wake = self._due = None
        # With a drifting clock, rounding can leave the local time just short of the wakeup time.
        self.engine.tick(now if due is None else max(now, min(due, now + 1e-6)), self.wall_ms())

    def _every(self, between: tuple[float, float], action: Callable[[], object]) -> None:
        slot = len(self._timers)

        def act() -> None:
            if self.replica.up and self.world.now >= self._paused_until:
                action()

        def due() -> None:
            self._guarded(act)
            again()

        def again() -> None:
            if self.replica.up:
                self._timers[slot] = self.world.after(self.world.rng.uniform(*between), due)

        self._timers.append(self.world.after(self.world.rng.uniform(*between), due))

    def _checkpoint(self) -> None:
        clocks = {bucket: self.replica.clock(bucket) for bucket in self.replica.buckets()}
        self.store.checkpoint()
        self.replica.checkpointed = clocks
        self.cluster.checkers.check_queues(self.replica)
        if self.world.rng.random() < FULL_CHECK_SHARE:
            for bucket in self.replica.buckets():
                self.cluster.checkers.check_bucket(self.replica, bucket)

    # -- client operations
    def state(self) -> str:
        """Return the engine's state, or "down"."""
        return self.engine.state if self.replica.up else "down"

    def writable(self) -> bool:
        """Return whether the node accepts writes. A member always must, and a joiner only once it is bootstrapped."""
        if not self.replica.up or self.world.now < self._paused_until:
            return False
        if self.engine.state == states.MEMBER and not self.engine.writable:
            raise Violation(f"refused: {self.name} is a member but rejects writes")
        return self.engine.writable

    def holds(self, bucket: str) -> bool:
        """Return whether the node is running and answers reads of a bucket."""
        return self.replica.up and self.replica.access(bucket) in (HELD, READ_ONLY)

    def accepts(self, bucket: str) -> bool:
        """Return whether the node accepts writes to a bucket."""
        return self.writable() and self.replica.access(bucket) == HELD

    def write(self, bucket: str, operations: list[Operation], request: Request | None = None) -> Written | None:
        """Perform operations as one batch. Return None if the store rejected it or the process crashed during it."""
        changes: list[Change] = []
        check_model = self.world.rng.random() < MODEL_CHECK_SHARE
        done: Written | None = None

        def ops(txn: Txn) -> None:
            perform(txn, operations, changes, check_model)

        def act() -> None:
            nonlocal done
            try:
                if request is None:
                    self.store.transact(bucket, ops)
                    done = Written(len(changes), None)
                else:
                    done = Written(len(changes), self.store.writes.transact_once(bucket, request, ops))
            except SimCrash:
                self.cluster.checkers.in_doubt(self.replica, bucket, changes)
                if request is not None and changes:
                    self.cluster.sessions.in_doubt(self, bucket, request)
                raise
            except JournalFailed:  # a transaction that syncs before it publishes fails only after it was installed
                if changes and self.replica.image(bucket, changes[-1][0]) == changes[-1][2]:
                    self.cluster.checkers.written(self.replica, bucket, changes)
                raise
            self.cluster.checkers.written(self.replica, bucket, changes)
            self._after_write()

        def act_fast() -> None:
            nonlocal done
            self._fast_path.perform(bucket, operations[0])
            done = Written(1, None)
            self._after_write()

        marked = f"{request.id}: " if request else ""
        self.world.note(self.name, f"{bucket}: {marked}{'; '.join(map(str, operations))}")
        self._step(act_fast if request is None and self._fast_path.takes(bucket, operations) else act)
        return done

    def _after_write(self) -> None:
        """Notify the engine, and record how far ahead the clock that may have stamped the write was."""
        latest_ms = self.wall_ms() + max(self.store.core.hybrid.offset_ms, 0)  # a correction can outlast a jump
        self.cluster.ahead = max(self.cluster.ahead, (latest_ms - self.world.wall_ms()) / 1000)
        if self._concurrent:  # the engine's thread may be the one that waits for the disk
            self._push_soon()
        else:
            self.engine.local(self.time())

    def leave(self) -> None:
        """Request to leave the cluster. The node may refuse if it knows too few members."""

        def act() -> None:
            try:
                self.engine.leave(self.time())
            except (LastHolder, MembershipMisuse) as error:
                self.world.count(f"refused: {error.counter}")

        self._step(act)

    def set_buckets(self, patterns: Patterns) -> bool:
        """Change the buckets that the node holds, now and in its settings. Return False if that is refused."""
        before = self.replica.patterns

        def act() -> None:
            self.replica.patterns = patterns
            try:
                self.engine.set_buckets(patterns, False, self.time())
            except (LastHolder, MembershipMisuse) as error:
                self.replica.patterns = before
                self.world.count(f"refused: {error.counter}")
            else:
                if set(self.replica.wanted()) != set(patterns):
                    raise Violation(f"placement: {self.name} wants {self.replica.wanted()} instead of {patterns}")

        self.world.note(self.name, f"set buckets {patterns}")
        self._step(act)
        return self.replica.patterns != before

    def evict(self, name: str, force: bool) -> bool:
        """Propose or force the eviction of another node. Return False if that is refused."""
        done = False

        def act() -> None:
            nonlocal done
            try:
                self.engine.evict(name, force, self.time())
                done = True
            except (QuorumMissing, MembershipMisuse) as error:
                self.world.count(f"refused: {error.counter}")

        self._step(act)
        return done

    # -- TransportEvents
    def link_up(self, link: int, address: str, outgoing: bool, node: str = "", edge_role: str | None = None) -> None:
        self._step(lambda: self.engine.link_up(link, address, outgoing, self.time(), node, edge_role))

    def link_moved(self, link: int) -> None:
        self._step(lambda: self.engine.link_moved(link, self.time()))

    def link_down(self, link: int, reason: str) -> None:
        self.world.note(self.name, f"link {link} down: {reason}")
        self._step(lambda: self.engine.link_down(link, self.time()))

    def connect_failed(self, address: str, reason: str) -> None:
        self._step(lambda: self.engine.connect_failed(address, self.time()))

    def resolved(self, name: str, addresses: tuple[str, ...]) -> None:
        self._step(lambda: self.engine.resolved(name, addresses, self.time()))

    def message(self, link: int, message: Message) -> None:
        self._step(lambda: self.engine.receive(link, message, self.time(), self.wall_ms()))

    def _on_event(self, event: str, details: dict[str, Any]) -> None:
        self.world.note(self.name, f"{event} {details}")
        if event == "below_floor":
            self.cluster.check_behind_horizon(self, details["node"])
        elif event == "edge_expired":
            self.cluster.regained[details["node"]] = 0
        elif event == "edge_up" and self.cluster.regained.get(details["node"]) == 0:
            self.cluster.regained[details["node"]] = self.store.core.hybrid.now_us()
        elif event == "replayed":
            self.world.count("bucket replayed")
            self.replays[details["bucket"]] += 1
            self.cluster.checkers.check_bucket(self.replica, details["bucket"])
        elif event == "state" and details["state"] == states.MEMBER and not self.edge:
            self._membership_reported = True
            self.cluster.admitted(self, self.member.bootstrap.sponsor)
        elif event == "state" and details["state"] == states.LEFT and self.edge:
            self.cluster.checkers.edge_left(self.replica)
        elif event == "eviction" and not details["refused"]:
            self.cluster.evicts(self, details["node"])
        elif event == "state" and details["state"] == states.STARTING_OVER:
            self.cluster.check_resync_cause(self, details["reason"])
            self.cluster.sessions.resync_started(self)
            self.replica.resync_started(self.replica.buckets())

    # -- clocks
    def time(self) -> float:
        """Return this machine's monotonic time in seconds."""
        return self.world.now * self._rate + self._offset

    def wall_ms(self) -> int:
        """Return this machine's wall time in milliseconds since the epoch."""
        now = WALL_START_MS + int((self.time() + self.skew) * 1000)
        self.latest_wall_ms = max(self.latest_wall_ms, now)
        return now

    def set_rate(self, rate: float) -> None:
        """Change the rate of this machine's clocks without a jump."""
        self._offset = self.time() - self.world.now * rate
        self._rate = rate
        self._due = None

    def set_clock(self) -> None:
        """Remove the clocks' drift, and limit the wall clock's error to a small skew."""
        self.set_rate(1.0)
        self.skew = self.world.now - self.time() + max(-2.0, min(self.skew, 0.5))

    def new_disk(self, disk: SimDisk) -> None:
        """Replace the disk."""
        self.replica.disk, self.replica.checkpointed = disk, {}
        self.accept_damage, self._last_sponsor = False, ""
        self.cluster.sessions.forget(self)

    def take_over(self, clone: SimNode) -> None:
        """Continue with the directory of a clone, as its process left it."""
        self.replica.take_over(clone.replica)
        self._last_sponsor = clone._last_sponsor
        self.cluster.sessions.forget(self)
