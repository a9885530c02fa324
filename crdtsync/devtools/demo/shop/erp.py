"""The demo's ERP: an application on the tables that the hub creates for a shop, in SQLite or PostgreSQL."""

from __future__ import annotations

import secrets
import sqlite3
import time
from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any, NamedTuple

from crdtsync.devtools.demo.shop.groceries import Product
from crdtsync.devtools.demo.shop.orders import Lines, Order, Shipment, lines_of
from crdtsync.errors import ConfigError, EnvironmentFault

LOCK_SECONDS = 900  # in a long run, the hub writes up to 50,000 products to SQLite in one transaction
ORDERS = """
SELECT o.id, o.reference, c.email, o.status, l.sku, l.quantity
FROM orders o LEFT JOIN customers c ON c.id = o.customer_id LEFT JOIN order_lines l ON l.order_id = o.id
WHERE o.shop = ? ORDER BY o.id
"""
SHIPMENTS = """
SELECT s.id, o.reference, s.carrier, s.tracking_number, l.sku, part.quantity
FROM shipments s JOIN orders o ON o.id = s.order_id
    LEFT JOIN shipment_lines part ON part.shipment_id = s.id LEFT JOIN order_lines l ON l.id = part.line_id
WHERE o.shop = ? ORDER BY s.id
"""
OPEN_LINES = """
SELECT o.id, o.shop, EXISTS (SELECT 1 FROM shipments s WHERE s.order_id = o.id),
    l.id, l.quantity - coalesce(sum(part.quantity), 0)
FROM orders o JOIN order_lines l ON l.order_id = o.id LEFT JOIN shipment_lines part ON part.line_id = l.id
GROUP BY o.id, l.id HAVING l.quantity > coalesce(sum(part.quantity), 0) ORDER BY o.id, l.id
"""
BILL = """
SELECT id, (SELECT sum(subtotal) FROM order_lines WHERE order_id = o.id),
    (SELECT sum(amount) FROM order_discounts WHERE order_id = o.id),
    (SELECT sum(amount) FROM order_fees WHERE order_id = o.id), shipping + tax, total
FROM orders o WHERE shop = ? AND reference = ?
"""
POSTGRES_READY = """
SELECT current_setting('wal_level') = 'logical' AND (rolreplication OR rolsuper)
    AND has_database_privilege(current_database(), 'CREATE')
FROM pg_roles WHERE rolname = current_user
"""


class OpenOrder(NamedTuple):
    id: int
    shop: str
    has_shipment: bool
    units: dict[int, int]  # that are unshipped, by the id of their line


class Parcel(NamedTuple):
    order: int
    carrier: str
    tracking_number: str
    units: dict[int, int]  # by the id of the order's line


class Bill(NamedTuple):
    """The amounts of an order, added up from its rows."""

    goods: Decimal
    discounts: Decimal
    fees: Decimal
    rest: Decimal  # shipping and tax
    total: Decimal  # as the shop states it
    codes: list[str]

    @property
    def adds_up(self) -> bool:
        return self.goods - self.discounts + self.fees + self.rest == self.total

    def __str__(self) -> str:
        return "goods {} - coupon {} + fee {} + shipping and tax {} = {}".format(*self)


class Erp:
    """The ERP as its own application uses it: by plain SQL, with no knowledge of the hub."""

    label: str
    table_query: str  # has a row if the table exists
    mark: str  # of a parameter
    add_rule: str  # see `refuse_product`
    lift_rule: str
    db: Any
    settings: dict[str, Any]  # of its table in the hub file

    def has_tables(self) -> bool:
        """The hub creates them all in one transaction."""
        return bool(self._run(self.table_query, "products"))

    def load(self, catalogue: Mapping[str, Product]) -> None:
        rows = [(sku, product.title, str(product.price), product.stock) for sku, product in catalogue.items()]
        self._run_for_each("INSERT INTO products (sku, title, price, stock) VALUES (?, ?, ?, ?)", rows)

    def close(self) -> None:
        self.db.close()

    # -- products

    def products(self) -> dict[str, Product]:
        rows = self._run("SELECT sku, title, price, stock FROM products")
        return {sku: Product(name, Decimal(str(price)), stock) for sku, name, price, stock in rows}

    def set_prices(self, prices: Mapping[str, Decimal]) -> None:
        """In one transaction."""
        rows = [(str(price), sku) for sku, price in prices.items()]
        self._run_for_each("UPDATE products SET price = ? WHERE sku = ?", rows)

    def edit(self, sku: str, *, price: Decimal) -> None:
        self.set_prices({sku: price})

    def add_variable_product(self, sku: str, title: str, image: str, sizes: Mapping[str, str]) -> None:
        """`sizes` are by the SKU of their variation."""
        self._run("INSERT INTO parent_products (sku, title, images) VALUES (?, ?, ?)", sku, title, image)
        rows = [(own, sku, f"Size: {size}") for own, size in sizes.items()]
        self._run_for_each("INSERT INTO products (sku, parent, options, price, stock) VALUES (?, ?, ?, 19, 50)", rows)

    def refuse_product(self, sku: str, refused: bool) -> None:
        """Add or lift a rule against one new product.  The hub would try a unique value again by itself."""
        self._run(self.add_rule.format(sku=sku) if refused else self.lift_rule)

    # -- orders

    def customers(self) -> list[str]:
        """Their email addresses."""
        return [email for (email,) in self._run("SELECT email FROM customers")]

    def orders(self, shop: str) -> list[Order]:
        return [
            Order(reference, email, _lines(rows), status)
            for (_, reference, email, status), rows in groupby(self._run(ORDERS, shop), itemgetter(0, 1, 2, 3))
        ]

    def bill(self, shop: str, reference: str) -> Bill:
        [(order, *amounts)] = self._run(BILL, shop, reference)
        goods, discounts, fees, rest, total = (round(Decimal(str(each or 0)), 2) for each in amounts)
        codes = [code for (code,) in self._run("SELECT code FROM order_discounts WHERE order_id = ?", order)]
        return Bill(goods, discounts, fees, rest, total, codes)

    def shipments(self, shop: str) -> list[Shipment]:
        return [
            Shipment(reference, carrier, number, _lines(rows))
            for (_, reference, carrier, number), rows in groupby(self._run(SHIPMENTS, shop), itemgetter(0, 1, 2, 3))
        ]

    def open_orders(self) -> list[OpenOrder]:
        return [
            OpenOrder(order, shop, bool(has_shipment), {line: units for *_, line, units in rows})
            for (order, shop, has_shipment), rows in groupby(self._run(OPEN_LINES), itemgetter(0, 1, 2))
        ]

    def add_shipments(self, parcels: Iterable[Parcel]) -> None:
        """In one transaction."""
        head = "INSERT INTO shipments (order_id, carrier, tracking_number) VALUES (?, ?, ?) RETURNING id"
        line = "INSERT INTO shipment_lines (shipment_id, line_id, quantity) VALUES (?, ?, ?)"
        with self.db:
            cursor = self.db.cursor()
            for order, carrier, tracking_number, units in parcels:
                cursor.execute(self._marked(head), (order, carrier, tracking_number))
                [(shipment,)] = cursor.fetchall()
                cursor.executemany(self._marked(line), [(shipment, *each) for each in units.items()])

    # -- SQL

    def _run(self, statement: str, *parameters: Any) -> list[Any]:
        with self.db:
            cursor = self.db.cursor()
            cursor.execute(self._marked(statement), parameters)
            return list(cursor) if cursor.description else []

    def _run_for_each(self, statement: str, rows: Sequence[Sequence[Any]]) -> None:
        with self.db:
            self.db.cursor().executemany(self._marked(statement), rows)

    def _marked(self, statement: str) -> str:
        return statement.replace("?", self.mark)


