"""Says whether an older dump, and no migration, may be the cause of a difference in the schema."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

LOAD_SECONDS = 24 * 3600  # after a load, in which it may explain a drop.  The copy may have been down meanwhile


def may_explain_drop(store: State, readers: list[Flow], field: str | None, noticed: float) -> bool:
    """Return whether a dropped field's table was replaced, or all these tables if `field` is None.

    Without verification, nothing says that it was not.
    """
    for flow in readers:
        model = load_model(store, flow.system, flow.resource)
        if field is not None and model is not None and flow.column_for(field) in model.outlived_columns:
            return False
    return all(not flow.verify or _was_replaced_since(store, flow.name, noticed - LOAD_SECONDS) for flow in readers)


def _was_replaced_since(store: State, flow: str, moment: float) -> bool:
    """Return whether the flow's table was restored or replaced, and its verification had not ended by that time."""
    if (gap := open_gap(store, flow)) is not None and gap.may_have_older_schema:
        return True
    row = store.logs.get(state.VERIFIED + flow)  # which is stored before the gap is closed
    return row is not None and row.get("replaced", 0) > moment


def risks_of_copying(store: State, model: Flow, *, has_lost_key: bool) -> Iterator[str]:
    """Yield a warning if a table is about to be copied again from one that may be a dump, which adds the keys last."""
    if (gap := open_gap(store, model.name)) and ("restored" in gap.kinds or (gap.is_replaced and has_lost_key)):
        yield f"{model.system} may have been restored."
