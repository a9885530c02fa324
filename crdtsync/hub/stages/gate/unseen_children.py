"""Refuses a deletion whose cascade would delete a row that the deleting database has not seen.

Such a row is, for example, an order that was entered meanwhile.  The foreign key would delete it, and the hub would
carry the loss everywhere.  The deletion becomes a dead letter instead, as it would with `ON DELETE RESTRICT`.

If the deleting database has such a foreign key itself, and the hub reads the deletions of those rows there, then every
row that is left is unseen.  Otherwise a row is unseen if it has changed since the deletion, or if the hub has yet to
deliver it there.  If that database never gets these rows, the foreign key decides.

A one-way copy of such databases waits too, or it would lose the row while a person has yet to decide about it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Result, Write
from crdtsync.hub.kit.whole_rows import CascadedRows
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.places import Places, may_have_row
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.migrations.models import model_in
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.gate.unread_edits import unread_values

REASON = (
    "Through a foreign key, the deletion would also delete {child}, which nobody has deleted. Delete that row in "
    "{system} or give it another parent, or bring its parent back with `crdtsync hub undo`."
)
REASON_IN_COPY = (
    "Through a foreign key, the deletion would also take {child}, which nobody has deleted. The hub deletes the parent "
    "here once that record has gone or has another parent."
)


def refusals(
    pipeline: Pipeline, route: Route, connector: Connector, deletions: Sequence[Write]
) -> Iterator[tuple[str, Result]]:
    """Yield the key and the result of each of a flow's deletions that has to wait.  Raises Unavailable."""
    if not (deletions and connector.can("cascaded_rows")):
        return
    system, routes = route.flow.system, pipeline.routes.values()
    own = [each for each in routes if each.flow.system == system]
    readers = {each.flow.resource: each for each in own if not each.two_way and _gets_rows(each)}
    readers |= {each.flow.resource: each for each in own if _reports_deletions(each)}
    if not readers:
        return
    writers = {(each.flow.system, each.flow.entity): each for each in routes if _gets_rows(each)}
    parents, found = _with_deleters(pipeline, route, deletions), dict[str, str]()
    with suppress(NotImplementedError):
        for page in connector.cascaded_rows(route.flow, deletions):
            (parent, deleter), reader = parents[page.key], readers.get(page.resource)
            writer = reader and writers.get((deleter, reader.flow.entity))
            if reader is None or writer is None or page.key in found:
                continue
            if not reader.flow.inbound:
                if name := _name_if_kept(pipeline, page, reader, writer, parent):
                    found[page.key] = REASON_IN_COPY.format(child=name)
            elif name := _name_if_unseen(pipeline, page, reader, writer, parent):
                found[page.key] = REASON.format(child=name, system=system)
    yield from ((key, Result("rejected", reason, curable=True)) for key, reason in found.items())


def _reports_deletions(route: Route) -> bool:
    flow = route.flow
    return flow.inbound and route.exact and flow.reads_deletes and not (flow.movements or flow.dry_run)


def _gets_rows(route: Route) -> bool:
    """Return whether a database gets other systems' rows, and the hub can tell which of them it has had."""
    if not (route.flow.outbound and route.is_database and route.flow.deliver == "state") or route.flow.dry_run:
        return False
    return not route.two_way or (route.exact and route.reading.flow.reads_deletes)


def _with_deleters(pipeline: Pipeline, route: Route, deletions: Sequence[Write]) -> dict[str, tuple[Record, str]]:
    """Return by key each record and the system that has deleted it, or the store's name if none has."""
    work, entity, found = Work(pipeline.state), route.flow.entity, {}
    for record in work.records(entity, [write.key for write in deletions]):
        for prefix in pipeline.layouts[entity].links:
            work.link(record, prefix)
        found[record.key] = record, pipeline.mergers[entity].voided_edits.deletion(record)[1].system
    return found


def _name_if_kept(pipeline: Pipeline, page: CascadedRows, copy: Route, writer: Route, parent: Record) -> str:
    """Like `_name_if_unseen` for a row of a one-way copy."""
    work, sources = Work(pipeline.state), pipeline.config.flows_about(copy.flow.entity)
    has_other_source = any(each.inbound and each.system != writer.flow.system for each in sources)
    with suppress(Invalid):
        if writer.two_way and has_other_source and (key := copy.mapper.key(page.records[page.resource])):
            record = work.record(copy.flow.entity, key)
            return record.name if record.merged.exists and _is_unseen(pipeline, work, writer, parent, record) else ""
    return ""


def _name_if_unseen(pipeline: Pipeline, page: CascadedRows, reader: Route, writer: Route, parent: Record) -> str:
    """Name a row that the cascade reaches.  `writer` delivers such rows to the database that has deleted `parent`."""
    work, row = Work(pipeline.state), page.records[page.resource]
    try:
        if not reader.mapper.matches(row):
            return ""  # the hub will never read it
        spelled = reader.mapper.key(row)
    except Invalid:
        spelled = None
    if spelled is None:
        return f"a row of {page.table}" if writer.two_way else ""
    if (key := Places(work, reader).record_key(spelled)) is None:
        return ""  # it is being removed
    record = work.record(reader.flow.entity, key)
    link = work.link(record, reader.link_prefix)
    if not (record.merged.version and link.exists):
        return record.name  # the hub has yet to read it
    if not record.merged.exists:
        return ""  # its own deletion is due too
    is_unseen = _is_unseen(pipeline, work, writer, parent, record) or any(unread_values(reader, key, link, row))
    return record.name if is_unseen else ""


def _is_unseen(pipeline: Pipeline, work: Work, writer: Route, parent: Record, child: Record) -> bool:
    if writer.two_way and _refers_to(pipeline, work, writer, parent.entity):
        return True
    is_newer = child.merged.version > parent.merged.version or child.merged.time > parent.merged.time
    return is_newer or _is_undelivered(work, writer, child)


def _is_undelivered(work: Work, writer: Route, record: Record) -> bool:
    if not writer.two_way:
        return may_have_row(work, writer, record)
    link, values = work.link(record, writer.link_prefix), writer.mapper.select(record.merged.values)
    return not (link.exists and all(link.has(name, value) for name, value in values.items()))


def _refers_to(pipeline: Pipeline, work: Work, child: Route, entity: str) -> bool:
    """Return whether foreign keys lead from a flow's table to an entity's table in the same database."""
    system = child.flow.system
    flows = (flow for flow in pipeline.config.flows_about(entity) if flow.system == system)
    parents = {model.name for flow in flows if (model := model_in(work.cached, system, flow.resource))}
    tables, reached = [child.flow.resource], set[str]()
    while tables:
        model = model_in(work.cached, system, tables.pop())
        found = {key.table for key in model.table.foreign_keys} - reached if model else set()
        reached |= found
        tables += found
    return not parents.isdisjoint(reached)
