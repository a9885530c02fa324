"""What the databases share in telling who they are.  Each keeps the marks of all hubs in one table."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from crdtsync.hub.kit.identities import Mark
from crdtsync.hub.spec import Flow

TABLE = "crdtsync_hubs"
COLUMNS = "hub, system_name, counter"
MARKS_MAX = 1000  # that are read.  Each hub whose directory was lost leaves one behind
REPLACED = "The database was restarted or replaced. The hub checks who it is before it goes on."
UNMARKED = f"The hub cannot write to {TABLE}, so it can miss a restore and pass the older values on as edits."
# The other rows are those of `delivery_numbers.py`.
SELECT = f"SELECT {COLUMNS} FROM {TABLE} WHERE counter >= 0 ORDER BY counter DESC LIMIT {MARKS_MAX}"


def is_empty(system: str, flows: Sequence[Flow], marks: Sequence[Mark], has_rows: Callable[[str], bool]) -> bool:
    """It matters only where the mark is missing, so the application's tables are otherwise left alone."""
    if any(mark.system == system for mark in marks):
        return False
    return not any(map(has_rows, dict.fromkeys(flow.resource for flow in flows)))


def address_of(host: str, port: int, database: str, server_port: int | None) -> str:
    """The server's own port shows that a proxy or a tunnel now leads to another server."""
    behind = f", forwarded to port {server_port}" if server_port and server_port != port else ""
    return f"{host}:{port}/{database}{behind}"
