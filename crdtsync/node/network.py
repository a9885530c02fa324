"""The networked side of a node: the transport, the engine and its thread, and joining, leaving and evicting.

A node without a network also has an engine, with no peers, because the engine schedules tombstone garbage collection.
The transport, and gRPC with it, is imported only if `listen` or `join` is set.
"""

from __future__ import annotations

import logging
import random
import threading
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from typing import TYPE_CHECKING, Any, cast

from crdtsync.clocks.tokens import Clocks
from crdtsync.config import Config, check_address
from crdtsync.errors import (
    Closed,
    ClusterMismatch,
    ConfigError,
    CrdtsyncError,
    JoinError,
    MembershipMisuse,
    Offline,
    QuorumMissing,
    WaitTimeout,
)
from crdtsync.node import exit_hooks, late_writes, role, superseded
from crdtsync.node.calls import LAST_WRITES, Calls
from crdtsync.node.engine_thread import Scheduler, Shortcut
from crdtsync.node.event_log import log_event
from crdtsync.node.exchange import Exchange, SyncProgress
from crdtsync.node.handover import Handover
from crdtsync.node.local import LocalReplica
from crdtsync.node.machine import Machine
from crdtsync.node.refusals import REMEDIES, Refusals
from crdtsync.node.rounds import EdgeRounds, MemberRounds
from crdtsync.node.sessions import Sessions
from crdtsync.node.warnings import NodeWarning, node_warnings, of_dropped_ends, of_rights
from crdtsync.replication import peers as states
from crdtsync.replication.cluster import compatibility
from crdtsync.replication.cluster.eviction import VOTES_TIMEOUT
from crdtsync.replication.driver import Driver
from crdtsync.replication.engine import Engine
from crdtsync.replication.links.handshake import COPY, OUTDATED
from crdtsync.replication.messages import Message

if TYPE_CHECKING:
    from crdtsync.security.files import TlsFiles
    from crdtsync.transport.base import Transport, TransportEvents

log = logging.getLogger("crdtsync.node")
JOIN_POLL_INTERVAL = 0.02  # s between checks of whether a join has completed
DIAL_WAIT = 1.0  # s that a starting edge node waits for a connection, before it opens offline
CATCH_UP_WAIT = 5.0  # s that it waits in all, if a server has answered
CATCH_UP_POLL = 0.005  # s between checks of whether it has caught up
SIGNAL_POLL = 0.5  # s after which an unlimited wait wakes up, to handle a signal that another thread received
REASONS_SHOWN = 4  # reasons listed in a JoinError
REFUSALS_KEPT = 64  # addresses whose latest handshake refusal is remembered
REFUSAL_INTERVAL = 10.0  # s between log lines about one kind of refusal involving one host
LOST_TIMEOUT = 0.25  # s to wait for the engine's check for a lost token; short, as the waiter has a deadline
CALL_TIMEOUT = 10.0  # s to wait for a call to the engine, which may be applying a large delta


