"""Says from the stored rows whether a flow has read all that its system had, or has delivered its first copy."""

from __future__ import annotations

from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory.decisions import Holder
from crdtsync.hub.store.state import State

COPIED = state.ROOT + "copied/"  # + flow: its fingerprint, once it has delivered what its sources had at first
BEGUN = ""  # in its place until then
INCOMPLETE = "incomplete"  # in the status of the task tables/SYSTEM: the flows whose tables await keys or indexes
REFUSED_KEYS = "refused_keys"  # likewise: by flow, the warning about a key or an index that its table cannot get
COMPUTED = state.ROOT + "computed/"  # + derived entity: true, once its query has been computed for all records


def is_read(store: State, flow: str, fingerprint: str) -> bool:
    """Whether a backfill of the inbound flow, as it is now, has come to its end."""
    return _last_read_as(store, flow) == fingerprint


def was_ever_read(store: State, flow: str) -> bool:
    """Whether a backfill of the inbound flow has come to its end, even if the flow has changed since."""
    return bool(_last_read_as(store, flow))


def _last_read_as(store: State, flow: str) -> str | None:
    fingerprint: str | None = store.rows.get(state.BACKFILLS + flow, {}).get("complete")
    return fingerprint


def was_computed(store: State, entity: str) -> bool:
    """Whether the derived entity has ever had all its records."""
    return bool(store.rows.get(COMPUTED + entity))


def has_had_first_copy(store: State, flow: Flow) -> bool:
    """Whether the outbound flow has delivered its first copy, even if the flow has changed since."""
    return bool(store.rows.get(COPIED + flow.name))


def has_read_all_rows(store: State, holder: Holder) -> bool:
    """False while the hub takes up a table again that it has had before; see `stages/inbound/resumption.py`."""
    return not holder.resumed_at or (holder.is_prepared and was_ever_read(store, holder.reader))
