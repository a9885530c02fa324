"""Remembers which of its own peers a node refuses, or is refused by, for as long as that goes on."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from crdtsync.config import Config
from crdtsync.replication.links.handshake import COPY, COPY_HINT, OUTDATED, UPGRADE_STEP
from crdtsync.support.clock import Clock

PEERS_KEPT = 64
TEXT_CHARACTERS = 300  # of a reason, which may come from the peer
KEPT_SECONDS = 20.0  # after a refusal, on top of the longest pause between two attempts of the peer
SETTLE_SECONDS = 2.0  # a link that has lasted this long was not refused; a node accepts it before its peer has decided
UPGRADE = "Upgrade crdtsync on the node with the older release."
# The next step for each code of `replication/links/handshake.py` that lasts until somebody acts.
REMEDIES = {
    "cluster": (
        "If one of them has lost its directory, restore that from a backup, or start that node from an empty one "
        "with --join. If they do not belong together, stop the one that dials, or correct its --join."
    ),
    "settings": "Give both nodes the same value, and restart the one that you have changed.",
    OUTDATED: UPGRADE_STEP,
    "kinds": UPGRADE,
    "features": UPGRADE,
    "identity": "Give each node the certificate that was made for its name.",
    "role": "Start a node that has an edge certificate with --role edge, and list its role in the servers' edge_roles.",
    "site": "Start that site with `crdtsync start DIR` of this release, and without `role` and `buckets`. If it "
    "was evicted before its upgrade, invite it again and give it a new directory. Otherwise its key may be stolen.",
    COPY: COPY_HINT,
    "name_taken": "Stop one of the two nodes that have this name.",
    "actor": "Restart one of the two nodes.",
    "fault": "Read the logs of both nodes, and run `crdtsync doctor` on each.",
}


class Refused(NamedTuple):
    """The latest refusal between this node and one peer."""

    peer: str  # its name, or the address at which it was dialled, or the host from which it called
    by_peer: bool
    code: str
    text: str
    at: float  # monotonic seconds
    is_repeated: bool  # a retry has not helped


class Refusals:
    """Follows the engine's notifications on its thread. Any thread may read."""

    def __init__(self, config: Config, clock: Clock) -> None:
        self._clock = clock
        self._kept_seconds = KEPT_SECONDS + config.reconnect_max + config.connect_timeout
        self._latest: dict[str, Refused] = {}  # by peer; replaced, never modified
        self._linked_at: dict[str, float] = {}

    def note(self, event: str, details: Mapping[str, Any]) -> None:
        """Take in one notification of the engine."""
        if event in ("peer_up", "edge_up"):
            self._linked_at[details["node"]] = self._clock.monotonic()
        elif event in ("peer_down", "edge_down"):
            if details["node"] in self._latest:
                self._latest = self._current()
            self._linked_at.pop(details["node"], None)
        elif event == "refused" and details.get("peer") and details["code"] in REMEDIES:
            peer, latest, text = details["peer"], self._current(), details["text"][:TEXT_CHARACTERS]
            refused = Refused(peer, details["by_peer"], details["code"], text, self._clock.monotonic(), peer in latest)
            if refused.is_repeated or len(latest) < PEERS_KEPT:  # peers that displaced each other would never repeat
                self._latest = latest | {peer: refused}

    def lasting(self) -> list[Refused]:
        """Return the refusals that are still being repeated, ordered by peer."""
        return sorted(each for each in self._current().values() if each.is_repeated)

    def is_linked(self, peer: str) -> bool:
        """Return whether a peer has a link that both ends have accepted."""
        now = self._clock.monotonic()
        return now - self._linked_at.get(peer, now) >= SETTLE_SECONDS

    def _current(self) -> dict[str, Refused]:
        oldest = self._clock.monotonic() - self._kept_seconds
        return {peer: each for peer, each in self._latest.items() if each.at > oldest and not self.is_linked(peer)}
