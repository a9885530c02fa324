"""Tells the office from the branches, in a file that has a node at each site.

The *office* is the nodes of the first system.  A *branch* is any other node that runs only databases, none of which
lists another node.  No other node ever writes a branch's links, so they keep their own rows beside settled records.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from crdtsync.hub.config.ids import is_database
from crdtsync.hub.spec import HubConfig


def branch_systems(config: HubConfig) -> dict[str, str]:
    """Return the branch of each system that runs on one.  There is none unless every system has `nodes`."""
    nodes = {name: system.nodes for name, system in config.systems.items()}
    if not (nodes and all(nodes.values())) or config.partition is not None:
        return {}
    shared = (some for name, some in nodes.items() if len(some) > 1 or not is_database(config, name))
    others = set(next(iter(nodes.values()))).union(*shared)
    return {name: some[0] for name, some in nodes.items() if some[0] not in others}


def may_merge(systems: Mapping[str, str], nodes: Collection[str], members: Mapping[str, Any]) -> bool:
    """Return whether one of these nodes merges while the office is away.

    A branch with a port does, since other branches rely on its records.  One
    without a port does so only between its own databases.
    `systems` is from `branch_systems`, and `members` from the node.
    """
    branches = [node for node in systems.values() if node in nodes and node in members]
    shares_a_node = len(set(branches)) < len(branches)
    return shares_a_node or any(members[node]["address"] for node in branches)
