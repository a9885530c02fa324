"""Keeps earlier terms of a role from writing to a file.

A file has one writer at a time, so a transaction that has begun with the highest token ends with it.  Only its own
process can free its lock: a successor waits until a node that is frozen in a transaction wakes or is killed.
"""

from __future__ import annotations

import sqlite3

from crdtsync.hub.connectors.sql.fences import TABLE, Fence, superseded

CREATE = f"CREATE TABLE IF NOT EXISTS {TABLE} (role TEXT PRIMARY KEY, token INTEGER NOT NULL)"


def enter(connection: sqlite3.Connection, fence: Fence) -> None:
    """Call it at the start of a transaction that writes.  Raises TermOver."""
    term = fence.term()
    if term is None or not fence.stores_token(term):
        return
    connection.execute(CREATE)
    (stored,) = connection.execute(f"SELECT max(token) FROM {TABLE} WHERE role = ?", (term.name,)).fetchone()
    if stored is not None and stored > term.token:
        raise superseded(term)
    if stored != term.token:
        connection.execute(f"REPLACE INTO {TABLE} VALUES (?, ?)", (term.name, term.token))
