"""A file that says nothing about keys, references and types is as safe as that of `hub init`."""

from decimal import Decimal

import pytest
from msgspec.structs import replace

from crdtsync.hub.config import implied
from crdtsync.hub.operations.check import check
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import decisions
from tests.hub.clock import clock
from tests.hub.helpers import rows, until
from tests.hub.idleness import settle
from tests.hub.whole_databases.databases import SQLite, status_of
from tests.hub.whole_databases.sites import has

INVOICES = "CREATE TABLE invoices (id text PRIMARY KEY, customer text, total decimal(10, 2))"
LINES = "CREATE TABLE lines (id text PRIMARY KEY, invoice text REFERENCES invoices, article text)"
CUSTOMERS = "CREATE TABLE customers (id INTEGER PRIMARY KEY, name text, agrees boolean)"
ORDERS = "CREATE TABLE orders (id text PRIMARY KEY, buyer int REFERENCES customers)"
FIRST_CUSTOMER = "SELECT customer FROM invoices WHERE id = 'R1'"
LOCAL = 'ids = "local"\n'
BUYER = 'foreign_keys.buyer = "customers"'
BUYERS = "SELECT orders.id, name FROM orders JOIN customers ON customers.id = buyer ORDER BY 1"


class Pair:
    """An office and a branch that have the same tables, with a file that names only those."""

    def __init__(self, folder, hub):
        self._folder, self._hub, self.running = folder, hub, None
        self.both = self.office, self.branch = SQLite(folder / "office.db"), SQLite(folder / "branch.db")

    def create(self, *statements):
        for each in self.both:
            each.run(*statements)

    def file(self, to_branch='direction = "both"', **entities):
        text = "".join(f'[entities.{name}]\nresource = "{name}"\n{keys}\n' for name, keys in entities.items())
        for name, keys in (("office", 'direction = "both"'), ("branch", to_branch)):
            text += f'[systems.{name}]\ntype = "sqlite"\npath = "{name}.db"\n'
            text += f'[[flows]]\nsystem = "{name}"\nentity = "*"\n{keys}\n'
        return text

    def start(self, text):
        self.stop()
        self.running = self._hub(text)
        self.store = self.running.pipeline.state

    def stop(self):
        if self.running is not None:
            self.running.stop()

    def settle(self):
        until(lambda: status_of(self.running)["state"] == "healthy")

    def asks_about(self, *keys):
        def asked():
            return sorted((row["kind"], row["key"]) for row in rows(self.running, state.OPEN_CONFLICTS))

        until(lambda: len(asked()) >= len(keys))
        assert asked() == [("creation", key) for key in keys]

    def errors(self, text):
        (path := self._folder / "hub.toml").write_text(text)
        found = check(path)
        return " ".join(row["message"] for row in found if row["level"] == "error")

    def value(self, key, field):
        return self.store.bucket.map(key).value.get(field)


@pytest.fixture
def pair(tmp_path, hub):
    return Pair(tmp_path, hub)


def test_two_new_invoices_with_one_number_wait_for_a_person_and_so_do_their_equal_lines(pair):
    pair.create(INVOICES, LINES)
    pair.start(text := pair.file(invoices="", lines=""))
    settle(pair.running)
    pair.stop()
    for each, customer in zip(pair.both, ("bakery", "garage"), strict=True):
        clock.sleep(1)
        each.run(
            f"INSERT INTO invoices VALUES ('R1', '{customer}', 5)", "INSERT INTO lines VALUES ('R1a', 'R1', 'oil')"
        )
    pair.start(text)
    pair.asks_about("R1", "R1a")
    assert [each.run("SELECT customer FROM invoices") for each in pair.both] == [[("bakery",)], [("garage",)]]


def differ_at_start(pair, keys):
    pair.create(INVOICES)
    pair.office.run("INSERT INTO invoices VALUES ('R1', 'bakery', 5), ('R2', 'mill', 1)")
    pair.branch.run("INSERT INTO invoices VALUES ('R1', 'garage', 5), ('R3', 'school', 1)")
    pair.start(pair.file(invoices=keys))
    for each in pair.both:
        has(each, "SELECT count(*) FROM invoices", [(3,)])


