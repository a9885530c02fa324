"""A shop's database: five related tables, whose rows and checkouts the server generates itself."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from decimal import Decimal
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

from crdtsync.devtools.bench.adapters import postgres_server
from crdtsync.devtools.bench.adapters.postgres_server import Postgres
from crdtsync.devtools.ports import LOOPBACK

TABLES = ("categories", "products", "customers", "orders", "order_lines")
LINES = 3  # of each order
CHANGES = 4 + LINES  # of a checkout: a customer, an order, its lines, a product, and the order's status
INDEXES, FOREIGN_KEYS = 14, 4  # in SCHEMA; the indexes include those of primary and unique keys
SCHEMA = """
    CREATE TABLE categories (id serial PRIMARY KEY, name varchar(100) NOT NULL UNIQUE);
    CREATE TABLE products (
        id serial PRIMARY KEY, category_id integer NOT NULL REFERENCES categories, sku varchar(32) NOT NULL UNIQUE,
        name varchar(200) NOT NULL, price numeric(10, 2) NOT NULL, stock integer NOT NULL, attributes jsonb);
    CREATE TABLE customers (
        id serial PRIMARY KEY, email varchar(200) NOT NULL UNIQUE, name varchar(200) NOT NULL,
        created_at timestamptz NOT NULL);
    CREATE TABLE orders (
        id bigserial PRIMARY KEY, customer_id integer NOT NULL REFERENCES customers, number varchar(32) NOT NULL UNIQUE,
        status varchar(16) NOT NULL, total numeric(12, 2) NOT NULL, placed_at timestamptz NOT NULL, shipping jsonb);
    CREATE TABLE order_lines (
        id bigserial PRIMARY KEY, order_id bigint NOT NULL REFERENCES orders,
        product_id integer NOT NULL REFERENCES products, quantity integer NOT NULL, price numeric(10, 2) NOT NULL);
    CREATE INDEX products_category ON products (category_id);
    CREATE INDEX orders_customer ON orders (customer_id);
    CREATE INDEX orders_placed ON orders (placed_at);
    CREATE INDEX order_lines_order ON order_lines (order_id);
    CREATE INDEX order_lines_product ON order_lines (product_id);
"""
# The values of the row with the number n, without those that refer to other rows.
MOMENT = "timestamptz '2024-01-01 00:00+00' + n * interval '61.000123 s'"
PRICE = "(100 + n::bigint * 7919 % 19900) / 100.0"
CUSTOMER = f"left(md5(n::text), 10) || '.' || n || '@example.com', 'Customer ' || n, {MOMENT}"
ADDRESS = "jsonb_build_object('street', n % 200 || ' High Street', 'city', 'Town ' || n % 500, 'express', n % 5 = 0)"
ATTRIBUTES = "jsonb_build_object('colour', 'Shade ' || n % 12, 'grams', n % 900, 'tags', jsonb_build_array('new', n))"
# Each table's rows with unique keys in place of ids, for databases that number their rows themselves.
WITHOUT_IDS = {
    "categories t": "t.name",
    "products t LEFT JOIN categories c ON c.id = category_id": "c.name, sku, t.name, price, stock, attributes",
    "customers t": "email, name, created_at",
    "orders t LEFT JOIN customers c ON c.id = customer_id": "email, number, status, total, placed_at, shipping",
    "order_lines t LEFT JOIN orders o ON o.id = order_id LEFT JOIN products p ON p.id = product_id": (
        "number, sku, quantity, t.price"
    ),
}


def _comparable(column: str, value: Any) -> Any:
    """Return a value in a form that is the same for every kind of database."""
    if column.endswith(("price", "total")):
        return Decimal(str(value))
    if column.endswith("_at"):
        moment = datetime.fromisoformat(value) if isinstance(value, str) else value
        return moment if moment.tzinfo else moment.replace(tzinfo=UTC)
    if column in ("attributes", "shipping"):
        return json.dumps(json.loads(value) if isinstance(value, str) else value, sort_keys=True)
    return value


class Sizes(NamedTuple):
    """The number of rows of each table."""

    categories: int
    products: int
    customers: int
    orders: int
    order_lines: int

    @classmethod
    def of(cls, rows: int) -> Sizes:
        """Divide at least 100 rows among the tables. Three fifths are order lines."""
        categories, customers, orders = rows // 2500 + 1, rows * 4 // 25, rows // 5
        return cls(categories, rows - categories - customers - (1 + LINES) * orders, customers, orders, LINES * orders)


class Shop:
    """An empty database for the shop, on a server of its own. The user in `url` owns it and is no superuser."""

    url: str
    pids: tuple[int, ...] = ()  # of the server

    def __init__(self, directory: Path) -> None:
        raise NotImplementedError

    @staticmethod
    def missing() -> str:
        """Return why this kind of database cannot be used here, or "" if it can."""
        return ""

    def query(self, statement: str) -> list[tuple[Any, ...]]:
        """Run a statement, and return its rows if it has any."""
        raise NotImplementedError

    def fill(self, sizes: Sizes) -> None:
        """Create the tables and their rows."""
        raise NotImplementedError

    def structure(self) -> tuple[int, int]:
        """Return how many valid indexes, with those of keys, and how many foreign keys the shop's tables have."""
        raise NotImplementedError

    def await_readers(self, wait_for: Callable[[Callable[[], object]], None]) -> None:
        """Wait until the readers of the log have confirmed its present end, if the server knows their positions."""

    def contents(self) -> list[Counter[tuple[Any, ...]]]:
        """Return the rows of each table, with unique keys in place of ids."""
        tables = []
        for source, columns in WITHOUT_IDS.items():
            names, rows = columns.split(", "), self.query(f"SELECT {columns} FROM {source}")
            tables.append(Counter(tuple(map(_comparable, names, row)) for row in rows))
        return tables

    def close(self) -> None:
        raise NotImplementedError


