"""Feed positions, above all those that are ahead of this node: the reader has seen writes that the node lacks.

Usually the node is only behind, and reports those writes again when they arrive. If a rollback has lost them, no change
will ever correct what the reader has seen, so it must start from a snapshot. The loss may show only later.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

from crdtsync.clocks.tokens import Clocks
from crdtsync.clocks.vector import Clock
from crdtsync.datatypes.cursor import Cursor
from crdtsync.errors import CrdtsyncError, InvalidToken, TokenTooOld

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica
    from crdtsync.storage.store import Store

CHECK_INTERVAL = 0.5  # s


def position_of(local: LocalReplica, bucket: str, position: Cursor) -> Clock:
    """Return a cursor's version vector. Raises TokenTooOld if only another node or cluster can resume from it."""
    try:
        return local.store.buckets.expand(bucket, local.sessions.clocks_of(position.token).get(bucket, {}))
    except InvalidToken as error:
        raise TokenTooOld(error.message) from None


def check_hand_backs(store: Store, name: str, position: Clock, seen: Clock | None = None) -> None:
    """Raise TokenTooOld if a reader may hold a row that was written and deleted in a history that the servers lost.

    A hand-back has no event for such a row. `seen` covers the values that the reader has, if that is beyond `position`.
    Both have actor ids. Collecting the hand-back raises the deletion log's horizon, which then takes over.
    """
    if store.replay.hand_backs.excludes(name, seen or position, position):
        raise TokenTooOld(f"The servers lost deletions in bucket {name!r} since the token was taken, in a rollback.")


class PositionAhead:
    """The buckets in which a reader's position is ahead of this node. It is true until the node has caught up."""

    def __init__(self, local: LocalReplica, position: Clocks) -> None:
        self._local, self._store = local, local.store
        self._clocks = {name: position[name] for name in local.sessions.missing(position)}
        self._stopped = threading.Event()

    def __bool__(self) -> bool:
        return bool(self._clocks)

    def check(self) -> None:
        """Raise TokenTooOld if the writes are known to be lost. It asks the engine, so do not hold the store's lock."""
        if not self._clocks:
            return
        sessions = self._local.sessions
        with self._store.lock:
            for name, clock in self._clocks.items():
                self._check_deletions(name, clock)
            lacks = sessions.missing(self._clocks)
            self._clocks = {name: self._clocks[name] for name in lacks}
            alone = not self._store.identity.cluster()
        if lacks and (alone or (sessions.lost is not None and sessions.lost(lacks))):
            raise TokenTooOld("The token covers writes that have been lost, as in a rollback: no member has them.")

    def _check_deletions(self, name: str, clock: Clock) -> None:
        """The writes may have arrived without the deletions that followed them."""
        store = self._store
        check_hand_backs(store, name, clock)
        position, bucket = store.core.actors.to_indexes(store.buckets.expand(name, clock)), store.buckets.get(name)
        if bucket is not None and not store.core.deletions.reaches(name, position, bucket.clock):
            raise TokenTooOld(
                f"This node has received bucket {name!r} without all deletions since the token was taken."
            )

    def keep_checking(self, on_lost: Callable[[TokenTooOld], None]) -> None:
        """Check on a thread, until the node has caught up or `stop` is called."""
        threading.Thread(target=self._run, args=(on_lost,), name="crdtsync-position", daemon=True).start()

    def stop(self) -> None:
        """End `keep_checking`."""
        self._stopped.set()

    def _run(self, on_lost: Callable[[TokenTooOld], None]) -> None:
        while self._clocks and not self._stopped.wait(CHECK_INTERVAL):
            try:
                self._local.check()
                self.check()
            except TokenTooOld as error:
                on_lost(error)
                return
            except CrdtsyncError:  # the node is closing
                return
