"""crdtsync in virtual time: the engine and store of a node, on simulated networks and disks."""

from __future__ import annotations

import crdtsync
from crdtsync.devtools.bench.adapters.base import Adapter


class Simulated(Adapter):
    """Simulated nodes. All times are virtual."""

    title = "crdtsync, simulated nodes"
    semantics = "replicated CRDT, no coordination; production code on a simulated network"
    durability = "a simulated disk"
    package = "crdtsync"

    @classmethod
    def version(cls) -> str:
        """Return the version of the imported crdtsync."""
        return crdtsync.__version__
