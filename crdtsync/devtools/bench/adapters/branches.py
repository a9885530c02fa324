"""An office in PostgreSQL, and invited branches in SQLite that each get their own orders and stock, and all prices.

Each node is a process of its own, and each branch has its own directory, certificate and line to the office.
"""

from __future__ import annotations

import sqlite3
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from msgspec.structs import replace

from crdtsync.daemon.sites.joining import join
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.hubs import HubProcess, PostgresToStore, output_of, start_node
from crdtsync.devtools.bench.adapters.postgres_server import TABLE, Postgres
from crdtsync.devtools.bench.results import Check
from crdtsync.devtools.bench.timing import same
from crdtsync.devtools.demo.line import Line
from crdtsync.devtools.ports import LOOPBACK, free_port
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.operations import description
from crdtsync.hub.operations.invitations import entry_for
from crdtsync.hub.store import sites
from crdtsync.security.invitations import load_authority, new_token

PRODUCTS, LINES, OPENING = 20, 3, 1000
JOINS_AT_ONCE = 4
LOOK_SECONDS = 0.1  # between two looks at the databases
WAIT_SECONDS = 300.0
SCHEMA = f"""
    DROP TABLE {TABLE};
    CREATE TABLE prices (sku text PRIMARY KEY, name text NOT NULL, cents integer NOT NULL);
    CREATE TABLE stock (
        branch integer, sku text REFERENCES prices, quantity integer NOT NULL, PRIMARY KEY (branch, sku));
    CREATE TABLE orders (id serial PRIMARY KEY, branch integer NOT NULL, number text NOT NULL UNIQUE);
    CREATE TABLE order_lines (
        id serial PRIMARY KEY, order_id integer NOT NULL REFERENCES orders, sku text NOT NULL REFERENCES prices);
    CREATE INDEX order_lines_order ON order_lines (order_id);
    INSERT INTO prices SELECT 'P' || n, 'Product ' || n, 100 FROM generate_series(0, {PRODUCTS - 1}) n;
"""
PRICES = "SELECT sku, cents FROM prices"
STOCK = "SELECT branch, sku, quantity FROM stock"
SOLD = "SELECT branch, number, sku FROM orders LEFT JOIN order_lines ON orders.id = order_id"

Rows = list[tuple[Any, ...]]


class Branch:
    """It joins as `crdtsync start --invite` does. `sold` has its order lines, as `SOLD` should read them."""

    def __init__(self, folder: Path, number: int, token: str, line: Line) -> None:
        self.number, self.line, self._resources = number, line, ExitStack()
        self.sold: Rows = []
        self._folder, self._token = folder, token
        folder.mkdir()
        self._till = sqlite3.connect(folder / "till.db", isolation_level=None, timeout=WAIT_SECONDS)
        self._resources.callback(self._till.close)
        self._till.execute("PRAGMA journal_mode = WAL")

    def join(self) -> None:
        join(self._folder / "node", self._token, f"sqlite:///{self._folder}/till.db", None, [])

    def start(self) -> None:
        sockets = self._resources.enter_context(TemporaryDirectory())  # a socket's path must be short
        process = start_node(self._folder / "node", "--serve=", f"--admin=unix:{sockets}/admin")
        self._resources.enter_context(process)
        self._resources.callback(process.kill)

    def query(self, statement: str) -> Rows:
        return self._till.execute(statement).fetchall()

    def has_first_copy(self) -> bool:
        with suppress(sqlite3.OperationalError):  # a table is still missing
            return len(self.query(STOCK)) == len(self.query(PRICES)) == PRODUCTS and not self.query(SOLD)
        return False

    def check_out(self) -> None:
        """Commit an order with its lines, and take the goods from the stock."""
        number, till = f"{self.number}-{len(self.sold) // LINES}", self._till
        till.execute("BEGIN IMMEDIATE")
        order = till.execute("INSERT INTO orders (branch, number) VALUES (?, ?)", (self.number, number)).lastrowid
        for _ in range(LINES):
            sku = f"P{len(self.sold) % PRODUCTS}"
            till.execute("INSERT INTO order_lines (order_id, sku) VALUES (?, ?)", (order, sku))
            till.execute("UPDATE stock SET quantity = quantity - 1 WHERE sku = ?", (sku,))
            self.sold.append((self.number, number, sku))
        till.execute("COMMIT")

    def expected_stock(self) -> Rows:
        sold = Counter(sku for *_, sku in self.sold)
        return [(self.number, f"P{n}", OPENING - sold[f"P{n}"]) for n in range(PRODUCTS)]

    def close(self) -> None:
        self._resources.close()