class PostgresShop(Shop):
    """The shop in PostgreSQL, which is also where checkouts run."""

    missing = staticmethod(postgres_server.missing)
    server_options: tuple[str, ...] = ()

    def __init__(self, directory: Path) -> None:
        self.server = Postgres(directory, *self.server_options)
        self.pids = (self.server.process.pid,)
        self.url = f"postgresql://keeper@{LOOPBACK}:{self.server.port}/shop"
        self.superuser_url = f"postgresql://postgres@{LOOPBACK}:{self.server.port}/shop"
        try:
            self.server.query("CREATE ROLE keeper LOGIN REPLICATION")
            self.server.query("GRANT SET ON PARAMETER session_replication_role TO keeper")  # as `hub init` advises
            self.server.query("CREATE DATABASE shop OWNER keeper")
            self._connection: Any = import_module("psycopg2").connect(self.url)
        except BaseException:
            self.server.close()
            raise
        self._connection.autocommit = True

    def query(self, statement: str) -> list[tuple[Any, ...]]:
        with self._connection.cursor() as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall()) if cursor.description else []

    def administer(self, statement: str) -> None:
        """Run a statement in the database as the superuser."""
        with closing(import_module("psycopg2").connect(self.superuser_url)) as connection:
            connection.autocommit = True
            connection.cursor().execute(statement)

    def fill(self, sizes: Sizes) -> None:
        self.query(SCHEMA)
        # The references are right by construction, and checking them row by row would take most of the time.
        self.administer(f"""
            SET session_replication_role = replica;
            INSERT INTO categories (name) SELECT 'Category ' || n FROM generate_series(1, {sizes.categories}) n;
            INSERT INTO products (category_id, sku, name, price, stock, attributes)
                SELECT 1 + n % {sizes.categories}, 'SKU-' || n, 'Product ' || md5(n::text), {PRICE}, 1000, {ATTRIBUTES}
                FROM generate_series(1, {sizes.products}) n;
            INSERT INTO customers (email, name, created_at)
                SELECT {CUSTOMER} FROM generate_series(1, {sizes.customers}) n;
            INSERT INTO orders (customer_id, number, status, total, placed_at, shipping)
                SELECT 1 + n::bigint * 7919 % {sizes.customers}, 'N-' || n, 'shipped', {PRICE}, {MOMENT}, {ADDRESS}
                FROM generate_series(1, {sizes.orders}) n;
            INSERT INTO order_lines (order_id, product_id, quantity, price)
                SELECT 1 + n / {LINES}, 1 + n::bigint * 7919 % {sizes.products}, 1 + n % 4, {PRICE}
                FROM generate_series(0, {sizes.order_lines - 1}) n;
        """)
        self.query(f"VACUUM ANALYZE {', '.join(TABLES)}")

    def check_out(self, numbers: range, products: int) -> None:
        """Run a checkout, which is two transactions, for each order number."""
        self.query(f"""
            DO $$ DECLARE customer integer; placed bigint; BEGIN
                FOR n IN {numbers.start}..{numbers.stop - 1} LOOP
                    INSERT INTO customers (email, name, created_at) VALUES ({CUSTOMER}) RETURNING id INTO customer;
                    INSERT INTO orders (customer_id, number, status, total, placed_at, shipping)
                        VALUES (customer, 'N-' || n, 'new', {PRICE}, {MOMENT}, {ADDRESS}) RETURNING id INTO placed;
                    INSERT INTO order_lines (order_id, product_id, quantity, price)
                        SELECT placed, 1 + (n::bigint * 7919 + line) % {products}, line + 1, {PRICE}
                        FROM generate_series(0, {LINES - 1}) line;
                    UPDATE products SET stock = stock - 1 WHERE id = 1 + n::bigint * 7919 % {products};
                    COMMIT;
                    UPDATE orders SET status = 'paid' WHERE id = placed;
                    COMMIT;
                END LOOP;
            END $$
        """)

    def structure(self) -> tuple[int, int]:
        tables = ", ".join(f"to_regclass('{name}')" for name in TABLES)
        ((indexes, foreign_keys),) = self.query(f"""SELECT
            (SELECT count(*) FROM pg_index WHERE indisvalid AND indrelid IN ({tables})),
            (SELECT count(*) FROM pg_constraint WHERE contype = 'f' AND convalidated AND conrelid IN ({tables}))""")
        return indexes, foreign_keys

    def await_readers(self, wait_for: Callable[[Callable[[], object]], None]) -> None:
        end = self.server.log_position()
        wait_for(lambda: self.server.confirmed(end))

    def digests(self) -> list[tuple[Any, ...]]:
        """Return the number of rows of each table and a sum of their hashes, ids included."""
        return [self.query(f"SELECT count(*), sum(hashtextextended(t::text, 0)) FROM {name} t")[0] for name in TABLES]

    def sizes(self) -> Sizes:
        """Count the rows of each table."""
        return Sizes(*(self.query(f"SELECT count(*) FROM {name}")[0][0] for name in TABLES))

    def transaction_id(self) -> int:
        """Return the id of a new transaction, for `written_since`."""
        return int(self.query("SELECT txid_current()")[0][0])

    def written_since(self, transaction_id: int) -> list[tuple[Any, ...]]:
        """Return the table and id of each row that a later transaction has written, even with the values it had."""
        later = (f"SELECT '{name}', id FROM {name} WHERE xmin::text::bigint > {transaction_id}" for name in TABLES)
        return self.query(f"{' UNION ALL '.join(later)} ORDER BY 1, 2")

    def close(self) -> None:
        self._connection.close()
        self.server.close()
