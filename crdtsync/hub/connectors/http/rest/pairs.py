"""Translates between the hub's keys and the ids that an API generates.  The pairs are in the connector's notes.

The record that was made in the API `crm` as 7 has the key `crm-7`.  One that the hub creates keeps its key.  A listing
can show such a record before the writer has its id, so a reader that meets a new id waits for the creations that are
under way.  If one of those is never answered, a new record with all of its values is taken for it.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass, field

from crdtsync.hub.connector import Notes, Unavailable
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest.creations import Creation, Creations
from crdtsync.hub.connectors.http.rest.resource import Record
from crdtsync.hub.connectors.http.rest.values import digest
from crdtsync.hub.spec import Flow

WAIT_SECONDS = 2  # within one read
HOLD_SECONDS = 300  # over all attempts to read, since the writer may be paused
COPYING_SECONDS = 3  # between two creations of one copy


@dataclass
class _Shared:
    """By a resource's readers and its writer."""

    lock: threading.Lock = field(default_factory=threading.Lock)
    paired_at: float = -math.inf


class Pairs:
    def __init__(self, notes: Notes, flow: Flow) -> None:
        self._notes, self._system, self._creations = notes, flow.system, Creations(notes, flow)
        self._prefix, self.entity = f"pairs/{flow.entity}/{flow.resource}/", flow.entity
        self._shared = notes.shared(self._prefix, _Shared)

    @property
    def is_copying(self) -> bool:
        """Whether the hub is creating one record after another."""
        return time.monotonic() - self._shared.paired_at < COPYING_SECONDS

    def key_of(self, id: str) -> str | None:
        key: str | None = self._notes.get(f"{self._prefix}key/{id}")
        return key

    def id_of(self, key: str) -> str | None:
        """None also if the API has given the record's id to another one."""
        id: str = self._notes.get(f"{self._prefix}id/{key}") or key.removeprefix(f"{self._system}-")
        return id if self.key_of(id) == key else None

    def pair(self, key: str, id: str) -> None:
        self._notes.put(f"{self._prefix}id/{key}", id)
        self._notes.put(f"{self._prefix}key/{id}", key)
        self._shared.paired_at = time.monotonic()

    def claim(self, key: str, id: str) -> str:
        """Pair them unless the id has a key.  Returns the key that it has then."""
        with self._shared.lock:
            if (known := self.key_of(id)) is None:
                self.pair(key, id)
        return known or key

    def keys_of(self, records: Mapping[str, Record | None]) -> dict[str, str]:
        """By id, the keys of records that were just read, or that those refer to.  Raises Unavailable."""
        keys = {id: self.key_of(id) for id in records}
        unanswered = self._await_creations() if None in keys.values() else {}
        return {id: key or self._new_key(id, records[id], unanswered) for id, key in keys.items()}

    def _await_creations(self) -> dict[str, Creation]:
        """Those that stay unanswered.  One that begins from now on cannot be among the records that were read."""
        keys, deadline = set(self._creations.recent()), time.monotonic() + WAIT_SECONDS
        while True:
            left = {key: each for key in keys if (each := self._creations.get(key))}
            if not (awaited := self._still_awaited(left)):
                return left
            if time.monotonic() > deadline:
                raise Unavailable(
                    f"New records are read once {self._system} has answered the creation of "
                    f"{self.entity}:{awaited[0]}. If this lasts, see why the flow cannot write."
                )
            time.sleep(0.01)

    def _still_awaited(self, creations: dict[str, Creation]) -> list[str]:
        """The keys of those whose ids the writer may yet learn."""
        tokens = {key: each.token for key, each in creations.items() if each.is_open and each.time}
        name, now = f"{self._prefix}awaited", time.time()
        noted = self._notes.get(name) or {}
        since = {token: noted.get(token, now) for token in tokens.values()}
        if since.keys() - noted.keys():
            self._notes.put(name, since)
        return sorted(key for key, token in tokens.items() if now - since[token] < HOLD_SECONDS)

    def _new_key(self, id: str, record: Record | None, unanswered: dict[str, Creation]) -> str:
        with self._shared.lock:
            if (key := self.key_of(id)) is not None:
                return key
            for key, creation in unanswered.items():
                if record and _has_marks(record, creation) and self._creations.get(key) and not self._is_taken(key):
                    self.pair(key, id)
                    return key
            self._notes.put(f"{self._prefix}key/{id}", key := f"{self._system}-{id}")
            return key

    def _is_taken(self, key: str) -> bool:
        return self._notes.get(f"{self._prefix}id/{key}") is not None

    def forget(self, key: str) -> None:
        """The API no longer has the record.  Its id keeps the key, for listings that were read before."""
        self._notes.put(f"{self._prefix}id/{key}", None)


def _has_marks(record: Record, creation: Creation) -> bool:
    """A field that the API does not show, such as a password, is left out."""
    shown = [(value, mark) for name, mark in creation.marks.items() if (value := search(name, record)) is not None]
    return bool(shown) and all(digest(value) == mark for value, mark in shown)
