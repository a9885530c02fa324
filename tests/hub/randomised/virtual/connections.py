"""Lends SQLite connections to the hub.

The hub opens a connection for each transaction, and SQLite parses the whole schema for each connection.  With the hub's
triggers, that would take a third of a seed's time.  The seeds on servers have new connections.
"""

import sqlite3
from collections import defaultdict


class LentConnection(sqlite3.Connection):
    spare = None  # the list to which it returns
    is_read_only = False

    def close(self):
        """Leave no lock behind, and no setting that the next borrower does not make for itself."""
        self.rollback()
        self.execute("PRAGMA legacy_alter_table = OFF")
        self.spare.append(self)


class Connections:
    def __init__(self, connect):
        self._connect, self._spare, self._all = connect, defaultdict(list), []

    def connect(self, address, **options):
        """Only the hub names a database by a URI."""
        if not options.get("uri"):
            return self._connect(address, **options)
        if spare := self._spare[address]:
            return spare.pop()
        kind = type("Lent", (LentConnection, options.pop("factory", sqlite3.Connection)), {})
        connection = self._connect(address, factory=kind, **options)
        connection.execute("PRAGMA synchronous = OFF")
        connection.spare, connection.is_read_only = spare, address.endswith("mode=ro")
        self._all.append(connection)
        return connection

    def close(self):
        for connection in self._all:
            sqlite3.Connection.close(connection)