class Network:
    """The engine and transport of one node."""

    rounds: EdgeRounds | MemberRounds  # set by `start`
    _handover: Handover  # likewise

    def __init__(
        self,
        local: LocalReplica,
        sessions: Sessions,
        transport: Callable[[Config], Transport] | None,
        tls: TlsFiles | None,
        machine: Machine,
    ) -> None:
        self._local, self._store, self._sessions, self._config = local, local.store, sessions, local.config
        self.tls, self.machine, self._clock = tls, machine, machine.clock
        self._state_lock = threading.RLock()  # acquired directly: ^C in Condition.__enter__ would leave it held
        self._state_changed = threading.Condition(self._state_lock)
        self.state = states.MEMBER
        self._stopped = False  # the engine has stopped and will send no more notifications
        self._evictions: dict[str, tuple[int, str]] = {}  # see `_outcome`
        self.refusals: list[dict[str, Any]] = []  # the latest Refuse of each address, for JoinError
        self._refused_peers = Refusals(self._config, self._clock)
        self._incompatible: JoinError | None = None  # set if the current join can never succeed
        self.bootstrap: dict[str, Any] | None = None  # what the node waits for under `bootstrap_expect`
        self.first_sync = self._config.is_edge and not role.read(self._store).synced  # `start` waits for it
        self._networked = bool(self._config.listen or self._config.join)
        self._has_remote_peers = self._networked and transport is None  # a test's peers end with its process
        self._transport = self._make_transport(transport)
        self.calls = Calls(local, self._transport if self._networked else None, machine)
        self._last_writes: superseded.Sender | None = None
        self._loop = machine.engine_loop(self._transport, self._store)
        self._engine: Engine | None = None
        self._snapshot: dict[str, Any] = {}  # the engine's part of the last status
        self._absences: dict[str, float | None] | None = None  # the engine's last answer
        self._snapshot_at = 0.0  # its monotonic time
        self._logged_at: dict[tuple[str, str], float] = {}  # (host, kind of refusal) -> when it was last logged
        self._logged_outdated: set[str] = set()  # the texts, each of which names a node that needs an upgrade
        self.on_state: list[Callable[[str], None]] = []  # called when the state changes

    def _make_transport(self, make: Callable[[Config], Transport] | None) -> Transport:
        if not self._networked:
            return NoTransport()
        if make is not None:
            return make(self._config)
        from crdtsync.transport.grpc import GrpcTransport

        return GrpcTransport(self._config, self.tls)

    # -- starting

    def start(
        self,
        while_waiting: Callable[[], AbstractContextManager[object]] = nullcontext,
        progress: Callable[[SyncProgress], object] | None = None,
    ) -> None:
        """Listen, start the engine, and wait until this node may write. Raises ListenFailed, JoinError, Closed.

        The context manager from `while_waiting` encloses the wait for `bootstrap_expect` nodes, which has no limit.
        `progress` follows an edge node's first copy. Without it, an edge node also catches up at its later starts.
        """
        if self.tls is not None:
            self.tls.start()
        self._transport.start(self._loop)
        self._engine = self._make_engine()
        self._handover = Handover(self, self._engine, self._store)
        self._set_state(self._engine.state)
        self._local.engine = self._engine
        self._local.holdings.refresh()
        self._store.core.writer.engine = self._engine.ctx
        self._merge_rescued()
        self.calls.answer(LAST_WRITES, superseded.Receiver(self._local))
        self._loop.start(self._engine, Driver(self._transport, self._store.flush, self._notify), self._shortcut())
        self._sessions.lost = self._lost
        if self._networked:
            self._local.on_write(self._loop.written)
        if self._has_remote_peers:
            exit_hooks.add(self._send_at_exit)
        if self.first_sync:
            self._sync_first(progress)
        elif isinstance(self.rounds, EdgeRounds) and progress is None:
            self._catch_up(self.rounds)
        elif not self._config.is_edge:
            self._wait_for_start_gate()
        if self.bootstrap is not None:
            with while_waiting():
                while not self._await(lambda: self.bootstrap is None or self.state != states.JOINING, SIGNAL_POLL):
                    pass
        if self.state == states.JOINING:
            self._wait_to_join(self._engine.transfers.patience())
            self._wait_for_other_holders()

    def _shortcut(self) -> Shortcut | None:
        """Return the shortcut for small pushes, which needs a member's engine and a transport with one thread."""
        if not isinstance(self._transport, Scheduler) or self._engine is None or self._config.is_edge:
            return None
        return Shortcut(self._engine, self._store.core.lock, self._transport)

    def _wait_for_other_holders(self) -> None:
        """After a join, wait for the buckets that the sponsor does not hold. Without them the node still opens."""
        try:
            if not self._local.holdings.all:
                Exchange(self, self._config, None).until_settled()
        except (Offline, WaitTimeout) as error:
            log.warning("%s: some buckets are still loading. %s", self._store.node, error.message)

    def _make_engine(self) -> Engine:
        """Create the engine of this node's role. An edge node's has all of Engine's methods that apply to it."""
        store, config, rng = self._store, self._config, random.Random(self._clock.random.getrandbits(128))
        now, wall = self._clock.monotonic(), store.core.now_ms()
        if config.is_edge:
            from crdtsync.replication.edge.engine import EdgeEngine

            edge = EdgeEngine(store, config, rng, now, wall)
            self.rounds = EdgeRounds(edge)
            return cast("Engine", edge)
        engine = Engine(store, config, rng, now, wall, config.advertise or self.address)
        self.rounds, self.bootstrap = MemberRounds(engine), engine.founding.report()
        if engine.catch_up.is_pending and self._networked:
            self._local.start_gate.close(config.connect_timeout + 2 * config.heartbeat_interval)
        return engine

    def _sync_first(self, progress: Callable[[SyncProgress], object] | None) -> None:
        """Wait for an edge node's first copy of its buckets, without which it could neither read nor write."""
        try:
            blocked = Exchange(self, self._config, None).run(progress).blocked
        except (Offline, WaitTimeout) as error:
            hint = "An edge node needs a server for its first start. Check the addresses in join, and open it again."
            hint = next((each["hint"] for each in self.refusals if each["hint"]), hint)
            raise self._local.refused(JoinError(error.message, hint=hint)) from None
        for bucket, reason in blocked.items():
            log.warning("%s: cannot hold %r: %s", self._store.node, bucket, reason)
        self._local.wait_durable()
        role.update(self._store, synced=True)
        self.first_sync = False

    def _wait_for_start_gate(self) -> None:
        """Give a member that starts again DIAL_WAIT to catch up, and to learn the cluster's time for its writes."""
        until = self._clock.monotonic() + DIAL_WAIT
        while self._local.start_gate.is_closed and self._clock.monotonic() < until:
            self.machine.sleep(CATCH_UP_POLL)

    def _catch_up(self, rounds: EdgeRounds) -> None:
        """Wait until an edge node has what its servers have, so that its first reads are current.

        A server that refuses the connection costs no time, one that does not answer DIAL_WAIT, and a slow transfer
        CATCH_UP_WAIT. The node then opens with the data that it has, and the exchange continues.
        """
        began = self._clock.monotonic()
        try:
            awaited = self.call(lambda now, wall: rounds.begin_catching_up(now), CATCH_UP_WAIT)
            while (waited := self._clock.monotonic() - began) < CATCH_UP_WAIT:
                is_receiving, is_dialing = self.call(lambda now, wall: awaited(), CATCH_UP_WAIT - waited)
                if not is_receiving and (not is_dialing or waited >= DIAL_WAIT):
                    return
                self.machine.sleep(CATCH_UP_POLL)
        except WaitTimeout:  # the engine is applying a large delta
            pass
        text = "%s: has not caught up with its server within %g s; reads may be stale until it has"
        log.warning(text, self._store.node, CATCH_UP_WAIT)

    def _wait_to_join(self, patience: float) -> None:
        """Wait `join_timeout` for a sponsor, and then for as long as its snapshot transfer makes progress.

        A large snapshot takes time, so only a stall ends the wait. The limit for a stall is `join_timeout`, but at
        least the engine's own `patience`; otherwise one slow chunk could make every start fail.
        """
        timeout, reached = self._config.join_timeout, ("", 0)
        while not self._await(lambda: self.state != states.JOINING or self._incompatible is not None, timeout):
            try:
                before, reached = reached, self._call(lambda engine, now, wall: engine.entered())
            except WaitTimeout:  # the engine is busy applying the snapshot
                continue
            if reached == before:
                raise self._local.refused(self._join_error(reached[0], timeout))
            timeout = max(self._config.join_timeout, patience if reached[0] else 0.0)
        if self._incompatible is not None and self.state == states.JOINING:
            raise self._local.refused(self._incompatible)

    def _join_error(self, sponsor: str, timeout: float) -> JoinError:
        if sponsor:
            text = f"{sponsor!r} admitted this node, but has sent nothing of its snapshot for {timeout:g} s."
            return JoinError(text, hint="Check the logs of both nodes. Restart this node to retry the join.")
        if not self._config.join:
            text = "This node has not finished joining its cluster, and has no address of a member."
            hint = "Set join= to the address of a member. If all others only dial, as sites do, start one of those."
            return JoinError(text, hint=hint)
        reasons = [f"{each['address']} says: {each['text']}" for each in self.refusals]
        reasons += [each["reason"] for each in self._transport.stats().get("unreachable", {}).values()]
        refused = "; ".join(reason.rstrip(".") for reason in reasons[:REASONS_SHOWN])
        return JoinError(
            f"No member at {', '.join(self._config.join)} let this node in within {timeout:g} s"
            f"{' (' + refused + ')' if refused else ''}.",
            hint=next((each["hint"] for each in self.refusals if each["code"] in REMEDIES and each["hint"]), None),
        )

    # -- notifications from the engine, on its thread

    def _notify(self, event: str, details: dict[str, Any]) -> None:
        log_event(self._store.node, event, details, is_repeat=event == "refused" and not self._should_log(details))
        self._refused_peers.note(event, details)
        if event in ("state", "placement"):
            self._local.holdings.refresh()
        if event in ("state", "placement", "member"):
            self._merge_rescued()
        if event == "state":
            if details["state"] == states.SUPERSEDED and not self._config.is_edge:
                self._last_writes = superseded.Sender(self._local, self.calls, self._passed_on)
            self._set_state(details["state"])
        elif event == "caught_up":
            self._local.start_gate.open()
            self._set_state(self.state)  # the servers update their health
        elif event == "bootstrap":
            with self._state_lock:
                self.bootstrap = details["report"]
                self._state_changed.notify_all()
        elif event == "eviction":
            with self._state_lock:
                self._evictions[details["node"]] = (self._outcome(details["node"])[0] + 1, details["refused"])
                self._state_changed.notify_all()
        elif event == "refused":
            others = [each for each in self.refusals if each["address"] != details["address"]]
            self.refusals = [*others, details][-REFUSALS_KEPT:]
            if details["code"] in (compatibility.CODE, COPY) and self.state == states.JOINING:
                with self._state_lock:
                    text = f"This node cannot join through {details['address']}: {details['text']}."
                    self._incompatible = JoinError(text, hint=details["hint"])
                    self._state_changed.notify_all()

    def _merge_rescued(self) -> None:
        """RULE: this precedes the first heartbeat after a resync, which lets peers retire the rescued actors."""
        if self._engine is not None and self._engine.state == states.MEMBER and not self._config.is_edge:
            late_writes.merge_all(self._local)

    def _passed_on(self, member: str, bucket: str) -> None:
        self._call(lambda engine, now, wall: engine.passed_on(member, bucket))

    def _should_log(self, refusal: dict[str, Any]) -> bool:
        """Return whether to log a refusal. Refused nodes retry constantly, from changing ports, so this rate-limits."""
        if refusal["code"] == OUTDATED:  # it may go on for weeks, and the status shows it meanwhile
            is_new = refusal["text"] not in self._logged_outdated and len(self._logged_outdated) < REFUSALS_KEPT
            if is_new:
                self._logged_outdated.add(refusal["text"])
            return is_new
        kind, now = (refusal["address"].rpartition(":")[0], refusal["code"]), self._clock.monotonic()
        if now - self._logged_at.get(kind, -REFUSAL_INTERVAL) < REFUSAL_INTERVAL:
            return False
        self._logged_at = {kind: at for kind, at in self._logged_at.items() if now - at < REFUSAL_INTERVAL}
        if len(self._logged_at) < REFUSALS_KEPT:  # bounds memory when many hosts are refused
            self._logged_at[kind] = now
        return True

    def _set_state(self, state: str) -> None:
        with self._state_lock:
            self.state = state
            self._state_changed.notify_all()
        for listener in list(self.on_state):
            listener(state)

    def _lost(self, wanted: Clocks) -> bool:
        """Return whether these events are known to be permanently lost."""
        try:
            return bool(self._call(lambda engine, now, wall: engine.lost(wanted), LOST_TIMEOUT))
        except WaitTimeout:  # the engine is busy applying a delta, which may contain them
            return False

    # -- from other threads

    @property
    def address(self) -> str:
        """The host:port at which peers reach this node; empty without `listen`, and on an edge node."""
        return "" if self._config.is_edge or self._config.is_spoke else self._transport.address

    def call(self, run: Callable[[float, int], Any], timeout: float = CALL_TIMEOUT) -> Any:
        """Run `run(now, wall_ms)` on the engine's thread and return its result."""
        return self._call(lambda engine, now, wall: run(now, wall), timeout)

    def held(self) -> AbstractContextManager[None]:
        """Keep the engine still, as `Node.hold_replication` describes."""
        self._store.core.check_not_reentrant()  # as in `_call`
        return self._loop.held() if self._networked else nullcontext()

    def transport_stats(self) -> dict[str, Any]:
        """Return the transport's statistics. Never blocks."""
        return self._transport.stats()

    def sync_now(self, timeout: float | None, progress: Callable[[SyncProgress], object] | None) -> SyncProgress:
        """Exchange changes as `Node.sync_now` describes."""
        try:
            report = Exchange(self, self._config, timeout).run(progress)
        except CrdtsyncError as error:
            raise self._local.refused(error) from None
        self._local.wait_durable()
        return report

    def pending(self, bucket: str | None) -> int:
        """Return the number of local changes that no other node is known to have on disk."""
        if self._config.is_edge:
            return self.rounds.pending(bucket)
        return int(self._ask(lambda engine, now, wall: self.rounds.pending(bucket)))

    def unsent(self, bucket: str) -> list[str]:
        """Return the sorted keys of a bucket that have a change which `pending` counts. Raises RowDamaged."""
        if self._config.is_edge:
            return self.rounds.unsent(bucket)
        return cast("list[str]", self._ask(lambda engine, now, wall: self.rounds.unsent(bucket)))

    def staleness(self, bucket: str) -> float | None:
        """Return the seconds since a bucket was last known to be current, or None."""
        if self._config.is_edge:
            return self.rounds.staleness(bucket, self._clock.monotonic(), self._store.core.now_ms())
        return cast("float | None", self._ask(lambda engine, now, wall: self.rounds.staleness(bucket, now, wall)))

    def set_buckets(self, patterns: Sequence[str], force: bool, timeout: float | None) -> None:
        """Change the buckets that this node holds, and wait until they are loaded and dropped."""

        def begin(engine: Engine, now: float, wall: int) -> None:
            self._local.holdings.restrict()
            try:
                engine.set_buckets(patterns, force, now)
            finally:
                self._local.holdings.refresh()

        try:
            exchange = Exchange(self, self._config, timeout)
            with self._local.escrow.giving_up(patterns):
                self._call(begin)
            if self._config.is_edge:
                role.update(self._store, settings=role.read(self._store).settings | {"buckets": patterns})
            try:
                exchange.until_settled()
            except Offline as error:
                changed = "The change continues when the node is online."
                raise WaitTimeout(error.message, changed=changed, hint=error.hint) from None
        except CrdtsyncError as error:
            raise self._local.refused(error) from None

    def _call(self, run: Callable[[Engine, float, int], Any], timeout: float = CALL_TIMEOUT) -> Any:
        self._store.core.check_not_reentrant()  # the engine would deadlock on the store lock
        engine = self._engine
        assert engine is not None, "started"
        return self._loop.call(lambda now, wall: run(engine, now, wall), timeout)

    def cut_off(self) -> str:
        """Return why the node's own TLS files isolate it, or "". Never blocks."""
        if self.tls is None or not self.tls.cut_off(linked=False):
            return ""
        return self.tls.cut_off(linked=bool(self._transport.stats()["links"]))

    def warnings(self) -> list[NodeWarning]:
        """Return what keeps the node from replicating, or soon will. Never blocks."""
        members = self._store.identity.members()
        own = of_dropped_ends(self._store.node, self._store.dropped_ends()) + of_rights(self._local.escrow.stranded())
        return node_warnings(self._store.node, self.state, members, self._refused_peers, self.tls) + own

    def absences(self, timeout: float) -> dict[str, float | None]:
        """See `Node.absences`. A busy engine is treated as in `status`."""
        try:
            self._absences = {} if self._config.is_edge else self._call(lambda engine, *_: engine.absences(), timeout)
        except WaitTimeout as error:
            if self._absences is None:
                raise self._local.refused(error) from None
        return dict(self._absences or {})

    def ended(self) -> bool:
        """Return whether the engine thread has ended unexpectedly."""
        return self._loop.ended()

    def status(self, timeout: float = CALL_TIMEOUT) -> dict[str, Any]:
        """Return the status of the engine, its peers and the transport's links.

        If the engine is busy for more than `timeout` seconds, its previous status is returned, with its age. Raises
        WaitTimeout if there is no previous status.
        """
        try:
            self._snapshot = self._call(lambda engine, now, wall: engine.status(), timeout)
            self._snapshot_at = self._clock.monotonic()
        except WaitTimeout as error:
            if not self._snapshot:
                raise self._local.refused(error) from None
            # Short waits are usual while a program holds replication.
            level = logging.WARNING if timeout >= self._config.heartbeat_interval else logging.DEBUG
            log.log(level, "%s: the engine is busy; reporting its previous status", self._store.node)
        age = self._clock.monotonic() - self._snapshot_at
        return {
            "engine": dict(self._snapshot), "engine_age": age, "queues": self._loop.queues(),
            "transport": self._transport.stats(),
        }  # fmt: skip

    def leave(self, timeout: float | None, force: bool = False) -> None:
        """Leave the cluster gracefully."""
        if self.state not in (states.LEAVING, states.LEFT):  # otherwise it has begun, so only wait for it
            forced = (True,) if force and not self._config.is_edge else ()  # an edge node is never a last holder
            self._ask(lambda engine, now, wall: engine.leave(now, *forced))
        # The call returns before the state change is notified, so the state may still be MEMBER here.
        if not self._await(lambda: self.state not in (states.MEMBER, states.LEAVING), timeout):
            raise self._local.refused(
                WaitTimeout(
                    f"No {'server' if self._config.is_edge else 'other member'} has all of this node's writes yet.",
                    changed="The node is still leaving, and takes no more writes.", hint="Call leave() again.",
                )
            )  # fmt: skip
        if self.state != states.LEFT:  # evicted meanwhile, or started elsewhere
            raise self._local.refused(MembershipMisuse(f"The node is {self.state}, and has not left."))

    def _await(self, holds: Callable[[], bool], timeout: float | None) -> bool:
        """Wait until the engine's notifications make `holds` true. Returns False on timeout.

        Raises Closed, SignalMisuse.
        """
        self._store.core.check_not_reentrant()  # as in `_call`
        with self._state_lock:
            self.machine.wait_for(self._state_changed, lambda: holds() or self._stopped, timeout)
            if self._stopped and not holds():
                text = "The node was closed before the operation finished."
                raise self._local.refused(Closed(text, changed="Its outcome is unknown."))
            return holds()

    def found(self) -> None:
        """Found a cluster with this node as its only member, unless it belongs to one."""
        self._ask(lambda engine, now, wall: engine.found(now))

    def join(self, addresses: Sequence[str], timeout: float | None) -> str:
        """Dial the addresses, and join through them if this node is in no cluster. Returns the resulting state."""
        self._check_seeds(addresses)
        before, self._incompatible = self.refusals, None
        fresh: list[str] = self._ask(lambda engine, now, wall: engine.join(addresses, now))
        seconds = self._config.join_timeout if timeout is None else timeout
        deadline = self._clock.monotonic() + seconds
        while not self._joined(addresses):
            self._local.check()
            if self.state == states.MEMBER and self._in_other_cluster(addresses, before):
                self._call(lambda engine, now, wall: engine.give_up_joining(fresh, now))
                text = f"This node belongs to another cluster than {', '.join(addresses)}."
                raise self._local.refused(ClusterMismatch(text))
            self._give_up_if_incompatible(fresh)
            if self._clock.monotonic() >= deadline:
                raise self._local.refused(self._join_timed_out(addresses, fresh, seconds))
            if self.state == states.JOINING:
                self._await(lambda: self.state != states.JOINING, JOIN_POLL_INTERVAL)
            else:
                self.machine.sleep(JOIN_POLL_INTERVAL)
        return self.state

    def _give_up_if_incompatible(self, fresh: list[str]) -> None:
        """Undo the join and raise JoinError if it was refused for missing features."""
        error = self._incompatible
        if error is not None and self._call(lambda engine, now, wall: engine.give_up_joining(fresh, now)):
            raise self._local.refused(error)

    def _check_seeds(self, addresses: Sequence[str]) -> None:
        try:
            if not self._networked:
                raise MembershipMisuse("The node has no network: it was opened without listen=.")
            if not addresses:
                raise ConfigError("No address to join through was given.")
            for address in addresses:
                check_address("join", address, self._config.anywhere)
        except CrdtsyncError as error:
            raise self._local.refused(error) from None

    def _joined(self, addresses: Sequence[str]) -> bool:
        if self.state == states.JOINING:
            return False
        try:
            return bool(self._call(lambda engine, now, wall: engine.met(addresses)))
        except WaitTimeout:
            return False

    def _in_other_cluster(self, addresses: Sequence[str], before: list[dict[str, Any]]) -> bool:
        """Return whether every address has replied, since `before`, that it belongs to another cluster."""
        codes = {new["address"]: new["code"] for new in self.refusals if not any(new is old for old in before)}
        return all(codes.get(address) == "cluster" for address in self._expanded(addresses))

    def _expanded(self, addresses: Sequence[str]) -> list[str]:
        """Return the addresses that are dialed for these seeds. This only reads a dict, so any thread may call it."""
        assert self._engine is not None, "started"
        return list(addresses) if self._config.is_edge else self._engine.dialer.names.expand(addresses)

    def _join_timed_out(self, addresses: Sequence[str], fresh: list[str], seconds: float) -> JoinError:
        """Return the error for a join that timed out. The join is undone unless a sponsor has taken it on."""
        try:
            given_up = self._call(lambda engine, now, wall: engine.give_up_joining(fresh, now))
            changed = JoinError.changed if given_up else "The node has a sponsor and is still joining."
            changed = "The node is still waiting for a cluster." if self.bootstrap is not None else changed
        except WaitTimeout:
            changed = "The replication thread is busy, so the node may still join."
        dialed, unreachable = self._expanded(addresses), self._transport.stats().get("unreachable", {})
        reasons = [f"{each['address']} says: {each['text']}" for each in self.refusals if each["address"] in dialed]
        reasons += [unreachable[address]["reason"].rstrip(".") for address in dialed if address in unreachable]
        return JoinError(
            f"No member at {', '.join(addresses)} let this node in within {seconds:g} s"
            f"{' (' + '; '.join(reasons[:REASONS_SHOWN]) + ')' if reasons else ''}.",
            changed=changed,
        )

    def evict(self, name: str, force: bool) -> None:
        """Remove a member permanently. Returns once more than half of the members have voted for it."""
        before, _ = self._outcome(name)
        self._ask(lambda engine, now, wall: engine.evict(name, force, now))
        if not self._await(lambda: self._outcome(name)[0] > before, VOTES_TIMEOUT + CALL_TIMEOUT):
            text = "The replication thread is busy, and has not counted the votes."
            raise self._local.refused(WaitTimeout(text, changed="The vote continues.", hint="Check members() later."))
        _, refused = self._outcome(name)
        if refused:
            raise self._local.refused(QuorumMissing(refused))

    def _outcome(self, name: str) -> tuple[int, str]:
        """Return how many attempts to evict a member have finished, and why the last failed ("" if it succeeded)."""
        return self._evictions.get(name, (0, ""))

    def _ask(self, run: Callable[[Engine, float, int], Any]) -> Any:
        try:
            return self._call(run)
        except CrdtsyncError as error:
            raise self._local.refused(error) from None

    # -- stopping

    def stop(self) -> None:
        """Push unsent writes for up to `close_timeout` seconds, say goodbye to the peers, and stop."""
        exit_hooks.discard(self._send_at_exit)
        with ExitStack() as steps:  # every step runs even if an earlier one raises, including on ^C
            steps.callback(self._transport.stop)
            steps.callback(self.calls.close)
            if self._loop.started():
                steps.callback(self._mark_stopped)
                steps.callback(self._loop.stop)
                self._drain()

    def _drain(self) -> None:
        deadline = self._clock.monotonic() + self._config.close_timeout
        try:
            if self._last_writes is not None:
                self._last_writes.stop(self._config.close_timeout)
            if self._networked:
                self._handover.run(deadline)
            self._call(lambda engine, now, wall: engine.close(now))
            while self._clock.monotonic() < deadline and not self._call(lambda engine, now, wall: engine.drained()):
                self.machine.sleep(0.005)
            self._call(lambda engine, now, wall: engine.bye(now))
        except Exception:
            log.exception("%s: replication did not stop cleanly; peers will catch up by anti-entropy", self._store.node)

    def _send_at_exit(self, began: float) -> None:
        """Hand the last writes over, because the process has begun to exit with this node open."""
        try:
            self._handover.run(began + self._config.close_timeout)
        except Closed:
            pass  # another thread has closed the node, which hands them over too
        except CrdtsyncError as error:
            log.warning("%s: its last writes may not have been sent: %s", self._store.node, error.message)

    def _mark_stopped(self) -> None:
        with self._state_lock:
            self._stopped = True
            self._state_changed.notify_all()


class NoTransport:
    """The transport of a node without `listen`. It has no links."""

    address = ""

    def __init__(self) -> None:
        self.counters: Counter[str] = Counter()

    def start(self, events: TransportEvents) -> None:
        """Do nothing."""

    def connect(self, address: str) -> None:
        """Do nothing: without `listen` there are no addresses to dial."""

    def resolve(self, address: str) -> None:
        """Do nothing, as `connect`."""

    def send(self, link: int, message: Message) -> bool:
        """No link is ever up."""
        return False

    def pause(self, link: int) -> None:
        """No link is ever up."""

    def resume(self, link: int) -> None:
        """No link is ever up."""

    def disconnect(self, link: int, reason: str = "") -> None:
        """No link is ever up."""

    def stats(self) -> dict[str, Any]:
        """Return empty statistics."""
        return {"address": "", "counters": {}, "links": {}}

    def stop(self) -> None:
        """Do nothing."""
