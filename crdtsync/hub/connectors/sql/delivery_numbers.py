"""Keeps the number of each writer's last delivery in the table of the hub's marks, so that it needs no further grant.

A number is stored negated.  Earlier releases take a hub's highest counter for its mark, and so overlook these rows.

A transaction changes its row in the request that has its COMMIT, and each statement of a fence commits by itself.  So
no row is locked while the server waits for the hub, and a dead connection cannot hold up a fence.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sql import literal
from crdtsync.hub.connectors.sql.hub_marks import COLUMNS, TABLE
from crdtsync.hub.kit.delivery_numbers import DeliveryNumber, Fenced, Reserve

PREFIX = "deliveries/"  # + a writer, in place of a system's name
ATTEMPTS = 5  # of a fence.  One fails if a late commit comes between its two steps

Query = Callable[[str], Sequence[Any]]


def _row(hub: str, writer: int) -> str:
    return f"hub = {literal(hub)} AND system_name = '{PREFIX}{writer:d}'"


def update_sql(number: DeliveryNumber) -> str:
    """Return the statement that stores a number.  If it changes no row, the transaction must not commit."""
    allowed = f"-counter >= {number.least:d} AND -counter < {number.value:d}"
    return f"UPDATE {TABLE} SET counter = {-number.value:d} WHERE {_row(number.hub, number.writer)} AND {allowed}"


def insert_sql(hub: str, writer: int, value: int) -> str:
    return f"INSERT INTO {TABLE} ({COLUMNS}) VALUES ({literal(hub)}, '{PREFIX}{writer:d}', {-value:d})"


def read(query: Query, hub: str) -> dict[int, int] | None:
    """Return a hub's numbers by writer, or None without its mark.  A dump may then be about to bring both."""
    rows = query(f"SELECT system_name, counter FROM {TABLE} WHERE hub = {literal(hub)}")
    numbers = {int(name.removeprefix(PREFIX)): -counter for name, counter in rows if name.startswith(PREFIX)}
    return numbers if any(counter >= 0 for _, counter in rows) else None


def fence(query: Query, hub: str, writers: int, reserve: Reserve) -> Fenced | None:
    """Carry out `DeliveryNumbers.fence`.  It replaces only a number that it has read, so it misses no commit."""
    before: dict[int, int] = {}
    value = -1
    for _ in range(ATTEMPTS):
        if (found := read(query, hub)) is None:
            return None
        found = dict.fromkeys(range(writers), 0) | found
        if not (unfenced := {writer: last for writer, last in found.items() if last != value}):
            return Fenced(before, found)
        before |= unfenced
        value = reserve(found)
        for writer, last in found.items():
            update = f"UPDATE {TABLE} SET counter = {-value:d} WHERE {_row(hub, writer)} AND counter = {-last:d}"
            query(update if last else insert_sql(hub, writer, value))
    raise Unavailable("Another process delivers under this hub's id. If it runs on a copy of the directory, stop it.")