def test_rows_that_differ_at_the_first_start_wait_for_a_person(pair):
    differ_at_start(pair, "")
    pair.asks_about("R1")
    assert [each.run(FIRST_CUSTOMER) for each in pair.both] == [[("bakery",)], [("garage",)]]


@pytest.mark.parametrize(
    "keys", ["ask_above = false", 'key_clash = "merge"', 'fields.customer = { merge = "rank", order = ["office"] }']
)
def test_a_file_can_say_that_the_first_system_wins(pair, keys):
    differ_at_start(pair, keys)
    has(pair.branch, FIRST_CUSTOMER, [("bakery",)])
    pair.settle()


def test_rows_that_a_hub_has_merged_raise_no_question_once_the_file_has_the_defaults(pair):
    differ_at_start(pair, 'key_clash = "merge"')
    pair.settle()
    pair.start(pair.file(invoices=""))
    pair.branch.run("UPDATE invoices SET total = 6 WHERE id = 'R1'")
    has(pair.office, "SELECT customer, total FROM invoices WHERE id = 'R1'", [("bakery", 6)])
    pair.settle()


def waits_for_the_foreign_key(pair, text):
    assert f"Add {BUYER} to [entities.orders]" in pair.errors(text)
    pair.start(text)
    until(lambda: BUYER in " ".join(status_of(pair.running)["problems"]))
    has(pair.branch, "SELECT count(*) FROM customers WHERE name = 'ann'", [(1,)])
    assert pair.branch.run("SELECT * FROM orders") == []


def test_a_table_waits_until_the_file_lists_its_foreign_key_to_local_ids(pair):
    pair.create(CUSTOMERS, ORDERS)
    pair.office.run("INSERT INTO customers VALUES (1, 'ann', 1)", "INSERT INTO orders VALUES ('a', 1)")
    pair.branch.run("INSERT INTO customers VALUES (1, 'bob', 0)")
    waits_for_the_foreign_key(pair, pair.file(customers=LOCAL + 'match = "name"', orders=""))
    pair.office.run("INSERT INTO orders VALUES ('b', 1)")
    text = pair.file(customers=LOCAL + 'match = "name"', orders=BUYER)
    assert not pair.errors(text)
    pair.start(text)
    has(pair.branch, BUYERS, [("a", "ann"), ("b", "ann")])
    pair.settle()


def test_a_table_waits_until_the_file_lists_its_foreign_key_to_a_person_with_consent(pair):
    pair.create(CUSTOMERS, ORDERS)
    pair.office.run("INSERT INTO customers VALUES (1, 'ann', 1), (2, 'bob', 0)")
    pair.office.run("INSERT INTO orders VALUES ('a', 1), ('b', 2)")
    for_mail = (
        'direction = "out"\n[[flows]]\nsystem = "branch"\nentity = "customers"\ndirection = "out"\npurpose = "mail"'
    )
    waits_for_the_foreign_key(pair, pair.file(for_mail, customers='consent = "agrees"', orders=""))
    pair.start(pair.file(for_mail, customers='consent = "agrees"', orders=BUYER))
    has(pair.branch, "SELECT id FROM orders", [("a",)])


FOR_MAIL = 'direction = "out"\npurpose = "mail"'
VISITS = "CREATE TABLE visits (id int PRIMARY KEY, buyer int REFERENCES customers, day int, UNIQUE (buyer, day))"


