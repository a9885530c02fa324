"""Finds out whether a database that has lost its log has also lost deliveries that it had answered.

A connector cannot see a restore that has removed only changes which its stream had not read.  After a mere loss of the
log, `recovery/rows.py` would take the absence of those deliveries for edits, and revert the other databases.
"""

from __future__ import annotations

from dataclasses import replace

from crdtsync.hub.connector import Gap, Page
from crdtsync.hub.rules.identity import known
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store.logs.delivery_numbers import GONE_BACK, StoredNumbers, has_gone_back
from crdtsync.hub.store.state import State


def with_lost_deliveries(page: Page, store: State, system: str, worker: Worker) -> Page:
    """Return the page with a failover in place of its lost log, if a number has gone back.  Raises Unavailable."""
    if not (any(map(_is_lost_log, page.gaps)) and _lacks_delivery(store, system, worker)):
        return page
    finding = GONE_BACK.format(system=system)
    gaps = [Gap(f"{gap.reason} {finding}", "failover") if _is_lost_log(gap) else gap for gap in page.gaps]
    return replace(page, gaps=gaps)


def _is_lost_log(gap: Gap) -> bool:
    return gap.kind == "lost" and not (gap.resource or gap.is_replaced or gap.is_log_whole)


def _lacks_delivery(store: State, system: str, worker: Worker) -> bool:
    """Compare the numbers in an order that is safe while other threads deliver and fence.

    The hub's numbers are read first, so a delivery can only put the database ahead.  The mismatch is read last, since
    a fence notes it before it raises the database's numbers.
    """
    stored, identity = StoredNumbers(store, system), known.load(store, system)
    if identity is None or not (committed := stored.committed(identity.hub)):
        return False
    connector = worker.connector
    found = connector.delivery_numbers().read(identity.hub) if connector.can("delivery_numbers") else None
    return (found is not None and has_gone_back(found, committed)) or stored.mismatch == "gone back"
