"""Has another hub confirm that it has stored what this one is about to acknowledge.

A queue or the sender of a webhook forgets an event once it is acknowledged.  If only this node had it then, a failover
would leave it behind.  Databases need none of this, since their logs are kept; see `connectors/acknowledgements.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from crdtsync import errors
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.spec import System
from crdtsync.hub.store.logs import heartbeats
from crdtsync.hub.store.state import State, digest

CALL_SECONDS = 1.0
LOOK_SECONDS = 0.02


def _call_name(store: State) -> str:
    return f"hub/{digest(store.name)}/confirm"


def offer_confirmations(store: State) -> Callable[[], None]:
    """Answer the other hubs until the result is called."""

    def confirm(_caller: str, token: bytes) -> bytes:
        try:
            store.node.wait_for(token.decode(), LOOK_SECONDS)
        except errors.WaitTimeout:
            return b""  # so the caller asks again
        store.node.sync()
        return token

    return store.node.answer(_call_name(store), confirm).close


def await_standby(store: State, system: System, token: str, gives_up: Callable[[], bool]) -> Iterator[float]:
    """Yields rests until a hub that could take the system over has a token's writes on disk, or there is no such hub.

    Raises Unavailable if it gives up.
    """
    since = store.clock.time()
    while not _is_replicated(store, system, token, since):
        if gives_up():
            raise Unavailable("No other hub has confirmed that it has the events.")
        yield LOOK_SECONDS


def _is_replicated(store: State, system: System, token: str, since: float) -> bool:
    seen, is_awaited = heartbeats.seen_by_standbys(store, system), False
    for node in sorted(seen, key=seen.__getitem__, reverse=True):
        try:
            if store.node.call(node, _call_name(store), token.encode(), timeout=CALL_SECONDS):
                return True
            is_awaited = True
        except errors.CrdtsyncError as error:  # one that offers nothing has stopped
            if seen[node] > since:  # it cannot be called, as behind a firewall, but has a later heartbeat of this node
                return True
            is_awaited |= not isinstance(error, errors.NotOffered)
    return not is_awaited
