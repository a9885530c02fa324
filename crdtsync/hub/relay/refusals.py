"""Stores which rows of a site the office has refused.  The status shows them until the site has corrected each."""

from __future__ import annotations

import logging

from crdtsync.hub.store import sites, state
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")


class Refusals:
    def __init__(self, store: State, system: str) -> None:
        self._rows, self._prefix = store.rows, f"{sites.REFUSED}{system}/"
        self._names = {name for name, _ in store.rows.items(self._prefix)}

    def __bool__(self) -> bool:
        return bool(self._names)

    def has(self, key: str) -> bool:
        return bool(self._names) and state.digest(key) in self._names

    def add(self, key: str, reason: str) -> None:
        if not self.has(key):
            log.log(logging.INFO if self._names else logging.WARNING, "%s", reason)
            self._rows.put(self._prefix + state.digest(key), reason)
            self._names.add(state.digest(key))

    def remove(self, key: str) -> None:
        if self.has(key):
            self._rows.delete(self._prefix + state.digest(key))
            self._names.remove(state.digest(key))
