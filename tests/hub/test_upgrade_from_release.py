"""Hub processes of releases 0.2.0 to 0.7.0 are replaced by this version.  The releases come from the git history."""

import base64
import json
import os
import random
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

import crdtsync
from crdtsync.devtools.ports import free_port
from crdtsync.errors import CrdtsyncError
from crdtsync.hub.operations.status import status
from crdtsync.hub.records.stored import is_settled
from crdtsync.hub.runtime.upgrade import Progress
from crdtsync.hub.store import state
from crdtsync.testing.shopify import ShopifyStandIn
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.cli.running import call
from tests.hub import test_kills as kills
from tests.hub.servers.postgres import execute
from tests.hub.whole_databases.databases import MariaDB, Postgres, SQLite
from tests.system.integration.released import PEER_RELEASES, observing_old_nodes, unpack_release
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

NEW = Path(crdtsync.__file__).parent.parent
NAMES = ("a", "b", "c")
PATIENCE = 120
# Beside the shop: a mirror with personal data, and a two-way pair of databases.
MORE = """
[entities.person.fields]
email = { pii = true }
age = { type = "integer" }

[entities.note.fields]
text = "manual"
stars = "lww"

[[flows]]
system = "erp"
entity = "person"
direction = "in"
resource = "people"

[[flows]]
name = "people-out"
system = "copy"
entity = "person"
direction = "out"
resource = "people"
pii = true

[[flows]]
system = "erp"
entity = "note"
direction = "both"
resource = "notes"

[[flows]]
name = "notes-copy"
system = "copy"
entity = "note"
direction = "both"
resource = "notes"
"""
PII_KEY = f'hub.pii_key = "{base64.b64encode(bytes(32)).decode()}"\n'
TABLES = {
    "people": "CREATE TABLE people (id text PRIMARY KEY, email text, age text)",
    "notes": "CREATE TABLE notes (id text PRIMARY KEY, text text, stars integer)",
}


def unpacked(version, folders):
    """The folder of a release.  It runs on the pure kernels."""
    return unpack_release(folders.mktemp("release"), version)


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return unpacked("0.2.0", tmp_path_factory)


def invocation(version, *arguments):
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CRDTSYNC_")}
    if version != NEW:  # or an editable install would lend it this version's compiled kernels
        environment["CRDTSYNC_KERNELS"] = "pure"
    command = [sys.executable, "-m", "crdtsync", *map(str, arguments)]
    return {"args": command, "cwd": version, "env": environment | {"PYTHONPATH": str(version)}, "text": True}


