"""Finds the node that has run a hub file, for a command that was given no --node or needs none."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from crdtsync.cli.options import DEFAULT_NODE, Remote, read_token
from crdtsync.cli.stopped_nodes import opened_copies
from crdtsync.errors import CrdtsyncError

if TYPE_CHECKING:
    from crdtsync.hub import HubConfig
    from crdtsync.hub.config.renames import Followed
    from crdtsync.hub.store.inventory.decisions import Decisions
    from crdtsync.hub.store.state import State

REQUEST_SECONDS = 15.0


class _Found(NamedTuple):
    node: str
    is_running: bool
    cluster: frozenset[str]  # the nodes that have run a hub with this state


def nodes_of(config: HubConfig, remote: Remote) -> list[str]:
    """Return the directories beside the file or in the working directory that fit, or else the default address.

    One that is running stands for the other nodes of its cluster.
    """
    places = map(str, _directories(config.folder, Path.cwd()))
    found = [each for place in places if (each := _look_at(config, remote, place))]
    if not found:
        return [DEFAULT_NODE] if _look_at(config, remote, DEFAULT_NODE) else []
    running = [each.node for each in found if each.is_running]
    is_one_cluster = len({each.cluster for each in found}) == 1
    return running[:1] if running and is_one_cluster else [each.node for each in found]


def has_run_in(config: HubConfig, directory: str) -> bool:
    """Return whether the node in a directory, which may be stopped, has run the file."""
    remote = Remote((directory,), REQUEST_SECONDS, "table", token=read_token(None))
    return _look_at(config, remote, directory) is not None


class Migrations:
    """Those that a hub has followed, for a command that also works without its state."""

    def __init__(self, directory: Path | None) -> None:
        """Without a `directory`, it looks beside the file and in the working directory."""
        self._directory = directory
        self._found: Followed | None = None

    @property
    def found(self) -> Followed:
        """Empty until somebody has asked."""
        from crdtsync.hub.config.renames import Followed

        return self._found or Followed()

    def find(self, config: HubConfig) -> Followed:
        """Only a `directory` that cannot be read is an error."""
        if self._found is None and self._directory is not None:
            self._found = _followed_at(config, self._directory, is_named=True)
        if self._found is None:
            self._found = next(filter(any, _followed_nearby(config)), self.found)
        return self._found


def _followed_nearby(config: HubConfig) -> Iterator[Followed]:
    with suppress(OSError):
        for directory in _directories(config.folder, Path.cwd()):
            with suppress(CrdtsyncError, OSError):
                yield _followed_at(config, directory, is_named=False)


def _followed_at(config: HubConfig, directory: Path, *, is_named: bool) -> Followed:
    from crdtsync.hub.config.added import followed_in
    from crdtsync.hub.config.renames import Followed
    from crdtsync.hub.schema.new_tables.endings import resumable_entities

    with ExitStack() as stack:
        stores = _states_at(config, directory, stack)
        followed = followed_in(stores, config)
        followed = followed._replace(resumable=resumable_entities(stores[0], followed.endings))
        return followed if any(followed) and (is_named or has_run(config, stores[0])) else Followed()


def stored_decisions(directory: Path | None, config: HubConfig, entities: Sequence[str]) -> dict[str, Decisions]:
    """Return what the file's hub has decided about these entities, or nothing if that hub is not found.

    Without a `directory`, it looks beside the file and in the working directory.  Otherwise a failure is an error.
    """
    from crdtsync.hub.store.inventory.decisions import load

    if directory is not None:
        with ExitStack() as stack:
            store = _states_at(config, directory, stack)[0]
            return {entity: load(store, entity) for entity in entities}
    with suppress(OSError):
        for nearby in _directories(config.folder, Path.cwd()):
            with suppress(CrdtsyncError, OSError), ExitStack() as stack:
                if has_run(config, store := _states_at(config, nearby, stack)[0]):
                    return {entity: load(store, entity) for entity in entities}
    return {}


def _states_at(config: HubConfig, directory: Path, stack: ExitStack) -> list[State]:
    from crdtsync.hub.schema.dry_run.scratch import states_of

    remote = Remote((str(directory),), REQUEST_SECONDS, "table", token=read_token(None))
    return states_of(opened_copies(directory, stack) or [stack.enter_context(remote.client())], config)


def _directories(*folders: Path) -> Iterator[Path]:
    from crdtsync.storage.directory import check_marker

    for folder in dict.fromkeys(each.resolve() for each in folders):
        for path in sorted(folder.iterdir()):
            with suppress(CrdtsyncError, OSError):
                if path.is_dir() and check_marker(path):
                    yield path


def _look_at(config: HubConfig, remote: Remote, node: str) -> _Found | None:
    """Return None unless the node has run the file."""
    from crdtsync.hub.store.state import HEARTBEATS, State

    with suppress(CrdtsyncError, OSError), ExitStack() as stack:
        copies = opened_copies(Path(node), stack) if node != DEFAULT_NODE else None
        store = State(copies[0] if copies else stack.enter_context(remote.client([node])), config.hub.bucket)
        if has_run(config, store):
            return _Found(node, not copies, frozenset(store.bucket.keys(HEARTBEATS)))
    return None


def has_run(config: HubConfig, store: State) -> bool:
    """Return whether the state is of this file: it has stored the file's path, or a system has its mark."""
    from crdtsync.hub.config.checks import connector_with_state
    from crdtsync.hub.connector import Unavailable
    from crdtsync.hub.rules.identity import checks, known
    from crdtsync.hub.store.inventory import usage

    if usage.is_last_file(config, store):
        return True
    if usage.other_file(config, store):
        return False
    for name in config.systems:
        with suppress(Unavailable), closing(connector_with_state(config, name, None)) as connector:
            if (before := known.load(store, name)) and (found := checks.identify(connector)):
                is_same_shop = connector.is_shop and store.rows.get(usage.FILE) is None and found.ids == before.ids
                if before.counter_in(found) or is_same_shop:
                    return True
    return False
