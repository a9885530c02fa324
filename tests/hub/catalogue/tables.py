"""The database's side: an application that reads and edits the tables of `hub init`."""

import sqlite3
from decimal import Decimal

from tests.hub.catalogue.oracle import PARENTS, PRODUCTS, Key, in_tables


class Tables:
    def __init__(self, folder):
        self.path = folder / "erp.db"
        self._db = sqlite3.connect(self.path, isolation_level=None)
        self._db.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF")
        self._db.row_factory = sqlite3.Row

    def __repr__(self):
        return "the database"

    def run(self, statement):
        return self._db.execute(statement).fetchall()

    def close(self):
        self._db.close()

    def version(self):
        """Return a value that changes with each commit."""
        return self._db.execute("PRAGMA data_version").fetchone()[0], self._db.total_changes

    @property
    def exist(self):
        names = {row["name"] for row in self._db.execute("SELECT name FROM sqlite_master")}
        return names >= {PRODUCTS, PARENTS, "receipts"}

    def catalogue(self):
        rows = (
            (table, dict(row)) for table in (PARENTS, PRODUCTS) for row in self._db.execute(f"SELECT * FROM {table}")
        )
        return in_tables({Key(table, row["sku"]): _read(row) for table, row in rows})

    def add_product(self, sku, values):
        self._insert(PRODUCTS, sku=sku, **values)

    def add_parent(self, sku, values, variations):
        self._insert(PARENTS, sku=sku, **values)
        for each, own in variations.items():
            self.add_variation(Key(PARENTS, sku), each, own)

    def add_variation(self, parent, sku, values):
        self._insert(PRODUCTS, sku=sku, parent=parent.sku, title="Not for the shop", **values)

    def edit(self, key, name, value):
        self._db.execute(f"UPDATE {key.table} SET {name} = ? WHERE sku = ?", (_written(value), key.sku))

    def change_sku(self, key, sku):
        self._db.execute("BEGIN")
        self.edit(key, "sku", sku)
        if key.table == PARENTS:
            self._db.execute("UPDATE products SET parent = ? WHERE parent = ?", (sku, key.sku))
        self._db.execute("COMMIT")

    def delete(self, key):
        self._db.execute(f"DELETE FROM {key.table} WHERE sku = ?", (key.sku,))

    def count(self, key, level):
        self.edit(key, "stock", level)

    def receive(self, key, quantity):
        self._insert("receipts", sku=key.sku, quantity=quantity)

    def back_up(self):
        self._db.backup(backup := sqlite3.connect(":memory:"))
        return backup

    def restore(self, backup):
        backup.backup(self._db)
        backup.close()

    def lose_log(self):
        (name,) = self._db.execute("SELECT name FROM sqlite_master WHERE name GLOB 'crdtsync_*_changes'").fetchone()
        self._db.execute(f"DELETE FROM {name}")

    def _insert(self, table, **values):
        statement = f"INSERT INTO {table} ({', '.join(values)}) VALUES ({', '.join('?' * len(values))})"
        self._db.execute(statement, [_written(value) for value in values.values()])


def _written(value):
    if isinstance(value, dict):
        return " | ".join(f"{name}: {each}" for name, each in value.items()) or None
    if isinstance(value, set | list):
        return " | ".join(sorted(value)) or None
    return str(value) if isinstance(value, Decimal) else value


def _read(row):
    """A new row without a status is published."""
    prices = {name: Decimal(str(row[name])) for name in ("price", "sale_price") if row.get(name) is not None}
    lists = {name: dict(each.split(": ") for each in _items(row.get(name))) for name in ("options", "attributes")}
    lists |= {"categories": set(_items(row["categories"])), "images": _items(row["images"])}
    return row | prices | lists | {"status": row["status"] or "published"}


def _items(text):
    return text.split(" | ") if text else []
