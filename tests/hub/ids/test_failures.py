"""Local ids through kills, failovers and restores, and with the operators' tools."""

import os
import random
import signal
import sqlite3
from contextlib import closing, contextmanager
from itertools import count

import pytest

import crdtsync
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sqlite import SQLite
from crdtsync.hub.operations import actions, undo
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.rules.ids.translator import Translator
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import ready, rows, until
from tests.hub.identity.support import confirm, questions
from tests.hub.ids.databases import ENTITIES, Database, errors, hub_file, letters, until_all, until_names
from tests.hub.test_kills import HubProcess

pytestmark = pytest.mark.long

TABLES = ("customers", "orders")


class Doomed(SQLite):
    """Kills its process just after the commit that inserts Ben, unless a file says that it has done so."""

    @contextmanager
    def transaction(self):
        with super().transaction():
            yield
        marker = self.folder / "killed"
        if self.numbering().query("SELECT 1 FROM customers WHERE name = 'Ben'") and not marker.exists():
            marker.touch()
            os.kill(os.getpid(), signal.SIGKILL)


def copy(source, target):
    with closing(sqlite3.connect(source)) as one, closing(sqlite3.connect(target)) as other:
        one.backup(other)


def test_a_kill_just_after_an_insert_does_not_repeat_it(hub, office, till, tmp_path):
    both = [db.create(*TABLES) for db in (office, till)]
    till.add("Ada")
    office.add("Ben")
    office.order("Ben", "tea")
    text = hub_file(*both, tables=TABLES)
    doomed = till.settings.replace('"sqlite"', f'"{__name__}:Doomed"')
    (tmp_path / "hub.toml").write_text(text.replace(till.settings, doomed))
    with closing(HubProcess(tmp_path, 0)) as process:
        process.start()
        assert process.process.wait(60) == -signal.SIGKILL
    with crdtsync.open(tmp_path / "node") as node, hub(text, node=node):
        office("UPDATE customers SET name = 'Benno' WHERE name = 'Ben'")
        until_all(both, Database.orders, [("Benno", "tea")])
        until_names(both, "Ada", "Benno")


def test_a_hub_that_takes_over_with_an_old_state_inserts_nothing_twice(hub, office, other, tmp_path):
    both = [db.create(*TABLES) for db in (office, other)]
    office.add("Ada")
    text = hub_file(*both, tables=TABLES)
    with crdtsync.open(tmp_path / "first") as node, ready(hub(text, node=node)):
        until_names(both, "Ada")
        node.map("customers:web").update({"name": "Ben"})
        node.map("orders:web").update({"customer": "web", "item": "tea"})
        until_all(both, Database.orders, [("Ben", "tea")])
    other.add("Cleo")
    with crdtsync.open(tmp_path / "second") as node, ready(hub(text, node=node)) as running:
        until_names(both, "Ada", "Ben", "Cleo")
        other("UPDATE orders SET item = 'jam'")
        until_all(both, Database.orders, [("Ben", "jam")])
        assert node.map("orders:web").value == {"customer": "web", "item": "jam"}
        assert letters(running) == []


