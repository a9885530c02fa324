"""Compares who answers at a system's address with whom the hub knows there."""

from __future__ import annotations

from crdtsync.hub import state
from crdtsync.hub.connector import Connector
from crdtsync.hub.state import State


def doubt(store: State, connector: Connector) -> str:
    """Why a connector's system is not the known one, or "".  It changes nothing.  May raise Unavailable."""
    return str(store.rows.get(f"{state.ROOT}doubts/{connector.system.name}", ""))