class Member:
    """A node with a hub, in a process of either version."""

    def __init__(self, folder, name, file, join=None):
        self.folder, self.name, self.file, self.join = folder, name, file, join
        self.listen, self.serve = (f"127.0.0.1:{free_port()}" for _ in range(2))
        self.log, self.process = folder / f"{name}.log", None

    def launch(self, version):
        arguments = ["start", self.folder / self.name, "--hub", self.file, "--name", self.name]
        arguments += ["--listen", self.listen, "--serve", self.serve, "--admin", "127.0.0.1:0"]
        arguments += ["--join", self.join.listen] if self.join else []
        with self.log.open("a") as log:
            self.process = subprocess.Popen(**invocation(version, *arguments), stdin=subprocess.DEVNULL, stderr=log)

    def start(self, version):
        launched = time.time()
        self.launch(version)

        def has_begun():
            assert self.process.poll() is None, self.log.read_text()
            with suppress(CrdtsyncError), self.state() as store:
                return store.rows.get(state.HEARTBEATS + self.name, {"started": 0})["started"] > launched

        until(has_begun, PATIENCE)

    def stop(self):
        self.process.terminate()
        assert self.process.wait() == 0

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    @contextmanager
    def state(self):
        with observing_old_nodes(), crdtsync.connect(self.serve, timeout=5) as client:
            yield state.State(client)

    def row(self, key, default=None):
        with self.state() as store:
            return store.rows.get(key, default)

    def status(self):
        with self.state() as store:
            return status(store)

    def command(self, version, *arguments):
        return subprocess.run(**invocation(version, "hub", *arguments, "-n", self.serve), capture_output=True)

    def run(self, version, *arguments):
        done = self.command(version, *arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def is_converted(self, entity):
        return Progress(*self.row(state.CONVERTED + entity, ())).done

    def settled(self, entity):
        with self.state() as store:
            return sum(is_settled(row.value) for row in store.bucket.items(state.merged_prefix(entity)))


class WooCommerceTraffic(kills.Traffic):
    """Cancels each order just after a write of its product, and so never between the hub's read and its write.

    That write would erase the returned units, and by default only a person may raise the level again.  Sales do race
    with the writes, since the hub corrects a level that is too high.
    """

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._to_cancel, self._handle = {sku: [] for sku in kills.SOLD}, self.shop.handle
        self.shop.handle = self._handle_and_cancel

    def cancel_in_shop(self, order, sku):
        with self.shop.lock:
            self._to_cancel[sku].append(order)
        self.reprice(sku, next(self.numbers))  # so that a write follows

    def _handle_and_cancel(self, request):
        before, response, after = self.shop.products(), self._handle(request), self.shop.products()
        for sku, orders in self._to_cancel.items():
            while orders and before.get(sku) != after.get(sku):
                self.shop.cancel(orders.pop())
        return response


@contextmanager
def shop_and_databases(folder, erp, stand_in=WooCommerceStandIn):
    """(traffic, copy, a function that writes a hub file)."""
    copy = kills.sqlite(folder / "copy.db")
    copy.run("CREATE TABLE writes (target text)")
    for statement in TABLES.values():
        erp.run(statement)
        copy.run(statement)
    for table in ("products", *TABLES):
        for verb in ("INSERT", "UPDATE", "DELETE"):
            count = f"INSERT INTO writes VALUES ('{table}')"
            copy.run(f"CREATE TRIGGER count_{table}_{verb} AFTER {verb} ON {table} BEGIN {count}; END")
    port = free_port()
    with stand_in() as shop:

        def write_file(name, nodes):
            tables = {"erp": erp.settings, "shop": shop.settings | kills.QUICK_POLLS, "copy": copy.settings}
            tables = {each: kills.inline(settings | nodes.get(each, {})) for each, settings in tables.items()}
            own_port = port if name == NAMES[0] else free_port()
            text = kills.HUB_FILE.format(
                port=own_port, till_secret=kills.TILL_SECRET, copy_options=copy.flow_options, **tables
            )
            (folder / f"{name}.toml").write_text(PII_KEY + 'hub.failover_after = "3s"\n' + text + MORE)
            return folder / f"{name}.toml"

        shop.webhook_url = f"http://127.0.0.1:{port}/hooks/shop"
        traffic = WooCommerceTraffic if stand_in is WooCommerceStandIn else kills.Traffic
        yield traffic(erp, shop, f"http://127.0.0.1:{port}/hooks/till", 0), copy, write_file


@pytest.fixture(params=["sqlite", "postgres"])
def erp(request, tmp_path):
    if request.param == "sqlite":
        return kills.sqlite(tmp_path / "erp.db")
    dsn = request.getfixturevalue("postgres_dsn")
    database = kills.Database({"type": "postgres", "dsn": dsn}, partial(execute, dsn))
    database.run("ALTER TABLE receipts REPLICA IDENTITY FULL")
    return database


def fill(database, table, count, *values):
    rows = ", ".join(repr((f"K{number}", *values)) for number in range(count))
    database.run(f"INSERT INTO {table} VALUES {rows}")


def agree(erp, copy, table):
    query = f"SELECT * FROM {table} WHERE id LIKE 'K%'"
    return sorted(erp.run(query)) == sorted(copy.run(query))


def products_agree(traffic, copy):
    until(traffic.send_from_till, PATIENCE)
    kills.assert_converges({"erp": traffic.erp, "shop": traffic.shop, "copy": copy}, traffic.expected)


def work_done(member, traffic, copy):
    """All that would show a repeated read or write."""
    with member.state() as store:
        backfills = dict(store.rows.items(state.BACKFILLS))
    with observing_old_nodes():
        listed = call("hub", "events", "--limit", "0", "-o", "ndjson", "--node", member.serve)
    events = [json.loads(line) for line in listed.out.splitlines()]
    return {
        "backfills": backfills,
        "erp events": sum(event["system"] == "erp" for event in events),  # the hub's writes come back as events too
        "copy events": sum(event["system"] == "copy" for event in events),
        "copy writes": dict(copy.run("SELECT target, count(*) FROM writes GROUP BY 1")),
        "shop writes": traffic.shop.writes,
    }


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("erp", "stand_in"), [("sqlite", ShopifyStandIn), ("postgres", WooCommerceStandIn)], indirect=["erp"]
)
def test_a_killed_hub_goes_on_and_is_killed_during_the_conversion(old, erp, stand_in, tmp_path):
    people, notes, backlog = 3000, 1000, 7
    with shop_and_databases(tmp_path, erp, stand_in) as (traffic, copy, write_file), ExitStack() as stack:
        member = Member(tmp_path, "a", write_file("a", {}))
        stack.callback(member.kill)
        fill(erp, "people", people, "ada@example.org", "36")
        fill(erp, "notes", notes, "first", 1)
        member.start(old)
        products_agree(traffic, copy)
        traffic.run(2)
        erp.run("INSERT INTO people VALUES ('bad', 'bob@example.org', 'old')")
        erp.run("DELETE FROM people WHERE id = 'K1000'")
        until(lambda: agree(erp, copy, "people") and agree(erp, copy, "notes"), PATIENCE)
        member.run(old, "pause", "notes-copy")
        member.run(old, "pause", "people-out")
        time.sleep(1)
        erp.run("UPDATE notes SET text = 'of the erp' WHERE id = 'K0'")
        copy.run("UPDATE notes SET text = 'of the copy' WHERE id = 'K0'")
        erp.run("DELETE FROM notes WHERE id = 'K1'")
        erp.run("UPDATE people SET age = '37' WHERE id IN ('K1', 'K2', 'K3', 'K4', 'K5', 'K6')")
        erp.run("DELETE FROM people WHERE id = 'K7'")
        time.sleep(1)
        member.run(old, "resume", "notes-copy")
        until(lambda: member.status()["open_conflicts"] == 1, PATIENCE)
        products_agree(traffic, copy)
        time.sleep(3)  # for the positions to reach the disk
        before = work_done(member, traffic, copy)
        member.kill()
        assert before["shop writes"] and before["erp events"] and before["copy events"]

        member.start(NEW)
        member.kill()
        member.start(NEW)
        assert [each["lag"] for each in member.status()["flows"] if each["name"] == "people-out"] == [backlog]
        member.run(NEW, "resume", "people-out")
        until(lambda: member.row(state.CURSORS + "people-out"), PATIENCE)
        for _ in range(20):
            if member.is_converted("person"):
                break
            member.kill()
            member.start(NEW)
            time.sleep(random.uniform(0, 0.2))
        until(lambda: member.is_converted("person") and member.is_converted("note"), PATIENCE)
        products_agree(traffic, copy)
        before["copy writes"]["people"] += backlog
        assert work_done(member, traffic, copy) == before
        assert (member.settled("person"), member.settled("note")) == (people - 2, notes - 2)
        found = member.status()
        assert (found["problems"], found["open_conflicts"], found["dead_letters"]) == ([], 1, 1)

        (conflict,) = json.loads(member.run(NEW, "conflicts", "list", "-o", "json"))
        member.run(NEW, "conflicts", "resolve", conflict["id"], "--value", "agreed", "--reason", "A test.")
        erp.run("UPDATE people SET email = 'eve@example.org' WHERE id = 'K9'")
        copy.run("UPDATE notes SET stars = 5 WHERE id = 'K9'")
        traffic.run(2)
        products_agree(traffic, copy)
        until(lambda: agree(erp, copy, "people") and agree(erp, copy, "notes"), PATIENCE)
        assert erp.run("SELECT text, stars FROM notes WHERE id IN ('K0', 'K9') ORDER BY id") == [
            ("agreed", 1),
            ("first", 5),
        ]
    assert "Traceback" not in member.log.read_text()


