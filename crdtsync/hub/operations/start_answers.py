"""Gives one answer to all conflicts about first stock levels, a field that is merged by hand, or a counter."""

from __future__ import annotations

from typing import NamedTuple

from crdtsync.hub.operations import views
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.operations.reading import backlog, chunks, wait_until
from crdtsync.hub.stages.merge import equal_rows, level_conflicts, repeats, starts
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import State

ANSWERS_AT_ONCE = 250  # in one request, which holds the pipeline's lock
LIKENESS = ("kind", "entity", "field", "always")  # the last keeps stock-takes apart from repeated transactions
OF_LEVELS = ("entity", level_conflicts.FIRST)  # a stock's locations get one answer


class Answered(NamedTuple):
    entity: str
    field: str
    answered: int
    left: int  # conflicts that lack the side
    is_applied: bool


def resolve_all(store: State, id: str, *, side: str, by: str, reason: str, wait: float = 10) -> Answered:
    """Choose a side in the conflict `id`, and in all open ones of its kind about the same field.  Raises Rejected."""
    if (number := views.find_conflict(store, id).get("partition")) is not None:
        raise Rejected(f"Conflict {id} is in a partition.", hint=f"Pass --partition {number}, and then each other one.")
    example = views.stored_conflict(store, id)
    is_level = level_conflicts.FIRST in example
    if not is_level and example["kind"] not in ("manual", starts.KIND, repeats.KIND, equal_rows.KIND):
        about = "first stock levels, a field that is merged by hand, the start of a counter, a repeat, or copies"
        raise Rejected(f"Conflict {id} is not about {about}.", hint="Leave out --all.")
    if side not in (sides := [each["system"] for each in example["sides"]]):
        raise Rejected(f"Conflict {id} has no side {side!r}.", hint=f"Its sides: {', '.join(sides)}.")
    if not (by.strip() and reason.strip()):
        raise Rejected("A resolution needs a reason, and the name of who decided.")
    rows = (row for _, row in store.rows.items(state.OPEN_CONFLICTS))
    likeness = OF_LEVELS if is_level else LIKENESS
    alike = (row for row in rows if all(row.get(key) == example.get(key) for key in likeness))
    answered = left = 0
    for some in chunks(alike, ANSWERS_AT_ONCE):
        ids = [row["id"] for row in some if any(each["system"] == side for each in row["sides"])]
        request = {"starts": ids, "side": side, "by": by[:200], "reason": reason[:2000]}
        queues.put(store, queues.MERGE, request | {"entity": ""})
        answered, left = answered + len(ids), left + len(some) - len(ids)
    until, deadline = store.clock.unique_id(), store.clock.monotonic() + wait
    store.node.sync()
    is_applied = wait_until(store.clock, lambda: not backlog(store, queues.MERGE, until)[0], deadline)
    return Answered(example["entity"], example["field"], answered, left, is_applied)
