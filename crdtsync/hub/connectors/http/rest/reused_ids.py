"""Notices that an API may have given a deleted record's number to another, where no `created_field` can tell.

The sign is that the fields of `unique` or `match` change, or a field with a usual name for the time of creation.  An
edit can do that too, so a person decides.  Until then the record is a dead letter, and the hub neither updates nor
deletes it.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from crdtsync.hub.connector import Event, Notes, Write
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.http.records import search, zone_of
from crdtsync.hub.connectors.http.rest import refs, shape
from crdtsync.hub.connectors.http.rest.values import Record, digest
from crdtsync.hub.spec import Flow

DOUBTED = "doubted"  # the type of such an event, by which its replay is recognised
DIGEST_LENGTH = 5  # which is too short to identify a person
CREATED_FIELDS = (
    "created_at", "createdAt", "CreatedAt", "created", "created_on", "createdOn", "date_created", "dateCreated",
    "created_date", "createdDate", "CreatedDate", "create_date", "creation_date", "creationDate", "create_time",
    "createTime", "created_time", "createdTime", "createdDateTime", "inserted_at",
)  # fmt: skip
EARLIEST = 10**8  # seconds since 1970.  A smaller number is no time
ROUNDING = 1  # second.  The answer to a creation may have the time more precisely than the API has stored it


class ReusedIds:
    """A record's notes have its last two identities and times of creation, since a listing may predate a write."""

    def __init__(self, flow: Flow, notes: Notes) -> None:
        self._flow, self._notes, options = flow, notes, flow.options
        self._is_needed = shape.has_generated_key(flow) and not options.created_field
        paths = [options.unique] if options.unique else list(filter(None, shape.match_paths(flow).values()))
        self._identity = paths if self._is_needed else []

    def check(self, events: Sequence[Event]) -> None:
        """Give an error to each event that may be another record's, and accept the others."""
        for event in (each for each in events if each.ref is not None and not each.error):
            if event.deleted:
                self.forget(event.ref)
            elif fields := self._changed_fields(event.ref, event.data):
                event.type, event.error = DOUBTED, self._question(event.ref, fields)
            else:
                self.accept(event.ref, event.data)

    def is_doubtful(self, ref: str, record: Record) -> bool:
        return bool(self._changed_fields(ref, record))

    def is_watched(self, ref: str, changed: Record) -> bool:
        """Whether reading the record before a write with these values can show a reused id, now or later."""
        has_creation = self._creation_of(ref, changed) or self._notes.get(self._name("creation times", ref))
        return self._may_be_reused(ref) and bool(self._identity or has_creation)

    def ask(self, ref: str, write: Write) -> None:
        """Note that the write's own letter raises the question, as it has to if the API is only written."""
        self._notes.put(self._name("questions", ref), {"deleted": write.deleted})

    def has_asked(self, ref: str, *, deleted: bool) -> bool:
        """Return whether a dead letter has asked about this id, for a deletion if `deleted`, or else for an update."""
        return bool(self._notes.get(self._name("questions", ref)) == {"deleted": deleted})

    def confirm(self, ref: str, record: Record) -> None:
        """A person has answered that it is the same record."""
        self.accept(ref, record)
        self._notes.put(self._name("questions", ref), None)

    def _changed_fields(self, ref: str, record: Record) -> list[str]:
        identity = self._identity_of(ref, record)
        if identity and (known := self._identities(ref)) and identity not in known:
            return self._identity
        if (creation := self._creation_of(ref, record)) is None:
            return []
        times = self._creation_times(ref, creation[0])
        return [creation[0]] if times and not _is_among(creation[1], times) else []

    def accept(self, ref: str, record: Record) -> None:
        """Note that these values, which may be only some, are those of the hub's record."""
        if (identity := self._identity_of(ref, record)) and identity not in (known := self._identities(ref)):
            self._notes.put(self._identity_name(ref), [[*known[-1:], identity]])
        if (creation := self._creation_of(ref, record)) is not None:
            field, time = creation
            if not _is_among(time, times := self._creation_times(ref, field)):
                self._notes.put(self._name("creation times", ref), {field: [*times[-1:], time]})

    def _creation_times(self, ref: str, field: str) -> list[float]:
        times: list[float] = (self._notes.get(self._name("creation times", ref)) or {}).get(field, [])
        return times

    def _identities(self, ref: str) -> list[str]:
        """The notes of release 0.7 have a second element."""
        identities: list[str] = (self._notes.get(self._identity_name(ref)) or [[]])[0]
        return identities

    def forget(self, ref: str) -> None:
        if self._identity:
            self._notes.put(self._identity_name(ref), None)
        for name in (self._name(kind, ref) for kind in ("creation times", "questions")):
            if self._notes.get(name):
                self._notes.put(name, None)

    def _may_be_reused(self, ref: str) -> bool:
        """An id that is no number is not used again."""
        return self._is_needed and (refs.parent_and_id(ref)[1] if self._flow.options.parent_field else ref).isdecimal()

    def _identity_of(self, ref: str, record: Record) -> str:
        """Return an empty text if the record has none."""
        values = [search(path, record) for path in self._identity] if self._may_be_reused(ref) else []
        return digest([str(each).strip().casefold() for each in values])[:DIGEST_LENGTH] if any(values) else ""

    def _creation_of(self, ref: str, record: Record) -> tuple[str, float] | None:
        """The field with the time of creation, and that time."""
        for field in filter(record.get, CREATED_FIELDS) if self._may_be_reused(ref) else ():
            with suppress(ValueError):
                if (time := messages.seconds(record[field], zone_of(self._flow.options))) >= EARLIEST:
                    return field, time
        return None

    def _name(self, kind: str, ref: str) -> str:
        return f"{kind}/{self._flow.entity}/{self._flow.resource}/{ref}"

    def _identity_name(self, ref: str) -> str:
        return f"identities/{self._flow.entity}/{self._flow.resource}/{self._identity}/{ref}"

    def _question(self, ref: str, fields: list[str]) -> str:
        system = self._flow.system
        remedy = f"create it again in {system}, and then delete the record {ref} there"
        if self._flow.outbound:
            remedy = f"delete the former one's row, which leaves {system} as it is"
        return (
            f"The record {ref} of {system} has another `{'` and `'.join(fields)}`, so its id "
            f"may have been used again. If it is the same record, replay this letter. If it is another, {remedy}. "
            "With `created_field`, the hub can tell by itself."
        )


def _is_among(time: float, times: list[float]) -> bool:
    return any(abs(time - each) <= ROUNDING for each in times)
