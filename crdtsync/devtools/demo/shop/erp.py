"""The demo's ERP: one table of products, in SQLite or PostgreSQL."""

from __future__ import annotations

import secrets
import sqlite3
import time
from collections.abc import Mapping
from decimal import Decimal
from pathlib import Path
from typing import Any

from crdtsync.devtools.demo.shop.groceries import Product
from crdtsync.errors import ConfigError, EnvironmentFault

COLUMNS = "sku TEXT PRIMARY KEY, name TEXT NOT NULL, list_price NUMERIC(10, 2) NOT NULL, stock INTEGER NOT NULL"
POSTGRES_READY = """
SELECT current_setting('wal_level') = 'logical' AND (rolreplication OR rolsuper)
    AND has_database_privilege(current_database(), 'CREATE') AND has_schema_privilege(current_schema(), 'CREATE')
FROM pg_roles WHERE rolname = current_user
"""


class Erp:
    """The ERP as its own application uses it: by plain SQL, with no knowledge of the hub."""

    label: str
    table = "products"
    mark = "?"
    db: Any
    settings: dict[str, Any]  # of its table in the hub file

    def load(self, catalogue: Mapping[str, Product]) -> None:
        rows = [(sku, product.title, str(product.price), product.stock) for sku, product in catalogue.items()]
        with self.db:
            cursor = self.db.cursor()
            cursor.execute(f"CREATE TABLE {self.table} ({COLUMNS})")
            cursor.executemany(f"INSERT INTO {self.table} VALUES ({', '.join([self.mark] * 4)})", rows)

    def edit(self, sku: str, *, price: Decimal) -> None:
        with self.db:
            statement = f"UPDATE {self.table} SET list_price = {self.mark} WHERE sku = {self.mark}"
            self.db.cursor().execute(statement, (str(price), sku))

    def zero_prices(self, up_to: int) -> None:
        with self.db:
            self.db.cursor().execute(f"UPDATE {self.table} SET list_price = 0 WHERE list_price <= {up_to}")

    def require_unique_names(self, prefix: str, required: bool) -> None:
        """Add or lift a rule that products whose SKU starts with `prefix` have different names."""
        index = f"{self.table}_unique_name"
        rule = f"CREATE UNIQUE INDEX {index} ON {self.table} (name) WHERE sku LIKE '{prefix}%'"
        with self.db:
            self.db.cursor().execute(rule if required else f"DROP INDEX {index}")

    def products(self) -> dict[str, Product]:
        with self.db:
            cursor = self.db.cursor()
            cursor.execute(f"SELECT sku, name, list_price, stock FROM {self.table}")
            return {sku: Product(name, Decimal(str(price)), stock) for sku, name, price, stock in cursor}

    def close(self) -> None:
        self.db.close()


class SQLiteErp(Erp):
    label = "ERP (SQLite)"

    def __init__(self, folder: Path) -> None:
        self.settings = {"type": "sqlite", "path": "erp.db"}
        self.db = sqlite3.connect(folder / "erp.db", timeout=60)
        self.db.execute("PRAGMA journal_mode = WAL")


class PostgresErp(Erp):
    """Its table, publication and replication slot share a new name, and are dropped at the end."""

    label = "ERP (PostgreSQL)"
    mark = "%s"

    def __init__(self, dsn: str) -> None:
        import psycopg2

        from crdtsync.hub.connectors.postgres.settings import Settings

        self.table = f"crdtsync_demo_{secrets.token_hex(4)}"
        self.settings = {"type": "postgres", "dsn": dsn, "slot": self.table, "publication": self.table}
        try:
            Settings(dsn=dsn)
            self.db = psycopg2.connect(dsn, connect_timeout=10)
        except ValueError as error:
            raise ConfigError(f"--postgres: {str(error).partition(', or set')[0]}", changed="") from None
        except psycopg2.Error as error:
            raise EnvironmentFault(f"Cannot connect to PostgreSQL: {str(error).splitlines()[0]}.", changed="") from None
        if not self._run(POSTGRES_READY)[0][0]:
            self.db.close()
            hint = "It needs wal_level = logical, and a user with REPLICATION and CREATE on the database and schema."
            raise EnvironmentFault("This PostgreSQL cannot be used for the demo.", hint=hint, changed="")

    def _run(self, statement: str) -> list[Any]:
        with self.db:
            cursor = self.db.cursor()
            cursor.execute(statement)
            return list(cursor) if cursor.description else []

    def load(self, catalogue: Mapping[str, Product]) -> None:
        super().load(catalogue)
        self._run(f"ALTER TABLE {self.table} REPLICA IDENTITY FULL")

    def close(self) -> None:
        slot = f"FROM pg_replication_slots WHERE slot_name = '{self.table}'"
        deadline = time.monotonic() + 10
        while self._run(f"SELECT 1 {slot} AND active") and time.monotonic() < deadline:
            time.sleep(0.1)  # the server notices the hub's end a moment later
        self._run(f"DROP PUBLICATION IF EXISTS {self.table}; DROP TABLE IF EXISTS {self.table}")
        self._run(f"SELECT pg_drop_replication_slot(slot_name) {slot}")
        super().close()
