"""Conflicts of the kind `oversold`: a database refuses a counter's total, as after two sales of the last item.

A record has one for each such field, however many systems refuse it.  The node that runs a system opens it, and closes
it once the total is no longer refused.  It holds nothing: the link only keeps that very total from being sent again.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Any

from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.merge import level_conflicts
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import UNKNOWN, Snapshot

log = logging.getLogger("crdtsync.hub")

KIND = "oversold"


def _id(record: Record, name: str) -> str:
    return state.digest(KIND, record.name, name)[:12]


def is_open(work: Work, record: Record, name: str) -> bool:
    return work.get(state.OPEN_CONFLICTS + _id(record, name)) is not None


def suspects(totals: Snapshot, reason: str) -> Snapshot:
    """Return the counters of a refused write that are likely at fault.  The others are sent again without them."""
    named = {name: value for name, value in totals.items() if name in reason} or totals
    return {name: value for name, value in named.items() if value is not None and value < 0} or named


def report(work: Work, record: Record, flow: Flow, name: str, total: Any, refusal: str) -> None:
    """Open a field's conflict, or bring it up to date."""
    id, links = _id(record, name), work.entity(record.entity).layout.links
    cause = (
        f"The changes of all systems add up to {total} for {name} of {record.name}, which {flow.system} does not "
        f"allow, as when two sites have both sold the last item. {refusal}"
    )
    if (row := work.get(state.OPEN_CONFLICTS + id)) is None:
        row = level_conflicts.new_row(record, flow.system, name, flow.fields[name], total, total, cause, id)
        log.warning("%s See: crdtsync hub conflicts show %s", cause, id)
    levels = {link.system: work.link(record, prefix).present(name) for prefix, link in links.items()}
    now = work.clock.time()
    sides = [{"system": system, "value": each, "time": now} for system, each in levels.items() if each is not UNKNOWN]
    news = {"kind": KIND, "policy": "sum", "sides": sides, "value": total, "cause": cause}
    record.rows[state.OPEN_CONFLICTS + id] = row | news


def lapse(work: Work, record: Record, names: Iterable[str]) -> None:
    """One system no longer refuses these fields.  Close their conflicts, unless another refuses the present total."""
    for name in names:
        value = record.merged.values.get(name)
        links = (work.link(record, prefix) for prefix in work.entity(record.entity).layout.links)
        if all(link.refused.get(name, UNKNOWN) != value for link in links):
            close(work, record, name, "lapsed", value, reason="No system refuses the total any more.")


def close(work: Work, record: Record, name: str, status: str, value: Any, *, by: str = "", reason: str) -> None:
    id = _id(record, name)
    if (row := work.get(state.OPEN_CONFLICTS + id)) is not None:
        outcome = {"status": status, "value": value, "closed": work.clock.time(), "by": by, "reason": reason}
        record.rows |= {state.OPEN_CONFLICTS + id: None, state.CLOSED_CONFLICTS + id: row | outcome}


def follow_rename(work: Work, record: Record, target: Record) -> None:
    """Call it once the links have moved to the `target`."""
    for name in {name for link in target.links.values() for name in link.refused}:
        if (row := work.get(key := state.OPEN_CONFLICTS + _id(record, name))) is not None:
            id = _id(target, name)
            record.rows[key], target.rows[state.OPEN_CONFLICTS + id] = None, row | {"id": id, "key": target.key}
