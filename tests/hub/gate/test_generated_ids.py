"""An operator slips while PostgreSQL and MariaDB both number their own rows, under the file of `hub init --two-way`."""

import time
import tomllib
from contextlib import suppress
from functools import partial
from urllib.parse import urlsplit

import pytest

from crdtsync.hub.operations import Rejected, actions, history, undo, views
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.recovery import rounds
from tests.hub.gate.loads import run
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import MariaDB, Postgres, init, status_of
from tests.hub.whole_databases.sites import has, numbered

pytestmark = pytest.mark.long

FIRST, PATIENCE = 150, 90  # the brake holds only more than 100 deletions
BOOKS = "SELECT name, title FROM customer LEFT JOIN invoice ON customer_id = customer.id"


class Firm:
    """`expected` has the rows of BOOKS that the applications have written."""

    def __init__(self, hub, folder, erp, shop):
        self._hub, self.databases, self.running = hub, {"erp": erp, "shop": shop}, None
        self.erp, self.shop = erp, shop
        self.tolerated = None  # a part of a warning
        erp.run(
            f"CREATE TABLE customer ({numbered(erp)}, name varchar(20))",
            f"CREATE TABLE invoice ({numbered(erp)}, title varchar(20), "
            "customer_id int NOT NULL REFERENCES customer ON DELETE CASCADE)",
            f"INSERT INTO customer (name) SELECT 'c' || n FROM generate_series(1, {FIRST}) n",
            "INSERT INTO invoice (title, customer_id) SELECT name, id FROM customer",
        )
        self.expected = set(erp.run(BOOKS))
        done = init(folder, erp, shop, options=["--two-way"])
        assert done.code == 0, done.err
        self.file = (folder / "hub.toml").read_text().replace('\nentity = "*"\n', '\nentity = "*"\nlatency_max = 0\n')
        self.systems = dict(zip(self.databases, tomllib.loads(self.file)["systems"], strict=True))  # the file's names

    def start(self, file=""):
        self.stop()
        self.running = self._hub(file or self.file)
        self.store = self.running.pipeline.state

    def stop(self):
        if self.running is not None:
            self.running.stop()

    def trade(self, name):
        """Each database gets a customer with an invoice, under ids that the other may use too."""
        for system, database in self.databases.items():
            database.run(f"INSERT INTO customer (name) VALUES ('{system} {name}')")
            self.bill(system, f"{system} {name}", name)

    def bill(self, system, customer, title):
        row = f"SELECT '{title}', id FROM customer WHERE name = '{customer}'"
        self.databases[system].run(f"INSERT INTO invoice (title, customer_id) {row}")
        self.expected.add((customer, title))

    def conflicts(self, status="open"):
        return list(views.conflicts_of_hub(self.store, status=status))

    def questions(self, *kinds, number=1):
        def found():
            return [each for each in self.conflicts() if each["kind"] in kinds]

        until(lambda: len(found()) >= number, PATIENCE)
        assert status_of(self.running)["state"] != "healthy"
        return found()

    def answer(self, question, side):
        actions.resolve(self.store, question["id"], side=side, by="dana", reason="A slip")

    def undo(self, **selection):
        with undo.plan(self.store, Selection(**selection)) as plan:
            undo.execute(self.store, plan, by="dana")

    def wrong(self):
        status, wanted = status_of(self.running), sorted(self.expected)
        rows = {name: sorted(each.rows(BOOKS) or (), key=str) for name, each in self.databases.items()}
        wrong = [f"{name}: {set(found) ^ self.expected}" for name, found in rows.items() if found != wanted]
        warnings = [each for each in status["warnings"] if not (self.tolerated and self.tolerated in each)]
        return wrong + status["problems"] + warnings + self.conflicts()

    def settle(self, answer=None):
        """`answer(question)` is the side that the operator takes.  Without it, a question has to lapse by itself."""

        def is_right():
            time.sleep(0.3)  # a look is costly
            for question in self.conflicts() if answer else ():
                assert question["kind"] in ("deletions", "held", "removals"), question
                with suppress(Rejected):  # the hub has replaced it meanwhile
                    self.answer(question, answer(question))
            return not self.wrong()

        with suppress(AssertionError):
            until(is_right, PATIENCE)
            return
        assert not self.wrong()


