"""Keeps a restored hub from bringing back a record whose deletion only an echo still shows.

The original deletion may be in a branch's lost log, and a row that a subset lacks passes for one that the hub has
removed.  But the hub deletes a row in a database that gets all records only if the record itself is deleted.

The row may also have been inserted again since.  So the echo counts only once all sources are read, and none has it.
"""

from __future__ import annotations

from itertools import islice

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.lost_time import OUTDATED
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store import state
from crdtsync.hub.store.links import corrections
from crdtsync.hub.store.links.edit import EXISTS, Edit, just_after
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis

NOTES = state.ROOT + "forgotten-deletions/"  # + digests of the entity and of the key: [key, {flow: echo's time}]
RECORDS_AT_ONCE = 250  # under the pipeline's lock


def note(work: Work, route: Route, writer: Route, record: Record, time: float) -> None:
    """Note the echo of a deletion if the hub has forgotten that write.  Call it before the link takes the echo."""
    gets_all_records = not (writer.flow.restriction or writer.flow.where or writer.flow.transform)
    link = work.link(record, route.link_prefix)
    if gets_all_records and route.flow.deletes and not (route.flow.is_keyless or link.was_deleted_by_hub):
        name = _prefix(route) + state.digest(record.key)
        _, echoes = work.get(name) or (record.key, {})
        work.late[name] = [record.key, echoes | {route.flow.name: time}]


def take_some(pipeline: Pipeline, route: Route) -> bool:
    """Decide about some noted records if no other flow has yet to be read again.  Return whether there were any."""
    rows, flows = pipeline.state.rows, pipeline.config.flows_about(route.flow.entity)
    readers = [pipeline.routes[each.name] for each in flows if each.inbound]
    if [each.flow.name for each in readers if rows.get(OUTDATED + each.flow.name)] != [route.flow.name]:
        return False
    if not (notes := list(islice(pipeline.state.bucket.keys(_prefix(route)), RECORDS_AT_ONCE))):
        return False
    own_systems = pipeline.layouts.own_systems  # with branches, a node changes only the links of these
    ours = [each for each in readers if not own_systems or each.flow.system in own_systems]
    with pipeline.work() as work:
        for key, echoes in map(rows.get, notes):
            record = work.record(route.flow.entity, key)
            is_outdated = record.merged.exists and record.merged.time_of(EXISTS) <= max(echoes.values())
            links = {each.flow.name: work.link(record, each.link_prefix) for each in readers}
            if is_outdated and not any(_keeps_record(link, has_echo=name in echoes) for name, link in links.items()):
                for witness in islice((each for each in ours if each.flow.name in echoes), 1):
                    _delete(witness, record, links[witness.flow.name])
        work.late |= dict.fromkeys(notes)
    return True


def _keeps_record(link: Link, *, has_echo: bool) -> bool:
    """Return whether a system has the row, or is to get it back because a person has decided so."""
    if link.is_removed:
        return link.claims_row
    if has_echo or link.was_deleted_by_hub:
        return link.may_exist
    return link != Link()  # only a system that has never had the row has no say


def _delete(route: Route, record: Record, link: Link) -> None:
    created_at = record.merged.time_of(EXISTS)
    corrections.take_edit(link, EXISTS, Edit(just_after(created_at), False, True, created_at))
    corrections.mark(link, EXISTS, Basis.ECHOED)
    record.dirty[route.link_prefix] = route.rules
    record.touch([EXISTS])


def _prefix(route: Route) -> str:
    return f"{NOTES}{state.digest(route.flow.entity)}/"
