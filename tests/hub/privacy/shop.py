"""Customers with invoices and lines in `erp`, and the file that `hub init` writes for them and `crm`."""

import re
from contextlib import suppress

import crdtsync.hub
from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.status import status
from crdtsync.hub.operations.verify import verify
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import has, init

KEY = '[hub]\npii_key = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="\n'
CONSENT = {"entities.customer": 'consent = "agreed"', "flow": 'purpose = "marketing"'}
REGIONS = {
    "entities.customer": "regions = { eu = true, us = \"country != 'DE'\" }\nfields.phone = { pii = true }\n"
    'fields.email = { pii = true, placeholder = "{key}@withheld.invalid" }',
    "entities.invoice": "fields.address = { pii = true }",
    "systems.erp": 'region = "eu"',
    "systems.crm": 'region = "us"',
    "flows": "pii = true",
}


def amended(text, additions, target="crm"):
    """With lines added to tables.  `flow` is that of the target, `flows` are all, and `end` is the end of the file."""
    for table, lines in additions.items():
        start = {"flow": f'system = "{target}"\n', "flows": "[[flows]]\n", "end": ""}.get(table, f"[{table}]\n")
        assert start in text, (start, text)
        text = text.replace(start, f"{start}{lines}\n") if start else f"{text}\n{lines}\n"
    return KEY + text


class Shop:
    def __init__(self, hub, folder, erp, crm):
        self._hub, self.folder, self.erp, self.crm, self.running = hub, folder, erp, crm, None

    def created(self, options, *, customers=3, on_delete="NO ACTION"):
        """Customer 2 has not agreed and lives in DE.  Customer n has the invoice 10n, and that the line 100n."""
        self.erp.run(
            "CREATE TABLE customer (id integer PRIMARY KEY, email text NOT NULL UNIQUE, phone text, country text, "
            "agreed integer, note text)",
            "CREATE TABLE invoice (id integer PRIMARY KEY, address text NOT NULL, total integer, "
            f"customer integer REFERENCES customer ON DELETE {on_delete})",
            f"CREATE TABLE line (id integer PRIMARY KEY, invoice integer REFERENCES invoice ON DELETE {on_delete})",
            *(
                statement
                for n in range(1, customers + 1)
                for statement in (
                    f"INSERT INTO customer VALUES ({n}, 'c{n}@example.com', '555-{n}', "
                    f"""'{"DE" if n == 2 else "US"}', {int(n != 2)}, '')""",
                    f"INSERT INTO invoice VALUES ({10 * n}, '{n} High Street', {n}, {n})",
                    f"INSERT INTO line VALUES ({100 * n}, {10 * n})",
                )
            ),
        )
        return self.initialised(options)

    def initialised(self, options=()):
        done = init(self.folder, self.erp, self.crm, options=options)
        assert done.code == 0, done.err
        self.text = (self.folder / "hub.toml").read_text()
        return self

    def config(self, additions):
        return crdtsync.hub.parse(amended(self.text, additions), self.folder / "hub.toml")

    def start(self, additions):
        self.stop()
        self.running = self._hub(self.config(additions))
        self.store = self.running.pipeline.state
        return self

    def stop(self):
        if self.running is not None:
            self.running.stop()

    def without_foreign_key(self, column):
        self.text = re.sub(rf"foreign_keys = {{ {column} = .*\n", "", self.text)

    def delivers(self, *customers):
        """Wait until `crm` has just these, with their invoices and lines."""
        query = (
            "SELECT (SELECT count(*) FROM invoice), (SELECT count(*) FROM line), email FROM customer "
            "JOIN invoice ON customer = customer.id JOIN line ON invoice = invoice.id ORDER BY total"
        )
        has(self.crm, query, [(len(customers), len(customers), f"c{n}@example.com") for n in customers])
        has(self.crm, "SELECT count(*) FROM customer", [(len(customers),)])

    def source(self):
        return [self.erp.run(f"SELECT * FROM {table} ORDER BY id") for table in ("customer", "invoice", "line")]

    def is_healthy(self):
        with suppress(AssertionError):
            until(lambda: status(self.store)["state"] == "healthy")
        found = status(self.store)
        assert found["state"] == "healthy", (found["problems"], found["warnings"], list(views.dead_letters(self.store)))

    def repairs(self):
        """Of a verification of all flows, after which the hub is healthy."""
        self.is_healthy()
        clock.sleep(0.2)
        rows = list(verify(self.store, wait=60))
        self.is_healthy()
        return sum(row["repaired"] for row in rows)

    def questions(self, number):
        def found():
            return [row for row in views.conflict_log(self.store, status="open") if row["kind"] == "removals"]

        until(lambda: len(found()) == number)
        return found()

    def answer(self, questions, side):
        for each in questions:
            actions.resolve(self.store, each["id"], side=side, by="test", reason="Checked.")
