"""Sends several queries in one request, and returns the answer of each."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any

import pymysql
from pymysql.constants import ER

from crdtsync.hub.connectors.mysql.database import SCRIPT_CHARACTERS, Database, error_number
from crdtsync.hub.connectors.mysql.results import undecoded
from crdtsync.hub.kit.batching import within_size

Answer = list[Any] | pymysql.MySQLError

CLIENT_ERRORS = range(2000, 3000)
NO_WAIT = "SET STATEMENT lock_wait_timeout = 0 FOR "  # only MariaDB has it
SHORT_WAIT = "SET @crdtsync_wait = @@lock_wait_timeout, lock_wait_timeout = 1"
USUAL_WAIT = "SET lock_wait_timeout = @crdtsync_wait"
SHOWN_DEFAULT = re.compile(rb"(?<= DEFAULT )'((?:[^'\\]|''|\\.)*)'", re.DOTALL)
SHOWN_ESCAPES = {b"''": b"'", rb"\0": b"\0", rb"\n": b"\n", rb"\r": b"\r", rb"\Z": b"\x1a"}


def first_answers(db: Database, statements: Iterable[str]) -> list[Answer]:
    """Make one request with as many statements as fit.  The server stops at an error, which is the last answer then."""
    script = next(within_size(statements, len, SCRIPT_CHARACTERS))
    if sum(statement.startswith("SHOW CREATE") for statement in script) < 2:
        return _answers(db, script)
    with db.held():  # a locked table must not keep the others waiting, and MySQL has no `NO_WAIT`
        first, *answers = _answers(db, [SHORT_WAIT, *script, USUAL_WAIT])
        if isinstance(first, pymysql.MySQLError):
            raise first
        if isinstance(answers[-1], pymysql.MySQLError):
            db.run([USUAL_WAIT])
    return answers[: len(script)]


def _answers(db: Database, script: list[str]) -> list[Answer]:
    answers: list[Answer] = []
    with db.held() as connection, connection.cursor() as cursor:
        try:
            for statement in script:
                # The client library would fail at the bytes of a binary default.
                is_definition = statement.removeprefix(NO_WAIT).startswith("SHOW CREATE")
                connection.use_unicode, decode = not is_definition, _as_sql if is_definition else _as_text
                if answers:
                    cursor.nextset()
                else:
                    cursor.execute(";".join(script))
                answers.append([tuple(decode(v) if type(v) is bytes else v for v in row) for row in cursor.fetchall()])
        except pymysql.MySQLError as error:
            if error_number(error) in (0, ER.LOCK_DEADLOCK) or error_number(error) in CLIENT_ERRORS:
                raise
            answers.append(error)
        finally:
            connection.use_unicode = True
    return answers


def raw_results(db: Database, statements: Iterable[str]) -> list[list[Any]]:
    """Return the rows of each query, as `Database.raw_rows` has them.  Raises the first error."""
    scripts = within_size(statements, len, SCRIPT_CHARACTERS)
    with db.held():
        return [rows for script in scripts for rows in each_raw_result(db, ";".join(script))]


def each_raw_result(db: Database, text: str) -> Iterator[list[Any]]:
    """Make one request, and yield the rows of its statements until one fails."""
    with db.held() as connection, connection.cursor() as cursor, undecoded(connection):
        cursor.execute(text)
        yield list(cursor.fetchall())
        while cursor.nextset():
            yield list(cursor.fetchall())


def _as_text(value: bytes) -> str:
    return value.decode(errors="replace")


def _as_sql(definition: bytes) -> str:
    """MariaDB shows a binary default as a string with its very bytes.  Spell one that is no UTF-8 in hexadecimal."""

    def spelled(default: re.Match[bytes]) -> bytes:
        if default[1].decode(errors="ignore").encode() == default[1]:
            return default[0]
        value = re.sub(rb"''|\\(.)", lambda each: SHOWN_ESCAPES.get(each[0], each[1]), default[1], flags=re.DOTALL)
        return b"x'%b'" % value.hex().encode()

    return SHOWN_DEFAULT.sub(spelled, definition).decode(errors="replace")
