"""Refuses a deletion whose cascade would delete a row that the deleting database has not deleted.

A database reports the rows that its own cascade has taken.  So a row that is left below the parent here is one that it
has not seen, such as an order that was entered meanwhile.  The foreign key would delete that row, and the hub would
carry the loss everywhere.  The deletion becomes a dead letter instead, as it would with `ON DELETE RESTRICT`.

That says nothing about a table whose deletions the deleting database does not report.  There the foreign key decides.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Result, Write
from crdtsync.hub.kit.whole_rows import CascadedRows
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.core.pipeline import Pipeline

REASON = (
    "Through a foreign key, the deletion would also delete {child}, which nobody has deleted. Delete that row in "
    "{system} or give it another parent, or bring its parent back with `crdtsync hub undo`."
)


def refusals(
    pipeline: Pipeline, route: Route, connector: Connector, deletions: Sequence[Write]
) -> Iterator[tuple[str, Result]]:
    """Yield the key and the result of each of a flow's deletions that has to wait.  Raises Unavailable."""
    if not (deletions and route.two_way and connector.can("cascaded_rows")):
        return
    system, readers = route.flow.system, [each for each in pipeline.routes.values() if _reports_deletions(each)]
    children = {each.flow.resource: each for each in readers if each.flow.system == system}
    reported = {(each.flow.system, each.flow.entity) for each in readers}
    deleters, found = _deleters(pipeline, route, deletions), dict[str, str]()
    with suppress(NotImplementedError):
        for page in connector.cascaded_rows(route.flow, deletions):
            child, deleter = children.get(page.resource), deleters[page.key]
            if child is None or page.key in found or (deleter, child.flow.entity) not in reported:
                continue
            if name := _name_if_alive(Work(pipeline.state), child, page):
                found[page.key] = REASON.format(child=name, system=system)
    yield from ((key, Result("rejected", reason, curable=True)) for key, reason in found.items())


def _reports_deletions(route: Route) -> bool:
    return route.flow.inbound and route.two_way and route.exact and route.flow.reads_deletes


def _deleters(pipeline: Pipeline, route: Route, deletions: Sequence[Write]) -> dict[str, str]:
    """Return by key the system that has deleted each record, or the store's name if none has."""
    work, entity, systems = Work(pipeline.state), route.flow.entity, {}
    for record in work.records(entity, [write.key for write in deletions]):
        for prefix in pipeline.layouts[entity].links:
            work.link(record, prefix)
        systems[record.key] = pipeline.mergers[entity].voided_edits.deletion(record)[1].system
    return systems


def _name_if_alive(work: Work, route: Route, page: CascadedRows) -> str:
    """Name a row that the cascade reaches, unless its own deletion is due too.  Nobody has deleted an unread row."""
    try:
        spelled = route.mapper.key(page.records[page.resource])
    except Invalid:
        spelled = None
    if spelled is None:
        return f"a row of {page.table}"
    if (key := Places(work, route).record_key(spelled)) is None:
        return ""  # it is being removed
    record = work.record(route.flow.entity, key)
    is_due = not record.merged.exists and record.merged.version and work.link(record, route.link_prefix).exists
    return "" if is_due else record.name
