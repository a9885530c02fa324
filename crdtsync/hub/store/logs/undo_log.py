"""Undos in the store: who has asked for each, the steps that wait in the queue `merge`, and what came of them.

The client that plans an undo writes its `Request`, and the node that merges writes its `Outcome`.  Both expire with
the change log.
The structs are stored as lists of their fields, so only append.
"""

from __future__ import annotations

from typing import Any, Literal

import zstandard
from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import Time
from crdtsync.hub.store.state import State

REQUESTS = state.ROOT + "undos/"  # + id
OUTCOMES = state.ROOT + "undone/"  # + id
ID_PREFIX = "undo-"  # an undo's id is the correlation id of its changes


class FieldStep(Struct, array_like=True):
    """Gives a field its old value."""

    value: Any
    # What the plan found in the field.  The step is left out if either has changed.
    present: str = ""  # a digest of the value
    edited_at: Time = 0


class MovementStep(Struct, array_like=True):
    """Posts the opposite of a movement."""

    reverses: str  # the id of its change
    field: str
    amount: int  # to post
    valid_until: float  # a count after this time has superseded the movement


class Step(Struct, array_like=True):
    """What an undo does to one record."""

    key: str
    action: Literal["update", "restore", "delete"]
    version: int  # of the record, as the plan found it
    fields: dict[str, FieldStep] = {}
    movements: list[MovementStep] = []


class Counts(Struct, array_like=True):
    fields: int = 0  # that get their old value
    movements: int = 0
    restored: int = 0  # records
    deleted: int = 0
    skipped: int = 0  # fields, movements and records that are left alone

    def add(self, step: Step) -> None:
        self.fields += len(step.fields) if step.action == "update" else 0
        self.movements += len(step.movements)
        self.restored += step.action == "restore"
        self.deleted += step.action == "delete"


class Skipped(Struct, array_like=True):
    """Something that an undo leaves alone."""

    entity: str
    key: str
    field: str  # empty for the whole record
    reason: str  # an invited site gets its first sentence, which must quote no value


class Request(Struct, array_like=True):
    time: float
    by: str
    reason: str
    selection: str  # in words
    parts: int  # its number of entries in the queue


class Outcome(Struct, array_like=True):
    time: float
    counts: Counts
    skipped: list[Skipped] = []  # the first few
    parts: int = 0  # that are done
    last_part: int = -1  # after a crash the queue has this one again


_decode_steps = codec.decoder(list[Step])
_decode_request = codec.decoder(Request)
_decode_outcome = codec.decoder(Outcome)


def compress_steps(packed_steps: list[bytes]) -> bytes:
    return zstandard.compress(codec.pack_list(packed_steps))


def decompress_steps(compressed: bytes) -> list[Step]:
    return _decode_steps(zstandard.decompress(compressed))


def request(store: State, id: str) -> Request | None:
    return store.rows.load(REQUESTS + id, _decode_request)


def outcome(store: State, id: str) -> Outcome:
    """So far."""
    return store.rows.load(OUTCOMES + id, _decode_outcome) or Outcome(0, Counts())


def time_of(row: list[Any]) -> float:
    """Return the time of a stored `Request` or `Outcome`."""
    return float(row[0])
