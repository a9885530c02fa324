"""Summaries of objects that have many rows and a small value (ledgers), so that reading them does not scan the rows.

A summary is built by one scan when its object's value is first needed, and is then updated with every row that changes.
"""

from __future__ import annotations

from typing import Any

from crdtsync.datatypes.registry import TYPES
from crdtsync.datatypes.typeinfo import Summary, SummarySource
from crdtsync.rows.keys import MAP, after_object, name_of, object_prefix
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import SLICE

# Type bytes of the places that are, or may hold, an object with a summary.
SUMMARIZED = (b"", MAP, *(code for code, info in TYPES.items() if info.summary is not None))
KEYS_MAX = 100_000  # keys per bucket whose summaries are cached, about 50 MB; evicted in LRU order
FIRST_SLICE = 16  # reading a record scans at most this many rows of a ledger inside it


class Summaries:
    """The summaries of one bucket.  The store's lock guards them."""

    def __init__(self) -> None:
        self.by_name: dict[bytes, dict[bytes, Summary]] = {}  # key -> {object prefix: summary}

    def rows(self, bucket: SummarySource, prefix: bytes, limit: int | None = None) -> list[Row]:
        """Return the rows under a prefix, replacing those of each summarized object with its summary's rows.

        Stops once it has `limit` rows. Raises RowDamaged.
        """
        known = self.by_name.get(name_of(prefix), ())
        if prefix in known:
            return self._summary_rows(bucket, prefix)
        found: list[Row] = []
        after, size = b"", FIRST_SLICE
        while limit is None or len(found) < limit:
            rows = bucket.scan(prefix, after, size)
            if len(rows) < size and not known:
                return found + rows
            for row in rows:
                head = object_prefix(row[0])
                if TYPES[head[-1:]].summary is not None:
                    found += self._summary_rows(bucket, head)
                    after, size = after_object(head), FIRST_SLICE
                    break
                found.append(row)
            else:
                if len(rows) < size:
                    break
                after, size = rows[-1][0], min(4 * size, SLICE)
        return found

    def _summary_rows(self, bucket: SummarySource, prefix: bytes) -> list[Row]:
        return self.of(bucket, prefix).rows(prefix)

    def read(self, bucket: SummarySource, prefix: bytes, view: str) -> Any:
        """Return a view of an object whose type has a summary, or for "" its value. Only the value builds a summary."""
        if view and prefix not in self.by_name.get(name_of(prefix), ()):
            return TYPES[prefix[-1:]].views[view](bucket.scan(prefix, b"", 1), len(prefix))
        return self.of(bucket, prefix).read(view)

    def of(self, bucket: SummarySource, prefix: bytes) -> Summary:
        """Return the summary of an object whose type has one. Raises RowDamaged."""
        name = name_of(prefix)
        held = self.by_name[name] = self.by_name.pop(name, {})
        summary = held.get(prefix)
        if summary is None:
            build = TYPES[prefix[-1:]].summary
            assert build is not None
            summary = held[prefix] = build(bucket, prefix)
            if len(self.by_name) > KEYS_MAX:
                del self.by_name[next(iter(self.by_name))]
        return summary

    def detach(self, changes: list[tuple[bytes, bytes | None, bytes | None]]) -> dict[bytes, Summary]:
        """Remove the summaries affected by `changes`, a list of (row key, before, after), and return them updated.

        `attach` puts them back once the rows are installed. If that never happens, they are rebuilt when next read.
        """
        updated: dict[bytes, Summary] = {}
        for rowkey, before, after in changes:
            prefix = object_prefix(rowkey)
            summary = updated.pop(prefix, None) or self.by_name[name_of(rowkey)].pop(prefix, None)
            if summary is not None and summary.apply(rowkey[len(prefix) :], before, after):
                updated[prefix] = summary
        return updated

    def attach(self, updated: dict[bytes, Summary]) -> None:
        """Put back the summaries that `detach` returned."""
        for prefix, summary in updated.items():
            self.by_name.setdefault(name_of(prefix), {})[prefix] = summary