def test_a_backfill_goes_on_from_its_checkpoint(old, erp, tmp_path):
    people = 20_000
    with shop_and_databases(tmp_path, erp) as (_, copy, write_file), ExitStack() as stack:
        member = Member(tmp_path, "a", write_file("a", {}))
        stack.callback(member.kill)
        fill(erp, "people", people, "ada@example.org", "36")
        member.start(old)
        until(lambda: member.row(state.BACKFILLS + "erp.person.people", {"done": 0})["done"] >= people / 4, PATIENCE)
        begun = member.row(state.BACKFILLS + "erp.person.people")
        member.kill()
        assert begun["state"] == "running"
        member.start(NEW)
        until(lambda: member.is_converted("person") and agree(erp, copy, "people"), PATIENCE)
        ended = member.row(state.BACKFILLS + "erp.person.people")
        assert (ended["id"], ended["state"]) == (begun["id"], "done")
        assert people <= ended["done"] < people + begun["done"]  # the page in hand is read again
        assert copy.run("SELECT count(*) FROM writes WHERE target = 'people'")[0][0] <= people + 500  # and one batch


class Load(threading.Thread):
    """Changes all systems until it is stopped.  Each field of a note has one editor."""

    def __init__(self, traffic, copy):
        super().__init__()
        self.traffic, self.copy, self.stopping, self.stars = traffic, copy, threading.Event(), {}

    def run(self):
        erp = self.traffic.erp
        while not self.stopping.wait(0.2):
            number, key = next(self.traffic.numbers), f"K{random.randrange(20)}"
            self.traffic.run(0.02)
            erp.run(f"UPDATE people SET age = '{number}' WHERE id = '{key}'")
            erp.run(f"INSERT INTO people VALUES ('KN{number}', 'eve@example.org', '1')")
            erp.run(f"UPDATE notes SET text = 'text {number}' WHERE id = '{key}'")
            self.copy.run(f"UPDATE notes SET stars = {number} WHERE id = '{key}'")
            self.stars[key] = number


