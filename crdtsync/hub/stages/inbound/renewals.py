"""Adapts a flow's links to columns whose values a migration has replaced as a whole.

- A column that returns to a model is a new one.  The model has emptied the field, so no former value comes back.
  `returned_counters.py` does that for a counter, in any database.
- A converted column shows its values in another form, and one that the hub has dropped from a copy comes back empty.
  Neither is an edit.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.config.renames import naming_of
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.migrations.documents import as_kept
from crdtsync.hub.rules.migrations.values import as_altered
from crdtsync.hub.spec import Alteration
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.remapping import linked_keys
from crdtsync.hub.stages.inbound.returned_counters import ReturnedCounter
from crdtsync.hub.store import state
from crdtsync.hub.store.links import assumptions, columns, corrections
from crdtsync.hub.store.links.edit import INITIAL, TICK, Rules, next_edit
from crdtsync.hub.store.links.link import Link

RENEWED = state.ROOT + "renewed/"  # + digest of the link: the returns and alterations to which the links are adapted
# + digest of the link: by field, the time of its last alteration and the last key whose link is adapted to that
ADAPTED = state.ROOT + "adapted/"
SLICE = 25  # records, which are one batch with the progress, however large they are


def renew_links(pipeline: Pipeline, route: Route) -> Iterator[None]:
    """Yields between slices.  It goes on where it was interrupted, since a value must be converted only once."""
    naming = naming_of(route.flow, pipeline.config.namings)
    if naming is None or not (naming.returned or naming.altered):
        return
    row_key = _renewed_key(route.link_prefix)
    returns, alterations = pipeline.state.rows.get(row_key, ({}, {}))
    returned = [name for name, count in naming.returned.items() if returns.get(name) != count]
    altered = {name: each for name, each in naming.altered.items() if alterations.get(name) != each.time}
    if not (returned or altered):
        return
    conversions = [_Conversion(pipeline, route, name, each) for name, each in altered.items()]
    sums = [name for name in returned if route.rules.policies.get(name) == "sum"]
    counters = [ReturnedCounter(pipeline, route, name, _returns_of_model(pipeline, route, name)) for name in sums]
    progress_key = _progress_key(route.link_prefix)
    for some in chunks(linked_keys(pipeline.state, route), SLICE):
        with pipeline.work() as work:
            for record in work.records(route.flow.entity, some):
                if (link := work.link(record, route.link_prefix)).exists:
                    for name in set(returned).difference(sums):
                        _empty(record, link, name)
                    for column in conversions + counters:
                        column.adapt(work, record, link)
                    record.dirty[route.link_prefix] = route.rules
                    record.touch(None)
            progress = {name: tuple(each) for name, each in pipeline.state.rows.get(progress_key, {}).items()}
            for name, each in altered.items():
                progress[name] = max(progress.get(name, (0.0, "")), (each.time, some[-1]))
            work.late[progress_key], work.atomic = progress, True
        yield
    for counter in counters:
        counter.finish()
    with pipeline.state.bucket.batch():
        times = {name: each.time for name, each in naming.altered.items()}
        pipeline.state.rows.put(row_key, (naming.returned, times))
        pipeline.state.rows.delete(progress_key)


def _returns_of_model(pipeline: Pipeline, route: Route, name: str) -> int:
    """Return to how many returns of a column the links of a flow's model are adapted."""
    if (reader := pipeline.config.model_of(route.flow)) is None:
        return 0
    returns, _ = pipeline.state.rows.get(_renewed_key(pipeline.routes[reader.name].link_prefix), ({}, {}))
    return int(returns.get(name, 0))


def _renewed_key(link_prefix: str) -> str:
    return RENEWED + state.digest(link_prefix)


def _progress_key(link_prefix: str) -> str:
    return ADAPTED + state.digest(link_prefix)


def _empty(record: Record, link: Link, name: str) -> None:
    """The edit comes just after the field's last one, so that it loses to all that the new column gets."""
    if (value := record.merged.values.get(name)) is not None:
        after = record.merged.time_of(name)
        corrections.take_edit(
            link, name, next_edit(None, link.edits.get(name), value, None, max(after, INITIAL) + TICK, after)
        )
    _forget_value(link, name)


def _forget_value(link: Link, name: str) -> None:
    columns.forget(link, name)
    assumptions.assume(link, name, None)


class _Conversion:
    """Adapts one field in the links of one flow."""

    def __init__(self, pipeline: Pipeline, route: Route, name: str, alteration: Alteration) -> None:
        self._route, self._name, self._alteration, self._rows = route, name, alteration, pipeline.state.rows
        self._as_kept = as_kept(pipeline.config, route.flow, route.flow.column_for(name))

    def adapt(self, work: Work, record: Record, link: Link) -> None:
        name = self._name
        if not (name in link.known or name in link.pending) or self._is_adapted(record.key):
            return
        if self._alteration.kind is None:
            _forget_value(link, name)
            return
        old = link.known.get(name, link.pending.get(name))  # the echo of the row's creation may be unread
        new = self._in_new_form(record.key, old)

        def renewed(value: Any) -> Any:
            """The model may have converted a copy's edit already."""
            return new if value in (old, new) else self._in_new_form(record.key, value)

        columns.convert(link, name, new, renewed)
        if not self._route.flow.table_like:
            self._convert_edits_of_copies(work, record)

    def _convert_edits_of_copies(self, work: Work, record: Record) -> None:
        """In its old form, a text would be written to a JSON column as a string."""
        layout = work.entity(record.entity).layout
        for prefix in layout.links if layout.renames else ():  # then this node writes all links
            edit = work.link(record, prefix).edits.get(self._name)
            if edit is None or prefix == self._route.link_prefix or self._has_copy_followed(prefix, record.key):
                continue
            if (value := self._in_new_form(record.key, edit.value)) != edit.value:
                corrections.take_edit(work.link(record, prefix), self._name, replace(edit, value=value))
                record.dirty.setdefault(prefix, Rules({}, history=False))

    def _is_adapted(self, key: str) -> bool:
        """Whether a renewal that was interrupted has converted the flow's link."""
        time, last_key = self._progress(self._route.link_prefix)
        return time == self._alteration.time and key <= last_key

    def _has_copy_followed(self, link_prefix: str, key: str) -> bool:
        """Whether a copy's link is adapted to the later alteration by which the copy has followed this one."""
        _, finished = self._rows.get(_renewed_key(link_prefix), ({}, {}))
        (time, last_key), since = self._progress(link_prefix), self._alteration.time
        return finished.get(self._name, 0.0) >= since or (time >= since and key <= last_key)

    def _progress(self, link_prefix: str) -> tuple[float, str]:
        time, last_key = self._rows.get(_progress_key(link_prefix), {}).get(self._name, (0.0, ""))
        return time, last_key

    def _in_new_form(self, key: str, stored: Any) -> Any:
        """A value that cannot be read or typed is left to the next reading."""
        fields, name = self._route.mapper.fields, self._name
        try:
            value = self._as_kept(as_altered(fields.unseal({name: stored})[name], self._alteration))
            return fields.replaced(key, name, stored, fields.convert({name: value})[name])
        except (Invalid, ValueError):
            return stored
