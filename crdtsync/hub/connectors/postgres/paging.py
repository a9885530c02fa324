"""Reads rows in pages that are bounded in number, in size and in time."""

from __future__ import annotations

import time
from collections.abc import Generator, Iterator, Sequence
from typing import Any

from psycopg2 import errors

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.relations import Relation
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sql.spool import spooled
from crdtsync.hub.kit.pace import Pace

PAGE_BYTES = 8 << 20  # a page ends with the row that reaches it
FEW_ROWS = 32
VALUE_BYTES = 8  # assumed of each value, beside its text if it can be long
UNLIMITED = "SET LOCAL statement_timeout = 0"
COMPRESSION = 32  # assumed of a compressed value whose real size would show only by unpacking it
TEXTS = ("text", "bytea", "character", "character varying")  # `octet_length` does not unpack these


def size_sql(table: Relation, names: Sequence[str]) -> str:
    """About the bytes in some columns of a row `t`, up to a page's.  It reads no value that is stored out of line."""
    terms = [f"{VALUE_BYTES * len(names)}::int8"]
    for name in names:
        column, value = table.columns[name], f"t.{quote(name)}"
        if column.type.partition("(")[0] in TEXTS:
            terms.append(f"coalesce(octet_length({value}), 0)")
        elif column.unbounded:
            factor = f"CASE WHEN pg_column_compression({value}) IS NULL THEN 1 ELSE {COMPRESSION} END"
            terms.append(f"coalesce(pg_column_size({value})::int8 * {factor}, 0)")
    return f"least({' + '.join(terms)}, {PAGE_BYTES})::int4"  # a sum of int8 would be a slow numeric


def aliases(count: int) -> str:
    return ", ".join(f"c{number}" for number in range(count))


def page_sql(values: Sequence[str], size: str, rest: str, order: str, limit: int) -> str:
    """A relation `page` with the first rows of `SELECT values FROM rest`.

    Its columns are the `aliases` of the values, the row's `size`, and the size of all rows `through` it.
    """
    through = f"sum({size}) OVER (ORDER BY {order} ROWS UNBOUNDED PRECEDING)"
    select = f"SELECT {', '.join(values)}, {size}, {through} FROM {rest} ORDER BY {order} LIMIT {limit}"
    return f"({select}) page ({aliases(len(values))}, size, through)"


class Pager:
    """Reads pages that fit the line.  Use it outside transactions."""

    def __init__(self, db: Database) -> None:
        self._db, self._pace = db, Pace(db.settings.timeout, PAGE_BYTES)

    def read(self, columns: str, page: str, limit: int) -> tuple[list[Any], bool]:
        """Return some columns, as text, of the rows of `page_sql` that fit, and whether more may follow.

        Each row ends with the column `through`.
        """
        try:
            return self._read(columns, page, limit)
        except errors.QueryCanceled:  # if even one row is too large for the line, `TimeLimits` now allows for it
            self._pace.note_timeout()
            return self._read(columns, page, limit)

    def _read(self, columns: str, page: str, limit: int) -> tuple[list[Any], bool]:
        pace, size_max, started = self._pace, self._pace.size, time.monotonic()
        rows = self._db.texts(f"SELECT {columns}, through FROM {page} WHERE through - size < {size_max}")
        size = int(rows[-1][-1]) if rows else 0
        pace.note(size, time.monotonic() - started)
        return rows, len(rows) == limit or size >= size_max

    def read_by_cursor(
        self, values: Sequence[str], size: str, rest: str, order: str, limit: int
    ) -> Iterator[list[Any]]:
        """Yield pages of `SELECT values FROM rest`, from a copy that the server keeps.  `order` may be empty."""

        def pages() -> Generator[list[Any], None, None]:
            with self._db.held():
                try:
                    yield from self._fetch(values, size, rest, order, limit)
                except BaseException:
                    self._db.session.is_retired = True  # which frees the server's copy
                    raise

        return spooled(pages())

    def _fetch(self, values: Sequence[str], size: str, rest: str, order: str, limit: int) -> Iterator[list[Any]]:
        """Each row tells the size of the next few rows and of a whole page, so that no FETCH brings too much."""
        db, pace, order_by = self._db, self._pace, f"ORDER BY {order}" if order else ""
        steps = (min(FEW_ROWS, limit), limit)
        ahead = (
            f"coalesce(sum({size}) OVER ({order_by} ROWS BETWEEN 1 FOLLOWING AND {n} FOLLOWING), 0)" for n in steps
        )
        select = f"SELECT {', '.join([*values, size, *ahead])} FROM {rest} {order_by}"
        db.query(f"DECLARE scan CURSOR WITH HOLD FOR SELECT * FROM ({select}) rows ({aliases(len(values))})")
        page: list[Any] = []
        page_bytes, count, started = 0, 1, time.monotonic()
        while rows := db.texts(f"{UNLIMITED}; FETCH {count} FROM scan"):  # the server has done its work
            page += [row[:-3] for row in rows]
            page_bytes += (fetched := sum(int(row[-3]) for row in rows))
            pace.note(fetched, time.monotonic() - started)
            if len(page) == limit or page_bytes >= pace.size:
                yield page
                page, page_bytes = [], 0
            fitting = (step for step, total in zip(steps, rows[-1][-2:], strict=True) if int(total) < pace.size)
            count, started = min(max(fitting, default=1), limit - len(page)), time.monotonic()
        db.query("CLOSE scan")
        if page:
            yield page
