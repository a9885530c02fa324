"""Writes to both databases all the time, and keeps a ledger of what they should hold.  It never asks the hub.

Each value has one editor, so no two edits are concurrent: a database changes the invoices and visits that it has
created, and one column of every new customer.
"""

import itertools
import random
import threading
from collections import Counter
from contextlib import contextmanager
from decimal import Decimal

import psycopg2.errors
import pymysql

PAUSE = 0.2  # s between two transactions
CUSTOMER_COLUMNS = {"erp": "phone", "shop": "city"}
MARIADB_DEADLOCK = 1213


class Application:
    def __init__(self, databases, first_contents):
        self._databases, self.first_contents = databases, first_contents
        self._random, self._numbers = random.Random(0), itertools.count(1)
        self._customers = {}  # by email: its columns
        self._invoices = {}  # by billing address: (email, the track's name, the quantity of its one line)
        self._visits = {}  # by token: (channel, pages)
        self._open = {name: {"invoices": [], "visits": []} for name in databases}  # what each may still change
        self._only_adds = False
        self._lock, self._stop, self._error = threading.RLock(), threading.Event(), None
        self._thread = threading.Thread(target=self._run)
        self.transactions = 0

    def start(self):
        self._thread.start()

    def stop(self):
        self._stop.set()
        if self._thread.is_alive():
            self._thread.join()

    @contextmanager
    def paused(self):
        with self._lock:
            if self._error is not None:
                raise self._error
            yield

    @contextmanager
    def only_adding(self):
        """No invoice or visit is changed or deleted meanwhile, so loading one again cannot revert a write."""
        with self.paused():
            self._only_adds = True
        yield
        self._only_adds = False

    def expected(self):
        """By table, the rows that both databases should hold.  Call it while paused."""
        invoices = self._invoices.items()
        written = {
            "customer": [(email, "New", each["phone"], each["city"]) for email, each in self._customers.items()],
            "invoice": [(address, email, Decimal(quantity)) for address, (email, _, quantity) in invoices],
            "invoice_line": [(address, track, quantity) for address, (_, track, quantity) in invoices],
            "visit": [(token, *values) for token, values in self._visits.items()],
        }
        return {table: rows + Counter(written.get(table, ())) for table, rows in self.first_contents.items()}

    def _run(self):
        writes = [self.add_customer, self.add_invoice, self._add_visit]
        changes = [self._change_invoice, self._change_visit] * 2 + [self._delete_invoice, self._delete_visit]
        try:
            while not self._stop.wait(PAUSE):
                with self._lock:
                    choices = [*writes * 2, self._change_customer, *([] if self._only_adds else changes)]
                    self._try(self._random.choice(choices), self._random.choice(list(self._databases)))
        except Exception as error:
            self._error = error

    def _try(self, write, name):
        """A transaction that loses a deadlock is rolled back, and does not reach the ledger."""
        try:
            write(name)
            self.transactions += 1
        except psycopg2.errors.DeadlockDetected:
            pass
        except pymysql.OperationalError as error:
            if error.args[0] != MARIADB_DEADLOCK:
                raise

    def _commit(self, name, *statements):
        """Returns whether each statement has found exactly one row.  Otherwise nothing is changed."""
        with self._databases[name].cursor() as cursor:
            cursor.execute("BEGIN")
            for statement in statements:
                cursor.execute(statement)
                if cursor.rowcount != 1:
                    return False
            cursor.execute("COMMIT")
        return True

    def _some_open(self, name, kind):
        return self._random.choice(self._open[name][kind] or [None])

    # -- customers

    def add_customer(self, name):
        """Returns the email."""
        email = f"{name}-{next(self._numbers)}@example.com"
        assert self._commit(name, f"INSERT INTO customer (first_name, last_name, email) VALUES ('A', 'New', '{email}')")
        self._customers[email] = {"phone": None, "city": None}
        return email

    def _change_customer(self, name):
        email, column, value = self._some_customer(), CUSTOMER_COLUMNS[name], str(next(self._numbers))
        if self._commit(name, f"UPDATE customer SET {column} = '{value}' WHERE email = '{email}'"):
            self._customers[email][column] = value

    def _some_customer(self):
        return self._random.choice(list(self._customers) or [None])

    # -- invoices

    def add_invoice(self, name, email=None):
        """For a customer of either database, if this one has it."""
        address, email = f"{name} street {next(self._numbers)}", email or self._some_customer()
        ((track_id, track),) = self._databases[name].run(
            f"SELECT track_id, name FROM track ORDER BY track_id LIMIT 1 OFFSET {self._random.randrange(100)}"
        )
        invoice = f"""
            INSERT INTO invoice (customer_id, invoice_date, billing_address, total)
            SELECT customer_id, '2026-03-01 12:00:00', '{address}', 1 FROM customer WHERE email = '{email}'"""
        line = f"""
            INSERT INTO invoice_line (invoice_id, track_id, unit_price, quantity)
            SELECT invoice_id, {track_id}, 1, 1 FROM invoice WHERE billing_address = '{address}'"""
        if self._commit(name, invoice, line):
            self._invoices[address] = (email, track, 1)
            self._open[name]["invoices"].append(address)

    def _change_invoice(self, name):
        address, quantity = self._some_open(name, "invoices"), next(self._numbers)
        if self._commit(
            name,
            f"UPDATE invoice SET total = {quantity} WHERE billing_address = '{address}'",
            f"UPDATE invoice_line SET quantity = {quantity} WHERE {_of_invoice(address)}",
        ):
            self._invoices[address] = (*self._invoices[address][:2], quantity)

    def delete_newest_invoice(self, name):
        self._delete_invoice(name, self._open[name]["invoices"][-1])

    def _delete_invoice(self, name, address=None):
        address = address or self._some_open(name, "invoices")
        line = f"DELETE FROM invoice_line WHERE {_of_invoice(address)}"
        if self._commit(name, line, f"DELETE FROM invoice WHERE billing_address = '{address}'"):
            del self._invoices[address]
            self._open[name]["invoices"].remove(address)

    # -- visits

    def _add_visit(self, name):
        token = f"{name}-{next(self._numbers)}"
        assert self._commit(name, f"INSERT INTO visit (token, channel, pages) VALUES ('{token}', 'web', 0)")
        self._visits[token] = ("web", 0)
        self._open[name]["visits"].append(token)

    def _change_visit(self, name):
        token, pages = self._some_open(name, "visits"), next(self._numbers)
        if self._commit(name, f"UPDATE visit SET pages = {pages} WHERE token = '{token}'"):
            self._visits[token] = ("web", pages)

    def _delete_visit(self, name):
        token = self._some_open(name, "visits")
        if self._commit(name, f"DELETE FROM visit WHERE token = '{token}'"):
            del self._visits[token]
            self._open[name]["visits"].remove(token)

    def delete_expired_visits(self, name, channel):
        """The nightly job, in one statement.  Returns their number."""
        with self.paused():
            self._databases[name].run(f"DELETE FROM visit WHERE channel = '{channel}'")
            expired = Counter({row: 1 for row in self.first_contents["visit"] if row[1] == channel})
            self.first_contents["visit"] -= expired
        return len(expired)


def _of_invoice(address):
    return f"invoice_id IN (SELECT invoice_id FROM invoice WHERE billing_address = '{address}')"
