"""The role of a directory, which is fixed at its first use.

A member that was opened as an edge node would stay in the member list and never answer. An edge node's directory lacks
most buckets, so it must not be taken for a member's.

An edge node's directory has the file journal/role. Its JSON content holds the settings of the last open, so that
`crdtsync sync DIR` needs no flags. Only the file's existence decides the role.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from crdtsync.config import TLS_FILES, Config
from crdtsync.errors import ConfigError, DiskFull
from crdtsync.storage.directory import JOURNAL

if TYPE_CHECKING:
    from crdtsync.storage.store import Store

log = logging.getLogger("crdtsync.node")
FILE = "role"
REMEMBERED = ("role", "join", "buckets", "bucket_priorities", "lease", "insecure", "connect_proxy", "cluster")


class EdgeRecord(msgspec.Struct, frozen=True):
    """The content of the file."""

    settings: dict[str, Any] = {}
    synced: bool = False  # whether the directory has completed an exchange with a server


def claim(store: Store, config: Config) -> None:
    """Check that the store may be used in the configured role, and mark a new edge node's. Raises ConfigError."""
    marked = FILE in store.core.disk.list()
    if marked and not config.is_edge:
        raise ConfigError(
            f"The directory belongs to the edge node {store.node!r}, and role is {config.role!r}.",
            hint='Open it with role="edge" (--role edge) and its other settings. A member needs its own directory.',
        )
    if not config.is_edge:
        return
    is_sites_backup = config.is_site and config.buckets[0] in store.buckets.names()
    is_sites_backup = is_sites_backup and set(store.buckets.names()) <= set(config.buckets)
    if not (marked or is_sites_backup) and (store.identity.cluster() or store.buckets.names()):
        raise ConfigError(
            f'The directory belongs to the member {store.node!r}, and role is "edge".',
            hint="Let the member leave its cluster, and start the edge node in an empty directory.",
        )
    if config.listen or config.advertise:
        log.warning("%s: an edge node only dials out, so listen and advertise are ignored", store.node)
    plain = msgspec.to_builtins(config)
    paths = {name: str(Path(plain[name]).absolute()) for name in TLS_FILES if plain[name]}
    settings = {name: plain[name] for name in REMEMBERED} | paths
    if marked:
        update(store, settings=settings)
    else:
        store.core.disk.write(FILE, msgspec.json.encode(EdgeRecord(settings)))


def read(store: Store) -> EdgeRecord:
    """Return the record of an edge node's open store."""
    return _decode(store.core.disk.read(FILE))


def update(store: Store, **changes: Any) -> None:
    """Change fields of the record. A full disk does not stop the node, because the record is only a convenience."""
    before = read(store)
    content = msgspec.json.encode(msgspec.structs.replace(before, **changes))
    try:
        if content != msgspec.json.encode(before):
            store.core.disk.write(FILE, content)
    except DiskFull as error:
        log.warning("%s: the file %s/%s could not be written: %s", store.node, JOURNAL, FILE, error.message)


def remembered(directory: Path) -> dict[str, Any]:
    """Return the settings with which an edge node's directory was last opened, or {} for any other directory."""
    try:
        return _decode((directory / JOURNAL / FILE).read_bytes()).settings
    except FileNotFoundError:
        return {}


def has_synced(directory: Path) -> bool:
    """Return whether a directory is an edge node's that has completed an exchange, and so opens without a server."""
    try:
        return _decode((directory / JOURNAL / FILE).read_bytes()).synced
    except OSError:  # opening the store reports it
        return False


def _decode(content: bytes) -> EdgeRecord:
    try:
        return msgspec.json.decode(content, type=EdgeRecord)
    except (ValueError, msgspec.DecodeError):
        return EdgeRecord({"role": "edge"}, synced=True)
