"""The request that every node rewrites its files after an erasure, and each node's answer.

A deleted row stays in the write-ahead log and in the free pages of the row table until the node compacts its store.
"""

from __future__ import annotations

from itertools import chain
from typing import Any

from crdtsync.hub.store import sites, state
from crdtsync.hub.store.state import State

REQUEST = state.ROOT + "purge"  # in both buckets: {"id", "by", "nodes"} of the latest request
ANSWERS = "purges/"  # in the log bucket, + node: {"id"} of the request that it has carried out, and what is "left"
WITHOUT_HUB = "The node {} runs no hub, and could not be asked to rewrite its files. Run `crdtsync compact` there."
NOT_REQUESTED = "The node that merges has to be upgraded before the files are rewritten."
WAITING = "The files of {} have yet to be rewritten. Start the hub there, or try again with a longer --wait."


def request(store: State) -> None:
    """Call it after the last write of an erasure.  A node that has the request in both buckets has the erasure."""
    nodes = {store.writer, *store.node.holders(store.name), *store.node.holders(store.log_name)}
    nodes.update(name for name, site in sites.load_all(store).items() if site.state == "joined")
    row = {"id": store.clock.unique_id(), "by": store.writer, "nodes": sorted(nodes)}
    store.rows.put(REQUEST, row)
    store.logs.put(REQUEST, row)


def due(store: State) -> dict[str, Any] | None:
    """Return the request that this node has to carry out."""
    row: dict[str, Any] | None = store.logs.get(REQUEST)
    is_due = row is not None and row == store.rows.get(REQUEST) and _left(store, row, store.writer) is None
    return row if is_due else None


def answer(store: State, node: str, id: str, left: list[str]) -> None:
    """`left` are sentences about the files that may still have erased values."""
    store.logs.put(ANSWERS + node, {"id": id, "left": left})


def unanswered_without_hub(store: State, row: dict[str, Any]) -> list[str]:
    """Return the nodes that will not see the request by themselves."""
    silent = (node for node in row["nodes"] if node != row["by"] and _left(store, row, node) is None)
    return [node for node in silent if store.rows.get(state.HEARTBEATS + node) is None]


def _left(store: State, row: dict[str, Any], node: str) -> list[str] | None:
    answered = store.logs.get(ANSWERS + node, {})
    return answered["left"] if answered.get("id") == row["id"] else None


def outcome(store: State) -> tuple[str, str]:
    """Return `erased`, `pending` or `manual` for the latest request, and the reason for the last two."""
    row = store.logs.get(REQUEST)
    if row is None:
        return "pending", NOT_REQUESTED
    answers, without_hub = {node: _left(store, row, node) for node in row["nodes"]}, unanswered_without_hub(store, row)
    waiting = [node for node, answered in answers.items() if answered is None and node not in without_hub]
    left = [*chain.from_iterable(filter(None, answers.values())), *map(WITHOUT_HUB.format, without_hub)]
    if waiting:
        return "pending", WAITING.format(", ".join(waiting))
    return "manual" if left else "erased", " ".join(left)