@pytest.mark.parametrize(
    "reference", ["(name) REFERENCES customers (name)", "(name, agrees) REFERENCES customers (name, agrees)"]
)
def test_a_table_that_cannot_inherit_consent_waits_for_a_rule_of_its_own(pair, reference):
    pair.office.run(
        CUSTOMERS.replace("name text", "name text UNIQUE").replace("boolean", "boolean, UNIQUE (name, agrees)"),
        f"CREATE TABLE orders (id text PRIMARY KEY, name text, agrees boolean, FOREIGN KEY {reference})",
        "INSERT INTO customers VALUES (1, 'ann', 1), (2, 'bob', 0)",
        "INSERT INTO orders VALUES ('a', 'ann', 1), ('b', 'bob', 0)",
    )
    pair.branch.run(CUSTOMERS, "CREATE TABLE orders (id text PRIMARY KEY, name text, agrees boolean)")
    person, advice = 'consent = "agrees"', "Give orders its own `consent`"
    pair.start(text := pair.file(FOR_MAIL, customers=person, orders=""))
    has(pair.branch, "SELECT name FROM customers", [("ann",)])
    assert pair.branch.run("SELECT * FROM orders") == []
    until(lambda: advice in " ".join(status_of(pair.running)["problems"]))
    assert advice in pair.errors(text)
    assert not pair.errors(pair.file(FOR_MAIL, customers=person, orders="consent = false"))
    pair.start(pair.file(FOR_MAIL, customers=person, orders=person))
    has(pair.branch, "SELECT id FROM orders", [("a",)])


def test_a_reference_of_several_columns_is_enough_if_one_of_them_names_the_person(pair):
    reference = "FOREIGN KEY (buyer, day) REFERENCES visits (buyer, day)"
    pair.create(CUSTOMERS, VISITS, f"CREATE TABLE orders (id text PRIMARY KEY, buyer int, day int, {reference})")
    assert not pair.errors(pair.file(FOR_MAIL, customers='consent = "agrees"', visits=BUYER, orders=BUYER))


def test_a_reference_through_another_table_has_to_be_listed_too(pair):
    cards = "CREATE TABLE cards (id int PRIMARY KEY REFERENCES customers, points int)"
    pair.create(CUSTOMERS, cards, ORDERS.replace("customers", "cards"))
    assert BUYER in pair.errors(pair.file(customers=LOCAL, cards='foreign_keys.id = "customers"', orders=""))


def test_a_decimal_column_gives_decimals(pair):
    pair.create(INVOICES)
    pair.office.run("INSERT INTO invoices VALUES ('R1', 'mill', 0.1), ('R2', 'mill', 'unknown')")
    pair.start(text := pair.file(invoices='fields.total = "lww"'))
    has(pair.branch, "SELECT total FROM invoices ORDER BY id", [(0.1,), ("unknown",)])
    assert repr(pair.value("invoices:R1", "total")) == repr(Decimal("0.1"))
    pair.start(text)
    pair.branch.run("UPDATE invoices SET total = 19.99 WHERE id = 'R1'")
    until(lambda: pair.value("invoices:R1", "total") == Decimal("19.99"))
    pair.settle()


def test_a_decimal_counter_stays_exact(pair):
    pair.create(INVOICES)
    pair.office.run("INSERT INTO invoices VALUES ('R1', 'mill', 0.1)")
    pair.start(pair.file(invoices='fields.total = "sum"'))
    has(pair.branch, "SELECT total FROM invoices", [(0.1,)])
    for each in pair.both:
        each.run("UPDATE invoices SET total = total + 0.2")
    until(lambda: pair.value("invoices:R1", "total") == Decimal("0.5"))
    for each in pair.both:
        has(each, "SELECT total FROM invoices", [(0.5,)])


def test_an_entity_that_has_begun_with_floats_keeps_them(pair, monkeypatch):
    """Otherwise the office's update of the customer would count as an edit of the total, and undo the branch's."""
    pair.create(INVOICES)
    pair.office.run("INSERT INTO invoices VALUES ('R1', 'mill', 0.1)")
    with monkeypatch.context() as as_in_an_earlier_release:
        as_in_an_earlier_release.setattr(implied, "take_column_types", lambda config: None)
        pair.start(text := pair.file(invoices=""))
    has(pair.branch, "SELECT total FROM invoices", [(0.1,)])
    pair.stop()
    decisions.save(pair.store, "invoices", replace(decisions.load(pair.store, "invoices"), has_column_types=False))
    pair.branch.run("UPDATE invoices SET total = 0.3")
    pair.office.run("UPDATE invoices SET customer = 'bakery'")
    pair.start(text)
    for each in pair.both:
        has(each, "SELECT customer, total FROM invoices", [("bakery", 0.3)])
    assert type(pair.value("invoices:R1", "total")) is float
