"""Turns the node of a site of 0.7.0, which is a member with all records, into an edge node with only its own.

1. The member sends the office all its writes.  Its hub is not running, so it makes no further ones.
2. Its store is deleted, and the directory notes that the site is an edge node.
3. The new node connects.  The office then evicts the member, and fills the site's bucket; see `hub/relay/`.

If the office is out of reach or still runs 0.7.0, the node stays a member, and tries again at its next start.
"""

from __future__ import annotations

import logging
import shutil
from pathlib import Path

from msgspec.structs import replace

from crdtsync.config import Config
from crdtsync.daemon.sites import directory as files
from crdtsync.daemon.sites.directory import Membership
from crdtsync.daemon.sites.review import only_errors_logged
from crdtsync.errors import MembershipMisuse, Offline, StartingOver, WaitTimeout
from crdtsync.hub.store import sites
from crdtsync.hub.store.state import State
from crdtsync.node.node import Node
from crdtsync.storage.directory import JOURNAL, TABLE, Directory

log = logging.getLogger("crdtsync.hub")

CONNECT_SECONDS = 10.0
STAYS_MEMBER = "%s still has the rows of all sites in its files, since %s. Restart it once that has changed."


def hand_over(directory: Path, site: Membership, settings: Config) -> Membership:
    """Return the site as it is now.  `settings` are the member's.  Raises the errors of opening a node."""
    if (directory / TABLE).exists() and (obstacle := _send_writes(directory, site, settings)):
        log.warning(STAYS_MEMBER, site.name, obstacle)
        return site
    locked = Directory(directory)
    try:
        (directory / TABLE).unlink(missing_ok=True)  # first, so that an interrupted start goes on from here
        for path in (*directory.glob(f"{TABLE}*"), *directory.glob("*.damaged")):
            path.unlink()
        shutil.rmtree(directory / JOURNAL, ignore_errors=True)
    finally:
        locked.close()
    files.save(directory, site := replace(site, is_edge=True))
    return site


def _send_writes(directory: Path, site: Membership, settings: Config) -> str:
    """Return what prevents that, or an empty text."""
    with only_errors_logged(), Node(directory, settings) as node:  # a node that stays a member logs the rest again
        try:
            try:
                node.sync_now(CONNECT_SECONDS)
            except WaitTimeout:  # it is connected, and has a backlog
                node.sync_now()
        except (Offline, WaitTimeout, StartingOver, MembershipMisuse):
            return "it cannot reach the office"
        if node.rescue.names():
            return "it has rescue files (see `crdtsync rescue show`)"
        return "" if State(node, site.bucket).rows.get(sites.RELAYING) else "the office has not been upgraded"
