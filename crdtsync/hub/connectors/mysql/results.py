"""Reads the rows of a result in bulk, since the client library takes several calls for each value."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pymysql
from pymysql.constants import CR

from crdtsync.hub._native import MySQLColumns, mysql_result_rows

RawRow = tuple[bytes | None, ...] | bytes  # its values, or all of them as a `MySQLColumns` has packed them


@contextmanager
def undecoded(connection: Any) -> Iterator[None]:
    """The results that begin within it have bytes for values."""
    decoders, connection.decoders, connection.use_unicode = connection.decoders, {}, False
    try:
        yield
    finally:
        connection.decoders, connection.use_unicode = decoders, True


def row_groups(cursor: Any, packer: MySQLColumns | None) -> Iterator[tuple[list[RawRow], int]]:
    """The rows of an unbuffered cursor without converters, as they arrive.  Each group comes with its bytes, roughly.

    The compiled routine takes the whole rows that wait in the connection's buffer, and lets the `packer` pack those
    that it can.  The library reads every other packet: a row that goes beyond the buffer, an error, and the end.
    """
    connection, result, columns = cursor.connection, cursor._result, len(cursor.description or ())
    while True:
        if result.unbuffered_active and connection.open:
            waiting, sequence = _waiting(connection), connection._next_seq_id
            rows, size = mysql_result_rows(waiting, columns, sequence, packer)
            connection._rfile.read(size)
            connection._next_seq_id = (connection._next_seq_id + len(rows)) % 256
            yield rows, size
        if (row := cursor.fetchone()) is None:
            return
        yield [row], size_of(row)


def size_of(row: RawRow) -> int:
    return len(row) if isinstance(row, bytes) else sum(map(len, filter(None, row)))


def _waiting(connection: Any) -> bytes:
    """The bytes in the buffer.  If it is empty, this waits for some."""
    try:
        waiting: bytes = connection._rfile.peek()
    except OSError as error:
        connection._force_close()
        raise pymysql.OperationalError(CR.CR_SERVER_LOST, f"Lost connection to MySQL server ({error})") from None
    return waiting
