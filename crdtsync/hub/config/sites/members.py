"""Finds the sites of a hand-written file that would have more rows than their databases get."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from crdtsync.hub.spec import HubConfig


def members_with_subsets(config: HubConfig) -> Iterator[tuple[str, str, str]]:
    """Yield (node, `file:line`, message) for each node that is to run a subset, and may run no source of all rows.

    Such a node is a member of the cluster, and so has the rows that its subset is meant to keep from it.
    """
    file = config.as_loaded
    sources = [file.systems[flow.system] for flow in file.flows if flow.inbound]
    for name, system in file.systems.items() if not config.site else ():
        for node in system.nodes if system.subset else ():
            if not any(node in (each.nodes or [node]) for each in sources if not each.subset):
                text = (
                    f"{name} has a `subset`, but its node {node} would hold all rows. Take the system out of the file, "
                    f"and run at the office: crdtsync hub invite {node} --where {shlex.quote(system.subset)}. If the "
                    f"site has run before, first run there: crdtsync hub remove {file.path} --site {node}"
                )
                yield node, file.where("systems", name, "subset"), text