@contextmanager
def under_load(traffic, copy):
    """Afterwards all systems must agree."""
    load = Load(traffic, copy)
    load.start()
    try:
        yield
        time.sleep(4)
    finally:
        load.stopping.set()
        load.join()
    products_agree(traffic, copy)
    until(lambda: agree(traffic.erp, copy, "people") and agree(traffic.erp, copy, "notes"), PATIENCE)
    assert load.stars.items() <= dict(traffic.erp.run("SELECT id, stars FROM notes")).items()


def look_at_everything(member, version):
    member.run(version, "report")
    for entity, key in (("product", "S0"), ("person", "K1"), ("note", "K1")):
        assert key in member.run(version, "why", f"{entity}:{key}")
    for view in ("source_events", "sync_state", "conflict_log", "dead_letters", "sync_metrics"):
        member.run(version, "view", view, "-o", "json")
    assert "people-out" in member.command(version, "status").stdout


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("version", ["0.2.0", "0.6.0"])
def test_a_stopped_cluster_is_upgraded_all_at_once(version, tmp_path, tmp_path_factory):
    old, erp = unpacked(version, tmp_path_factory), kills.sqlite(tmp_path / "erp.db")
    order = {"erp": ["a", "b", "c"], "shop": ["b", "c", "a"], "copy": ["c", "a", "b"]}
    nodes = {system: {"nodes": names} for system, names in order.items()}
    with shop_and_databases(tmp_path, erp) as (traffic, copy, write_file), ExitStack() as stack:
        a = Member(tmp_path, "a", write_file("a", nodes))
        b, c = (Member(tmp_path, name, write_file(name, nodes), a) for name in "bc")
        fill(erp, "people", 50, "ada@example.org", "36")
        fill(erp, "notes", 50, "first", 1)
        for member in (a, b, c):
            stack.callback(member.kill)
            member.start(old)
        products_agree(traffic, copy)
        until(lambda: agree(erp, copy, "notes"), PATIENCE)
        with under_load(traffic, copy):
            for member in (a, b, c):
                member.stop()
            for member in (c, b, a):
                member.start(NEW)
        until(lambda: c.is_converted("person") and c.settled("person") >= 50, PATIENCE)
        until(lambda: c.status()["warnings"] == [], PATIENCE)
        assert c.row(state.FORMAT_KEY) >= 2 and c.status()["open_conflicts"] == c.status()["dead_letters"] == 0
        look_at_everything(c, NEW)
    for member in (a, b, c):
        assert "Traceback" not in member.log.read_text()


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("version", PEER_RELEASES)
def test_hubs_of_a_release_and_of_this_version_take_over_from_each_other(version, tmp_path, tmp_path_factory):
    release, erp = unpacked(version, tmp_path_factory), kills.sqlite(tmp_path / "erp.db")
    order = {"erp": ["a", "b", "c"], "shop": ["b", "c", "a"], "copy": ["c", "a", "b"]}
    nodes = {system: {"nodes": names} for system, names in order.items()}
    with shop_and_databases(tmp_path, erp) as (traffic, copy, write_file), ExitStack() as stack:
        a = Member(tmp_path, "a", write_file("a", nodes))
        b, c = (Member(tmp_path, name, write_file(name, nodes), a) for name in "bc")
        fill(erp, "people", 50, "ada@example.org", "36")
        fill(erp, "notes", 50, "first", 1)
        for member in (a, b, c):
            stack.callback(member.kill)
            member.start(release)
        products_agree(traffic, copy)
        until(lambda: agree(erp, copy, "notes"), PATIENCE)
        for member, asked in ((b, a), (a, c), (c, a)):
            with under_load(traffic, copy):
                member.stop()
                time.sleep(4)  # the others take over its roles
                member.start(NEW)
            look_at_everything(asked, release)
        assert c.status()["open_conflicts"] == c.status()["dead_letters"] == 0
    for member in (a, b, c):
        assert "Traceback" not in member.log.read_text()


