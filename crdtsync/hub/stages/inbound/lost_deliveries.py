"""Finds out whether a database that has lost its log, or has failed over, still has the deliveries that it answered.

A connector cannot see a restore that has removed only changes which its stream had not read.  The absence of those
deliveries would pass for edits, and revert the other databases.  So the two-way tables count as restored.
"""

from __future__ import annotations

from dataclasses import replace

from crdtsync.hub.connector import Gap, Page
from crdtsync.hub.rules.identity import known
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store.logs.delivery_numbers import GONE_BACK, StoredNumbers, has_gone_back
from crdtsync.hub.store.state import State

UNNUMBERED = "{system} stores no numbers of the hub's deliveries, so the hub cannot tell whether it still has them all."


def with_lost_deliveries(page: Page, config: HubConfig, store: State, system: str, worker: Worker) -> Page:
    """Return the page with the further gaps of a database that may lack deliveries.  Raises Unavailable."""
    kinds = {gap.kind for gap in page.gaps if not (gap.resource or gap.is_replaced or gap.is_log_whole)}
    if kinds.isdisjoint(("lost", "failover")) or not any(map(config.two_way, config.flows_of(system))):
        return page
    if worker.connector.can("delivery_numbers"):
        doubt = _doubt_about_numbers(store, system, worker)
    else:  # such a connector has to tell a failover from a lost log itself
        doubt = UNNUMBERED if "failover" in kinds else ""
    further = gaps_of_lost_deliveries(config, system, doubt.format(system=system)) if doubt else []
    return replace(page, gaps=[*page.gaps, *further])


def gaps_of_lost_deliveries(config: HubConfig, system: str, reason: str) -> list[Gap]:
    """The tables that the hub only reads have all that it has read, so they have merely lost their log."""
    tables = {flow.resource for flow in config.flows_of(system) if flow.inbound and config.two_way(flow)}
    return [Gap(reason, "failover"), *(Gap(reason, "restored", table) for table in sorted(tables))]


def _doubt_about_numbers(store: State, system: str, worker: Worker) -> str:
    """Compare the numbers in an order that is safe while other threads deliver and fence.

    The hub's numbers are read first, so a delivery can only put the database ahead.  The mismatch is read last, since
    a fence notes it before it raises the database's numbers.
    """
    if (identity := known.load(store, system)) is None:
        return ""
    stored = StoredNumbers(store, system)
    committed = stored.committed(identity.hub)
    if (found := worker.connector.delivery_numbers().read(identity.hub)) is None:
        return UNNUMBERED
    return GONE_BACK if has_gone_back(found, committed) or stored.mismatch == "gone back" else ""
