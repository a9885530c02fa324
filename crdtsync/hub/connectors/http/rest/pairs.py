"""Translates between the hub's keys and the ids that an API generates.  The pairs are in the connector's notes.

The record that was made in the API `crm` as 7 has the key `crm-7`.  One that the hub creates keeps its key.  A listing
can show such a record before the writer has its id, so a reader that meets a new id waits for the creations that are
under way.  If one of those is never answered, a new record with all of its values is taken for it.

If the API gives an id to another record, that gets a key of its own, such as `crm-7~5d41402a`.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass, field

from crdtsync.hub.connector import Notes, Unavailable
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import refs
from crdtsync.hub.connectors.http.rest.creations import Creation, Creations
from crdtsync.hub.connectors.http.rest.values import Record, digest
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

    def key_of(self, ref: str) -> str | None:
        """None also if the record that had this id has got another one since."""
        id, stamp = refs.id_in(ref), refs.stamp_in(ref)
        if stamp and (present := self._get("created", id)) != stamp:
            former = self._get("key", ref)
            if former is not None or present is not None:
                return former
        key = self._get("key", id)
        return key if key is not None and self._get("id", key) in (None, id) else None

    def id_of(self, key: str) -> str | None:
        """None also if the API has given the record's id to another one."""
        id = self._last_id_of(key)
        return id if self._get("key", id) == key else None

    def ref_of(self, key: str) -> str | None:
        id = self.id_of(key)
        return None if id is None else refs.stamped(id, self._get("created", id))

    def has_lost(self, key: str, ref: str) -> bool:
        """Whether the record had this id, and the API has given that to another one.  Then it is gone."""
        id = refs.id_in(ref)
        return self._last_id_of(key) == id and self._get("key", id) not in (None, key)

    def _last_id_of(self, key: str) -> str:
        return self._get("id", key) or key.removeprefix(f"{self._system}-")

    def _get(self, kind: str, name: str) -> str | None:
        found: str | None = self._notes.get(f"{self._prefix}{kind}/{name}")
        return found

    def _put(self, kind: str, name: str, value: str | None) -> None:
        self._notes.put(f"{self._prefix}{kind}/{name}", value)

    def pair(self, key: str, ref: str) -> None:
        self._put("id", key, refs.id_in(ref))
        self._assign(ref, key)
        self._shared.paired_at = time.monotonic()

    def _assign(self, ref: str, key: str) -> None:
        """A record that had the id before keeps its key, for listings that were read before."""
        id, stamp = refs.id_in(ref), refs.stamp_in(ref)
        if (former := self._get("created", id)) not in (None, stamp):
            self._put("key", refs.stamped(id, former), self._get("key", id))
        self._put("key", id, key)
        self._put("created", id, stamp or None)

    def claim(self, key: str, ref: str) -> str:
        """Pair them unless the ref has a key.  Returns the key that it has then."""
        with self._shared.lock:
            if (known := self.key_of(ref)) is None:
                self.pair(key, ref)
        return known or key

    def keys_of(self, records: Mapping[str, Record | None]) -> dict[str, str]:
        """By ref, the keys of records that were just read, or that those refer to.  Raises Unavailable."""
        keys = {ref: self.key_of(ref) for ref in records}
        for ref, key in keys.items():
            if key is not None and records[ref] is not None:
                self._confirm(key, ref)
        unanswered = self._await_creations() if None in keys.values() else {}
        return {ref: key or self._new_key(ref, records[ref], unanswered) for ref, key in keys.items()}

    def _confirm(self, key: str, ref: str) -> None:
        """Complete a pair that has no stamp yet, or that was forgotten although the API shows a record again."""
        id, stamp = refs.id_in(ref), refs.stamp_in(ref)
        with self._shared.lock:
            if self._get("key", id) != key:
                return
            if stamp and self._get("created", id) is None:
                self._put("created", id, stamp)
            if self._last_id_of(key) != id and not (self._is_taken(key) or self._creations.get(key)):
                self._put("id", key, id)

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

    def _new_key(self, ref: str, record: Record | None, unanswered: dict[str, Creation]) -> str:
        with self._shared.lock:
            if (key := self.key_of(ref)) is not None:
                return key
            for key, creation in unanswered.items():
                if record and _has_marks(record, creation) and self._creations.get(key) and not self._is_taken(key):
                    self.pair(key, ref)
                    return key
            return self._assign_own_key(ref)

    def separate(self, ref: str) -> None:
        """Give the API's record a new key, since it is not the one that had its id."""
        with self._shared.lock:
            self._assign_own_key(ref)

    def _assign_own_key(self, ref: str) -> str:
        id = refs.id_in(ref)
        key = f"{self._system}-{id}"
        if (former := self._get("key", id)) is not None:
            key += f"~{digest([former, ref])[:8]}"
            self._put("id", key, id)
        self._assign(ref, key)
        return key

    def _is_taken(self, key: str) -> bool:
        return self._get("id", key) is not None

    def forget(self, key: str) -> None:
        """The API no longer has the record.  Its id keeps the key, for listings that were read before."""
        self._put("id", key, None)


def _has_marks(record: Record, creation: Creation) -> bool:
    """A field that the API does not show, such as a password, is left out."""
    shown = [(value, mark) for name, mark in creation.marks.items() if (value := search(name, record)) is not None]
    return bool(shown) and all(digest(value) == mark for value, mark in shown)
