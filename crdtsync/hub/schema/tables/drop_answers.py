"""Decides about a dropped column or table without a person, if `follow_drops` or an answer with `--always` allows it.

An older dump may merely lack what seems to be dropped, and no catalogue tells the two apart.  But a dump replaces the
tables that it has, and the model's stream reports that.  And a dump that lacks a column also lacks those that were
added after it.

`follow_drops` loses no data, so it only waits until such a load is verified.  `--always` does, so the hub asks again.
"""

from __future__ import annotations

from msgspec.structs import replace

from crdtsync.hub.recovery import waits
from crdtsync.hub.recovery.older_dumps import may_explain_drop
from crdtsync.hub.schema.tables.copies import Copies
from crdtsync.hub.schema.tables.questions import Case
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.inbound.log_waits import has_read_until


def with_answer(copies: Copies, case: Case) -> Case | None:
    """Return the case, with an answer if it needs no person.  Return None while it has to wait."""
    saves = _follows_drops(copies, case)
    if case.answer or not (saves or (copies.cases.has_remembered_answer(case) and not case.conflict)):
        return case
    store, readers = copies.pipeline.state, _readers(copies, case)
    is_read = has_read_until(copies.worker.context, case.model, case.noticed)
    if not is_read or (saves and waits.reason_to_wait(store, "follow drop", readers)):
        copies.is_unfinished = True
        return None
    if saves:
        copies.cases.lapse(case, "With `follow_drops`, the hub saves the data.")
        return copies.cases.put(replace(case, answer="save", conflict=""))
    field = case.field if case.topic == "column" else None
    return (
        case
        if may_explain_drop(store, readers, field, case.noticed)
        else copies.cases.put(replace(case, answer="follow"))
    )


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
