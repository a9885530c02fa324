"""Locks the rows of a delivery without ever standing in a deadlock.

InnoDB finds a deadlock at once and aborts the smaller transaction, which would be the application's.  So a transaction
that holds locks does not queue.  It takes the rows that are free, and asks for the others again after a short sleep.
The server does all that within one request, so the time for which it holds the locks does not depend on the line.

MariaDB's SKIP LOCKED queues for a moment before it skips, which is enough for a deadlock.  NOWAIT does not.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress

import pymysql

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.mysql import refusals, values
from crdtsync.hub.connectors.mysql.database import (
    DENIED,
    LOCK_TIMEOUT,
    LOCKED,
    Ignoring,
    error_number,
    error_text,
    text_literal,
)
from crdtsync.hub.connectors.mysql.keys import KEYS_AT_ONCE, Key, KeyColumns
from crdtsync.hub.connectors.mysql.rows import RowFormat
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.tables import Relation
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.row_locks import BLOCKERS_MAX, Locked, RowLocks

QUEUE_SECONDS = 2
TAKEN, PRESENT = "@crdtsync_taken", "@crdtsync_present"
# With `innodb_rollback_on_timeout`, a refusal ends the transaction, and nothing may follow it.
MARIADB_LOOKS = f"""BEGIN NOT ATOMIC DECLARE crdtsync_looks int DEFAULT 20; WHILE crdtsync_looks DO BEGIN
DECLARE EXIT HANDLER FOR {LOCK_TIMEOUT} BEGIN SET crdtsync_looks = crdtsync_looks - 1;
IF crdtsync_looks AND @@in_transaction THEN DO sleep(0.002); ELSE RESIGNAL; END IF; END;
{{look}}; SET crdtsync_looks = 0; END; END WHILE; END"""
MYSQL_PAUSES = (0.001, 0.002, 0.003, 0.005, 0.008, 0.013)  # s.  MySQL has no loop outside stored programs


def lock_rows(schema: Schema, wanted: Sequence[RowLocks], *, queues: bool, insists: bool) -> None:
    """See `CanTransact.lock_rows`.  If a table may not be locked, or a key does not fit it, the writes show that."""
    if wanted and queues:
        schema.db.wait_for_rows(QUEUE_SECONDS)
    for locker in lockers_of(schema, wanted, schema.tables.get, queues=queues):
        try:
            schema.db.run(locker.statements())
        except (pymysql.MySQLError, values.Unfit, UnicodeError) as error:
            if isinstance(error, pymysql.MySQLError) and error_number(error) in LOCKED:
                schema.db.run(["ROLLBACK"])  # the search takes several round trips
                raise locker.blame(error) from None
            if error_number(error) not in DENIED and not refusals.blames_the_row(error):
                raise
    schema.db.wait_for_rows(1 if insists else 0)


def lockers_of(
    schema: Schema, wanted: Sequence[RowLocks], describe: Callable[[str], Relation | None], *, queues: bool
) -> list[TableLocks]:
    return [
        TableLocks(schema, table, each, queues=queues)
        for each in wanted
        if (table := describe(each.flow.resource)) is not None
        if table.has_transactions and table.columns.keys() >= set(sql.key_columns(each.flow))
    ]


class TableLocks:
    def __init__(self, schema: Schema, table: Relation, wanted: RowLocks, *, queues: bool) -> None:
        self._schema, self._db, self._table, self._flow = schema, schema.db, table, wanted.flow.name
        self._key, self._queues = KeyColumns(table, sql.key_columns(wanted.flow)), queues
        shared = "LOCK IN SHARE MODE" if self._db.server.is_mariadb else "FOR SHARE"
        self._mode = shared if wanted.purpose == "refer" else "FOR UPDATE"
        self._names: dict[Key, str] = {}  # the keys of the writes
        for write in wanted.writes:
            with suppress(values.Unfit, UnicodeError):  # the writer refuses it
                self._names[self._key.stored(write.key_data)] = write.key

    def statements(self) -> Iterator[str]:
        """Yield the statements that take the locks.  One of them fails if another transaction keeps a row."""
        for keys in chunks(self._names, KEYS_AT_ONCE):
            take = self._key.counting("1", keys, TAKEN, self._mode)
            if self._queues:
                yield from (self._db.row_waits(QUEUE_SECONDS), take)
            elif self._db.server.is_mariadb:
                yield MARIADB_LOOKS.format(look=f"SET STATEMENT innodb_lock_wait_timeout = 0 FOR {take}")
            else:
                yield self._key.counting("1", keys, PRESENT, "")
                yield f"PREPARE crdtsync_look FROM {text_literal(f'{take} SKIP LOCKED')}"
                for pause in MYSQL_PAUSES:
                    yield from ("EXECUTE crdtsync_look", f"DO IF({TAKEN} < {PRESENT}, sleep({pause}), 0)")
                yield f"{take} NOWAIT"

    def blame(self, error: pymysql.MySQLError) -> Locked:
        """Return the error with some rows that others hold now.  Call it outside a transaction."""
        held = list(self._names)
        if len(held) > 1:
            with Ignoring(*LOCKED):  # the whole table is locked
                held = self._first_held(held) if self._db.server.is_mariadb else self._all_held(held)
        reason = error_text(error) if self._queues else f"another transaction holds a row of {self._table.label}"
        return Locked(f"MySQL: {reason}.", [(self._flow, self._names[key]) for key in held[:BLOCKERS_MAX]])

    def _all_held(self, keys: list[Key]) -> list[Key]:
        skipped = set(keys) - self._select(keys, f"{self._mode} SKIP LOCKED")
        return list(skipped & self._select(skipped, ""))  # the others have no row

    def _first_held(self, keys: list[Key]) -> list[Key]:
        if self._are_free(keys):
            return []
        while len(keys) > 1:
            first, second = keys[: len(keys) // 2], keys[len(keys) // 2 :]
            keys = second if self._are_free(first) else first
        return keys

    def _are_free(self, keys: list[Key]) -> bool:
        with Ignoring(*LOCKED):
            self._select(keys, f"{self._mode} NOWAIT")
            return True
        return False

    def _select(self, keys: Collection[Key], locking: str) -> set[Key]:
        columns = RowFormat(self._table, self._key.names, self._schema.charsets)
        rows = [
            row[:-1] for select in self._key.selects(columns.sql, keys, locking) for row in self._db.raw_rows(select)
        ]
        return {self._key.of_row(columns.parse(row)) for row in rows}
