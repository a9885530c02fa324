"""Refuses a snapshot that must not become part of a record, so that its event becomes a dead letter."""

from __future__ import annotations

from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival, Invalid
from crdtsync.hub.mapping.validation import Validator
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.store.links import assumptions
from crdtsync.hub.store.links.edit import EXISTS, NEVER, UNKNOWN, Snapshot
from crdtsync.hub.store.links.link import Link

TIME_VERSION_MIN = 1e9  # a version from here on is likely a time since 1970
SCALE_RATIO = 500  # a version that is so many times lower than such a time is in another unit


class Refusals:
    """Checks the snapshots of one flow.  `lists_records` says whether its system can list all of them."""

    def __init__(self, route: Route, validator: Validator, *, lists_records: bool) -> None:
        self._route, self._flow, self._fields = route, route.flow, route.mapper.fields
        self._validator, self._lists_records = validator, lists_records

    def check(self, work: Work, record: Record, values: dict[str, Any], snapshot: Snapshot, arrival: Arrival) -> None:
        """Raise Invalid if the snapshot is refused.  `values` are its fields in clear text."""
        link = work.link(record, self._route.link_prefix)
        if not (arrival.event.own or arrival.origin.attempts or arrival.origin.baseline):
            self._check_scale(link, arrival)
            self._check_revival(record, link, arrival)
        if self._validator.needed:
            self._validate(work, record, values, snapshot, arrival.event.own)

    def _check_scale(self, link: Link, arrival: Arrival) -> None:
        """A counter or seconds would lose to milliseconds for ever, and pass for late events."""
        if self._route.exact or link.version < TIME_VERSION_MIN or not 0 < arrival.version * SCALE_RATIO < link.version:
            return
        if arrival.time > max((edit.time for edit in link.edits.values()), default=NEVER):
            raise Invalid(
                f"The event has the version {arrival.version}, and an earlier one of its record had {link.version}. "
                "Have all producers use one scale of version, and send it again with a higher one."
            )

    def _check_revival(self, record: Record, link: Link, arrival: Arrival) -> None:
        """Without a backfill, the first event of an old row looks like a creation."""
        if self._flow.backfill or not self._lists_records or arrival.event.type == "insert":
            return
        if not (record.merged.exists or link.known or link.written) and record.merged.deleted_at > NEVER:
            raise Invalid(
                f"{record.name} was deleted, and {self._flow.system} has changed a row that it may have had since "
                "before then. Replay this event to create the record again, or delete the row and drop the event."
            )

    def _validate(self, work: Work, record: Record, values: dict[str, Any], snapshot: Snapshot, own: bool) -> None:
        link = work.link(record, self._route.link_prefix)
        differing = {name for name in values if link.known.get(name, UNKNOWN) != snapshot[name]}
        if own and differing <= link.written.keys():
            return
        try:
            present = self._fields.unseal({**link.known, **record.merged.values})
        except ValueError as error:
            raise Invalid(str(error)) from None
        present.pop(EXISTS, None)
        try:
            self._validator.check(present | values, values, work.exists)
        except Invalid:
            if not own and not self._route.rules.history:
                # The echo of the hub's next write will show these values, and must not pass them off as its own.
                for name in (differing - self._fields.ledgers) & link.written.keys():
                    assumptions.assume_written(link, name, None)
                    record.dirty[self._route.link_prefix] = self._route.rules
            raise
