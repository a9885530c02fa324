"""Tells whether a system's flows go both ways for the same records."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.spec import Flow


def is_two_way(flow: Flow, flows: Sequence[Flow]) -> bool:
    """Whether the hub also reads what a flow writes.  `flows` are those of its system."""
    return any(other.inbound and (other.entity, other.link) == (flow.entity, flow.link) for other in flows)
