"""Adapts a flow's links to columns whose values a migration has replaced as a whole.

- A column that returns to a model is a new one.  The model has emptied the field, so no former value comes back.
- A converted column shows its values in another form, and one that the hub has dropped from a copy comes back empty.
  Neither is an edit.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from crdtsync.hub.config.renames import naming_of
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.schema.migrations.values import as_altered
from crdtsync.hub.spec import Alteration
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.remapping import SLICE, linked_keys
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import INITIAL, TICK, Rules, next_edit
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.pieces import Reference
from crdtsync.hub.store.pii import is_sealed
from crdtsync.hub.store.records.record import Record
from crdtsync.hub.store.records.work import Work

RENEWED = state.ROOT + "renewed/"  # + digest of the link: the returns and alterations to which the links are adapted


def renew_links(pipeline: Pipeline, route: Route) -> Iterator[None]:
    """Yields between slices.  It can be repeated."""
    naming = naming_of(route.flow, pipeline.config.namings)
    if naming is None or not (naming.returned or naming.altered):
        return
    row_key = RENEWED + state.digest(route.link_prefix)
    returns, alterations = pipeline.state.rows.get(row_key, ({}, {}))
    returned = [name for name, count in naming.returned.items() if returns.get(name) != count]
    altered = {name: each for name, each in naming.altered.items() if alterations.get(name) != each.time}
    if not (returned or altered):
        return
    for some in chunks(linked_keys(pipeline.state, route), SLICE):
        with pipeline.work() as work:
            for record in work.records(route.flow.entity, some):
                if (link := work.link(record, route.link_prefix)).exists:
                    for name in returned:
                        _empty(record, link, name)
                    for name in altered.keys() & link.known.keys():
                        _alter(link, name, altered[name])
                        if not route.flow.table_like:
                            _convert_edits_of_copies(work, record, name, altered[name])
                    record.dirty[route.link_prefix] = route.rules
                    record.touch(None)
        yield
    pipeline.state.rows.put(row_key, (naming.returned, {name: each.time for name, each in naming.altered.items()}))


def _empty(record: Record, link: Link, name: str) -> None:
    """The edit comes just after the field's last one, so that it loses to all that the new column gets."""
    if (value := record.merged.values.get(name)) is not None:
        after = record.merged.time_of(name)
        link.edits[name] = next_edit(None, link.edits.get(name), value, None, max(after, INITIAL) + TICK, after)
    _forget_value(link, name)


def _forget_value(link: Link, name: str) -> None:
    link.assume(name, None)
    link.written.pop(name, None)
    link.pending.pop(name, None)


def _alter(link: Link, name: str, alteration: Alteration) -> None:
    if alteration.kind is None:
        _forget_value(link, name)
        return
    link.assume(name, _in_new_form(link.known[name], alteration))
    if name in link.pending:
        link.pending[name] = _in_new_form(link.pending[name], alteration)
    if (written := link.written.get(name)) is not None:
        written.value, written.stored = (_in_new_form(each, alteration) for each in (written.value, written.stored))
    if (edit := link.edits.get(name)) is not None:
        edit.value = _in_new_form(edit.value, alteration)


def _convert_edits_of_copies(work: Work, record: Record, name: str, alteration: Alteration) -> None:
    """In its old form, a text would be written to a JSON column as a string."""
    layout = work.entity(record.entity).layout
    for prefix in layout.links if layout.renames else ():  # then this node writes all links
        edit = work.link(record, prefix).edits.get(name)
        if edit is not None and (value := _in_new_form(edit.value, alteration)) != edit.value:
            edit.value = value
            record.dirty.setdefault(prefix, Rules({}, history=False))


def _in_new_form(value: Any, alteration: Alteration) -> Any:
    """A personal or a large value is left to the next reading."""
    return value if is_sealed(value) or Reference.parse(value) else as_altered(value, alteration)
