"""A database file with a table of products, and connectors for it."""

import sqlite3
from contextlib import closing

import pytest

from crdtsync.hub import config
from crdtsync.hub.config import checks as config_checks
from crdtsync.hub.connector import Notes, Write

PRODUCTS = "CREATE TABLE products (sku TEXT PRIMARY KEY, name TEXT, price REAL CHECK (price >= 0), extra)"


class Database:
    def __init__(self, folder):
        self.path, self.connectors, self.notes = folder / "erp.db", [], Notes()

    def run(self, script):
        with closing(sqlite3.connect(self.path)) as db:
            db.executescript(script)

    def rows(self, query, *parameters):
        with closing(sqlite3.connect(self.path)) as db, db:
            return db.execute(query, parameters).fetchall()

    def connector(self, flow="", resource="products", key='"sku"', direction="both"):
        text = f"""
            [entities.product]
            [systems.erp]
            type = "sqlite"
            path = "erp.db"
            [[flows]]
            system = "erp"
            entity = "product"
            direction = "{direction}"
            resource = '{resource}'
            key = {key}
            {flow}
        """
        self.connectors.append(config_checks.new_connector(config.parse(text, self.path.with_name("hub.toml")), "erp"))
        self.connectors[-1].stored_notes = self.notes
        return self.connectors[-1]

    def stream(self, position=None, **flow):
        stream = self.connector(**flow).stream(position)
        assert next(stream).position is not None
        return stream

    def write(self, *writes, **flow):
        connector = self.connector(**flow)
        return connector.write(connector.flows[0], writes)

    def scan(self, position=None, **flow):
        connector = self.connector(**flow)
        return connector.scan(connector.flows[0], position)


@pytest.fixture(name="db")
def sqlite_file(tmp_path):
    database = Database(tmp_path)
    database.run(f"PRAGMA journal_mode = WAL; {PRODUCTS}")
    yield database
    for connector in database.connectors:
        connector.close()


def put(sku, changed=None, **data):
    return Write(sku, {"sku": sku}, data, data if changed is None else changed)


def read_on(stream):
    """The events, the gaps and the last position of the pages up to one that has nothing behind it."""
    events, gaps, position = [], [], None
    for page in stream:
        events += page.events
        gaps += page.gaps
        position = page.position or position
        if not page.backlog.size:
            return events, gaps, position
    raise AssertionError("The stream has ended.")
