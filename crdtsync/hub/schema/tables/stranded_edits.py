"""Lists a two-way copy's edits of a table that its model has dropped, as `outdated_edits.py` does those of a column.

The table's flows have ended, perhaps before the copy's log was read.  So this compares the copy's rows with the links,
which the store keeps.  A value is an edit if the hub has not known of it, or has read it and never written it to the
model.  Each row with such values gets one report.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import islice
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.config import added
from crdtsync.hub.config.routes import Route, compile_routes
from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.schema.tables.copies import Copies
from crdtsync.hub.schema.tables.questions import Case
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, UNKNOWN, is_dated
from crdtsync.hub.store.links.link import Link, Written
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.logs import dead_letters

REPORTS_MAX = 1000  # for one table of one copy
VALUE_LENGTH_MAX = 1000
LEFT_OUT = "(only in the table)"  # in place of a personal or long value, since no erasure reaches an ended entity

DROPPED = "{model} has dropped the table {table} before an edit of it has arrived from {copy}."
ADVICE = "`crdtsync hub dlq show` has the values. Enter them where they belong now, and then drop this report."
TOO_MANY = f"Only the first {REPORTS_MAX:,} edited rows are listed. The others are in the table's saved data."

Values = dict[str, Any]


def list_edits(copies: Copies, case: Case) -> None:
    """Call it while the copy still has the table.  A second call gives the same reports.  Raises Unavailable."""
    pipeline, config = copies.pipeline, _as_before_the_drop(copies.pipeline.config)
    routes = compile_routes(config, pipeline.cipher, pipeline.state)
    writers = {each.system: routes[each.name] for each in config.flows_about(case.entity) if each.outbound}
    own, model = writers.get(copies.system), writers.get(case.model)
    if own is None or model is None or not own.two_way:
        return
    reason = DROPPED.format(model=case.model, table=model.flow.resource, copy=copies.system)
    with closing(connect(config, copies.system, pipeline.state)) as connector:
        edits = _Edits(copies, own, model)
        found = (each for page in connector.scan(own.flow, None) for each in edits.among(page.events))
        listed = list(islice(found, REPORTS_MAX + 1))
    for number, (key, values) in enumerate(listed):
        text = f"{reason} {ADVICE if number < REPORTS_MAX else TOO_MANY}"
        id = "r" + state.digest(case.id, copies.system, key)[:15]
        letter = dead_letters.report(pipeline.clock.time(), own.reading.flow, key, text)
        pipeline.state.rows.put(state.DEAD_LETTERS + id, letter | {"id": id, "payload": values})


def _as_before_the_drop(config: HubConfig) -> HubConfig:
    """The entities of all dropped tables return together, since they may refer to each other."""
    return added.with_these(config, [replace(each, ending=None) for each in config.additions if each.ending])


class _Edits:
    """Finds the edits in the rows of one copy.  The routes are those that write the copy and its model."""

    def __init__(self, copies: Copies, own: Route, model: Route) -> None:
        self._copies, self._own, self._model, self._fields = copies, own, model, own.reading.fields

    def among(self, events: list[Event]) -> Iterator[tuple[str, Values]]:
        """Yield the key of each edited row, and its edited values by column."""
        if self._copies.worker.stopping:
            raise Unavailable("The hub is stopping.")
        rows, work = dict(self._read(events)), Work(self._copies.pipeline.state)
        for record in (each for each in work.records(self._own.flow.entity, list(rows)) if not each.merged.erased):
            own, model = (work.link(record, route.link_prefix) for route in (self._own, self._model))
            values = rows[record.key]
            if not model.exists and (not own.exists or _is_undelivered(EXISTS, own, model)):
                yield record.key, self._shown(values)
            elif edited := {name: each for name, each in values.items() if self._is_edit(name, each, own, model)}:
                yield record.key, self._shown(edited)

    def _read(self, events: list[Event]) -> Iterator[tuple[str, Values]]:
        for event in events:
            with suppress(Invalid):  # the hub could not have carried such a row over in any case
                key, values = self._own.reading.key(event.data), self._own.reading.read(event.data)
                if key is not None and values is not None:
                    yield key, values

    def _is_edit(self, name: str, value: Any, own: Link, model: Link) -> bool:
        """A column that a person has added to the copy was never meant for the model."""
        if model.has_never_seen(name) or self._has(model, name, value):
            return False
        if not self._has(own, name, value):
            return True
        is_counter = self._own.rules.policies.get(name) == "sum"
        return _is_undelivered(name, own, model) and (is_counter or own.has(name, own.edits[name].value))

    def _has(self, link: Link, name: str, value: Any) -> bool:
        with suppress(ValueError):  # a value that cannot be unsealed equals no other
            present = self._fields.unseal({name: link.present(name)})[name]
            return link.has(name, value) or (present is not UNKNOWN and same(present, value))
        return False

    def _shown(self, values: Values) -> Values:
        def is_left_out(name: str) -> bool:
            return name in self._fields.personal or len(str(values[name])) > VALUE_LENGTH_MAX

        return {self._own.flow.column_for(name): LEFT_OUT if is_left_out(name) else values[name] for name in values}


def _is_undelivered(name: str, own: Link, model: Link) -> bool:
    edit = own.edits.get(name)
    if edit is None or not is_dated(edit.time) or own.basis(name, edit.time) < Basis.REPORTED:
        return False
    return model.written.get(name, Written()).time < edit.time
