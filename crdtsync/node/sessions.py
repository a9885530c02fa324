"""Sessions: a token taken on one node and waited for on another gives read-your-writes and monotonic reads."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from crdtsync.clocks.tokens import Clocks, make_token, open_token, read_token
from crdtsync.errors import CrdtsyncError, TokenLost, WaitTimeout
from crdtsync.membership.clusters import are_related, is_restored
from crdtsync.support.clock import monotonic

if TYPE_CHECKING:
    from crdtsync.node.notifier import ChangeNotifier
    from crdtsync.node.replica import Replica

LOST_CHECK_INTERVAL = 0.25  # s between checks of whether the awaited writes are permanently lost


class Sessions:
    """Creates, decodes and waits for the tokens of one node."""

    def __init__(self, local: Replica, notifier: ChangeNotifier) -> None:
        self._local, self._store, self._notifier = local, local.store, notifier
        self.lost: Callable[[Clocks], bool] | None = None  # the engine's check for permanently lost events

    def clocks(self, buckets: Iterable[str]) -> Clocks:
        """Return this replica's version vector of each bucket."""
        return {name: clock for name in buckets if (clock := self._store.buckets.clock(name))}

    def notified(self, buckets: Iterable[str]) -> Clocks:
        """Return, for each bucket, the version vector up to which listeners have been notified."""
        clocks = {}
        for name in buckets:
            if clock := self._store.buckets.notified_clock(name):
                clocks[name] = clock
        return clocks

    def token(self, buckets: Iterable[str] | None = None) -> str:
        """Return the token of the given buckets, or of all."""
        self._local.check()
        with self._store.lock:
            return self.token_of(self.clocks(self._store.buckets.names() if buckets is None else buckets))

    def token_of(self, clocks: Clocks) -> str:
        """Encode version vectors as a token."""
        identity, published = self._store.identity, {}
        cluster = identity.cluster()
        for name, clock in clocks.items():
            short = self._store.buckets.shorten(name, self._published(clock))
            published[name] = short if cluster else identity.private_runs.named(name, short)
        return make_token(cluster or self._store.node, published)

    def feed_token(self, clocks: Clocks) -> str:
        """Return the token of a position in the change feed.

        Peers never learn of deletions that were garbage-collected before this store had any peer. A position that still
        lacks such a deletion keeps this node's name as its origin, so that peers reject it.
        """
        store, private = self._store, self._store.core.actors.ids[0]
        for name, clock in clocks.items():
            last = store.core.deletions.private(name)
            if last and store.buckets.expand(name, self._published(clock), [private]).get(private, 0) < last:
                return make_token(store.node, {name: self._published(clock) for name, clock in clocks.items()})
        return self.token_of(clocks)

    def read(self, token: str) -> Clocks:
        """Decode a token to version vectors. Raises InvalidToken."""
        try:
            return self.clocks_of(token)
        except CrdtsyncError as error:
            raise self._local.refused(error) from None

    def clocks_of(self, token: str) -> Clocks:
        """Decode a token as `read` does, without counting an error."""
        cluster = self._store.identity.cluster()
        origins: tuple[int | str, ...] = (cluster or self._store.node, self._store.node)
        if self._store.config.is_edge and is_restored(cluster):  # it has kept its events from before the restore
            origin, _ = open_token(token)
            origins += (origin,) if isinstance(origin, int) and are_related(origin, cluster) else ()
        clocks, runs = read_token(token, origins), self._store.identity.private_runs
        return {name: self._published(runs.resolved(name, clock)) for name, clock in clocks.items()}

    def expanded(self, clocks: Clocks) -> Clocks:
        """Return version vectors with the entries of retired actors that they imply."""
        return {name: self._store.buckets.expand(name, clock) for name, clock in clocks.items()}

    def _published(self, clock: dict[int, int]) -> dict[int, int]:
        """Replace actor 0, the private actor of a store that had no cluster yet, with the id that it has now."""
        private = self._store.core.actors.ids[0]
        return {private if actor == 0 else actor: seq for actor, seq in clock.items()} if private else clock

    def missing(self, wanted: Clocks) -> Clocks:
        """Return the entries of these version vectors that this replica has not reached."""
        with self._store.lock:  # the private actor may get its id at any moment
            lacks = {name: self._store.buckets.lacks(name, self._published(c)) for name, c in self._binding(wanted)}
        return {name: clock for name, clock in lacks.items() if clock}

    def wait_for(self, token: str, timeout: float | None) -> None:
        """Wait until this replica has all writes that the token covers. Raises WaitTimeout, TokenLost, InvalidToken."""
        self._local.check()
        wanted = self.read(token)
        if self.missing(wanted):
            Waiter(self._local, self._notifier, self).wait(wanted, timeout)

    def held(self, wanted: Clocks) -> bool:
        """Return whether this replica has reached all of these version vectors."""
        with self._store.lock:
            return all(self._store.buckets.has(name, self._published(clock)) for name, clock in self._binding(wanted))

    def _binding(self, wanted: Clocks) -> Iterable[tuple[str, dict[int, int]]]:
        """Return the entries that set a condition: a token sets none on a bucket that this node does not hold."""
        holdings = self._local.holdings
        return [each for each in wanted.items() if not holdings.absent(each[0])]

    def raise_if_lost(self, wanted: Clocks) -> None:
        """Raise TokenLost if the missing events can never arrive, or Closed if the node is closed."""
        self._local.check()
        lacks = self.missing(wanted)
        if lacks and self.lost is not None and self.lost(lacks):
            raise self._local.refused(TokenLost("The token covers writes that no member has, and their node is gone."))

    def timeout_error(self, wanted: Clocks, timeout: float) -> CrdtsyncError:
        """Return a counted WaitTimeout that says how many events are missing."""
        lacks = self.missing(wanted)
        events = sum(
            seq - self._store.buckets.clock(name).get(actor, 0)
            for name, clock in lacks.items()
            for actor, seq in clock.items()
        )
        return self._local.refused(
            WaitTimeout(
                f"After {timeout:g} s, {events:,} events are still missing.",
                hint="Check the peers in status(): is the node that issued the token reachable?",
            )
        )


class Waiter:
    """One blocked call of `wait_for`, woken by changes."""

    def __init__(self, local: Replica, notifier: ChangeNotifier, sessions: Sessions) -> None:
        self._local, self._notifier, self._sessions = local, notifier, sessions
        self._changed = threading.Condition(local.store.lock)

    def wait(self, wanted: Clocks, timeout: float | None) -> None:
        self._local.store.core.check_not_reentrant()
        deadline = None if timeout is None else monotonic() + timeout
        self._notifier.listen(self._note)
        try:
            while True:
                left = LOST_CHECK_INTERVAL if deadline is None else min(LOST_CHECK_INTERVAL, deadline - monotonic())
                with self._local.store.lock:  # not `with self._changed`; see Watcher._await_page
                    if self._changed.wait_for(lambda: self._sessions.held(wanted), max(left, 0.0)):
                        return
                self._sessions.raise_if_lost(wanted)
                if deadline is not None and monotonic() >= deadline:
                    raise self._sessions.timeout_error(wanted, timeout or 0.0)
        finally:
            self._notifier.forget(self._note)

    def _note(self, bucket: str, changed: Sequence[bytes], local: bool) -> None:
        self._changed.notify_all()