@pytest.fixture
def firm(postgres_dsn, mariadb_url, hub, tmp_path, monkeypatch):
    monkeypatch.setattr(rounds, "QUIET_SECONDS", 1)
    firm = Firm(hub, tmp_path, Postgres(postgres_dsn), MariaDB(mariadb_url))
    firm.start()
    firm.settle()
    firm.trade("first")
    firm.settle()
    return firm


def mariadb_client(program, database, *arguments, given=None):
    url = urlsplit(database.url)
    address = "--no-defaults", f"--host={url.hostname}", f"--port={url.port}", "--user=root", url.path[1:]
    return run(program, *address, *arguments, given=given)


def everything_in(database):
    """All tables with their rows, and whatever else a hub leaves in a database."""
    is_postgres = isinstance(database, Postgres)
    schema = "current_schema()" if is_postgres else "database()"
    tables = database.run(f"SELECT table_name FROM information_schema.tables WHERE table_schema = {schema}")
    found = {table: sorted(map(repr, database.run(f'SELECT * FROM "{table}"'))) for (table,) in tables}
    if is_postgres:
        found["slots"] = database.run("SELECT slot_name FROM pg_replication_slots WHERE database = current_database()")
        found["publications"] = database.run("SELECT * FROM pg_publication_tables ORDER BY 1, 2, 3")
    return found


def run_with(firm, wrong_file, question):
    """Both databases are written while the mistake lasts, and its correction needs no answer."""
    assert wrong_file != firm.file
    firm.start(wrong_file)
    firm.questions(question)
    firm.trade("meanwhile")
    firm.questions(question)
    firm.start()
    firm.trade("afterwards")
    firm.settle()


# -- a wrong hub file


@pytest.mark.parametrize("system", ["erp", "shop"])
def test_an_address_names_a_staging_copy(firm, request, system):
    right = firm.databases[system]
    server = request.getfixturevalue("postgres_server" if system == "erp" else "mariadb_server")
    request.addfinalizer(partial(server.drop_database, name := server.create_database()))
    if system == "erp":
        staging, dump = Postgres(server.dsn(name)), run(server.bin / "pg_dump", right.url)
        run(server.bin / "psql", "-qX", "-v", "ON_ERROR_STOP=1", staging.url, given=dump)
    else:
        staging, dump = MariaDB(server.url(name)), mariadb_client("mariadb-dump", right, "--single-transaction")
        mariadb_client("mariadb", staging, given=dump)
    staging.run("UPDATE customer SET name = 'masked'", "DELETE FROM invoice WHERE id % 20 = 0")
    before = everything_in(staging)
    run_with(firm, firm.file.replace(f'"{right.url}"', f'"{staging.url}"'), "identity")
    assert everything_in(staging) == before


def with_flow(firm, entity, setting):
    """Return a file in which one of the ERP's tables has a flow of its own."""
    flow = f'system = "{firm.systems["erp"]}"\nentity = "{entity}"\ndirection = "both"\nall_columns = true'
    return f"{firm.file}\n[[flows]]\n{flow}\nlatency_max = 0\n{setting}\n"


def test_a_typo_in_a_where(firm):
    run_with(firm, with_flow(firm, "invoice", 'where = "titel != null"'), "deletions")


def test_a_wrong_resource(firm):
    firm.erp.run(
        "CREATE TABLE archive (LIKE customer INCLUDING ALL)",
        "INSERT INTO archive SELECT id, 'archived' FROM customer LIMIT 40",
    )
    before = everything_in(firm.erp)["archive"]
    firm.tolerated = "have left the hub file: archive."
    run_with(firm, with_flow(firm, "customer", 'resource = "archive"'), "changed")
    assert everything_in(firm.erp)["archive"] == before


# -- tables


def test_a_truncated_table_is_loaded_slowly(firm):
    firm.erp.run("CREATE SCHEMA load", "CREATE TABLE load.invoice AS TABLE invoice", "TRUNCATE invoice")
    for batch in range(3):
        firm.questions("deletions")
        time.sleep(2 * rounds.QUIET_SECONDS)  # the hub takes the load for ended
        assert firm.shop.run("SELECT count(*) FROM invoice") == [(len(firm.expected),)]
        firm.erp.run(f"INSERT INTO invoice SELECT * FROM load.invoice WHERE id % 3 = {batch}")
    firm.settle()


