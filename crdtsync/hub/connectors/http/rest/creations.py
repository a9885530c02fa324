"""Remembers each creation from before it is sent until its outcome is stored.  Only the flow's writer changes this."""

from __future__ import annotations

from typing import Any, NamedTuple

from crdtsync.hub.connector import Notes
from crdtsync.hub.spec import Flow

RECENT_MAX = 100  # of the unanswered creations, which a reader compares with each new record


class Creation(NamedTuple):
    write: str  # the id of the write that has made the last attempt, or was last turned down
    token: str  # the idempotency key
    content: str  # a digest of the record
    marks: dict[str, str]  # by expression, digests of the values that would show a record to be this one
    began: float  # when the token was first sent
    time: float  # since when the last attempt may still be under way in the API.  0: the API has answered it
    is_open: bool = True  # False: the writer has left it to a person
    is_overdue: bool = False  # the API may have got the last attempt and has not answered, so it may take any time


class Creations:
    def __init__(self, notes: Notes, flow: Flow) -> None:
        self._notes, self._name = notes, f"creations/{flow.entity}/{flow.resource}"

    def get(self, key: str) -> Creation | None:
        stored = self._notes.get(f"{self._name}/{key}")
        return None if stored is None else Creation(*stored)

    def put(self, key: str, creation: Creation) -> None:
        self._notes.put(f"{self._name}/{key}", list(creation))
        if key not in (keys := self._keys()):
            self._notes.put(self._name, [*keys[-RECENT_MAX:], key])

    def begin(self, key: str, creation: Creation) -> None:
        """Raises Unavailable if the note cannot be made safe."""
        self.put(key, creation)
        self._notes.sync()

    def leave_to_person(self, key: str) -> None:
        if (creation := self.get(key)) is not None:
            self.put(key, creation._replace(is_open=False))

    def end(self, key: str) -> None:
        if self.get(key) is None:
            return
        self._notes.put(f"{self._name}/{key}", None)
        if key in (keys := self._keys()):
            self._notes.put(self._name, [each for each in keys if each != key] or None)

    def recent(self) -> dict[str, Creation]:
        return {key: creation for key in self._keys() if (creation := self.get(key))}

    def _keys(self) -> list[Any]:
        return self._notes.get(self._name) or []
