"""Decides about a dropped column or table without a person, if `follow_drops` or an answer with `--always` allows it.

An older dump may merely lack what seems to be dropped, and no catalogue tells the two apart.  But a dump replaces the
tables that it has, and the model's stream reports that.  And a dump that lacks a column also lacks those that were
added after it.

`follow_drops` loses no data, so it only waits until such a load is verified.  `--always` does, so the hub asks again.
"""

from __future__ import annotations

from msgspec.structs import replace

from crdtsync.hub.recovery.open_gaps import open_gap, was_replaced_since
from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.schema.tables.copies import Copies
from crdtsync.hub.schema.tables.earlier_changes import has_read_until
from crdtsync.hub.schema.tables.questions import Case
from crdtsync.hub.spec import Flow

LOAD_SECONDS = 24 * 3600  # after a load, in which it may explain a drop.  The copy may have been down meanwhile


def with_answer(copies: Copies, case: Case) -> Case | None:
    """Return the case, with an answer if it needs no person.  Return None while it has to wait."""
    saves = _follows_drops(copies, case)
    if case.answer or not (saves or (copies.cases.has_remembered_answer(case) and not case.conflict)):
        return case
    if not has_read_until(copies.worker.context, case.model, case.noticed) or (saves and _is_loading(copies, case)):
        copies.is_unfinished = True
        return None
    if saves:
        copies.cases.lapse(case, "With `follow_drops`, the hub saves the data.")
        return copies.cases.put(replace(case, answer="save", conflict=""))
    return case if _may_be_due_to_load(copies, case) else copies.cases.put(replace(case, answer="follow"))


def _follows_drops(copies: Copies, case: Case) -> bool:
    """A table that the file does not name has lost its flow, so the others with the same model stand for it."""
    config = copies.pipeline.config
    flows = [*config.flows_of(copies.system), *config.whole.without_additions.flows_of(copies.system)]
    flows = [flow for flow in flows if flow.table_like == case.model]
    flows = [flow for flow in flows if flow.entity == case.entity] or flows
    return bool(flows) and all(flow.follow_drops for flow in flows)


def _readers(copies: Copies, case: Case) -> list[Flow]:
    """Return the flows that would show a load: that of the column's table, or for a table all others."""
    readers = (flow for flow in copies.pipeline.config.flows_of(case.model) if flow.inbound)
    return [flow for flow in readers if case.topic == "table" or flow.entity == case.entity]


def _is_loading(copies: Copies, case: Case) -> bool:
    gaps = (open_gap(copies.pipeline.state, flow.name) for flow in _readers(copies, case))
    return any(gap is not None and gap.may_have_older_schema for gap in gaps)


def _may_be_due_to_load(copies: Copies, case: Case) -> bool:
    """Whether the column's table was replaced, or for a table all others.  Without verification, nothing says so."""
    store, since = copies.pipeline.state, case.noticed - LOAD_SECONDS
    concerned = _readers(copies, case)
    for flow in concerned if case.topic == "column" else ():
        model = load_model(store, flow.system, flow.resource)
        if model is not None and flow.column_for(case.field) in model.outlived_columns:
            return False
    return all(not flow.verify or was_replaced_since(store, flow.name, since) for flow in concerned)
