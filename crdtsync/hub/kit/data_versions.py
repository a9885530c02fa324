"""Tells when a database has had no commit, so that an idle hub need not read it again."""

from __future__ import annotations

from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.support.clock import Clock

TRUSTED_SECONDS = 600  # after which it is read in any case, since damage on a disk is no commit


def data_version(catalogue: Catalogue, clock: Clock) -> str:
    """Call it before reading.  What was read holds while it returns the same text, unless that is empty."""
    version = catalogue.data_version()
    return version and f"{version}/{clock.monotonic() // TRUSTED_SECONDS}"