def _lines(rows: Iterable[Any]) -> Lines:
    """Return the lines in the rows of an outer join, each of which ends with a SKU and a quantity."""
    return lines_of((sku, quantity) for *_, sku, quantity in rows if sku is not None)


class SQLiteErp(Erp):
    label = "ERP (SQLite)"
    table_query = "SELECT 1 FROM sqlite_master WHERE name = ?"
    mark = "?"
    add_rule = """CREATE TRIGGER approved BEFORE INSERT ON products WHEN new.sku = '{sku}'
        BEGIN SELECT RAISE(ABORT, 'The product is not approved.'); END"""
    lift_rule = "DROP TRIGGER approved"

    def __init__(self, folder: Path) -> None:
        self.settings = {"type": "sqlite", "path": "erp.db", "check_interval": "100ms", "timeout": LOCK_SECONDS}
        self.db = sqlite3.connect(folder / "erp.db", timeout=LOCK_SECONDS)
        self.db.execute("PRAGMA journal_mode = WAL")
        self.db.execute("PRAGMA foreign_keys = ON")


class PostgresErp(Erp):
    """Its schema, publication and replication slot share a new name, and are dropped at the end."""

    label = "ERP (PostgreSQL)"
    table_query = "SELECT 1 FROM pg_tables WHERE schemaname = current_schema() AND tablename = ?"
    mark = "%s"
    add_rule = "ALTER TABLE products ADD CONSTRAINT approved CHECK (sku != '{sku}')"
    lift_rule = "ALTER TABLE products DROP CONSTRAINT approved"

    def __init__(self, dsn: str) -> None:
        import psycopg2
        from psycopg2.extensions import make_dsn, parse_dsn

        from crdtsync.hub.connectors.postgres.settings import Settings

        self._name = f"crdtsync_demo_{secrets.token_hex(4)}"
        try:
            Settings(dsn=dsn)
            dsn = make_dsn(dsn, options=f"{parse_dsn(dsn).get('options', '')} -c search_path={self._name}".strip())
            self.db = psycopg2.connect(dsn, connect_timeout=10)
        except ValueError as error:
            raise ConfigError(f"--postgres: {str(error).partition(', or set')[0]}", changed="") from None
        except psycopg2.Error as error:
            raise EnvironmentFault(f"Cannot connect to PostgreSQL: {str(error).splitlines()[0]}.", changed="") from None
        self.settings = {"type": "postgres", "dsn": dsn, "slot": self._name, "publication": self._name}
        if not self._run(POSTGRES_READY)[0][0]:
            self.db.close()
            hint = "It needs wal_level = logical, and a user with REPLICATION and CREATE on the database."
            raise EnvironmentFault("This PostgreSQL cannot be used for the demo.", hint=hint, changed="")
        self._run(f"CREATE SCHEMA {self._name}")

    def close(self) -> None:
        slot = f"FROM pg_replication_slots WHERE slot_name = '{self._name}'"
        deadline = time.monotonic() + 10
        while self._run(f"SELECT 1 {slot} AND active") and time.monotonic() < deadline:
            time.sleep(0.1)  # the server notices the hub's end a moment later
        self._run(f"DROP PUBLICATION IF EXISTS {self._name}; DROP SCHEMA IF EXISTS {self._name} CASCADE")
        self._run(f"SELECT pg_drop_replication_slot(slot_name) {slot}")
        super().close()
