"""Finds out what a site's first start would do to the rows that its database has brought."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from crdtsync.config import Config
from crdtsync.daemon.sites.messages import ADOPTION_SECONDS
from crdtsync.errors import Unreachable
from crdtsync.hub import HubConfig
from crdtsync.hub.kit.waiting import looks
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.runtime.plan import plan
from crdtsync.hub.store import sites
from crdtsync.hub.store.state import State
from crdtsync.node.node import Node


def first_plan(directory: Path, settings: Config, own: HubConfig) -> Row:
    """Open the site's node without its hub, and return the plan of `hub plan`.  The database is only read.

    Raises Unreachable, and the errors of opening a node.
    """
    # The hub's stages would report what they do to the plan's copy.
    with only_errors_logged(), Node(directory, settings) as node:
        store = State(node, own.hub.bucket)
        if not any(own.site in sites.load_file(store).sites for _ in looks(ADOPTION_SECONDS)):
            hint = "See `crdtsync hub status` at the office, and repeat this command."
            raise Unreachable("The office's hub does not have this site.", hint=hint, changed="")
        return plan(own, node, joining=own.site)


@contextmanager
def only_errors_logged() -> Iterator[None]:
    log = logging.getLogger("crdtsync")
    level = log.level
    log.setLevel(logging.ERROR)
    try:
        yield
    finally:
        log.setLevel(level)
