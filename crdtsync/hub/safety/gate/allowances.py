"""The kinds of deletion that a person has allowed for a flow from then on.  They lapse when the flow is changed."""

from __future__ import annotations

from crdtsync.hub.safety.gate.policy import Cause
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

ALLOWED = state.ROOT + "allowed/"  # + flow: by cause, a digest of the flow as it was when a person allowed that

OFFERS: dict[Cause, str] = {
    "event": "From now on, any number of deletions that {system} reports for this flow pass without a question.",
    "repair": "From now on, any number of records that vanish from this flow are deleted without a question.",
    "reload": "From now on, the records that a reload leaves out are deleted after `reload_wait`, without a question.",
}


def offer(flow: Flow, cause: Cause) -> str:
    """What a person can allow, or "" if nothing."""
    return OFFERS.get(cause, "").format(system=flow.system)


def allow(store: State, flow: Flow, fingerprint: str, cause: Cause) -> None:
    store.rows.put(ALLOWED + flow.name, store.rows.get(ALLOWED + flow.name, {}) | {cause: _digest(flow, fingerprint)})


def allowed(store: State, flow: Flow, fingerprint: str) -> set[Cause]:
    stored: dict[Cause, str] = store.rows.get(ALLOWED + flow.name, {})
    return {cause for cause, digest in stored.items() if digest == _digest(flow, fingerprint)}


def _digest(flow: Flow, fingerprint: str) -> str:
    return state.digest(fingerprint, flow.deletes_max, flow.explicit_deletes_max, flow.explicit_deletes_share)
