"""Runs the statements that change a schema."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import pymysql

from crdtsync.hub.connectors.mysql import services
from crdtsync.hub.connectors.mysql.batches import CLIENT_ERRORS
from crdtsync.hub.connectors.mysql.database import Database, error_number, error_text, unavailable_on_error
from crdtsync.hub.connectors.mysql.refusals import QUOTED_VALUE
from crdtsync.hub.kit.catalogue import SchemaRefused

# While a statement waits for a table's lock, all of the table's users wait behind it.
SHORT_WAIT = "SET lock_wait_timeout = 2"
OUTAGES = (1040, 1053, 1290, 1317, 1836, 1927)  # errors: too many connections, read-only, or a shutdown
PASSING = (1205, 1213, 1062, 1138, 1263, 1265, 3819, 4025)  # a lock, or rows that may yet change
UNTRUSTED = (1418, 1419)  # a function or a trigger


def alter(db: Database, statements: Sequence[str], *, has_body: bool = False) -> None:
    """In a session of their own, whose settings they may change.  Raises SchemaRefused or Unavailable.

    `has_body`: the last creates a program.  MySQL would keep a semicolon after it as part of its text.
    """
    with unavailable_on_error(), db.script_apart(ends_request=has_body) as run, refused_on_error(db):
        run([SHORT_WAIT, *statements])


@contextmanager
def refused_on_error(db: Database) -> Iterator[None]:
    try:
        yield
    except pymysql.MySQLError as error:
        if (number := error_number(error)) in (0, *OUTAGES) or number in CLIENT_ERRORS:
            raise
        if number in UNTRUSTED:
            advice = services.how_to_set(db, ("log_bin_trust_function_creators", "ON"))
            raise SchemaRefused(f"the server has a binary log and does not trust it. {advice}".rstrip(".")) from None
        raise SchemaRefused(QUOTED_VALUE.sub("'...'", error_text(error)), is_passing=number in PASSING) from None
