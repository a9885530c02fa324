"""Has another hub confirm that it has stored what this one is about to acknowledge.

A queue or the sender of a webhook forgets an event once it is acknowledged.  If only this node had it then, a failover
would leave it behind.  Databases need none of this, since their logs are kept; see `connectors/acknowledgements.py`.
"""

from __future__ import annotations

from contextlib import ExitStack

from crdtsync import errors
from crdtsync.hub.logs import heartbeats
from crdtsync.hub.spec import System
from crdtsync.hub.store.state import State

CALL_SECONDS = 1.0
ARRIVAL_SECONDS = 0.02  # for which a standby waits for the rows, before it is asked again


def _call_name(store: State) -> str:
    return f"hub/{store.name}/confirm"


class Confirmations:
    """Answers the other hubs, between `start` and `stop`."""

    def __init__(self, store: State) -> None:
        self._store, self._answering = store, ExitStack()

    def start(self) -> None:
        self._answering.enter_context(self._store.node.answer(_call_name(self._store), self._confirm))

    def stop(self) -> None:
        self._answering.close()

    def _confirm(self, _caller: str, token: bytes) -> bytes:
        try:
            self._store.node.wait_for(token.decode(), ARRIVAL_SECONDS)
        except errors.WaitTimeout:
            return b""
        self._store.node.sync()
        return token


def is_replicated(store: State, system: System, token: str) -> bool:
    """Whether a hub that could take the system over has the writes of a token on disk, or there is no such hub."""
    seen = heartbeats.seen_by_standbys(store, system)
    is_awaited = False
    for node in sorted(seen, key=seen.__getitem__, reverse=True):
        try:
            if store.node.call(node, _call_name(store), token.encode(), timeout=CALL_SECONDS):
                return True
        except (errors.NotOffered, errors.UnsupportedByMember):  # it has stopped, or is of an earlier release
            continue
        except errors.Closed:
            raise
        except errors.CrdtsyncError:
            pass
        is_awaited = True
    return not is_awaited
