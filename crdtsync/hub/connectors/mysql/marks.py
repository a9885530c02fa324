"""Marks the hub's own writes in the log, by updating a row of its own table before them in the same transaction.

The row names the table that is written next.  A trigger cannot change the table that has fired it, so all later rows
of that table are the hub's, and what triggers do to other tables remains the application's edit.

A statement on a table without transactions, such as MyISAM, is logged by itself, so no row can go before it.  The mark
is then a number in the session's `auto_increment_offset`, which the log has in the COMMIT after the rows.  The server
ignores an offset that is larger than the increment.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from crdtsync.hub.connectors.mysql.database import Database, text_literal
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.spec import Flow

OFFSETS = range(1 << 14, 1 << 16)  # above those with which servers share out their ids
TABLE = "crdtsync_marks"
CREATE = (
    f"CREATE TABLE IF NOT EXISTS {TABLE} (mark VARBINARY(255) PRIMARY KEY, resource VARBINARY(600) NOT NULL, "
    "writes BIGINT UNSIGNED NOT NULL) ENGINE=InnoDB"
)


def offset_for(mark: bytes, resource: str) -> int:
    """The `auto_increment_offset` that marks the writes to a table without transactions."""
    return OFFSETS[zlib.crc32(resource.encode(), zlib.crc32(mark)) % len(OFFSETS)]


def are_needed(flows: Sequence[Flow]) -> bool:
    return not {flow.resource for flow in flows if flow.inbound}.isdisjoint(f.resource for f in flows if f.outbound)


class Marks:
    def __init__(self, schema: Schema, mark: str) -> None:
        self._schema, self._mark, self._encoded = schema, text_literal(mark), mark.encode()
        self._are_needed = are_needed(schema.flows)
        self._is_prepared = not self._are_needed

    def prepare(self) -> None:
        """Call it before a transaction, which creating the table would commit."""
        if not self._is_prepared:
            if self._schema.tables.get(TABLE) is None:
                self._schema.db.run([CREATE])
            self._is_prepared = True

    @contextmanager
    def in_session(self, db: Database, resource: str) -> Iterator[None]:
        """Hold one session, and mark its writes to a table without transactions."""
        with db.held():
            if self._are_needed:
                db.run([f"SET auto_increment_offset = {offset_for(self._encoded, resource)}"])
            try:
                yield
            finally:
                if self._are_needed:
                    db.run(["SET auto_increment_offset = DEFAULT"])

    def put(self, resource: str) -> None:
        self._schema.db.run(self.statements(resource))

    def statements(self, resource: str) -> list[str]:
        """The count changes the row each time, so that it is logged."""
        name = text_literal(resource)
        insert = f"INSERT INTO {TABLE} (mark, resource, writes) VALUES ({self._mark}, {name}, 1)"
        return [f"{insert} ON DUPLICATE KEY UPDATE resource = {name}, writes = writes + 1"] if self._are_needed else []
