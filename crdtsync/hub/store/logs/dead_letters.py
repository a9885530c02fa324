"""Dead letters: quarantined events, failed deliveries, and reports about records that were stored all the same.

One is a dict: id, kind (`event`, `delivery` or `report`), system, flow, entity, key, reason, attempts, time,
correlation, waits_for and payload.  An event's payload is the packed event, a delivery's the fields that were to be
written.  A delivery's has `curable` if the hub tries it again by itself, `forced` if its write was, and `ignored` with
the fields that the system has accepted and not stored.  An event's has a `subject` if a later event can end it; see
`inbound/letter_index`.

A flow that delivers every change adds `change`, which a replay sends, or `lost` if the change log has lost its changes.
"""

from __future__ import annotations

from typing import Any

from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state


def letter(id: str, now: float, kind: str, system: str, flow: Flow | None, **details: Any) -> dict[str, Any]:
    return {
        "id": id, "kind": kind, "system": system, "flow": flow.name if flow else "",
        "entity": flow.entity if flow else "", "key": "", "reason": "", "attempts": 1, "time": now,
        "correlation": "", "waits_for": "", "payload": None, **details,
    }  # fmt: skip


def delivery_id(flow: Flow, key: str) -> str:
    """A record has one dead letter for each flow, which the next successful delivery removes."""
    return "d" + state.digest(flow.name)[:4] + state.digest(flow.name, key)[:11]


def delivery(now: float, flow: Flow, about: str, **details: Any) -> dict[str, Any]:
    """`about` is the key of a record, or whatever else the letter's id is made of."""
    return letter(delivery_id(flow, about), now, "delivery", flow.system, flow, **details)


def report(now: float, flow: Flow, key: str, reason: str) -> dict[str, Any]:
    """A record has one for each link.  It is not replayed, and takes no room in the quarantine."""
    id = "r" + state.digest(flow.entity, flow.link, key)[:15]
    return letter(id, now, "report", flow.system, flow, key=key, reason=reason)
