"""Real databases for the tests of renames.

Each has products whose key is a number.  A product's name never changes, so it tells which row is which.  A copy also
has a column and a table of children that the hub does not know, and that have to stay with their product.
"""

import sqlite3
from contextlib import closing

from tests.hub.servers.postgres import execute

PRODUCTS = "CREATE TABLE products (id int PRIMARY KEY {deferrable}, name text, price int, colour text {more})"
REVIEWS = "CREATE TABLE reviews (product int REFERENCES products ON UPDATE CASCADE ON DELETE CASCADE, name text)"
FIELDS = "[entities.item]\nfields = { name = 'lww', price = 'lww', colour = 'lww' }\n"
QUICK = "backoff = '10ms'\nbackoff_max = '50ms'\nbreaker_pause = '50ms'\nlatency_max = 0\n"


class Database:
    def __init__(self, name):
        self.name = name

    def flow(self, direction, extra="", resource="products"):
        keys = f'system = "{self.name}"\nentity = "item"\ndirection = "{direction}"\nresource = "{resource}"'
        return f"\n[systems.{self.name}]\n{self.settings}\n[[flows]]\n{keys}\n{QUICK}{extra}\n"

    def as_source(self):
        self.run(PRODUCTS.format(deferrable="DEFERRABLE INITIALLY DEFERRED", more=""))
        self.run("ALTER TABLE products REPLICA IDENTITY FULL")
        return self

    def as_copy(self):
        self.run(PRODUCTS.format(deferrable="", more=", note text"))
        self.run(REVIEWS)
        return self

    def rows(self):
        return self.run("SELECT id, name, price, colour FROM products ORDER BY id")

    def names(self):
        return dict(self.run("SELECT id, name FROM products"))

    def annotate(self):
        self.run("UPDATE products SET note = name")
        self.run("INSERT INTO reviews SELECT id, name FROM products")

    def intact(self):
        """The names of the products that have their own note and review."""
        query = "SELECT p.name FROM products p JOIN reviews r ON product = id AND r.name = p.name AND note = p.name"
        return {name for (name,) in self.run(query)}


class Postgres(Database):
    def __init__(self, name, dsn):
        super().__init__(name)
        self.dsn, self.settings = dsn, f'type = "postgres"\ndsn = "{dsn}"'

    def run(self, statement):
        return execute(self.dsn, statement)


class SQLite(Database):
    def __init__(self, name, folder):
        super().__init__(name)
        self.path = folder / f"{name}.db"
        self.settings = f'type = "sqlite"\npath = "{self.path}"'
        self.run("PRAGMA journal_mode = WAL")

    def run(self, statement):
        with closing(sqlite3.connect(self.path, timeout=30, isolation_level=None)) as db:
            db.execute("PRAGMA foreign_keys = ON")
            db.execute("PRAGMA synchronous = OFF")
            return db.execute(statement).fetchall()
