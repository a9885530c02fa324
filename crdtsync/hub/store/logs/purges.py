"""The request that every node rewrites its files after an erasure, and each node's answer.

A deleted row stays in the write-ahead log and in the free pages of the row table until the node compacts its store.
"""

from __future__ import annotations

from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

REQUEST = state.ROOT + "purge"  # in both buckets: {"id", "nodes"} of the latest request
ANSWERS = "purges/"  # in the log bucket, + node: {"id"} of the request that it has carried out, and what is "left"
WITHOUT_HUB = "The node {} runs no hub. Run `crdtsync compact` there."
NOT_REQUESTED = "The node that merges has to be upgraded before the files are rewritten."
WAITING = "The files of {} have yet to be rewritten. Start the hub there, or try again with a longer --wait."


def request(store: State) -> None:
    """Call it after the last write of an erasure.  A node that has the request in both buckets has the erasure."""
    nodes = {store.writer, *store.node.holders(store.name), *store.node.holders(store.log_name)}
    row = {"id": store.clock.unique_id(), "nodes": sorted(nodes)}
    store.rows.put(REQUEST, row)
    store.logs.put(REQUEST, row)


def due(store: State) -> str:
    """Return the id of the request that this node has to carry out, or nothing."""
    row = store.logs.get(REQUEST)
    if row is None or row != store.rows.get(REQUEST):
        return ""
    return "" if store.logs.get(ANSWERS + store.writer, {}).get("id") == row["id"] else str(row["id"])


def answer(store: State, id: str, left: list[str]) -> None:
    """`left` are sentences about the files that may still have erased values."""
    store.logs.put(ANSWERS + store.writer, {"id": id, "left": left})


def outcome(store: State) -> tuple[str, str]:
    """Return `erased`, `pending` or `manual` for the latest request, and the reason for the last two."""
    row = store.logs.get(REQUEST)
    if row is None:
        return "pending", NOT_REQUESTED
    waiting, left = [], []
    for node in row["nodes"]:
        answered = store.logs.get(ANSWERS + node, {})
        if answered.get("id") == row["id"]:
            left += answered["left"]
        elif store.rows.get(state.HEARTBEATS + node) is None:
            left.append(WITHOUT_HUB.format(node))
        else:
            waiting.append(node)
    if waiting:
        return "pending", WAITING.format(", ".join(waiting))
    return "manual" if left else "erased", " ".join(left)
