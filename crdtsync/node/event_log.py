"""The log lines of the replication engine's events. A record has a sentence, and the fields `event` and `details`."""

from __future__ import annotations

import logging
from collections.abc import Callable
from logging import DEBUG, ERROR, INFO, WARNING
from typing import Any, NamedTuple

log = logging.getLogger("crdtsync.node")
Details = dict[str, Any]


class Line(NamedTuple):
    """How one kind of event is logged. `text` is a template for its details, or a function that returns one."""

    level: int
    text: str | Callable[[Details], str]


# The reasons for the end of a link that would not explain themselves.
LINK_ENDS = {
    "bye": "the other node closed it",
    "closing": "this node is closing",
    "down": "the connection was lost",
    "silent": "the other node stopped answering",
}


def _link_end(whom: str) -> Callable[[Details], str]:
    return lambda details: f"The link to {whom} has ended: {LINK_ENDS.get(details['reason'], '{reason}')}"


def _refusal(details: Details) -> str:
    return "A connection with {address} was refused ({code}): {text}" + (". {hint}" if details["hint"] else "")


def _eviction(details: Details) -> str:
    return "The eviction of {node} has failed: {refused}" if details["refused"] else "The member {node} was evicted"


def _bootstrap(details: Details) -> str:
    return "This node waits to found a cluster" if details["report"] else "This node no longer waits to found a cluster"


LINES = {
    "state": Line(INFO, "This node's state is now {state!r}: {reason}"),
    "member": Line(INFO, "The state of {node} is now {state!r}"),
    "peer_up": Line(INFO, "This node is connected to {node}"),
    "peer_down": Line(INFO, _link_end("{node}")),
    "online": Line(INFO, lambda details: f"This edge node is {'online' if details['online'] else 'offline'}"),
    "edge_up": Line(INFO, "The edge node {node} has connected"),
    "edge_down": Line(INFO, _link_end("the edge node {node}")),
    "edge_released": Line(INFO, "The edge node {node} has given up its lease"),
    "edge_holds": Line(ERROR, "The edge node {node} holds writes back. Run `crdtsync rescue show` there"),
    "edge_expired": Line(INFO, "This server keeps no more deletions for the edge node {node}"),
    "eviction": Line(INFO, _eviction),
    "replayed": Line(INFO, "Bucket {bucket!r} was fetched again, and this node's unsent writes were replayed"),
    "repaired": Line(INFO, "Corrupt rows of bucket {bucket!r} were replaced with a peer's, {rows:,} in all"),
    "refused": Line(WARNING, _refusal),
    "skew": Line(WARNING, "The clock of {node} differs from this node's by {seconds:+.1f} s"),
    "below_floor": Line(ERROR, "This node has missed deletions in bucket {bucket!r}, and starts over from {node}"),
    "rescued": Line(ERROR, "Rows of bucket {bucket!r} went to a rescue file, {rows:,} in all. See `crdtsync rescue`"),
    "withstood": Line(ERROR, "This node stays a member although it was evicted: {reason}"),
    "bootstrap": Line(DEBUG, _bootstrap),
    "placement": Line(DEBUG, "The placement of buckets has changed"),
    "synced": Line(DEBUG, "Exchange {round} with the servers is complete"),
    "caught_up": Line(DEBUG, "This node has caught up with its peers"),
}


def sentence(event: str, details: Details) -> str:
    """Return what an event says, ending in a full stop."""
    text = LINES[event].text
    bare = {name: value.rstrip(".") if isinstance(value, str) else value for name, value in details.items()}
    return (text if isinstance(text, str) else text(details)).format_map(bare) + "."


def log_event(node: str, event: str, details: Details, *, is_repeat: bool = False) -> None:
    """Log an event of a node. The repeat of a recent one is logged only for debugging."""
    level = DEBUG if is_repeat else LINES[event].level
    if log.isEnabledFor(level):
        log.log(level, "%s: %s", node, sentence(event, details), extra={"event": event, "details": details})
