"""Feed positions, above all those that are ahead of this node: the reader has seen writes that the node lacks.

Usually the node is only behind, and has those writes a moment later. If a rollback has lost them, no change will ever
correct what the reader has seen. The node often cannot tell which is the case, so it refuses a position that it does
not reach soon, and the reader starts from a snapshot.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from crdtsync.clocks.tokens import Clocks
from crdtsync.clocks.vector import Clock
from crdtsync.datatypes.cursor import Cursor
from crdtsync.errors import InvalidToken, TokenLost, TokenTooOld, WaitTimeout
from crdtsync.node.sessions import Waiter

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica
    from crdtsync.storage.store import Store

AHEAD_WAIT = 3.0  # s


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


def await_position(local: LocalReplica, position: Clocks) -> None:
    """Return once this node has all that a reader has seen, or raise TokenTooOld. Do not hold the store's lock."""
    sessions = local.sessions
    if sessions.missing(position):
        patience = AHEAD_WAIT if local.store.identity.cluster() else 0.0
        try:
            Waiter(local, local.notifier, sessions).wait(position, patience)
        except TokenLost:
            raise TokenTooOld("The token covers writes that were lost, as in a rollback: no member has them.") from None
        except WaitTimeout:
            raise TokenTooOld("The token covers writes that this node lacks, and that may have been lost.") from None
    for name, clock in position.items():
        check_hand_backs(local.store, name, clock)
