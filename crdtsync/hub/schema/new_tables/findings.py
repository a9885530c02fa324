"""What `crdtsync hub check` says about the tables that are not in `known_tables`.  It knows no new entities."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from functools import cache

from crdtsync.errors import ConfigError
from crdtsync.hub.config import load
from crdtsync.hub.config.added import extended
from crdtsync.hub.config.checks import connector_with_state
from crdtsync.hub.config.renames import Followed
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.operations.check import finding
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.schema.new_tables.proposal import LaterTables
from crdtsync.hub.spec import HubConfig


def check_new_tables(path: str | os.PathLike[str], followed: Followed | None = None) -> Iterator[Row]:
    """Warnings in the form of `check`, which reports a file that is not valid and a system that is down."""
    with suppress(ConfigError):
        namings, endings, *_ = followed or Followed()
        config = extended(load(path), endings, namings)
        for system, group in config.followed.items():
            for text in _warnings(config, system) if group.known_tables is not None else ():
                yield finding("warning", config.where("systems", system), system, config.redact(text))


def _warnings(config: HubConfig, system: str) -> list[str]:
    with ExitStack() as stack, suppress(Unavailable):
        connect = cache(lambda name: stack.enter_context(closing(connector_with_state(config, name, None))))
        tables = {table.name: table for table in connect(system).catalogue().tables()}
        later = LaterTables(config, None, system, connect, tables)
        return later.propose(later.new_tables(), {}).warnings
    return []
