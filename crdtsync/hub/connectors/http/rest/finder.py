"""Looks a record up by its key or another unique field.  It compares the values, so the API's filter may be lax."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from typing import Any

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.http.calls import Call
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import shape
from crdtsync.hub.connectors.http.rest.resource import Record, Resource
from crdtsync.hub.kit.spelling import key_text

INDEX_LIFE = 10  # times as long as it took to make, so that listing is a bounded share of the work

Values = tuple[str, ...]


class Finder:
    """If the API has no filter, or ignores it, one listing serves many look-ups."""

    def __init__(self, resource: Resource) -> None:
        self._resource, self.fields = resource, shape.unique_fields(resource.flow)
        self._call = resource.calls.find
        self._index: dict[Values, str] = {}
        self._index_until = 0.0

    def values_of(self, record: Any) -> Values | None:
        """None if the record lacks one of them."""
        values = [search(field, record) for field in self.fields]
        if not values or any(value in (None, "") or isinstance(value, dict | list) for value in values):
            return None
        return tuple(value if isinstance(value, str) else key_text(value) for value in values)

    def find(self, values: Values, *, is_repeat: bool = False) -> str | None:
        """The id of the record with these values.  Raises Unavailable.

        `is_repeat`: the hub may have created it, and the API may have trimmed the value or changed its case.
        """
        if self._call is None:
            return self._in_index(values, is_repeat)
        text = values[0]
        spellings = [text, text.strip(), text.strip().lower(), text.strip().upper()] if is_repeat else [text]
        alike, call = None, self._call
        for spelling in filter(None, dict.fromkeys(spellings)):
            for records, has_next in self._answers(call, spelling):
                found = self._ids_by_values(records)
                if values in found:
                    return found[values]
                alike = alike or _alike(found, values)
                if has_next and not all(self._contains(record, spelling) for record in records):
                    self._call = None  # the API ignores the filter
                    return self._in_index(values, is_repeat)
        return alike if is_repeat else None

    def _contains(self, record: Any, text: str) -> bool:
        return text.casefold() in str(search(self.fields[0], record)).casefold()

    def finds(self, record: Record | None) -> bool:
        """Whether the look-up works, as far as one listed record can show."""
        values = self.values_of(record)
        if record is None or values is None or self._call is None or self._resource.is_deleted(record):
            return True
        return self.find(values) is not None

    def note(self, values: Values | None, id: str) -> None:
        """The hub has created a record."""
        if values and self._call is None:
            self._index[values] = id

    def _answers(self, call: Call, key: str) -> Iterator[tuple[list[Any], bool]]:
        """The records of each page, and whether another follows.  With the key in its path, a call is about one."""
        resource, poller = self._resource, self._resource.poller
        url = poller.url_of(call.target(key=key))
        try:
            if "{key" in call.path.partition("?")[0]:
                yield [resource.record_at(call, url, key)], False
            else:
                for page, following in poller.pages_of(call.method, url, call.content(key=key)):
                    yield page.records, bool(following)
        except Unavailable as error:
            raise Unavailable(f"The look-up with `find` has failed: {error}", retry_after=error.retry_after) from None

    def _ids_by_values(self, records: Iterable[Any]) -> dict[Values, str]:
        """Without the records that are marked as deleted."""
        resource = self._resource
        return {
            values: id
            for record in records
            if (id := resource.id_of(record)) and (values := self.values_of(record)) and not resource.is_deleted(record)
        }

    def _in_index(self, values: Values, is_repeat: bool) -> str | None:
        if is_repeat or time.monotonic() >= self._index_until:
            poller, started = self._resource.poller, time.monotonic()
            self._index = self._ids_by_values(each for page, _ in poller.pages(poller.url) for each in page.records)
            self._index_until = time.monotonic() + INDEX_LIFE * (time.monotonic() - started)
        return self._index.get(values) or (_alike(self._index, values) if is_repeat else None)


def _alike(found: dict[Values, str], values: Values) -> str | None:
    def folded(each: Values) -> list[str]:
        return [text.strip().casefold() for text in each]

    return next((id for each, id in found.items() if folded(each) == folded(values)), None)
