"""An ERP and a hand-written hub file for its orders, with stand-ins for the shops."""

import json
import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from crdtsync.hub.store import state
from tests.hub.helpers import rows
from tests.hub.ids.databases import MariaDB, SQLite
from tests.system.integration.waiting import eventually

REFERENCE = (Path(__file__).parents[3] / "docs/reference/hub/file.md").read_text()
SQL, HUB_FILE = (Path(__file__).with_suffix(suffix).read_text() for suffix in (".sql", ".toml"))
*_, LIST_FLOW = re.findall(r"```toml\n(.*?)```", REFERENCE, re.DOTALL)
OPENS_ACCOUNTS = (re.search(r"^creates = false .*\n", HUB_FILE, re.MULTILINE)[0], "")  # a change for `hub_file`
DATABASES = ["sqlite", *(pytest.param(name, marks=pytest.mark.long) for name in ("postgres", "mariadb"))]
POLLING = {"poll_interval": 0.5, "overlap": 2}


def hub_file(erp, shops, *changes, port=0, settings=POLLING):
    """`shops` are by name.  Each change is a text of the file and what replaces it."""
    head, rest = HUB_FILE[: HUB_FILE.index("[systems.erp]")], HUB_FILE[HUB_FILE.index("[entities.") :]
    systems = [f"[systems.erp]\n{erp.db.settings}"]
    for name, shop in shops.items():
        keys = (f"{key} = {json.dumps(value)}" for key, value in (shop.settings | settings).items())
        systems.append("\n".join([f"[systems.{name}]", *keys]))
    text = "\n".join([head.replace("7430", str(port)), *systems, rest])
    for old, new in changes:
        assert old in text, old
        text = text.replace(old, new)
    return text.replace('["woo", "shopify"]', json.dumps(list(shops)))


def connect(shops, address):
    for name, shop in shops.items():
        shop.webhook_url = f"http://{address}/hooks/{name}"


def letters(running):
    return rows(running, state.DEAD_LETTERS)


def shipped(shop, order):
    """By tracking number, the quantities."""
    return sorted((each["tracking_number"], each["lines"]) for each in shop.shipments(order))


class Erp:
    """An application on the guide's tables."""

    def __init__(self, db):
        self.db = db
        for statement in filter(str.strip, SQL.split(";")):
            db(statement.replace("INTEGER PRIMARY KEY", db.id))

    def __call__(self, statement):
        return [tuple(row) for row in self.db(statement) or ()]

    def commit(self, *statements):
        if isinstance(self.db, SQLite):
            with closing(sqlite3.connect(self.db.path, timeout=30)) as db:
                db.executescript(";".join(["BEGIN IMMEDIATE", *statements, "COMMIT"]))
        elif isinstance(self.db, MariaDB):
            self.db(f"BEGIN NOT ATOMIC START TRANSACTION; {'; '.join(statements)}; COMMIT; END")
        else:
            self.db(";".join(statements))

    def orders(self):
        """By id, the quantities of each order, as of one moment."""
        found = {}
        joined = "orders o LEFT JOIN order_lines l ON l.order_id = o.id"
        for id, sku, quantity in self(f"SELECT o.id, sku, quantity FROM {joined} ORDER BY o.id"):
            found.setdefault(id, {}).update({sku: quantity} if sku else {})
        return found

    def await_order(self, quantities):
        """The id of the order with these lines."""
        eventually(lambda: quantities in self.orders().values(), True)
        (id,) = [id for id, lines in self.orders().items() if lines == quantities]
        return id

    def column(self, order, name):
        return self(f"SELECT {name} FROM orders WHERE id = {order}")[0][0]

    def buyer(self, order):
        return self(f"SELECT c.id, email FROM orders o JOIN customers c ON c.id = customer_id WHERE o.id = {order}")[0]

    def emails(self):
        return sorted(email for (email,) in self("SELECT email FROM customers WHERE email IS NOT NULL"))

    def header(self, order, tracking):
        return f"INSERT INTO shipments (order_id, carrier, tracking_number) VALUES ({order}, 'DHL', '{tracking}')"

    def line(self, order, tracking, sku, quantity):
        return (
            f"INSERT INTO shipment_lines (shipment_id, line_id, quantity) SELECT s.id, l.id, {quantity} "
            f"FROM shipments s, order_lines l WHERE tracking_number = '{tracking}' AND l.order_id = {order} "
            f"AND sku = '{sku}'"
        )

    def ship(self, order, tracking, quantities):
        self.commit(self.header(order, tracking), *(self.line(order, tracking, *line) for line in quantities.items()))

    def note(self, order, text):
        self(f"INSERT INTO order_notes (order_id, text, to_customer) VALUES ({order}, '{text}', false)")

    def cancel(self, order):
        self(f"UPDATE orders SET status = 'cancelled' WHERE id = {order}")
