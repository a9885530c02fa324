"""The answers that a person has given with `--always`.  Each holds for one flow and one kind of event.

They lapse when the flow is changed.  An answer of an earlier release is stored as the flow's digest alone, and keeps
its meaning: it covers any number of rows, and the kinds that it did not tell apart.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.allowance import Allowance
from crdtsync.hub.store.state import State

ALLOWED = state.ROOT + "allowed/"  # + flow: by kind, an `Allowance`


def allow(store: State, flow: Flow, fingerprint: str, offer: Allowance, conflict: dict[str, Any]) -> None:
    """Remember the answer to a `conflict`.  It widens an earlier one of its kind."""
    earlier = allowed(store, flow, fingerprint).get(offer.kind, offer)
    allowance = Allowance(
        offer.kind,
        None if None in (earlier.rows_max, offer.rows_max) else max(earlier.rows_max or 0, offer.rows_max or 0),
        earlier.covers_rollback or offer.covers_rollback,
        conflict["id"],
        conflict["by"],
        conflict["reason"],
        conflict["closed"],
        _digest(flow, fingerprint),
    )
    key = ALLOWED + flow.name
    store.rows.put(key, store.rows.get(key, {}) | {offer.kind: msgspec.to_builtins(allowance)})


def allowed(store: State, flow: Flow, fingerprint: str) -> dict[str, Allowance]:
    """By kind."""
    digest = _digest(flow, fingerprint)
    found: dict[str, Allowance] = {each.kind: each for each in stored(store, flow.name) if each.digest == digest}
    if "reload" in found and found["reload"].is_from_earlier_release:
        found.setdefault("swap", found["reload"])
    return found


def stored(store: State, flow: str) -> Iterator[Allowance]:
    for kind, row in store.rows.get(ALLOWED + flow, {}).items():
        yield Allowance(kind, digest=row) if isinstance(row, str) else msgspec.convert(row, Allowance)


def withdraw(store: State, flow: str, kinds: list[str]) -> None:
    if rest := {kind: row for kind, row in store.rows.get(ALLOWED + flow, {}).items() if kind not in kinds}:
        store.rows.put(ALLOWED + flow, rest)
    else:
        store.rows.delete(ALLOWED + flow)


def drop_lapsed(store: State, flow: Flow, fingerprint: str) -> None:
    """Forget the answers from before the flow was changed."""
    if lapsed := [each.kind for each in stored(store, flow.name) if each.digest != _digest(flow, fingerprint)]:
        withdraw(store, flow.name, list(lapsed))


def _digest(flow: Flow, fingerprint: str) -> str:
    return state.digest(fingerprint, flow.deletes_max, flow.explicit_deletes_max, flow.explicit_deletes_share)
