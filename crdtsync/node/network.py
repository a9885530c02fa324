"""The networked half of a node: transport, engine and its thread, joining, leaving, evicting.

A node without `listen` has an engine as well, without peers: it is what collects deleted rows.  The transport, and gRPC
with it, is loaded only for `listen`.
"""

from __future__ import annotations

import logging
import random
import secrets
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from crdtsync.clocks.tokens import Clocks
from crdtsync.config import Config, check_address
from crdtsync.errors import (
    Closed,
    ClusterMismatch,
    ConfigError,
    CrdtsyncError,
    JoinError,
    MembershipMisuse,
    QuorumMissing,
    WaitTimeout,
)
from crdtsync.kernels import wall_ms
from crdtsync.node.engine_thread import EngineLoop
from crdtsync.node.local import Local
from crdtsync.node.sessions import Sessions
from crdtsync.replication import peers as states
from crdtsync.replication.cluster import compatibility
from crdtsync.replication.cluster.eviction import VOTES_TIMEOUT
from crdtsync.replication.driver import Driver
from crdtsync.replication.engine import Engine
from crdtsync.replication.messages import Message

if TYPE_CHECKING:
    from crdtsync.security.files import TlsFiles
    from crdtsync.transport.base import Transport, TransportEvents

log = logging.getLogger("crdtsync.node")
JOIN_LOOK = 0.02  # s between looks at whether a join has come about
REASONS_SHOWN = 4  # in the text of a JoinError
REFUSALS_KEPT = 64  # refusals of different addresses that are remembered
REFUSAL_INTERVAL = 10.0  # s between two lines in the log about refusals of one kind between us and one host
LOST_TIMEOUT = 0.25  # s that it may take to say whether a token is lost: whoever waits for it has a deadline
ANSWER_TIMEOUT = 10.0  # s that a question to the engine may take: it may be taking in a large transfer


