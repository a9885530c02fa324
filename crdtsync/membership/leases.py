"""The lease of an edge node, as a server keeps it in the side file `leases`."""

from __future__ import annotations

import msgspec

from crdtsync.membership.records import EVERYTHING

FILE = "leases"
LEASE_DEFAULT = 30 * 86_400.0  # seconds
RESTORED = "~restored"  # in place of a name: the edge nodes that a cluster had before it was restored from a backup


class Lease(msgspec.Struct, frozen=True, array_like=True):
    """The lease of one edge node."""

    patterns: tuple[str, ...]
    role: str  # in its certificate; "" if it has no edge certificate
    length_ms: int
    expires_ms: int = 0  # Unix time; 0 while it is linked, so that renewing needs no writes
    actor: int | None = None  # that it wrote under when its link closed, if that is known
    extended: bool = False  # it has run out while the server was down, and was started again
    rescue_files: int = 0  # that waited on the edge node at its last report


def leases_after_restore(length_ms: int) -> dict[str, Lease]:
    """Return the leases of a restored server: one for all the edge nodes that have yet to return."""
    return {RESTORED: Lease(EVERYTHING, "", length_ms)}
