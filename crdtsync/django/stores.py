"""The stores of a process. Django makes a backend for each thread or asynchronous request, and they all share these."""

from __future__ import annotations

import functools
import os
import threading
from collections.abc import Mapping
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from crdtsync.client.shared import SharedStore

BUCKET = "bucket"  # the one option that is not a setting of the node

_stores: dict[tuple[str, str], SharedStore] = {}  # by directory and settings
_locks: dict[int, threading.Lock] = {}  # by process, since a fork can inherit a lock that another thread holds


class Directory:
    """A cache's directory, with the settings of its node."""

    def __init__(self, location: str | os.PathLike[str], options: Mapping[str, Any]) -> None:
        """Raises ImproperlyConfigured. It touches no file, because every management command makes the backends."""
        path = _path_of(location)
        if path is None:
            raise ImproperlyConfigured(f"The LOCATION of a crdtsync cache is {location!r}; it must name a directory.")
        self._path, self._settings = path, _node_settings(path, options)
        self._key = path, repr(sorted(self._settings.items()))

    def store_if_open(self) -> SharedStore | None:
        """Return this process's store, or None if it is not open."""
        store = _stores.get(self._key)
        return None if store is None or store.closed else store

    def open(self) -> SharedStore:
        """Return this process's store, and open it if need be. Raises as `crdtsync.open` does."""
        if (store := self.store_if_open()) is None:
            with _locks.setdefault(os.getpid(), threading.Lock()):
                store = _stores[self._key] = self.store_if_open() or SharedStore(self._path, self._settings)
        return store


def _path_of(location: object) -> str | None:
    return _absolute(os.fspath(location)) if location and isinstance(location, str | os.PathLike) else None


@functools.cache
def _absolute(path: str) -> str:
    """Resolve a path only once. Django makes a backend for each thread, and the working directory may change."""
    return os.path.abspath(path)


def _node_settings(path: str, own: Mapping[str, Any]) -> dict[str, Any]:
    """Merge the options of all caches in a directory. Whichever of them is used first starts the node for all."""
    caches = settings.CACHES.values() if settings.configured else ()
    merged: dict[str, Any] = {}
    for options in (own, *(each.get("OPTIONS", {}) for each in caches if _path_of(each.get("LOCATION")) == path)):
        for name, given in options.items():
            value = os.fspath(given) if isinstance(given, os.PathLike) else given  # such as BASE_DIR / "ca.crt"
            if name != BUCKET and merged.setdefault(name, value) != value:
                raise ImproperlyConfigured(
                    f"The caches in {path} have different values for the option {name!r}, but they share one node. "
                    "Give the option in only one of them."
                )
    return merged