class Network:
    """Engine and transport of one node."""

    def __init__(
        self, local: Local, sessions: Sessions, transport: Callable[[Config], Transport] | None, tls: TlsFiles | None
    ) -> None:
        self._local, self._store, self._sessions, self._config = local, local.store, sessions, local.config
        self.tls = tls
        self._state_lock = threading.RLock()  # taken itself: ^C in Condition.__enter__ would leave it held
        self._state_changed = threading.Condition(self._state_lock)
        self.state = states.MEMBER
        self._stopped = False  # the engine: what it has not told by now it never will
        self._evictions: dict[str, tuple[int, str]] = {}  # see `_outcome`
        self.refusals: list[dict[str, Any]] = []  # the latest Refuse of each address, for JoinError
        self._incompatible: JoinError | None = None  # why the join under way cannot succeed, however long it waits
        self._transport = self._make_transport(transport)
        self._loop = EngineLoop(self._transport, self._store.counters)
        self._engine: Engine | None = None
        self._snapshot: dict[str, Any] = {}  # the engine's part of the last status
        self._snapshot_at = 0.0  # when that was
        self._said: dict[tuple[str, str], float] = {}  # when a refusal of a kind was last logged, by its host
        self.on_state: list[Callable[[str], None]] = []  # told when the state has changed

    def _make_transport(self, make: Callable[[Config], Transport] | None) -> Transport:
        if not self._config.listen:
            return NoTransport()
        if make is not None:
            return make(self._config)
        from crdtsync.transport.grpc import GrpcTransport

        return GrpcTransport(self._config, self.tls)

    # -- beginning

    def start(self) -> None:
        """Listen, begin to gossip, and wait until this node may write.  Raises ListenFailed, JoinError, Closed."""
        if self.tls is not None:
            self.tls.start()
        self._transport.start(self._loop)
        address = self._config.advertise or self._transport.address
        rng = random.Random(secrets.randbits(128))
        self._engine = Engine(self._store, self._config, rng, time.monotonic(), wall_ms(), address)
        self._set_state(self._engine.state)
        self._local.engine = self._engine
        self._store.writer.engine = self._engine.core
        self._loop.start(self._engine, Driver(self._transport, self._store.flush, self._notify))
        self._sessions.lost = self._lost
        if self._config.listen:
            self._local.tell(self._loop.written)
        if self.state == states.JOINING:
            self._wait_to_join(self._engine.transfers.patience())

    def _wait_to_join(self, patience: float) -> None:
        """Wait until this node is in: `join_timeout` for a sponsor, then for as long as the sponsor's state comes in.

        A large state takes its time, so only standing still ends the wait: for `join_timeout` again, and no less than
        the `patience` of replication itself, or a part that is slow to come would end every start anew.
        """
        timeout, reached = self._config.join_timeout, ("", 0)
        while not self._await(lambda: self.state != states.JOINING or self._incompatible is not None, timeout):
            try:
                before, reached = reached, self._call(lambda engine, now, wall: engine.entered())
            except WaitTimeout:  # it is busy taking in what has come
                continue
            if reached == before:
                raise self._local.refused(self._not_let_in(reached[0], timeout))
            timeout = max(self._config.join_timeout, patience if reached[0] else 0.0)
        if self._incompatible is not None and self.state == states.JOINING:
            raise self._local.refused(self._incompatible)

    def _not_let_in(self, sponsor: str, timeout: float) -> JoinError:
        if sponsor:
            text = f"{sponsor!r} lets this node in, but nothing of its state has come for {timeout:g} s."
            return JoinError(text, hint="The logs of both say more.  Start this node again: it begins anew.")
        if not self._config.join:
            text = "This node has still to join its cluster, and has been told of no member."
            return JoinError(text, hint="Give join= the address of one.")
        reasons = [f"{said['address']} says: {said['text']}" for said in self.refusals]
        reasons += [said["reason"] for said in self._transport.stats().get("unreachable", {}).values()]
        refused = "; ".join(reason.rstrip(".") for reason in reasons[:REASONS_SHOWN])
        return JoinError(
            f"No member at {', '.join(self._config.join)} let this node in within {timeout:g} s"
            f"{' (' + refused + ')' if refused else ''}."
        )

    # -- what the engine tells, on its own thread

    def _notify(self, event: str, details: dict[str, Any]) -> None:
        fields = {"event": event, "details": details}
        level = _LEVELS.get(event, logging.INFO)
        if event == "refused" and not self._is_news(details):
            level = logging.DEBUG
        log.log(level, "%s: %s %s", self._store.node, event, details, extra=fields)
        if event == "state":
            self._set_state(details["state"])
        elif event == "eviction":
            with self._state_lock:
                self._evictions[details["node"]] = (self._outcome(details["node"])[0] + 1, details["refused"])
                self._state_changed.notify_all()
        elif event == "refused":
            others = [said for said in self.refusals if said["address"] != details["address"]]
            self.refusals = [*others, details][-REFUSALS_KEPT:]
            if details["code"] == compatibility.CODE and self.state == states.JOINING:
                with self._state_lock:
                    text = f"This node cannot join through {details['address']}: {details['text']}."
                    self._incompatible = JoinError(text, hint=details["hint"])
                    self._state_changed.notify_all()

    def _is_news(self, refusal: dict[str, Any]) -> bool:
        """Whether a refusal has its line in the log: whoever is refused tries again and again, from port after port."""
        kind, now = (refusal["address"].rpartition(":")[0], refusal["code"]), time.monotonic()
        if now - self._said.get(kind, -REFUSAL_INTERVAL) < REFUSAL_INTERVAL:
            return False
        self._said = {kind: at for kind, at in self._said.items() if now - at < REFUSAL_INTERVAL}
        if len(self._said) < REFUSALS_KEPT:  # beyond, too much is going on for each to be noted down
            self._said[kind] = now
        return True

    def _set_state(self, state: str) -> None:
        with self._state_lock:
            self.state = state
            self._state_changed.notify_all()
        for listener in list(self.on_state):
            listener(state)

    def _lost(self, wanted: Clocks) -> bool:
        """Whether it is known that nobody holds these events, nor will."""
        try:
            return bool(self._call(lambda engine, now, wall: engine.lost(wanted), LOST_TIMEOUT))
        except WaitTimeout:  # it is busy taking in a transfer: perhaps this very one
            return False

    # -- from other threads

    @property
    def address(self) -> str:
        """host:port that peers reach this node at; empty without `listen`."""
        return self._transport.address

    def _call(self, run: Callable[[Engine, float, int], Any], timeout: float = ANSWER_TIMEOUT) -> Any:
        self._store.check_apart()  # the engine would wait for the store's lock
        engine = self._engine
        assert engine is not None, "started"
        return self._loop.call(lambda now, wall: run(engine, now, wall), timeout)

    def ended(self) -> bool:
        """Whether the engine's thread has ended without being told to."""
        return self._loop.ended()

    def status(self, timeout: float = ANSWER_TIMEOUT) -> dict[str, Any]:
        """What the engine tells of itself and its peers, and the transport of its links.

        An engine that is busy for more than `timeout` seconds has its last word told again, and how old that is.
        Raises WaitTimeout when there was none yet.
        """
        try:
            self._snapshot = self._call(lambda engine, now, wall: engine.status(), timeout)
            self._snapshot_at = time.monotonic()
        except WaitTimeout as error:
            if not self._snapshot:
                raise self._local.refused(error) from None
            log.warning("%s: the engine is busy; its part of the status is an earlier one", self._store.node)
        age = time.monotonic() - self._snapshot_at
        return {
            "engine": dict(self._snapshot), "engine_age": age, "queues": self._loop.queues(),
            "transport": self._transport.stats(),
        }  # fmt: skip

    def leave(self, timeout: float | None) -> None:
        """Leave the cluster in good order."""
        if self.state not in (states.LEAVING, states.LEFT):  # else it is under way, and only waited for
            self._ask(lambda engine, now, wall: engine.leave(now))
        # The engine answers before its change of state is told here: that this is a member still means nothing.
        if not self._await(lambda: self.state not in (states.MEMBER, states.LEAVING), timeout):
            raise self._local.refused(
                WaitTimeout(
                    "No member has taken over all that was written here yet.",
                    changed="The node goes on leaving, and takes no more writes.", hint="Call leave() again.",
                )
            )  # fmt: skip
        if self.state != states.LEFT:  # evicted meanwhile, or started elsewhere
            raise self._local.refused(MembershipMisuse(f"The node is {self.state}, and has not left."))

    def _await(self, holds: Callable[[], bool], timeout: float | None) -> bool:
        """Wait until what the engine tells makes it hold; False when that takes longer.

        Raises Closed, SignalMisuse.
        """
        self._store.check_apart()  # as `_call`
        with self._state_lock:
            self._state_changed.wait_for(lambda: holds() or self._stopped, timeout)
            if self._stopped and not holds():
                text = "The node was closed before this had come to its end."
                raise self._local.refused(Closed(text, changed="How it ends is not known here."))
            return holds()

    def found(self) -> None:
        """Belong to a cluster from now on, if only as its one member."""
        self._ask(lambda engine, now, wall: engine.found(now))

    def join(self, addresses: Sequence[str], timeout: float | None) -> str:
        """Dial these, too, and join through them if this node is in no cluster; the state that it is in then."""
        self._check_seeds(addresses)
        before, self._incompatible = self.refusals, None
        fresh: list[str] = self._ask(lambda engine, now, wall: engine.join(addresses, now))
        seconds = self._config.join_timeout if timeout is None else timeout
        deadline = time.monotonic() + seconds
        while not self._joined(addresses):
            self._local.check()
            if self.state == states.MEMBER and self._are_elsewhere(addresses, before):
                self._call(lambda engine, now, wall: engine.give_up_joining(fresh, now))
                text = f"This node belongs to another cluster than {', '.join(addresses)}."
                raise self._local.refused(ClusterMismatch(text))
            self._give_up_if_incompatible(fresh)
            if time.monotonic() >= deadline:
                raise self._local.refused(self._nobody(addresses, fresh, seconds))
            time.sleep(JOIN_LOOK)
        return self.state

    def _give_up_if_incompatible(self, fresh: list[str]) -> None:
        """Raise JoinError, with everything as before, once the join has been refused for missing features."""
        error = self._incompatible
        if error is not None and self._call(lambda engine, now, wall: engine.give_up_joining(fresh, now)):
            raise self._local.refused(error)

    def _check_seeds(self, addresses: Sequence[str]) -> None:
        try:
            if not self._config.listen:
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

    def _are_elsewhere(self, addresses: Sequence[str], before: list[dict[str, Any]]) -> bool:
        """Whether all of them have said since `before` that they belong to another cluster, which no wait changes."""
        said = {new["address"]: new["code"] for new in self.refusals if not any(new is old for old in before)}
        return all(said.get(address) == "cluster" for address in addresses)

    def _nobody(self, addresses: Sequence[str], fresh: list[str], seconds: float) -> JoinError:
        """The error of a join that has come to nothing; unless a sponsor is at work, all is as before then."""
        try:
            given_up = self._call(lambda engine, now, wall: engine.give_up_joining(fresh, now))
            changed = JoinError.changed if given_up else "The node has a sponsor and goes on joining."
        except WaitTimeout:
            changed = "The replication thread is busy: the node may join all the same."
        reasons = [f"{said['address']} says: {said['text']}" for said in self.refusals if said["address"] in addresses]
        return JoinError(
            f"No member at {', '.join(addresses)} let this node in within {seconds:g} s"
            f"{' (' + '; '.join(reasons[:REASONS_SHOWN]) + ')' if reasons else ''}.",
            changed=changed,
        )

    def evict(self, name: str, force: bool) -> None:
        """Declare a member gone for good: returns once more than half of the members have voted for that."""
        before, _ = self._outcome(name)
        self._ask(lambda engine, now, wall: engine.evict(name, force, now))
        if not self._await(lambda: self._outcome(name)[0] > before, VOTES_TIMEOUT + ANSWER_TIMEOUT):
            text = "The replication thread is busy, and has not counted the votes."
            raise self._local.refused(WaitTimeout(text, changed="It goes on with it.", hint="Look at members() later."))
        _, refused = self._outcome(name)
        if refused:
            raise self._local.refused(QuorumMissing(refused))

    def _outcome(self, name: str) -> tuple[int, str]:
        """How many evictions of a member have ended since the start, and how the last did: "", or why it was not."""
        return self._evictions.get(name, (0, ""))

    def _ask(self, run: Callable[[Engine, float, int], Any]) -> Any:
        try:
            return self._call(run)
        except CrdtsyncError as error:
            raise self._local.refused(error) from None

    # -- the end

    def stop(self) -> None:
        """Push what peers lack, for `close_timeout` seconds at most, say good-bye, and stop."""
        with ExitStack() as rest:  # each step is taken whatever comes before it, ^C as well
            rest.callback(self._transport.stop)
            if self._engine is not None:
                rest.callback(self._tell_stopped)
                rest.callback(self._loop.stop)
                self._say_good_bye()

    def _say_good_bye(self) -> None:
        deadline = time.monotonic() + self._config.close_timeout
        try:
            self._call(lambda engine, now, wall: engine.close(now))
            while time.monotonic() < deadline and not self._call(lambda engine, now, wall: engine.drained()):
                time.sleep(0.005)
            self._call(lambda engine, now, wall: engine.bye(now))
        except Exception:
            log.exception("%s: replication did not end in good order; peers pull what they lack", self._store.node)

    def _tell_stopped(self) -> None:
        with self._state_lock:
            self._stopped = True
            self._state_changed.notify_all()


class NoTransport:
    """The network of a node that takes part in none."""

    address = ""

    def __init__(self) -> None:
        self.counters: Counter[str] = Counter()

    def start(self, events: TransportEvents) -> None:
        """Nothing to start."""

    def connect(self, address: str) -> None:
        """Nobody to reach: without `listen` there are no addresses."""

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
        """Nothing was carried."""
        return {"address": "", "counters": {}, "links": {}}

    def stop(self) -> None:
        """Nothing to stop."""


_LEVELS = {
    "refused": logging.WARNING, "skew": logging.WARNING, "below_floor": logging.ERROR, "rescued": logging.ERROR,
    "withstood": logging.ERROR,
}  # fmt: skip
