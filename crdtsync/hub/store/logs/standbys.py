"""Has another node confirm that it has stored what this hub is about to acknowledge or to write.

A queue or the sender of a webhook forgets an event once it is acknowledged.  If only this node had it then, a failover
would leave it behind.  A database's log needs none of this, since it is kept; see `connectors/acknowledgements.py`.

A standby is asked first.  A *witness*, which is a node without a hub, will do too, since a successor gets its rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from crdtsync import errors
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.spec import System
from crdtsync.hub.store.logs import heartbeats
from crdtsync.hub.store.state import State
from crdtsync.support.member_calls import CONFIRM

CALL_SECONDS = 1.0
LOOK_SECONDS = 0.02


def await_standby(store: State, system: System, token: str, gives_up: Callable[[], bool]) -> Iterator[float]:
    """Yields rests until another node has a token's writes on disk, or no other hub could take the system over.

    A silent hub counts until it is evicted.  Without a quorum, it counts only for as long as it may be taking over.
    Raises Unavailable if it gives up.
    """
    since = store.clock.time()
    while not _is_replicated(store, system, token, since):
        if gives_up():
            raise Unavailable(
                "No other node has confirmed that it has the hub's last changes. Start the node that `crdtsync hub "
                "status` shows as silent, or let this one work alone with `crdtsync evict`."
            )
        yield min(max((store.clock.time() - since) / 20, LOOK_SECONDS), CALL_SECONDS)  # each failed call is logged


def _is_replicated(store: State, system: System, token: str, since: float) -> bool:
    seen = heartbeats.seen_by_standbys(store, system)
    for node in sorted(seen, key=seen.__getitem__, reverse=True):
        answer = _confirmation(store, node, token)
        # One that cannot be called, as behind a firewall, may have a later heartbeat of this node.
        if answer or (answer is None and seen[node] > since):
            return True
    running = {node: beat for node, beat in heartbeats.standbys(store, system).items() if not beat["stopped"]}
    members = store.node.members() if running else {}
    holders = set(store.node.holders(store.name)).intersection(system.nodes or members) if running else set()
    awaited = (
        node in seen or (system.quorum and node in holders and system.name in beat["systems"] and not beat.get("rests"))
        for node, beat in running.items()
        if members.get(node, {}).get("state") == "member"
    )
    if not any(awaited):
        return True
    # The node of a silent hub may be back as a witness.  It is asked last, since it is more likely to be down.
    others = sorted(holders - {store.node.name, *seen}, key=lambda node: (node in running, node))
    return any(_confirmation(store, node, token) for node in others)


def _confirmation(store: State, node: str, token: str) -> bool | None:
    """Return None if the node cannot be called."""
    try:
        return bool(store.node.call(node, CONFIRM, token.encode(), timeout=CALL_SECONDS))
    except errors.CrdtsyncError:
        return None