# -- from 0.3.0 and later, with the file that its `hub init` has written

STORE_TABLES = """
    CREATE TABLE customer (id serial PRIMARY KEY, name varchar(40) NOT NULL, since timestamp);
    CREATE TABLE invoice (
        id serial PRIMARY KEY, customer_id int NOT NULL REFERENCES customer ON DELETE CASCADE, label varchar(40),
        cents int);
    CREATE TABLE country (code varchar(8) PRIMARY KEY, name varchar(40), rate numeric(10, 2));
    INSERT INTO customer (name, since) SELECT 'Customer ' || n, '2026-01-01' FROM generate_series(1, 50) n;
    INSERT INTO invoice (customer_id, label, cents) SELECT 1 + n % 50, 'No. ' || n, n FROM generate_series(1, 300) n;
    INSERT INTO country SELECT 'C' || n, 'Country ' || n, n / 10.0 FROM generate_series(1, 30) n;
"""
STORE_QUERIES = {
    "customer": "SELECT name FROM customer",
    "invoice": "SELECT label, cents, name FROM invoice JOIN customer ON customer.id = customer_id",
    "country": "SELECT code, name FROM country",
}


def audit(database):
    """From now on, each write to a row of the application's tables is listed in the table `audit`."""
    database.run("CREATE TABLE audit (entry varchar(40))")
    for table in STORE_QUERIES:
        for verb in ("INSERT", "UPDATE", "DELETE"):
            name, entry = f"audit_{table}_{verb}", f"INSERT INTO audit VALUES ('{verb} {table}')"
            action = f"BEGIN {entry}; END"
            if isinstance(database, Postgres):
                body = f"BEGIN {entry}; RETURN NULL; END"
                database.run(
                    f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql SET search_path = public AS $${body}$$"
                )
                action = f"EXECUTE FUNCTION {name}()"
            database.run(f"CREATE TRIGGER {name} AFTER {verb} ON {table} FOR EACH ROW {action}")


def audited(database):
    return sorted(entry for (entry,) in database.run("SELECT entry FROM audit"))


def come_to_rest(member, version, source, target):
    def is_at_rest():
        time.sleep(0.3)
        same = all(sorted(source.run(query)) == sorted(target.rows(query) or ()) for query in STORE_QUERIES.values())
        return same and member.command(version, "verify").returncode == 0

    until(is_at_rest, PATIENCE)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", ["mariadb", "sqlite"])
