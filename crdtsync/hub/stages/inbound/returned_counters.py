"""Starts a counter afresh when its column is dropped and added again.

Each database makes that migration at its own time.  Only the first of them empties the counter, or the second would
discard the changes since.  So the returns of a column are numbered, and the store has the last that has emptied it.
Every link forgets its value, and `edits/openings.py` takes the next one as the column's opening.

An invited site empties none, and waits for the office; see `rules/migrations/early_counters.py`.
"""

from __future__ import annotations

from crdtsync.hub.config.renames import naming_of, stored_namings
from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store import state
from crdtsync.hub.store.links import assumptions, columns, corrections
from crdtsync.hub.store.links.edit import BLANK, INITIAL, NEVER, TICK, Edit, Rules, next_edit
from crdtsync.hub.store.links.link import Link

# + entity/digest of the field: the number of a return, whether it has emptied all records, and else the last key
EMPTIED = state.ROOT + "emptied-counters/"


class ReturnedCounter:
    """Adapts one flow's links to the return of one counter's column."""

    def __init__(self, pipeline: Pipeline, route: Route, name: str, model_adapted: int) -> None:
        """`model_adapted` is the number of the last return to which the links of the flow's model are adapted."""
        self._pipeline, self._flow, self._name = pipeline, route.flow, name
        self._key = f"{EMPTIED}{route.flow.entity}/{state.digest(name)}"
        self._number = 0 if pipeline.config.site else self._number_of_return(model_adapted)

    def adapt(self, work: Work, record: Record, link: Link) -> None:
        """Call it in the order of the records' keys."""
        columns.forget(link, self._name)
        if self._name not in link.edits:
            corrections.take_edit(link, self._name, Edit(BLANK, None, None, NEVER))
        if (progress := (self._number, False, record.key)) > self._progress():
            self._empty(work, record, link)
            work.late[self._key] = progress

    def finish(self) -> None:
        """Call it after the last record."""
        with self._pipeline.work() as work:
            work.late[self._key] = max(self._progress(), (self._number, True, ""))

    def _progress(self) -> tuple[int, bool, str]:
        number, is_done, last_key = self._pipeline.state.rows.get(self._key, (0, True, ""))
        return number, is_done, last_key

    def _number_of_return(self, model_adapted: int) -> int:
        """Return 0 if the database only lacks the total: it may be restored, or its model still has the column."""
        store, reader = self._pipeline.state, self._pipeline.config.model_of(self._flow)
        if (gap := open_gap(store, self._flow.name)) and gap.may_have_gone_back:
            return 0
        if reader is None:
            return self._returns_in(self._flow)
        returns = self._returns_in(reader)  # before the model, or a return in between would count twice
        model = load_model(store, reader.system, reader.resource)
        is_awaited = model is not None and reader.column_for(self._name) in model.dropped_columns
        number = returns + 1 if is_awaited else self._returns_in(reader)
        return number if number > model_adapted else 0

    def _returns_in(self, flow: Flow) -> int:
        """The running configuration may be behind the store."""
        naming = naming_of(flow, [*stored_namings(self._pipeline.state, flow.system), *self._pipeline.config.namings])
        return naming.returned.get(self._name, 0) if naming else 0

    def _empty(self, work: Work, record: Record, link: Link) -> None:
        name, merged, layout = self._name, record.merged, work.entity(record.entity).layout
        after = max(merged.time_of(name), merged.deleted_at, INITIAL)
        if not layout.renames:  # other nodes write the other links, so this one's share has to cancel theirs
            total = merged.values.get(name)
            corrections.take_edit(link, name, next_edit("sum", link.edits[name], total, None, after + TICK, after))
            assumptions.assume(link, name, None)
            return
        for prefix in layout.links:
            if name in (each := work.link(record, prefix)).edits:
                corrections.take_edit(each, name, Edit(after + TICK, None, None, after))
                record.dirty.setdefault(prefix, Rules({}, history=False))
        merged.store_edits.pop(name, None)
        record.merged_changed = True
        self._pipeline.mergers[record.entity].starts.lapse(record, [name], "The column was dropped.")
