"""One simulated node: production store, engine and driver, with the world in place of threads, sockets and disks."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from crdtsync.config import Config
from crdtsync.devtools.sim.checkers import Oracles
from crdtsync.devtools.sim.disk import Gone, SimDisk
from crdtsync.devtools.sim.fast_path import ShortWay
from crdtsync.devtools.sim.history import Change
from crdtsync.devtools.sim.network import Network, SimTransport
from crdtsync.devtools.sim.replica import SimReplica
from crdtsync.devtools.sim.workload import Operation, perform
from crdtsync.devtools.sim.world import WALL_START_MS, Event, Violation, World
from crdtsync.errors import DiskFull, EnvironmentFault, JournalFailed, MembershipMisuse, QuorumMissing, StoreDamaged
from crdtsync.replication import peers as states
from crdtsync.replication.driver import Driver
from crdtsync.replication.engine import Engine
from crdtsync.replication.messages import Message
from crdtsync.storage.idempotency_table import Answer, Request
from crdtsync.storage.store import Store
from crdtsync.storage.txn import Txn

FLUSH_EVERY = (0.01, 0.2)  # s between flushes of the journal
CHECKPOINT_EVERY = (0.3, 1.5)  # s between checkpoints
JUDGED_SHARE = 0.15  # of operations whose effect on the value shown is compared with plain Python
WHOLE_CHECK_SHARE = 0.05  # of checkpoints that are followed by a judgement of every row
MEANWHILE_SHARE = 0.5  # of syncs and commits during which users write
MEANWHILE = (1, 1, 3, 9)  # operations of theirs, then


class Written(NamedTuple):
    """What became of a write: rows that it changed, and the answer to its request id if it had one."""

    rows: int
    answer: Answer | None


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

    world: World
    oracles: Oracles
    totals: Counter[str]
    set_back: int
    ahead: float

    @property
    def network(self) -> Network: ...
    @property
    def sessions(self) -> SessionListener: ...
    def replicas(self) -> list[SimReplica]: ...

    # Starting a node.
    def fresh_address(self) -> str: ...
    def stand_in(self) -> int: ...
    def config(self, node: SimNode) -> Config: ...
    def opened(self, node: SimNode) -> None: ...

    # The operator's response to a failure.
    def power_off(self, node: SimNode) -> None: ...
    def kill(self, node: SimNode) -> None: ...
    def wipe(self, node: SimNode) -> None: ...
    def boot_later(self, node: SimNode) -> None: ...

    # Client writes during a sync or commit.
    def working(self) -> bool: ...
    def operate(self, node: SimNode) -> None: ...

    # Membership events.
    def let_in(self, node: SimNode, sponsor: str) -> None: ...
    def evicts(self, operator: SimNode, victim: str) -> None: ...
    def below_floor(self, node: SimNode, other: str) -> None: ...
    def starts_over(self, node: SimNode, reason: str) -> None: ...


class SimNode:
    """A machine with a disk, and whatever process runs on it."""

    def __init__(self, cluster: Host, name: str, disk: SimDisk, sponsor: SimNode | None, identity: str = "") -> None:
        """`identity`: what the node is called, when there are two with one name."""
        self.cluster, self.world = cluster, cluster.world
        self.name, self.sponsor, self.identity = name, sponsor, identity or name
        self.fixed = sponsor is None  # the founder stays where everybody looks for it
        self.skew = 0.0  # s by which its wall clock is off
        self._rate, self._offset = 1.0, 0.0  # its own clocks: seconds in a second of the world, and from where
        self.accepting = False  # whether its operator goes on with what can be read of a damaged journal
        self.address = cluster.fresh_address()
        self.replica = SimReplica(name, self.identity, disk, cluster.stand_in(), cluster.replicas)
        self.retired = False  # never started again
        self.driver: Driver
        self.transport: SimTransport
        self._told_in = False  # its process has told that it is in
        self._let_in_by = ""  # the sponsor that its last process had, if that ended before it told that it was in
        self._short = ShortWay(self.replica, self.world, cluster.oracles)
        self._wake: Event | None = None
        self._due: float | None = None  # when it is to be woken, by its own clock
        self._timers: list[Event] = []
        self._paused_until = 0.0
        self._beside = False  # whether what runs is a user's thread, while another one waits for the disk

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
    def engine(self) -> Engine:
        return self.replica.engine

    # -- process
    def boot(self) -> None:
        """Start a process on what the disk holds."""
        if self.replica.up or self.retired or self.disk.given_up:
            return
        self.replica.boots += 1
        self.disk.next_life()
        self.disk.meanwhile, self.disk.ending = self._meanwhile, self.replica.note_end
        if self.replica.boots > 1 and not self.fixed and self.world.rng.random() < 0.3:
            self.address = self.cluster.fresh_address()
        self._guarded(self._start)

    def _start(self) -> None:
        world, config = self.world, self.cluster.config(self)
        chance = random.Random(world.rng.getrandbits(64))
        cut_short = self.disk.ends_at_a_flip()
        self.replica.store = Store.open(
            None, config, disk=self.disk, maps=lambda: self.disk.map, random=chance, now_ms=self.wall_ms
        )
        self.cluster.opened(self)
        if self.accepting and not self.store.cluster():
            # All that is left is from before it belonged to its cluster: to go on with it would found another one.
            self.accepting = False
            self.cluster.wipe(self)
            return
        self.replica.started()
        self.cluster.sessions.started(self)
        world.note(self.name, f"boot {self.replica.boots} at {self.address}")
        if self.accepting or (cut_short and self.replica.lacks_promised()):
            self.cluster.set_back += 1
            self.cluster.oracles.damage_accepted(self.replica, self.replica.checkpointed)
            self.cluster.sessions.forget(self)
            self.accepting = False
        else:
            self.cluster.oracles.restarted(self.replica, dict(self.replica.promised))
            self.cluster.sessions.restarted(self)
        self.replica.engine = Engine(self.store, config, chance, self.time(), self.wall_ms())
        self._told_in = False
        if self.engine.state == states.MEMBER and self._let_in_by:
            self.cluster.let_in(self, self._let_in_by)
        self.transport = SimTransport(self.cluster.network, self.name, self.address)
        self.driver = Driver(self.transport, self.store.flush, self._told)
        self.transport.start(self)
        self._step(lambda: None)
        self._every(FLUSH_EVERY, self.store.flush)
        self._every(CHECKPOINT_EVERY, self._checkpoint)

    def power_off(self) -> None:
        """The machine loses its power: what was not synced is in doubt."""
        if self.replica.up:
            self.world.note(self.name, "power off")
            self._remember(power=True)
            self._stop(silent=self.world.rng.random() < 0.5)
            self.disk.crash()

    def kill(self) -> None:
        """The process ends at once; the machine stays."""
        if self.replica.up:
            self.world.note(self.name, "killed")
            self._remember(power=False)
            self._stop(silent=False)
            self.disk.next_life()

    def drop(self) -> None:
        """Let go of the process without a judgement: the run is over."""
        if self.replica.up:
            self._stop(silent=True)

    def _stop(self, silent: bool) -> None:
        self.replica.up = False
        for counters in (self.engine.core.counters, self.store.counters):
            self.cluster.totals.update(counters)
        self._paused_until = 0.0
        for timer in self._timers:
            timer.cancel()
        self._timers.clear()
        if self._wake is not None:
            self._wake.cancel()
        self._wake = self._due = None
        self.transport.stop(silent)

    def _remember(self, power: bool) -> None:
        """Note what the next start must find, and excuse what it need not."""
        self.replica.stopping(power)
        self._let_in_by = "" if self._told_in else self.engine.entry.sponsor
        if power:
            self.cluster.sessions.power_lost(self)
            for bucket, synced in self.replica.promised.items():
                self.cluster.oracles.power_lost(self.replica, bucket, synced)

    def pause(self, time: float) -> None:
        """Stand still, as under SIGSTOP."""
        self._paused_until = self.world.now + time

    def resume(self) -> None:
        """Go on."""
        self._paused_until = 0.0

    # -- running
    def _guarded(self, action: Callable[..., None], *arguments: Any) -> None:
        """Run a step of the process; it may turn out to be its last."""
        try:
            action(*arguments)
        except Gone as gone:
            self.world.count("ended within a write")
            self._ended(gone.power)
        except StoreDamaged as damage:
            self._damaged(damage)
        except EnvironmentFault as fault:
            self._trouble(fault)

    def _ended(self, power: bool) -> None:
        """The process ended within a disk operation, of a start perhaps, and comes back later."""
        if self.replica.up and power:
            self.cluster.power_off(self)
        elif self.replica.up:
            self.cluster.kill(self)
        else:
            if power:
                self.disk.crash()
            self.cluster.boot_later(self)

    def _damaged(self, damage: StoreDamaged) -> None:
        """A start was refused: the operator accepts the damage, and if that does not help replaces the disk."""
        if not self.disk.flipped:
            raise Violation(f"damage: {self.name} finds its disk damaged, which it is not: {damage}") from damage
        self.world.count("damage refused at a start")
        self.world.note(self.name, f"refuses to start: {damage}")
        if self.accepting:
            self.accepting = False
            self.cluster.wipe(self)
        else:
            self.accepting = True
            self.cluster.boot_later(self)

    def _trouble(self, fault: EnvironmentFault) -> None:
        """What the operator of a node does: a store whose disk failed is opened again."""
        self._has_cause(fault)
        self.world.count(f"refused: {fault.counter}")
        self.world.note(self.name, f"trouble: {type(fault).__name__}")
        if not self.replica.up:
            self.cluster.boot_later(self)
        elif isinstance(fault, JournalFailed):
            self.cluster.kill(self)

    def _step(self, action: Callable[[], None]) -> None:
        """One event of the process: act, carry out the effects, be judged, and say when to be woken."""
        if not self.replica.up:
            return
        if self._beside:
            self._write_beside(action)
            return
        if self.world.now < self._paused_until:
            boots = self.replica.boots
            self.world.at(self._paused_until, lambda: self._step(action) if boots == self.replica.boots else None)
            return
        self._guarded(self._act, action)

    def _act(self, action: Callable[[], None]) -> None:
        action()
        self.cluster.oracles.step(self.replica)
        self.driver.apply(self.engine.take_effects())
        self._wake_up()

    def _meanwhile(self) -> None:
        """The disk is at work for a thread that does not hold the store's lock: users may go on writing."""
        if self._beside or not self.writable() or self.store.lock._is_owned():
            return
        if not self.cluster.working() or self.world.rng.random() >= MEANWHILE_SHARE:
            return
        self.world.count("written during a sync or commit")
        self._beside = True
        try:
            for _ in range(self.world.rng.choice(MEANWHILE)):
                self.cluster.operate(self)
            if not self.store._syncing:  # it is a commit, and the journal has a thread of its own
                self._write_beside(self.store.flush)
        finally:
            self._beside = False

    def _write_beside(self, write: Callable[[], None]) -> None:
        """A user's write.  A process that ends in it ends for all; of a failed journal the next sync tells."""
        try:
            write()
        except EnvironmentFault as fault:
            self._has_cause(fault)
            self.world.count(f"refused: {fault.counter}")

    def _has_cause(self, fault: EnvironmentFault) -> None:
        """Nothing is refused for the disk's sake that the disk has not refused."""
        if isinstance(fault, DiskFull | JournalFailed) and not self.disk.refused:
            raise Violation(f"refused: {self.name}: {fault}, and its disk has refused nothing") from fault

    def _wake_up(self) -> None:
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
        # A clock of another rate, read back, may be short of the very moment by a rounding.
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
        self.cluster.oracles.bounded(self.replica)
        if self.world.rng.random() < WHOLE_CHECK_SHARE:
            for bucket in self.replica.buckets():
                self.cluster.oracles.whole(self.replica, bucket)

    # -- users
    def state(self) -> str:
        """What the node is: a state of the engine, or "down"."""
        return self.engine.state if self.replica.up else "down"

    def writable(self) -> bool:
        """Whether a user may write here: a member always, a joiner nothing before it is whole."""
        if not self.replica.up or self.world.now < self._paused_until:
            return False
        if self.engine.state == states.MEMBER and not self.engine.writable:
            raise Violation(f"refused: {self.name} is a member and takes no writes")
        return self.engine.writable

    def write(self, bucket: str, operations: list[Operation], request: Request | None = None) -> Written | None:
        """Do operations as one batch; None when the store refused it, or ended in the middle."""
        changes: list[Change] = []
        judged = self.world.rng.random() < JUDGED_SHARE
        done: Written | None = None

        def ops(txn: Txn) -> None:
            perform(txn, operations, changes, judged)

        def act() -> None:
            nonlocal done
            try:
                if request is None:
                    self.store.transact(bucket, ops)
                    done = Written(len(changes), None)
                else:
                    done = Written(len(changes), self.store.transact_once(bucket, request, ops))
            except Gone:
                self.cluster.oracles.in_doubt(self.replica, bucket, changes)
                if request is not None and changes:
                    self.cluster.sessions.in_doubt(self, bucket, request)
                raise
            except JournalFailed:  # a transaction that syncs before it publishes fails only after it was installed
                if changes and self.replica.image(bucket, changes[-1][0]) == changes[-1][2]:
                    self.cluster.oracles.written(self.replica, bucket, changes)
                raise
            self.cluster.oracles.written(self.replica, bucket, changes)
            self._after_write()

        def act_short() -> None:
            nonlocal done
            self._short.perform(bucket, operations[0])
            done = Written(1, None)
            self._after_write()

        marked = f"{request.id}: " if request else ""
        self.world.note(self.name, f"{bucket}: {marked}{'; '.join(map(str, operations))}")
        self._step(act_short if request is None and self._short.takes(bucket, operations) else act)
        return done

    def _after_write(self) -> None:
        """The engine hears of it; and how far the clock that may have stamped it was ahead is not forgotten."""
        self.cluster.ahead = max(self.cluster.ahead, (self.wall_ms() - self.world.wall_ms()) / 1000)
        if self._beside:  # its thread may be the one that waits
            self.world.after(0.0, lambda: self._step(lambda: self.engine.local(self.time())))
        else:
            self.engine.local(self.time())

    def leave(self) -> None:
        """Ask to leave; a node may know of fewer members than there are, and refuse."""

        def act() -> None:
            try:
                self.engine.leave(self.time())
            except MembershipMisuse as error:
                self.world.count(f"refused: {error.counter}")

        self._step(act)

    def evict(self, name: str, force: bool) -> bool:
        """Propose to evict another node, or do so by force; False when it is refused."""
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
    def link_up(self, link: int, address: str, outgoing: bool, node: str = "") -> None:
        self._step(lambda: self.engine.link_up(link, address, outgoing, self.time(), node))

    def link_down(self, link: int, reason: str) -> None:
        self.world.note(self.name, f"link {link} down: {reason}")
        self._step(lambda: self.engine.link_down(link, self.time()))

    def connect_failed(self, address: str, reason: str) -> None:
        self._step(lambda: self.engine.connect_failed(address, self.time()))

    def message(self, link: int, message: Message) -> None:
        self._step(lambda: self.engine.receive(link, message, self.time(), self.wall_ms()))

    def _told(self, event: str, details: dict[str, Any]) -> None:
        self.world.note(self.name, f"{event} {details}")
        if event == "below_floor":
            self.cluster.below_floor(self, details["node"])
        elif event == "state" and details["state"] == states.MEMBER:
            self._told_in = True
            self.cluster.let_in(self, self.engine.entry.sponsor)
        elif event == "eviction" and not details["refused"]:
            self.cluster.evicts(self, details["node"])
        elif event == "state" and details["state"] == states.STARTING_OVER:
            self.cluster.starts_over(self, details["reason"])
            self.cluster.sessions.resync_started(self)
            self.replica.resync_started()

    # -- clocks
    def time(self) -> float:
        """Seconds by this machine's clock that only grows."""
        return self.world.now * self._rate + self._offset

    def wall_ms(self) -> int:
        """This machine's idea of the time."""
        return WALL_START_MS + int((self.time() + self.skew) * 1000)

    def set_rate(self, rate: float) -> None:
        """Let its clocks run at another rate, from where they are."""
        self._offset = self.time() - self.world.now * rate
        self._rate = rate
        self._due = None

    def set_clock(self) -> None:
        """Its clocks run as they should from now on, and the one on the wall is right but for what it was off by."""
        self.set_rate(1.0)
        self.skew = self.world.now - self.time() + max(-2.0, min(self.skew, 0.5))

    def new_disk(self, disk: SimDisk) -> None:
        """Go on with another disk."""
        self.replica.disk, self.replica.checkpointed = disk, {}
        self.accepting, self._let_in_by = False, ""
        self.cluster.sessions.forget(self)

    def take_over(self, twin: SimNode) -> None:
        """Go on with the directory of a twin, where its process has left it."""
        self.replica.take_over(twin.replica)
        self._let_in_by = twin._let_in_by
        self.cluster.sessions.forget(self)
