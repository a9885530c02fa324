"""The resources of a node: its store, the store's background threads, and its TLS identity."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from crdtsync.config import Config
from crdtsync.errors import CertificateError, ConfigError, Forked
from crdtsync.membership.workers import parent_of
from crdtsync.node import role
from crdtsync.node.machine import Machine
from crdtsync.storage.store import Store
from crdtsync.support.portable import patched_by_gevent
from crdtsync.support.portable.processes import is_before_uwsgi_forks

if TYPE_CHECKING:
    from crdtsync.security.files import TlsFiles


class Resources:
    """An open store with its flusher and checkpointer."""

    def __init__(self, store: Store, path: str | None, machine: Machine) -> None:
        self.store, self.path = store, path
        self.since = machine.clock.monotonic()
        self.background = machine.store_upkeep(store)

    def close(self) -> None:
        """Stop the threads, flush everything to disk, and release the directory."""
        self.background.stop()
        self.store.close()


def open_store(path: str | os.PathLike[str] | None, config: Config, machine: Machine) -> Resources:
    """Open or create the store and start its threads. Raises ConfigError and the errors of Store.open."""
    if patched_by_gevent("queue") and not patched_by_gevent("threading"):
        raise ConfigError(
            "gevent has patched `queue` but not `threading`, so the node's threads could not wake each other.",
            hint="Use patch_all(thread=False, queue=False).",
        )
    if is_before_uwsgi_forks():  # a worker would hang for ever if a thread of the node had the GIL during its fork
        raise Forked("uWSGI is about to fork its workers, and they cannot use a node that this process opens.")
    store = machine.open_store(path, config)
    try:
        role.claim(store, config)
    except BaseException:
        store.close()
        raise
    resources = Resources(store, None if path is None else str(Path(path).absolute()), machine)
    resources.background.start()
    return resources


def load_tls(config: Config, path: str | os.PathLike[str] | None = None) -> TlsFiles | None:
    """Load the TLS files and check that they fit the node's role; None if TLS is off. Raises CertificateError.

    An edge node that has its first copy opens even if they are out of date, because it works offline.
    """
    if not config.tls_cert:
        return None
    from crdtsync.security.files import TlsFiles
    from crdtsync.security.identity import EDGE, NODE

    offline = config.is_edge and path is not None and role.has_synced(Path(path))
    files = TlsFiles.of(config, offline=offline, renews=True)
    if files is not None:
        if files.identity.role == EDGE and not config.is_edge:
            raise CertificateError(
                f"tls_cert: {config.tls_cert!r} is for {files.identity}, not for a node.",
                hint='Set role="edge" (--role edge). A member needs a certificate from `crdtsync tls node`.',
            )
        files.require(EDGE if config.is_edge and not config.is_site else NODE, parent_of(config.name) or None)
    return files


def named(config: Config, files: TlsFiles | None) -> Config:
    """Return the settings with the node name taken from the certificate, if there is one. A worker keeps its name."""
    return config if files is None or config.name else msgspec.structs.replace(config, name=files.identity.name)
