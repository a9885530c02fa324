"""Locks the rows of a delivery without ever standing in a deadlock.

InnoDB finds a deadlock at once and aborts the smaller transaction, which would be the application's.  So a transaction
that holds locks does not wait in the server.  It takes the rows that are free, and asks for the others again.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from contextlib import suppress

import pymysql

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.mysql import refusals, values
from crdtsync.hub.connectors.mysql.database import DENIED, LOCKED, error_number, error_text
from crdtsync.hub.connectors.mysql.keys import Key, KeyColumns
from crdtsync.hub.connectors.mysql.rows import RowFormat
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.tables import Relation
from crdtsync.hub.kit.row_locks import BLOCKERS_MAX, Locked, RowLocks

LOOKS_MAX = 20  # at the rows of one table that others hold
LOOK_PAUSE = 0.002  # s
QUEUE_SECONDS = 2
IN_TRANSACTION = "SELECT 1 FROM DUAL WHERE @@in_transaction"


def lock_rows(schema: Schema, wanted: Sequence[RowLocks], *, queues: bool, insists: bool) -> None:
    """See `CanTransact.lock_rows`."""
    tables = [(each, schema.tables.get(each.flow.resource)) for each in wanted]
    if wanted and queues:
        schema.db.wait_for_rows(QUEUE_SECONDS)
    for each, table in tables:
        if table is not None and table.has_transactions and table.columns.keys() >= set(sql.key_columns(each.flow)):
            _TableLocks(schema, table, each).take(queues=queues)
    schema.db.wait_for_rows(1 if insists else 0)


class _TableLocks:
    def __init__(self, schema: Schema, table: Relation, wanted: RowLocks) -> None:
        self._db, self._table, self._flow = schema.db, table, wanted.flow.name
        self._key = KeyColumns(table, sql.key_columns(wanted.flow))
        self._format = RowFormat(table, self._key.names, schema.charsets)
        shared = "LOCK IN SHARE MODE" if self._db.server.is_mariadb else "FOR SHARE"
        self._mode = shared if wanted.purpose == "refer" else "FOR UPDATE"
        self._names: dict[Key, str] = {}  # the keys of the writes
        for write in wanted.writes:
            with suppress(values.Unfit, UnicodeError):  # the writer refuses it
                self._names[self._key.stored(write.key_data)] = write.key

    def take(self, *, queues: bool) -> None:
        """Raises Locked.  If the user may not lock the table, or a key does not fit it, the writes will show that."""
        try:
            if queues:
                self._select(self._names, self._mode)
            elif held := self._take_free():
                raise self._locked(f"another transaction holds a row of {self._table.label}", held)
        except (pymysql.MySQLError, values.Unfit, UnicodeError) as error:
            if isinstance(error, pymysql.MySQLError) and error_number(error) in LOCKED:
                raise self._locked(error_text(error), self._names) from None
            if error_number(error) not in DENIED and not refusals.blames_the_row(error):
                raise

    def _take_free(self) -> list[Key]:
        """Return the keys of the rows that others still hold after a short while."""
        take = self._take_by_halves if self._db.server.is_mariadb else self._take_by_skipping
        held = take(list(self._names))
        for _ in range(LOOKS_MAX):
            if not (held and (held := take(held))):
                break
            time.sleep(LOOK_PAUSE)
        return held[:1] if self._db.server.is_mariadb else held

    def _take_by_skipping(self, keys: list[Key]) -> list[Key]:
        """Lock the rows that are free, and return the keys of the others."""
        skipped = set(keys) - self._select(keys, f"{self._mode} SKIP LOCKED")
        return list(skipped & self._select(skipped, ""))  # the others have no row

    def _take_by_halves(self, keys: list[Key]) -> list[Key]:
        """Lock rows up to the first that is held, and return the keys from that one on.

        MariaDB's SKIP LOCKED queues for a moment before it skips, which is enough for a deadlock.  NOWAIT does not.
        """
        if self._try_all(keys):
            return []
        start, end = 0, len(keys)  # the rows before `start` are locked, and one before `end` was held
        while end - start > 1:
            middle = (start + end) // 2
            start, end = (middle, end) if self._try_all(keys[start:middle]) else (start, middle)
        return keys[start:]

    def _try_all(self, keys: list[Key]) -> bool:
        try:
            self._select(keys, f"{self._mode} NOWAIT")
        except pymysql.MySQLError as error:
            # With `innodb_rollback_on_timeout`, the refusal has ended the transaction.
            if error_number(error) not in LOCKED or not list(self._db.raw_rows(IN_TRANSACTION)):
                raise
            return False
        return True

    def _select(self, keys: Collection[Key], locking: str) -> set[Key]:
        selects = self._key.selects(self._format.sql, keys, locking)
        rows = [row[:-1] for select in selects for row in self._db.raw_rows(select)]
        return {self._key.of_row(self._format.parse(row)) for row in rows}

    def _locked(self, reason: str, keys: Collection[Key]) -> Locked:
        return Locked(f"MySQL: {reason}.", [(self._flow, self._names[key]) for key in keys][:BLOCKERS_MAX])
