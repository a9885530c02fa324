"""Finds the records that numbered pages and offsets skip.

When a record leaves a page that was read, all later ones move up, and the first of the next page is on neither.  Only
another read of the earlier page shows that.  If none of its records is known, they have moved up by more than a page.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from crdtsync.hub.connectors.http.paging import Listed, Paging
from crdtsync.hub.connectors.http.records import search

PAGES_MAX = 100  # that are remembered


class Shifts:
    """Follows the pages of one listing."""

    def __init__(self, paging: Paging, id_field: str, get: Callable[[str], Listed | None]) -> None:
        """`get` reads the page at a URL."""
        self._paging, self._id_field, self._get = paging, id_field, get
        self._pages: deque[tuple[str, set[int]]] = deque(maxlen=PAGES_MAX)  # URLs, with the marks of their records
        self._total: int | None = None  # by the last page

    def note(self, page: Listed) -> None:
        self._pages.append((page.url, set(map(self._mark, page.records))))
        self._total = self._paging.total(page)

    def skipped(self, following: Listed | None, count: int) -> Iterator[Listed]:
        """Call it once the page after the noted ones has been read.  `count` is the number of records before that."""
        if not (following and following.records) and self._total is not None and self._total <= count:
            return
        for url, marks in reversed(self._pages):
            if (page := self._get(url)) is None:
                continue
            new = [record for record in page.records if not self._is_known(self._mark(record))]
            if new:
                marks.update(map(self._mark, new))
                yield page._replace(records=new)
            if len(new) < len(page.records):
                return

    def _is_known(self, mark: int) -> bool:
        return any(mark in marks for _, marks in reversed(self._pages))

    def _mark(self, record: Any) -> int:
        id = search(self._id_field, record)
        return hash(repr(record if id is None else id))