class Branches(Adapter):
    """Call `start` first."""

    title = "crdtsync hub, with invited branches"
    semantics = "two-way after `hub invite --where`, with TLS and local ids; the stock is a counter"
    durability = PostgresToStore.durability
    keeps = "disk"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._resources, self._port = ExitStack(), free_port()
        self.database = self._resources.enter_context(closing(Postgres(directory)))
        self.branches: list[Branch] = []
        self._prices = {f"P{n}": 100 for n in range(PRODUCTS)}

    @classmethod
    def missing(cls) -> str:
        return PostgresToStore.missing()

    @classmethod
    def version(cls) -> str:
        return PostgresToStore.version()

    def start(self, count: int) -> None:
        """Start the office, whose database has the stock of so many branches."""
        self.database.query(SCHEMA)
        self.database.query(f"INSERT INTO stock SELECT n, sku, {OPENING} FROM generate_series(1, {count}) n, prices")
        file, certs = self.directory / "written.toml", self.directory / "certs"
        output_of("hub", "init", str(file), "--from", self.database.dsn, "--two-way", "--counters", "stock.quantity")
        output_of("tls", "ca", str(certs))
        output_of("tls", "node", "office", "--ca", str(certs), "--host", LOOPBACK)
        sockets = self._resources.enter_context(TemporaryDirectory())  # a socket's path must be short
        options = ["--name=office", f"--listen={LOOPBACK}:{self._port}", "--admin", f"unix:{sockets}/office"]
        options += [f"--tls-ca={certs}/ca.crt", f"--tls-cert={certs}/office.crt", f"--tls-key={certs}/office.key"]
        self.office = self._resources.enter_context(closing(HubProcess(self.directory, file.read_text(), site=options)))
        self.office.wait_until_idle()

    def add_branches(self, count: int) -> None:
        """Wait for their first copies. They start once all have joined, since a join reloads each running site."""
        new = [self._invite(len(self.branches) + number) for number in range(1, count + 1)]
        with ThreadPoolExecutor(JOINS_AT_ONCE) as pool:
            list(pool.map(Branch.join, new))
        for some in chunks(new, JOINS_AT_ONCE):
            for branch in some:
                branch.start()
            for branch in some:
                self._wait_for(branch.has_first_copy)
        self.branches += new

    def _invite(self, number: int) -> Branch:
        """Do what `crdtsync hub invite` does."""
        store, name = description.find(self.office.client), f"branch{number}"
        line = self._resources.enter_context(Line(self._port))
        site = entry_for(store, name, f"branch = {number}", None, {"office"})
        token = new_token(load_authority(str(self.directory / "certs/ca.crt")), name, line.address, "office", 3600)
        sites.save(store, replace(site, invitation=token.id, expires=token.expires, is_unused=True))
        return self._resources.enter_context(closing(Branch(self.directory / name, number, token.encode(), line)))

    def change_price(self) -> None:
        sku = min(self._prices, key=self._prices.__getitem__)
        self._prices[sku] += 1
        self.database.query("UPDATE prices SET cents = %s WHERE sku = %s", self._prices[sku], sku)

    def await_agreement(self, branches: Sequence[Branch]) -> None:
        """Wait until these branches have the prices, and the office has their orders."""
        count = "SELECT count(*) FROM order_lines JOIN orders ON orders.id = order_id WHERE branch = ANY(%s)"
        numbers, lines = [each.number for each in branches], sum(len(each.sold) for each in branches)
        self._wait_for(lambda: self.database.query(count, numbers)[0][0] >= lines)
        for branch in branches:
            self._wait_for(partial(self._has_prices, branch))

    def _has_prices(self, branch: Branch) -> bool:
        return dict(branch.query(PRICES)) == self._prices

    def _wait_for(self, done: Callable[[], bool]) -> None:
        def is_done() -> bool:
            if not (found := done()):
                time.sleep(LOOK_SECONDS)
            return found

        self.office.wait_for(is_done, WAIT_SECONDS)

    def checks(self) -> list[Check]:
        """Compare each database with what the checkouts should have left there."""
        self.office.wait_until_idle()
        prices, queries = list(self._prices.items()), (PRICES, STOCK, SOLD)
        own = [[prices, each.expected_stock(), each.sold] for each in self.branches]
        whole = [prices, *([row for rows in own for row in rows[place]] for place in (1, 2))]
        readers: list[Callable[[str], Rows]] = [self.database.query, *(each.query for each in self.branches)]
        found = [[Counter(read(query)) for query in queries] for read in readers]
        expected = [list(map(Counter, tables)) for tables in (whole, *own)]
        status = self.office.status()
        return [
            same("the office has all orders, the stock and the prices", found[0], expected[0]),
            same("each branch has exactly its own rows and the prices", found[1:], expected[1:]),
            Check("the hub is healthy", status["healthy"], " ".join(status["problems"])),
            self.office.check_dead_letters(),
        ]

    def close(self) -> None:
        self._resources.close()


class TenTimesTheBranches(Branches):
    title = "the same with ten times the branches"
    times = 10
