"""SQL that reads rows in pages of a bounded number and size."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.relations import Relation
from crdtsync.hub.connectors.sql import quote

PAGE_BYTES = 8 << 20  # a page ends with the row that reaches it
COMPRESSION = 32  # assumed of a compressed value whose real size would show only by unpacking it
TEXTS = ("text", "bytea", "character", "character varying")  # `octet_length` does not unpack these


def size_sql(table: Relation, names: Iterable[str]) -> str:
    """About the bytes in some columns of a row `t`, up to a page's.  It reads no value that is stored out of line."""
    terms = ["0::int8"]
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


def read_page(db: Database, columns: str, page: str, limit: int) -> tuple[list[Any], bool]:
    """Some columns, as text, of the rows of `page_sql` that fit.  Also whether the page is full, so more may follow.

    Each row ends with the column `through`.
    """
    rows = db.texts(f"SELECT {columns}, through FROM {page} WHERE through - size < {PAGE_BYTES}")
    return rows, len(rows) == limit or bool(rows and int(rows[-1][-1]) >= PAGE_BYTES)


def read_by_cursor(
    db: Database, values: Sequence[str], size: str, rest: str, order: str, limit: int
) -> Iterator[list[Any]]:
    """Pages of `SELECT values FROM rest`, from a copy that the server keeps.  `order` may be empty."""
    order_by = f"ORDER BY {order}" if order else ""
    ahead = f"sum({size}) OVER ({order_by} ROWS BETWEEN 1 FOLLOWING AND {limit} FOLLOWING)"
    select = f"SELECT {', '.join(values)}, {size}, coalesce({ahead}, 0) FROM {rest} {order_by}"
    db.query(f"CLOSE ALL; DECLARE scan CURSOR WITH HOLD FOR SELECT * FROM ({select}) rows ({aliases(len(values))})")
    page: list[Any] = []
    page_bytes, count = 0, 1
    while rows := db.texts(f"FETCH {count} FROM scan"):
        page += [row[:-2] for row in rows]
        page_bytes += sum(int(row[-2]) for row in rows)
        if len(page) == limit or page_bytes >= PAGE_BYTES:
            yield page
            page, page_bytes = [], 0
        count = limit - len(page) if page_bytes + int(rows[-1][-1]) < PAGE_BYTES else 1
    db.query("CLOSE scan")
    if page:
        yield page
