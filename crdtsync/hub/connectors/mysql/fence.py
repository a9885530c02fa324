"""Keeps earlier terms of a role out of a database, and frees their row locks and their reader of the binary log.

A session takes three steps before it works for a term, so that transactions need none:

1. It marks itself with two named locks: one with its token, and one of the role's numbered seats.
2. With leases, it raises the role's token in the table, and gives up if that is higher than its own.
3. Once in a term, it kills the sessions on the role's seats that have another token, and waits until they are gone.

A session of an earlier term either finds the new token in step 2, or was seated in time for its successor's step 3.
Seats are needed because named locks cannot be listed, and the sessions of other users may be hidden.
"""

from __future__ import annotations

import logging
import random
from typing import Any

import pymysql
from pymysql.constants import ER

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.mysql.sessions import MySQLSession
from crdtsync.hub.connectors.sql.fences import TABLE, WAIT_SECONDS, Fence, superseded
from crdtsync.hub.kit.terms import Term
from crdtsync.hub.kit.waiting import looks
from crdtsync.hub.store.state import short_digest

log = logging.getLogger("crdtsync.hub")

SEATS = 1024
CREATE = f"CREATE TABLE IF NOT EXISTS {TABLE} (role VARBINARY(255) PRIMARY KEY, token BIGINT NOT NULL) ENGINE=InnoDB"
RAISE = f"INSERT INTO {TABLE} VALUES (%(role)s, %(token)s) ON DUPLICATE KEY UPDATE token = GREATEST(token, %(token)s)"


def enter(opened: MySQLSession, fence: Fence, database: str, timeout: float) -> None:
    """Mark a session with the term.  Raises TermOver, and Unavailable if an earlier session does not end."""
    if (term := fence.term()) is None:
        return
    term.require()
    if not term.is_leased and opened.is_proxied:  # a KILL could hit another application
        return
    session = _Session(opened.connection.cursor(), term, f"crdtsync:{short_digest(f'{database}/{term.name}')}")
    try:
        session.take_seat()
    except pymysql.MySQLError as error:
        if term.is_leased or error.args[0] not in (ER.NOT_SUPPORTED_YET, ER.UNKNOWN_ERROR):
            raise
        return  # a Galera cluster may refuse named locks, and the majority rule does without
    if fence.stores_token(term):
        session.raise_token()
    others = {} if term.is_lone or fence.system in term.fenced_systems else session.others()
    if fence.stores_token(term):
        session.require_token()  # after the listing, so that no session of a later term is killed once it is in
    if others:
        log.info("%s: ending %d sessions of the node that had the role", fence.system, len(others))
        session.kill(others, timeout)
    term.fenced_systems.add(fence.system)


class _Session:
    def __init__(self, cursor: Any, term: Term, prefix: str) -> None:
        """`prefix` starts the names of the role's locks, which belong to the server and not to a database."""
        self._cursor, self._term, self._prefix = cursor, term, prefix

    def _one(self, statement: str, *parameters: Any) -> Any:
        self._cursor.execute(statement, parameters or None)
        row = self._cursor.fetchone()
        return row[0] if row else None

    def take_seat(self) -> None:
        """Give up the marks of any other term, and take this one's.  The first seat is almost always free."""
        token = f"GET_LOCK(CONCAT('{self._prefix}:{self._term.token}:', CONNECTION_ID()), 0)"
        for seat in random.sample(range(SEATS), SEATS):
            self._cursor.execute(f"SELECT RELEASE_ALL_LOCKS(), {token} t, GET_LOCK('{self._prefix}:{seat}', 0) s")
            if self._cursor.fetchone()[-1]:
                return
        raise Unavailable(f"The role {self._term.name} has {SEATS} connections to MySQL. Lower `connections`.")

    def raise_token(self) -> None:
        values = {"role": self._term.name, "token": self._term.token}
        try:
            self._cursor.execute(RAISE, values)
        except pymysql.MySQLError as error:
            if error.args[0] != ER.NO_SUCH_TABLE:
                raise
            self._cursor.execute(CREATE)
            self._cursor.execute(RAISE, values)

    def require_token(self) -> None:
        if self._one(f"SELECT token FROM {TABLE} WHERE role = %s", self._term.name) != self._term.token:
            raise superseded(self._term)

    def others(self) -> dict[int, int]:
        """By seat, the ids of the role's sessions with another token."""
        self._cursor.execute("SELECT " + ", ".join(f"IS_USED_LOCK('{self._prefix}:{seat}')" for seat in range(SEATS)))
        seated = {seat: id for seat, id in enumerate(self._cursor.fetchone()) if id is not None}
        others = {seat: id for seat, id in seated.items() if not self._holds(f"{self._term.token}:{id}", id)}
        return {seat: id for seat, id in others.items() if self._holds(seat, id)}  # not those that have left meanwhile

    def _holds(self, lock: int | str, id: int) -> bool:
        return bool(self._one(f"SELECT IS_USED_LOCK('{self._prefix}:{lock}')") == id)

    def kill(self, others: dict[int, int], timeout: float) -> None:
        """A session keeps its seat until its transaction is rolled back."""
        self._term.require()
        killed = {seat: id for seat, id in others.items() if self._kill(id)}
        for _ in looks(timeout, WAIT_SECONDS):
            if not (left := [id for seat, id in killed.items() if self._holds(seat, id)]):
                return
        raise Unavailable(f"MySQL's connection {left[0]} of the node that had {self._term.name} does not end.")

    def _kill(self, id: int) -> bool:
        """Returns whether that was allowed.  Without leases the server's timeouts are left to do it."""
        try:
            self._cursor.execute(f"KILL {id}")
        except pymysql.MySQLError as error:
            if error.args[0] == ER.KILL_DENIED_ERROR and self._term.is_leased:
                raise Unavailable(
                    f"The hub may not end MySQL's connection {id} of the node that had {self._term.name}. Connect as "
                    "the same user on all nodes, or grant it CONNECTION_ADMIN (in MariaDB: CONNECTION ADMIN)."
                ) from None
            if error.args[0] not in (ER.KILL_DENIED_ERROR, ER.NO_SUCH_THREAD):
                raise
            return False
        return True
