"""Finds the node that has run a hub file, for a command that was given no --node."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from crdtsync.cli.options import DEFAULT_NODE, Remote
from crdtsync.cli.stopped_nodes import opened_copies
from crdtsync.errors import CrdtsyncError

if TYPE_CHECKING:
    from crdtsync.hub import HubConfig
    from crdtsync.hub.store.state import State


def nodes_of(config: HubConfig, remote: Remote) -> list[str]:
    """Return the directories beside the file or in the working directory that fit, or else the default address."""
    found = [str(path) for path in _directories(config.folder, Path.cwd()) if _fits(config, remote, str(path))]
    return found or [DEFAULT_NODE] * _fits(config, remote, DEFAULT_NODE)


def _directories(*folders: Path) -> Iterator[Path]:
    from crdtsync.storage.directory import check_marker

    for folder in dict.fromkeys(each.resolve() for each in folders):
        for path in sorted(folder.iterdir()):
            with suppress(CrdtsyncError, OSError):
                if path.is_dir() and check_marker(path):
                    yield path


def _fits(config: HubConfig, remote: Remote, node: str) -> bool:
    from crdtsync.hub.store.state import State

    with suppress(CrdtsyncError, OSError), ExitStack() as stack:
        copies = opened_copies(Path(node), stack) if node != DEFAULT_NODE else None
        opened = copies[0] if copies else stack.enter_context(remote.client([node]))
        return has_run(config, State(opened, config.hub.bucket))
    return False


def has_run(config: HubConfig, store: State) -> bool:
    """Return whether the state is of this file: it has stored the file's path, or a system has its mark."""
    from crdtsync.hub.config.checks import new_connector
    from crdtsync.hub.connector import Unavailable
    from crdtsync.hub.safety.identity import checks, known
    from crdtsync.hub.store.inventory import usage

    if (path := store.rows.get(usage.FILE)) is not None and Path(path).resolve() == config.path.resolve():
        return True
    for name in config.systems:
        with suppress(Unavailable), closing(new_connector(config, name)) as connector:
            if (before := known.load(store, name)) and (found := checks.identify(connector)):
                is_same_shop = connector.is_shop and path is None and found.ids == before.ids
                if before.counter_in(found) or is_same_shop:
                    return True
    return False
