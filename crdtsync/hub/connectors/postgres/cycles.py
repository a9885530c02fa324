"""Writes rows that need each other, although their foreign keys are not DEFERRABLE.

The server checks such a key at the end of each statement.  So within `CanTransact.deferring`, a row that is refused
because of another is held back, and counts as written.  All held rows are then written by one statement, as soon as
the server takes that, and at the latest when `deferring` ends.
"""

from __future__ import annotations

from contextlib import suppress

import psycopg2

from crdtsync.hub.connector import BrokenReference, Result
from crdtsync.hub.connectors.postgres.database import Database, Transaction, refusal
from crdtsync.hub.connectors.postgres.writer import Writer
from crdtsync.hub.connectors.sql.refusals import OK


class HeldRows:
    def __init__(self, db: Database) -> None:
        self._db = db
        self._statements: list[tuple[str, str]] = []  # each after the query that marks it as the hub's

    def hold(self, writer: Writer, results: list[Result]) -> list[Result]:
        """Take over what has been refused to a writer, and return the results that count in place of its own."""
        refused = [index for index, result in enumerate(results) if result.curable]
        if not refused or writer.history or writer.table.has_rules:
            return results
        held, statements = writer.unsent_statements(refused)
        self._statements += [(writer.marking(held), statement) for statement in statements]
        with suppress(BrokenReference):  # a later update may refer to one of these rows
            self.write()
        replaced = dict.fromkeys(held, OK)
        return [replaced.get(index, result) for index, result in enumerate(results)]

    def write(self) -> None:
        """Raises BrokenReference.  Each part of the statement runs when its rows are counted, just after its mark."""
        if not self._statements:
            return
        parts, steps = [], []
        for number, (mark, statement) in enumerate(self._statements):
            parts.append(f"crdtsync_{number} AS ({statement} RETURNING 1)")
            steps += [f"({mark})", f"(SELECT count(*) FROM crdtsync_{number})"]
        try:
            with Transaction(self._db) as savepoint:
                savepoint.add(f"WITH {', '.join(parts)} SELECT {', '.join(steps)}")
        except psycopg2.Error as error:
            raise BrokenReference(refusal(error).reason) from None
        self._statements = []