def test_an_insert_that_the_log_shows_before_queries_do_is_not_a_new_record(hub, office, branch):
    both = [office.create(), branch.create()]
    office.add("Ada")
    running = ready(hub(hub_file(*both)))
    until_names(both, "Ada")
    try:
        branch("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
        branch("SELECT pg_reload_conf()")
        until(lambda: branch("SHOW synchronous_standby_names") == [("absent",)])
        office.add("Ben")
        until(lambda: branch("SELECT 1 FROM pg_locks WHERE NOT granted"))  # the stream waits for the commit
    finally:
        branch("ALTER SYSTEM RESET synchronous_standby_names")
        branch("SELECT pg_reload_conf()")
    branch.add("Cleo")
    until_names(both, "Ada", "Ben", "Cleo")
    assert "customers:branch-2" not in running.node


def test_after_a_restore_new_rows_do_not_overwrite_the_lost_ones(hub, office, till, tmp_path):
    both = [db.create(*TABLES) for db in (office, till)]
    office.add("Ada")
    text = hub_file(*both, tables=TABLES)
    running = ready(hub(text))
    until_names(both, "Ada")
    copy(till.path, tmp_path / "backup")
    lost = till.add("Ben")
    until_names(both, "Ada", "Ben")
    office.add("Cleo")
    until_names(both, "Ada", "Ben", "Cleo")
    running.stop()
    copy(tmp_path / "backup", till.path)
    assert till.add("Dev") == lost
    till.order("Dev", "tea")
    running = hub(text)
    until(lambda: rows(running, state.OPEN_CONFLICTS))
    (conflict,) = rows(running, state.OPEN_CONFLICTS)
    actions.resolve(running.pipeline.state, conflict["id"], by="me", reason="Keep them.", side="hub")
    until_names(both, "Ada", "Ben", "Cleo", "Dev")
    until_all(both, Database.orders, [("Dev", "tea")])
    assert letters(running) == []


@pytest.mark.parametrize(("name", "match"), [("branch", ""), ("depot", 'match = "email"')])
def test_after_a_truncation_only_a_reloaded_row_is_the_old_record(hub, office, request, name, match):
    both = [office, emptied := request.getfixturevalue(name)]
    for db in both:
        db(f"CREATE TABLE customers (id {db.id}, name text, email text {'' if match else 'UNIQUE'}, city text)")
    office("INSERT INTO customers VALUES (1, 'Ada', 'ada@example.com', 'Bath'), (2, 'Ben', 'ben@example.com', 'York')")
    ready(hub(hub_file(*both, entity=f'ids = "local"\n{match}')))
    until_names(both, "Ada", "Ben")
    emptied("TRUNCATE customers" + " RESTART IDENTITY" * (name == "branch"))
    benno = "('Benno', 'ben@example.com', 'Leeds')"
    emptied(f"INSERT INTO customers (name, email, city) VALUES ('Zed', 'zed@example.com', 'Bath'), {benno}")
    assert emptied.ids() == {"Zed": 1, "Benno": 2}
    until(lambda: {"Zed", "Benno"} <= office.ids().keys())
    assert office.ids()["Zed"] > office.ids()["Benno"] == 2


@pytest.mark.parametrize("is_parent_read_first", [False, True])
def test_a_row_of_a_new_parent_is_no_reloaded_one_however_alike_they_are(hub, office, branch, is_parent_read_first):
    both = [db.create(*TABLES) for db in (office, branch)]
    for db in both:
        db("ALTER TABLE orders ADD quantity integer DEFAULT 1")
    office.add("Ada", "Ben")
    office.order("Ada", "tea")
    office.order("Ada", "jam")
    running = ready(hub(hub_file(*both, tables=TABLES)))
    until_all(both, Database.orders, [("Ada", "jam"), ("Ada", "tea")])
    branch("TRUNCATE orders RESTART IDENTITY")
    until(lambda: rows(running, state.GAPS))
    if not is_parent_read_first:
        running.stop()
    branch.add("Cleo")
    until_names(both if is_parent_read_first else [branch], "Ada", "Ben", "Cleo")
    branch.order("Cleo", "tea")
    branch.order("Ben", "jam")  # nothing proves that this is the old row either
    if not is_parent_read_first:
        running = hub(running.config)
    until(lambda: [each for each in rows(running, state.OPEN_CONFLICTS) if each["kind"] == "reused"])
    (conflict,) = (each for each in rows(running, state.OPEN_CONFLICTS) if each["kind"] == "reused")
    assert office.orders() == [("Ada", "jam"), ("Ada", "tea")]
    actions.resolve(running.pipeline.state, conflict["id"], by="me", reason="They are new.", side="new")
    until(lambda: {("Cleo", "tea"), ("Ben", "jam")} <= set(office.orders()))
    assert office.orders() == [("Ada", "jam"), ("Ada", "tea"), ("Ben", "jam"), ("Cleo", "tea")]


def test_a_newcomer_is_found_in_a_page_that_also_has_changes_from_before_the_truncation(hub, office, depot):
    both = [office, depot]
    for db in both:
        db(f"CREATE TABLE customers (id {db.id}, name text, email text)")
    office("INSERT INTO customers (name, email) VALUES ('Ada', 'ada'), ('Ben', 'ben')")
    ready(running := hub(hub_file(*both, entity='ids = "local"\nmatch = "email"')))
    until_names(both, "Ada", "Ben")
    running.stop()
    depot("UPDATE customers SET email = concat(email, '2')")
    depot("TRUNCATE customers")
    depot("INSERT INTO customers (name, email) VALUES ('Zed', 'zed'), ('Benno', 'ben2')")
    hub(running.config)
    until(lambda: {"Zed", "Benno"} <= office.ids().keys())
    assert office.ids()["Zed"] > office.ids()["Benno"] == 2


def test_a_database_without_its_pairs_is_matched_again_under_another_name(hub, office, till):
    both = [office.create(), till.create()]
    office.add("Ada")
    till.add("Ben")
    running = hub(hub_file(*both))
    until_names(both, "Ada", "Ben")
    till("DROP TABLE crdtsync_till_ids")
    office.add("Cleo")
    until(lambda: "another name" in errors(running))
    running.stop()
    till.name = "shop"
    running = hub(hub_file(*both, entity=ENTITIES["customers"] + '\nmatch = "name"'))
    confirm(running, *questions(running))
    till("UPDATE customers SET email = 'ben@example.com' WHERE name = 'Ben'")
    until_names(both, "Ada", "Ben", "Cleo")


def test_undo_and_reconcile_work_with_the_keys_of_the_hub(hub, office, other):
    both = [db.create(*TABLES) for db in (office, other)]
    office.add("Ada")
    other.add("Ben")
    other.order("Ben", "tea")
    running = ready(hub(hub_file(*both, tables=TABLES)))
    store = running.pipeline.state
    until_all(both, Database.orders, [("Ben", "tea")])
    until_names(both, "Ada", "Ben")
    ids, since = [db.ids() for db in both], clock.time()
    office("DELETE FROM orders")
    office("DELETE FROM customers WHERE name = 'Ben'")
    until_names(both, "Ada")
    with undo.plan(store, Selection(system="office", since=since - 0.01)) as plan:
        assert undo.execute(store, plan, by="me", reason="A slip.")["status"] == "done"
    until_all(both, Database.orders, [("Ben", "tea")])
    assert [db.ids() for db in both] == ids

    def findings():
        return [(result["read"], result["different"]) for result in Reconciler(store, running.config).with_store()]

    until(lambda: findings() == [(2, 0), (1, 0)] * 2)


def test_two_creations_are_a_conflict_also_on_different_nodes(virtual_cluster, hub, office, till):
    nodes, both = list(virtual_cluster(2)), [office.create(), till.create()]
    for db, node in zip(both, nodes, strict=True):
        db.settings += f'\nnodes = ["{node.name}"]'
    office.add("Ada")
    text = hub_file(*both, entity="")
    hubs = [ready(hub(text, node=node)) for node in nodes]
    until_names(both, "Ada")
    for running in hubs:
        running.stop()
    assert office.add("Ben") == till.add("Cleo")
    hubs = [hub(text, node=node) for node in nodes]
    until(lambda: rows(hubs[0], state.OPEN_CONFLICTS))
    office("UPDATE customers SET name = 'Ada L' WHERE id = 1")
    until(lambda: till.names() == ["Ada L", "Cleo"])
    assert office.names() == ["Ada L", "Ben"]


def test_rows_come_and_go_in_every_database_while_the_hub_is_killed(office, till, branch, depot, tmp_path):
    databases, chance, numbers = [db.create(*TABLES) for db in (office, till, branch, depot)], random.Random(1), count()
    (tmp_path / "hub.toml").write_text(hub_file(*databases, tables=TABLES))
    alive = {}  # by name, the database that has created the customer

    def create(db):
        name = f"{db.name} {next(numbers)}"
        db.add(name)
        db.order(name, f"for {name}")
        alive[name] = db
        return name

    def work():
        """The latest rows are deleted, so that SQLite hands their ids out again."""
        if chance.random() < 0.7 or len(alive) < 2:
            create(chance.choice(databases))
        elif (name := chance.choice(list(alive)[-3:])) != awaited:
            db = alive.pop(name)
            id = db.ids()[name]
            db(f"DELETE FROM orders WHERE customer = {id}")
            db(f"DELETE FROM customers WHERE id = {id}")
        clock.sleep(0.05)

    for _ in range(8):
        with closing(HubProcess(tmp_path, 0)) as process:
            process.start()
            awaited, deadline = create(office), clock.monotonic() + 120
            while awaited not in till.names():
                assert clock.monotonic() < deadline
                work()
            for _ in range(chance.randrange(20)):
                work()
    with closing(HubProcess(tmp_path, 0)) as process:
        process.start()
        awaited = create(office)
        until(lambda: awaited in till.names(), 120)
        until_all(databases, Database.orders, sorted((name, f"for {name}") for name in alive))
        until_names(databases, *alive)


@pytest.mark.parametrize("is_read_first", [True, False])
def test_a_new_row_takes_the_id_of_a_kept_record_that_is_not_back_yet(
    hub, office, till, tmp_path, monkeypatch, is_read_first
):
    both = [office.create(), till.create()]
    running = ready(hub(text := hub_file(*both)))
    office.add("Ada")
    until_names(both, "Ada")
    copy(till.path, tmp_path / "backup")
    lost = till.add("Ben")
    until_names(both, "Ada", "Ben")
    running.stop()
    copy(tmp_path / "backup", till.path)
    running = hub(text)
    until(lambda: rows(running, state.OPEN_CONFLICTS))
    (conflict,) = rows(running, state.OPEN_CONFLICTS)
    open_tables, ids = Translator._open_tables, []

    def insert_before_the_write(translator):
        if translator.system.name == "till":
            ids.extend(() if ids else [till.add("Cleo")])
            if is_read_first and "Cleo" not in office.names():
                raise Unavailable("The write has to wait.")
        open_tables(translator)

    monkeypatch.setattr(Translator, "_open_tables", insert_before_the_write)
    actions.resolve(running.pipeline.state, conflict["id"], by="me", reason="Keep them.", side="hub")
    until_names(both, "Ada", "Ben", "Cleo")
    assert (ids, letters(running)) == ([lost], [])
