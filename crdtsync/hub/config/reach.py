"""Decides which systems a process may connect to.  Only the nodes that a system lists speak to it."""

from __future__ import annotations

from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State


def reaches(config: HubConfig, system: str, store: State | None) -> bool:
    """Return whether this process may connect to a system.  A command is on no node, so `nodes` does not limit it."""
    if system in config.whole.without_settings:
        return False
    spec, node = config.whole.systems[system], store.hub_node if store else ""
    return not (node and spec.nodes) or node in spec.nodes


def always_reaches(config: HubConfig, system: str, other: str) -> bool:
    """Return whether every node that may run `system` reaches `other` too."""
    ours, theirs = (config.whole.systems[name].nodes for name in (system, other))
    return not theirs or (bool(ours) and set(ours) <= set(theirs))


def is_far_copy(config: HubConfig, flow: Flow, store: State) -> bool:
    """Return whether a flow's table is a copy at another site.  Nothing waits for its first reading."""
    return bool(flow.table_like) and not reaches(config, flow.system, store)


def elsewhere(config: HubConfig, system: str) -> str:
    """Return a sentence about a system that this process does not reach."""
    return f"Only the node {' or '.join(config.whole.systems[system].nodes)} connects to {system}."
