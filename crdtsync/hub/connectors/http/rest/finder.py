"""Looks a record up by its key or another unique field.  It compares the values, so the API's filter may be lax."""

from __future__ import annotations

import time
from typing import Any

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
        poller, alike = self._resource.poller, None
        url, content = poller.url_of(self._call.target(key=values[0])), self._call.content(key=values[0])
        for page, following in poller.pages_of(self._call.method, url, content):
            found = {self.values_of(record) or (): self._resource.id_of(record) for record in page.records}
            if values in found:
                return found[values]
            alike = alike or _alike(found, values)
            others = [each for each in found if not each or values[0].casefold() not in each[0].casefold()]
            if following and others:
                self._call = None
                return self._in_index(values, is_repeat)
        return alike if is_repeat else None

    def finds(self, record: Record | None) -> bool:
        """Whether the look-up works, as far as one listed record can show."""
        values = self.values_of(record)
        return values is None or self._call is None or self.find(values) is not None

    def note(self, values: Values | None, id: str) -> None:
        """The hub has created a record."""
        if values and self._call is None:
            self._index[values] = id

    def _in_index(self, values: Values, is_repeat: bool) -> str | None:
        if is_repeat or time.monotonic() >= self._index_until:
            poller, started = self._resource.poller, time.monotonic()
            self._index = {
                each: id
                for page, _ in poller.pages(poller.url)
                for record in page.records
                if (each := self.values_of(record)) and (id := self._resource.id_of(record))
            }
            self._index_until = time.monotonic() + INDEX_LIFE * (time.monotonic() - started)
        return self._index.get(values) or (_alike(dict(self._index), values) if is_repeat else None)


def _alike(found: dict[Values, str | None], values: Values) -> str | None:
    def folded(each: Values) -> list[str]:
        return [text.strip().casefold() for text in each]

    return next((id for each, id in found.items() if folded(each) == folded(values)), None)
