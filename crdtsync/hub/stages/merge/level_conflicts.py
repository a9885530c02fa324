"""Conflicts of the kind `unexplained`: a system's stock level differs from the ledger's, and no order explains it.

The node that runs the system opens one, and carries out the decision.  The node that merges closes it.  A difference
that the flow corrects or books by itself is logged as such a conflict too, which is closed from the start.
"""

from __future__ import annotations

from typing import Any

from crdtsync.hub.records.record import Record
from crdtsync.hub.spec import STORE, Field
from crdtsync.hub.store import state

KIND = "unexplained"
FIRST = "first_level"  # the key of a conflict about first levels, which has the field that the shop sells
Row = dict[str, Any]


def new_row(
    record: Record, system: str, name: str, field: Field, ours: Any, theirs: Any, cause: str, id: str = ""
) -> Row:
    """An open conflict, by default with a random id.  Its first side is the system's, and its second the hub's."""
    id, now = (id or state.digest(record.clock.unique_id()))[:12], record.clock.time()
    sides = [(system, theirs), (STORE if system == "hub" else "hub", ours)]
    return {
        "id": id, "entity": record.entity, "key": record.key, "field": name, "kind": KIND, "policy": "ledger",
        "sides": [{"system": system, "value": value, "time": now} for system, value in sides], "value": ours,
        "winner": "", "time": now, "correlation": f"conflict-{id}", "priority": field.priority,
        "deadline": now + field.deadline, "level": 0, "status": "open", "closed": None, "by": "", "reason": "",
        "cause": cause,
    }  # fmt: skip


def decided(row: Row, *, by_system: bool) -> Row:
    """The conflict as the flow's `unexplained` has decided it."""
    side = row["sides"][0 if by_system else 1]
    outcome = {"status": "merged", "winner": side["system"], "value": side["value"], "reason": row["cause"]}
    return row | outcome | {"closed": row["time"], "deadline": None}


def is_about_count(row: Row) -> bool:
    """Whether a side's level is a count at the side's time.  The node that merges carries such a decision out."""
    return "link" in row or FIRST in row