def test_an_older_dump_gives_the_ids_of_lost_rows_to_new_ones(firm):
    dump = mariadb_client("mariadb-dump", firm.shop, "--single-transaction", "invoice")
    for number in range(3):
        firm.trade(f"lost {number}")
    firm.settle()
    mariadb_client("mariadb", firm.shop, given=dump)
    firm.bill("shop", "c1", "new")
    firm.answer(*firm.questions("reused"), "new")
    firm.questions("deletions", "held")
    firm.settle(answer=lambda question: "hub")


@pytest.mark.parametrize("system", ["erp", "shop"])
def test_a_delete_without_where_outlasts_reconcile_and_is_undone(firm, system):
    other = firm.shop if system == "erp" else firm.erp
    time.sleep(1.05 - time.time() % 1)  # MariaDB dates its changes in whole seconds
    since = int(time.time())
    firm.databases[system].run("DELETE FROM invoice WHERE title LIKE 'c1_'")  # these ten pass before the brake
    has(other, "SELECT count(*) FROM invoice", [(len(firm.expected) - 10,)])
    firm.databases[system].run("DELETE FROM invoice")
    firm.questions("deletions")
    left = other.run("SELECT id FROM invoice ORDER BY id")
    Reconciler(firm.store, firm.running.config, entity="invoice").with_store(fix=True, max_deletes=5000)
    (question,) = firm.questions("deletions")
    assert left and other.run("SELECT id FROM invoice ORDER BY id") == left
    firm.answer(question, "hub")
    firm.undo(system=firm.systems[system], entity="invoice", since=since)
    firm.settle(answer=lambda question: "hub")


def test_an_undo_would_cascade(firm):
    """The customer has got invoices in both databases, and a note in a table that the hub does not know."""
    for system in firm.databases:
        firm.bill(system, "shop first", f"from {system}")
    firm.erp.run(
        "CREATE SCHEMA crm",
        "CREATE TABLE crm.note (customer_id int REFERENCES customer ON DELETE CASCADE)",
        "INSERT INTO crm.note SELECT id FROM customer WHERE name = 'shop first'",
    )
    firm.settle()
    changes = history.history(firm.store, Selection(entity="customer", system=firm.systems["shop"]))["changes"]
    (creation,) = [each["id"] for each in changes if each["kind"] == "create"]
    firm.undo(change=creation)
    questions = firm.questions("removals", number=2)
    tables = {each["table"].removeprefix("crm.") for question in questions for each in question["effects"]}
    assert tables >= {"invoice", "note"}
    firm.settle(answer=lambda question: question["flow"].partition(".")[0])
    assert firm.erp.run("SELECT count(*) FROM crm.note") == [(1,)]


# -- ordinary work


@pytest.mark.parametrize(("system", "emptying"), [("erp", "DELETE FROM"), ("shop", "DELETE FROM"), ("erp", "TRUNCATE")])
def test_a_reload_in_one_transaction_asks_nothing(firm, system, emptying):
    """The shop has no case with TRUNCATE, because that statement ends a transaction in MariaDB."""
    copy, load = "CREATE TEMPORARY TABLE loaded AS SELECT * FROM invoice", "INSERT INTO invoice SELECT * FROM loaded"
    firm.databases[system].run(copy, "BEGIN", f"{emptying} invoice", load, "COMMIT")
    firm.trade("afterwards")
    firm.settle()
    assert not firm.conflicts(status="")


def test_a_restart_of_each_server_and_a_new_column_ask_nothing(firm, postgres_server, mariadb_server):
    for number, server in enumerate((postgres_server, mariadb_server)):
        firm.trade(f"restart {number}")
        server.stop()
        server.start()
    firm.erp.run("ALTER TABLE customer ADD nickname varchar(20)", "UPDATE customer SET nickname = 'Lu' WHERE id = 1")
    firm.trade("afterwards")
    has(firm.shop, "SELECT nickname FROM customer WHERE name = 'c1'", [("Lu",)])
    firm.settle()
    assert not firm.conflicts(status="")
