"""Conflicts about a whole flow or system.  They share the queue of `conflicts.py`, and have a `flow` but no key.

| kind         | cause                                              | the system's side    | the hub's side        |
|--------------|----------------------------------------------------|----------------------|-----------------------|
| `deletions`  | records have disappeared from a system             | delete them          | keep them             |
| `held`       | the hub cannot prove which side has rows right     | take its rows        | keep the records      |
| `gap`        | changes were lost, and the flow cannot be verified | none                 | take note of the loss |
| `existing`   | a target has rows of its own under records' keys   | leave them alone     | overwrite them        |
| `removals`   | the hub would delete rows on its own initiative    | leave them alone     | delete them           |
| `changed`    | a flow reads other records than before             | read it as it is now | none                  |
| `identity`   | another system answers at the address              | it has moved         | none                  |
| `pairing`    | rows of two databases may or may not be the same   | keep both            | merge them            |
| `reused`     | rows under the ids of records may be new ones      | see `id_question.py` |                       |
| `rename`     | a name has gone, and a similar one has appeared    | it was renamed       | it was dropped        |
| `dropped`    | a copy has what its model has dropped              | drop it too          | keep it               |
| `lossy`      | a copy would lose values by another type or key    | follow               | save them, and follow |
| `duplicates` | two sites' new rows have one unique value          | see `duplicates.py`  |                       |

The node that runs the system opens one, and carries out the decision.  The node that merges closes it.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any, Literal

import msgspec

from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.records import display
from crdtsync.hub.spec import STORE, Field, Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.pii import masked
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

Kind = Literal[
    "deletions", "restore", "gap", "existing", "removals", "changed", "identity", "pairing", "rename",
    "dropped", "lossy", "counter", "duplicates", "held", "reused",
]  # fmt: skip
DROPPED: Kind = "dropped"  # nothing waits for its answer.  Its `flow` is the copy's system, and its entity may be gone
LOSSY: Kind = "lossy"
RESULTS_MAX = 50  # that are listed for one answer
SHOWN_MAX = 200  # characters of a value in a result
Row = dict[str, Any]


def open_conflict(
    store: State,
    flow: Flow,
    kind: Kind,
    reason: str,
    *,
    follow: str = "",
    keep: str = "",
    always: str = "",
    why: str = "",
    effects: Sequence[Effect] = (),
    other_sides: dict[str, str] | None = None,
) -> str:
    """Returns its id.  `follow` and `keep` say what the system's side and the hub's side will do.

    `effects` are what waits, and `why` is the policy's reason for that.  `always` says what the system's side allows
    from then on, if a person wants that.
    """
    answers = {flow.system: follow, STORE if flow.system == "hub" else "hub": keep, **(other_sides or {})}
    row = new_row(store, flow, kind, reason, answers)
    row |= {"effects": msgspec.to_builtins(list(effects)), "why": why, "always": always}
    store.rows.put(state.OPEN_CONFLICTS + row["id"], row)
    log.warning("%s: %s Decide with: crdtsync hub conflicts show %s", flow.name, reason, row["id"])
    return str(row["id"])


def new_row(store: State, flow: Flow, kind: Kind, reason: str, answers: dict[str, str]) -> Row:
    """Return an open conflict.  `answers` say by side what each will do."""
    id, now = state.digest(store.clock.unique_id())[:12], store.clock.time()
    sides = [{"system": name, "value": text, "time": now} for name, text in answers.items() if text]
    return {
        "id": id, "entity": flow.entity, "key": "", "field": "", "kind": kind, "policy": "manual", "sides": sides,
        "value": None, "winner": "", "time": now, "correlation": "", "level": 0, "status": "open", "closed": None,
        "priority": max([0, *(field.priority for field in flow.fields.values())]), "deadline": now + Field().deadline,
        "by": "", "reason": reason, "flow": flow.name, "cause": reason, "effects": [], "why": "", "always": "",
        "is_always": False,
    }  # fmt: skip


def result(record: str, field: str, now: dict[str, Any], value: Any) -> Row:
    """Describe what an answer gives a field in all systems.  `now` is by system.  Without a field, it is the row's."""
    if not field:
        now = {system: "present" if exists else "absent" for system, exists in now.items()}
        value = "kept" if value else "deleted"
    return {
        "record": record,
        "field": field,
        "now": {name: _brief(each) for name, each in now.items()},
        "value": _brief(value),
    }


def _brief(value: Any) -> Any:
    """Cut a long value short, in the spelling that operators get elsewhere.  A short one keeps its type for sums."""
    text = str(display.shown(value))
    return masked(value) if len(text) <= SHOWN_MAX else text[:SHOWN_MAX] + "..."


def show_results(store: State, id: str, results: Sequence[Sequence[Row]], more: int) -> None:
    """Make an open conflict a part of an incident, with the `result` of each of its sides for some fields.

    Hold the pipeline's lock, or this could open a conflict again that has just been answered.
    """
    if (row := store.rows.get(state.OPEN_CONFLICTS + id)) is not None:
        sides = [side | {"results": [pair[n] for pair in results], "more": more} for n, side in enumerate(row["sides"])]
        if (shown := row | {"sides": sides, "incident": True}) != row:
            store.rows.put(state.OPEN_CONFLICTS + id, shown)


def open_about_gap(store: State, flow: Flow, reason: str) -> None:
    """For a flow that cannot be verified.  One such conflict is enough."""
    if not open_conflicts_of(store, flow.name, "gap"):
        advice = "The flow cannot be verified, so have what is missing sent again."
        open_conflict(store, flow, "gap", f"{reason} {advice}", keep="Take note of the loss.")


def is_about_flow(row: Row) -> bool:
    return "flow" in row


def open_conflicts(store: State, *kinds: Kind) -> list[Row]:
    return [row for _, row in store.rows.items(state.OPEN_CONFLICTS) if row["kind"] in kinds]


def open_conflicts_of(store: State, flow: str, *kinds: Kind) -> list[Row]:
    return [row for row in open_conflicts(store, *kinds) if row["flow"] == flow]


def resolve(store: State, row: Row, value: Any, by: str, reason: str, *, always: bool = False) -> None:
    """`value` is that of the side that a person has chosen."""
    winner = next((side["system"] for side in row["sides"] if side["value"] == value), None)
    if winner is not None:
        answer = {"value": value, "winner": winner, "by": by, "reason": reason, "is_always": always}
        _close(store, row | answer | {"status": "resolved"})


def lapse(store: State, id: str, reason: str) -> None:
    """Close a conflict that needs no decision any more, if it is still open."""
    if (row := store.rows.get(state.OPEN_CONFLICTS + id)) is not None:
        _close(store, row | {"status": "lapsed", "reason": reason})


def _close(store: State, row: Row) -> None:
    with store.bucket.batch():
        store.rows.put(state.CLOSED_CONFLICTS + row["id"], row | {"closed": store.clock.time()})
        store.rows.delete(state.OPEN_CONFLICTS + row["id"])


def winner_of(store: State, id: str) -> str:
    """The side that a person has chosen, or ""."""
    row = store.rows.get(state.CLOSED_CONFLICTS + id)
    return row["winner"] if row is not None and row["status"] == "resolved" else ""


def answered_for_always(store: State, id: str) -> Row | None:
    """Return a conflict if its answer is to hold from now on."""
    row: Row = store.rows.get(state.CLOSED_CONFLICTS + id, {})
    return row if row.get("is_always") else None
