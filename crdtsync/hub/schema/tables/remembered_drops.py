"""Applies an answer with `--always` to a dropped column or table, unless an older dump may merely lack it.

No catalogue tells the two apart.  But a dump replaces the tables that it has, and the model's stream reports that.  And
a dump that lacks a column also lacks those that were added after it.
"""

from __future__ import annotations

from msgspec.structs import replace

from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.schema.tables.copies import Copies
from crdtsync.hub.schema.tables.earlier_changes import has_read_until
from crdtsync.hub.schema.tables.questions import Case
from crdtsync.hub.store.logs import verifications

LOAD_SECONDS = 24 * 3600  # after a load, in which it may explain a drop.  The copy may have been down meanwhile


def with_answer(copies: Copies, case: Case) -> Case | None:
    """Return the case, answered if a remembered answer covers it.  None while that is unknown."""
    if case.answer or case.conflict or not copies.cases.has_remembered_answer(case):
        return case
    if not has_read_until(copies.worker.context, case.model, case.noticed):
        copies.is_unfinished = True
        return None
    return case if _may_be_due_to_load(copies, case) else copies.cases.put(replace(case, answer="follow"))


def _may_be_due_to_load(copies: Copies, case: Case) -> bool:
    """Whether the column's table was replaced, or for a table all others.  Without verification, nothing says so."""
    store, since = copies.pipeline.state, case.noticed - LOAD_SECONDS
    readers = [flow for flow in copies.pipeline.config.flows_of(case.model) if flow.inbound]
    concerned = [flow for flow in readers if case.topic == "table" or flow.entity == case.entity]
    for flow in concerned if case.topic == "column" else ():
        model = load_model(store, flow.system, flow.resource)
        if model is not None and flow.column_for(case.field) in model.outlived_columns:
            return False
    return all(not flow.verify or verifications.was_replaced_since(store, flow.name, since) for flow in concerned)
