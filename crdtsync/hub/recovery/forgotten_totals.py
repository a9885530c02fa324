"""Keeps a restored hub from overwriting a counter on which all databases agree, if that number is its own.

The logs do not determine every total.  A person may have corrected it, as in a conflict of the kind `repeat`, and what
a row that was inserted again adds depends on the order of the merges.  Only the echoes of such a total are left.

Rows can also agree by chance, while each lacks the same amount from the others.  So the hub asks, and does not simply
take their number.  If an edit has followed the last echo, that edit explains the difference, and nobody is asked.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.forgotten_increments import doubt
from crdtsync.hub.recovery.lost_time import OUTDATED, lost_since
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import Snapshot

NOTES = state.ROOT + "forgotten-totals/"  # + digests of the entity and of the link's counter: [key, field, echo's time]
RECORDS_AT_ONCE = 250  # under the pipeline's lock


def note(work: Work, route: Route, record: Record, echo: Snapshot, time: float) -> None:
    """Note the counters that a forgotten write has changed.  Call it before the link takes the echo."""
    link = work.link(record, route.link_prefix)
    for name, value in echo.items():
        if route.rules.policies.get(name) == "sum" and value != link.present(name):
            work.late[_prefix(route) + state.digest(route.link_prefix, record.key, name)] = [record.key, name, time]


def compare_some(pipeline: Pipeline, route: Route) -> bool:
    """Compare some noted counters if no other two-way flow has yet to be read again.  Return whether there were any."""
    rows, flows = pipeline.state.rows, pipeline.config.flows_about(route.flow.entity)
    readers = [pipeline.routes[each.name] for each in flows if each.inbound and pipeline.routes[each.name].two_way]
    if [each.flow.name for each in readers if rows.get(OUTDATED + each.flow.name)] != [route.flow.name]:
        return False
    if not (notes := list(islice(pipeline.state.bucket.keys(_prefix(route)), RECORDS_AT_ONCE))):
        return False
    own_systems = pipeline.layouts.own_systems  # with branches, a node changes only the links of these
    ours = [each for each in (route, *readers) if not own_systems or each.flow.system in own_systems]
    with pipeline.work() as work:
        for key, name, echoed_at in map(rows.get, notes):
            record = work.record(route.flow.entity, key)
            if record.merged.time_of(name) <= echoed_at and _agree_on_another_total(work, readers, record, name):
                for holder in islice((each for each in ours if work.link(record, each.link_prefix).exists), 1):
                    doubt(work, holder, record, name, lost_since(rows, route.flow.name))
        work.late |= dict.fromkeys(notes)
    return True


def _agree_on_another_total(work: Work, readers: Sequence[Route], record: Record, name: str) -> bool:
    links = (work.link(record, each.link_prefix) for each in readers)
    holders = [link for link in links if link.exists and name in link.known]
    if len(holders) < 2 or not record.merged.exists or name not in record.merged.values:
        return False
    agree = all(link.present(name) == holders[0].present(name) for link in holders)
    return agree and not any(link.has(name, record.merged.values[name]) for link in holders)


def _prefix(route: Route) -> str:
    return f"{NOTES}{state.digest(route.flow.entity)}/"