@pytest.mark.parametrize("options", [(), ("--two-way",)], ids=["one-way", "two-way"])
@pytest.mark.parametrize("version", ["0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"])
def test_an_upgraded_hub_asks_nothing_and_writes_nothing(version, kind, options, tmp_path, tmp_path_factory, request):
    release = unpacked(version, tmp_path_factory)
    source, file = Postgres(request.getfixturevalue("postgres_dsn")), tmp_path / "hub.toml"
    target = MariaDB(request.getfixturevalue("mariadb_url")) if kind == "mariadb" else SQLite(tmp_path / "copy.db")
    source.run(STORE_TABLES)
    init = invocation(release, "hub", "init", file, "--from", source.url, "--to", target.url, *options)
    subprocess.run(**init, check=True, capture_output=True)
    member = Member(tmp_path, "a", file)
    with ExitStack() as stack:
        stack.callback(member.kill)
        member.start(release)
        come_to_rest(member, release, source, target)
        source.run("UPDATE invoice SET cents = 0 WHERE id <= 20", "DELETE FROM invoice WHERE id > 280")
        if options:
            target.run("INSERT INTO customer (name) VALUES ('Of the copy')", "DELETE FROM country WHERE code = 'C9'")
        come_to_rest(member, release, source, target)
        audit(source)
        audit(target)
        come_to_rest(member, release, source, target)
        member.stop() if kind == "mariadb" else member.kill()

        for _ in range(2):  # the second start finds what the first has stored
            member.start(NEW)
            come_to_rest(member, NEW, source, target)
            assert not member.status()["problems"]
            assert (audited(source), audited(target)) == ([], [])
            member.stop()

        # The rows that the release has written are the hub's own, so it changes and deletes them unasked.
        source.run("UPDATE customer SET name = 'Renamed' WHERE id = 1", "DELETE FROM invoice WHERE id = 2")
        member.start(NEW)
        source.run("INSERT INTO country VALUES ('new', 'New', 1)")
        come_to_rest(member, NEW, source, target)
        assert audited(source) == audited(target) == ["DELETE invoice", "INSERT country", "UPDATE customer"]
        assert json.loads(member.run(NEW, "conflicts", "list", "--status", "all", "-o", "json")) == []
    assert "Traceback" not in member.log.read_text()


def backfills_of(member):
    with member.state() as store:
        return dict(store.rows.items(state.BACKFILLS))


def stock_file(folder, directions):
    """A file by hand, without the keys whose defaults have changed.  `name` is not listed."""
    text = '[entities.stock]\nresource = "stock"\nkey = "sku"\nfields.quantity = "sum"\n'
    for name, direction in directions.items():
        text += f'[systems.{name}]\ntype = "sqlite"\npath = "{name}.db"\n'
        text += f'[[flows]]\nsystem = "{name}"\nentity = "stock"\ndirection = "{direction}"\n'
    (folder / "hub.toml").write_text(text)
    return folder / "hub.toml"


@pytest.mark.timeout(600)
@pytest.mark.parametrize("west_direction", ["both", "in"])
def test_a_file_by_hand_keeps_its_counters_and_its_columns(west_direction, tmp_path, tmp_path_factory):
    east, west = SQLite(tmp_path / "east.db"), SQLite(tmp_path / "west.db")
    for each, name, quantity in ((east, "East", 100), (west, "West", 30)):
        each.run("CREATE TABLE stock (sku text PRIMARY KEY, name text, quantity integer)")
        each.run(f"INSERT INTO stock VALUES ('a', '{name}', {quantity})")
    member = Member(tmp_path, "a", stock_file(tmp_path, {"east": "both", "west": west_direction}))
    query = "SELECT name, quantity FROM stock"
    with ExitStack() as stack:
        stack.callback(member.kill)
        member.start(unpacked("0.7.0", tmp_path_factory))
        until(lambda: east.run(query) == [("East", 130)], PATIENCE)
        until(lambda: all(row["phase"] == "following" for row in member.status()["flows"]), PATIENCE)
        backfills = backfills_of(member)
        member.stop()
        for total in (123, 116):  # the second start finds what the first has stored
            east.run("UPDATE stock SET quantity = quantity - 3")
            member.start(NEW)
            west.run("UPDATE stock SET quantity = quantity - 4")
            until(lambda total=total: east.run(query) == [("East", total)], PATIENCE)
            assert member.command(NEW, "verify").returncode == 0
            assert east.run(query) == [("East", total)] and west.run(query)[0][0] == "West"
            assert len(backfills) == 2 and backfills_of(member) == backfills
            assert json.loads(member.run(NEW, "conflicts", "list", "--status", "all", "-o", "json")) == []
            member.stop()
