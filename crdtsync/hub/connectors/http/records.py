"""Reads the time of change and the deletion mark from a record, alike for webhooks and polls."""

from __future__ import annotations

from datetime import UTC, tzinfo
from functools import lru_cache
from typing import Any
from zoneinfo import ZoneInfo

from crdtsync.hub.connector import Event
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.http.options import HttpOptions
from crdtsync.hub.kit import expressions

_getter = lru_cache(maxsize=1024)(expressions.getter)


def search(expression: str, document: Any) -> Any:
    """What an expression finds in any JSON value, or None."""
    if isinstance(document, dict):
        found = _getter(expression)(document)
    else:
        found = _getter(f"document | {expression}")({"document": document})
    return None if found is expressions.MISSING else found


def zone_of(options: HttpOptions) -> tzinfo:
    return ZoneInfo(options.api_time_zone) if options.api_time_zone else UTC


class RecordFields:
    def __init__(self, options: HttpOptions) -> None:
        self.name, self.zone = options.updated_field, zone_of(options)
        self.updated = expressions.getter(self.name) if self.name else None
        self.deleted = expressions.predicate(options.deleted_when) if options.deleted_when else None
        is_plain = self.deleted is not None and not expressions.FUNCTION.fullmatch(options.deleted_when)
        self._marks = expressions.roots(options.deleted_when) if is_plain else set()

    def is_deleted_by_omission(self, record: dict[str, Any]) -> bool:
        """Return whether the record lacks a field that `deleted_when` reads, and lacking it means deleted.

        An example is `deleted_when = "!active"` and a record without `active`.  An expired token may hide that field.
        """
        if self.deleted is None or self._marks <= record.keys():
            return False
        try:
            return self.deleted({}) and self.deleted(record)
        except ValueError:
            return False

    def apply(self, event: Event) -> None:
        if event.error or event.deleted:  # the field of a deleted record is older than its deletion
            return
        try:
            if self.updated and (value := self.updated(event.data)) not in (None, expressions.MISSING):
                event.time, event.version = messages.seconds(value, self.zone), None
            event.deleted = bool(self.deleted and self.deleted(event.data))
        except ValueError as error:
            event.error = f"Cannot evaluate updated_field or deleted_when: {error}."
