"""What the hub remembers of a document, such as an order: the movements that its lines have posted."""

from __future__ import annotations

from typing import Any

from msgspec import Struct
from msgspec.structs import astuple

from crdtsync.hub.spec import Flow, Movements
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import Time, Version


class PostedLine(Struct, array_like=True):
    """A line that changes after a count starts a new revision, because the count has superseded its movement."""

    key: str
    id: str
    amount: int
    time: Time
    revision: int = 0
    amount_before: int = 0  # this revision
    # Only where records have been renamed.
    since: int = 0  # the version with which the last earlier record has left `key`
    named: str = ""  # the key in the document, if that is another
    location: str = ""  # empty unless the ledger had locations when the line was first booked

    @property
    def was_posted(self) -> bool:
        return bool(self.amount or self.revision)

    def row(self) -> tuple[Any, ...]:
        """Leave out the last three fields while they are empty, as they usually are."""
        return astuple(self) if self.since or self.named or self.location else astuple(self)[:-3]


Lines = dict[tuple[str, str, str], PostedLine]  # by the key of the record, the id of the line, and its location


class Posted(Struct, array_like=True):
    """What a document has posted.  It is stored as a list of these fields, so only append."""

    version: Version
    current: bool
    changed_at: float  # retention goes by it
    lines: list[PostedLine]

    @classmethod
    def of(cls, row: list[Any]) -> Posted:
        version, current, changed_at, lines = row
        return cls(version, current, changed_at, [PostedLine(*line) for line in lines])

    def row(self) -> list[Any]:
        return [self.version, self.current, self.changed_at, [line.row() for line in self.lines]]


def document_key(flow: Flow, spec: Movements, id: str) -> str:
    """Return the key of the row that holds a document's `Posted`."""
    return state.DOCUMENTS + state.digest(flow.entity, flow.link, spec.field, id)


def movement_id(row_key: str, line_id: str, revision: int) -> str:
    """In the ledger."""
    return state.digest(row_key, line_id, revision)[:24]
