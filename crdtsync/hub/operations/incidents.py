"""Joins all that a gap or a restore has left in doubt into one question.

Its *parts* are the open conflicts with the key `incident`, about fields, counters, stock levels or whole tables.  The
question is not stored.  Its id has the time of its latest part, so an answer decides nothing that was found later.
It also covers the parts in a hub's partitions.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from itertools import chain
from operator import itemgetter

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.operations.description import describe
from crdtsync.hub.operations.partitions import everywhere
from crdtsync.hub.operations.previews import with_results
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.records.flow_conflicts import RESULTS_MAX, is_about_flow
from crdtsync.hub.recovery.rule import MERGE
from crdtsync.hub.recovery.undated import SUM
from crdtsync.hub.spec import Entity
from crdtsync.hub.store.pii import MASK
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


def choices(parts: list[Row], answer: str) -> Iterator[tuple[Row, Row]]:
    """Yield the parts that an answer decides, each with the side that it chooses there.

    With a system's side, another system's table gets the hub's records.  A side whose name is no system's says
    so with `is_system`.
    """
    others = (side["system"] for part in parts for side in part["sides"] if not side.get("is_system", True))
    is_system = answer not in (SUM, MERGE, *others)
    for part in parts:
        sides = {side["system"]: side for side in part["sides"]}
        if answer in sides:
            yield part, sides[answer]
        elif is_system and is_about_flow(part) and "hub" in sides:
            yield part, sides["hub"]


def _joined_results(chosen: list[Row], answer: str) -> list[Row]:
    """Return one result for each field.  The chosen system's own come first, since they change the hub's records."""
    results: dict[str, dict[str, list[Row]]] = {}  # by record and field.  A level can have one for each shop
    for side in sorted(chosen, key=lambda side: side["system"] != answer):
        for record, some in grouped(side.get("results", ()), itemgetter("record")).items():
            earlier = results.get(record, {})
            if not any(each["value"] == "deleted" for each in earlier.get("", ())):
                results[record] = grouped(some, itemgetter("field")) | earlier
    return [each for fields in results.values() for some in fields.values() for each in some]


def with_masked_results(row: Row, entities: Mapping[str, Entity]) -> Row:
    """Mask the personal values in a conflict's results.  The file may have declared them after those were stored."""

    def mask(result: Row) -> Row:
        field = entities.get(result["record"].partition(":")[0], Entity()).fields.get(result["field"])
        return result | {"now": dict.fromkeys(result["now"], MASK), "value": MASK} if field and field.pii else result

    sides = [side | {"results": [*map(mask, side["results"])]} if "results" in side else side for side in row["sides"]]
    return row | {"sides": sides}


def previewed_parts(store: State, id: str) -> list[Row]:
    """Return `open_parts` as they are shown.  Only the first ones have results."""
    if not (parts := open_parts(store, id)):
        return []
    hub = describe(store)
    first = [with_masked_results(with_results(store, hub, part), hub.entities) for part in parts[:RESULTS_MAX]]
    return [*first, *(part | {"sides": [*map(_counted, part["sides"])]} for part in parts[RESULTS_MAX:])]


def _counted(side: Row) -> Row:
    """Return a side with the number of its results in place of them."""
    more = len(side.get("results", [side])) + side.get("more", 0)
    return {"system": side["system"], "is_system": side.get("is_system", True), "results": [], "more": more}


def all_parts(store: State, id: str = "") -> list[Row]:
    """Return the previewed parts of a hub and its partitions, oldest first.  Raises if one cannot be reached."""
    return sorted(chain.from_iterable(everywhere(store, previewed_parts, id)), key=itemgetter("time"))


def question(parts: list[Row]) -> Row:
    """Return the question that joins these previewed parts, in the form of a stored conflict."""
    sides, first = [], parts[0]
    for answer in dict.fromkeys(side["system"] for part in parts for side in part["sides"]):
        chosen = [side for _, side in choices(parts, answer)]
        results = _joined_results(chosen, answer)
        more = len(results[RESULTS_MAX:]) + sum(side.get("more", 0) if "results" in side else 1 for side in chosen)
        text = f"Conflicts that this settles: {len(chosen):,} of {len(parts):,}."
        text += " The others stay open." if len(chosen) < len(parts) else ""
        sides.append(
            {"system": answer, "value": text, "time": first["time"], "results": results[:RESULTS_MAX], "more": more}
        )
    entities = ", ".join(sorted({part["entity"] for part in parts}))
    reason = (
        f"The hub cannot tell which side is right about records of {entities}. "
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
