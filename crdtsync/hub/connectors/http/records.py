"""Reads the time of change and the deletion mark from a record, alike for webhooks and polls."""

from __future__ import annotations

from crdtsync.hub.connector import Event
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.http.settings import HttpOptions
from crdtsync.hub.kit import expressions


class RecordFields:
    def __init__(self, options: HttpOptions) -> None:
        self.name = options.updated_field
        self.updated = expressions.getter(self.name) if self.name else None
        self.deleted = expressions.predicate(options.deleted_when) if options.deleted_when else None

    def apply(self, event: Event) -> None:
        if event.error or event.deleted:  # the field of a deleted record is older than its deletion
            return
        try:
            if self.updated and (value := self.updated(event.data)) not in (None, expressions.MISSING):
                event.time, event.version = messages.seconds(value), None
            event.deleted = bool(self.deleted and self.deleted(event.data))
        except ValueError as error:
            event.error = f"Cannot evaluate updated_field or deleted_when: {error}."
