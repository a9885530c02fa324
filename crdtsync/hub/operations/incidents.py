"""Joins all that a gap or a restore has left in doubt into one question.

Its *parts* are the open conflicts with the key `incident`, about fields, counters, stock levels or whole tables.  The
question is not stored.  Its id has the time of its latest part, so an answer decides nothing that was found later.
"""

from __future__ import annotations

import math

from crdtsync.hub.operations.description import describe
from crdtsync.hub.operations.previews import with_results
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.records.flow_conflicts import RESULTS_MAX
from crdtsync.hub.store.state import OPEN_CONFLICTS, State

KIND = "incident"
PREFIX = f"{KIND}-"


def id_of(part: Row) -> str:
    """Return the id of the question whose latest part this is."""
    return f"{PREFIX}{math.ceil(part['time'] * 1000):012x}"


def open_parts(store: State, id: str = "") -> list[Row]:
    """Return the parts of the question with this id, or of the present one, oldest first."""
    parts = (row for _, row in store.rows.items(OPEN_CONFLICTS) if row.get(KIND))
    covered = (row for row in parts if not id or (len(id) == len(id_of(row)) and id_of(row) <= id))
    return sorted(covered, key=lambda row: row["time"])


def side_of(part: Row, answer: str) -> Row | None:
    """Return the side that an answer chooses in a part, if any.  Another system is right if the hub's records are."""
    sides = {side["system"]: side for side in part["sides"]}
    return sides.get(answer) or (sides.get("hub") if "flow" in part and answer != "sum" else None)


def question(store: State, parts: list[Row]) -> Row:
    """Return it in the form of a stored conflict."""
    hub = describe(store)
    parts = [*(with_results(store, hub, part) for part in parts[:RESULTS_MAX]), *parts[RESULTS_MAX:]]
    sides, first = [], parts[0]
    for answer in dict.fromkeys(side["system"] for part in parts for side in part["sides"]):
        chosen = [side for part in parts if (side := side_of(part, answer))]
        results = [each for side in chosen for each in side.get("results", ())][:RESULTS_MAX]
        count = sum(len(side.get("results", [side])) + side.get("more", 0) for side in chosen)
        text = f"Decide {len(chosen):,} of the {len(parts):,} parts in this way."
        sides.append(
            {"system": answer, "value": text, "time": first["time"], "results": results, "more": count - len(results)}
        )
    entities = ", ".join(sorted({part["entity"] for part in parts}))
    reason = (
        f"After a gap or a restore, the hub cannot tell which side is right about records of {entities}. "
        "Choose one side for all, after answering any exceptions by their own ids."
    )
    return {
        "id": id_of(parts[-1]), "entity": first["entity"], "key": "", "field": "", "kind": KIND, "policy": "manual",
        "sides": sides, "value": None, "winner": "", "time": first["time"], "correlation": "", "status": "open",
        "closed": None, "by": "", "reason": reason, "cause": reason, "parts": [part["id"] for part in parts],
        "effects": [effect for part in parts for effect in part.get("effects", ())],
        "level": max(part["level"] for part in parts), "priority": max(part["priority"] for part in parts),
        "deadline": min(part["deadline"] for part in parts),
    }  # fmt: skip
