"""From a destroyed row to the undo that puts it back, with a running hub and real databases."""

import base64
from contextlib import closing

import pytest

from crdtsync.hub.connector import Write
from crdtsync.hub.operations import actions, letters, verify, views
from crdtsync.hub.operations.errors import NotFound
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.stages.kept import pages
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import ready, rows, until
from tests.hub.kept.support import (
    answer,
    changes,
    child,
    flow,
    is_untroubled,
    kept,
    latest,
    preview,
    reasons,
    systems,
    take_back,
)
from tests.hub.whole_databases.databases import has, init

ITEMS, NOTES = "SELECT * FROM item ORDER BY id", "SELECT * FROM note ORDER BY id"
OVERWRITE = 'existing = "overwrite"'
NAME = 'map = { name = "name" }'
SERVERS = [pytest.param(kind, marks=pytest.mark.long) for kind in ("postgres", "mariadb")]


def moment():
    """A time between the earlier and the later changes, which SQLite dates to the millisecond."""
    clock.sleep(0.01)
    now = clock.time()
    clock.sleep(0.01)
    return now


@pytest.fixture
def erp(database):
    made = database("sqlite", "erp")
    made.run(
        "CREATE TABLE item (id int PRIMARY KEY, name text)", "INSERT INTO item VALUES (1, 'a'), (2, 'b'), (3, 'c')"
    )
    return made


@pytest.fixture(params=["sqlite", *SERVERS])
def shop(request, database):
    made = database(request.param, "shop")
    made.run(
        "CREATE TABLE item (id int PRIMARY KEY, name text, shelf text)",
        f"CREATE TABLE note (id int PRIMARY KEY, item int, line text, {child('item', 'item (id)')})",
    )
    return made


@pytest.fixture
def start(hub, erp, shop, request):
    """`start(extra)` copies `item` from the ERP to the shop.  It stops the hub that it has started before."""
    started = []

    def run(extra="", *, top="", more="", resource=""):
        for each in started:
            each.stop()
        flows = flow("erp", "in") + flow("shop", "out", f"{NAME}\n{extra}", resource=resource)
        started.append(hub(f"{top}\n[entities.item]\n{systems(erp=erp, shop=shop)}{flows}{more}"))
        request.addfinalizer(started[-1].stop)
        return ready(started[-1])

    return run


def stock(shop):
    """Once the first copy is there, give it what only the shop has.  Returns its items and notes."""
    has(shop, "SELECT count(*) FROM item", [(3,)])
    shop.run("UPDATE item SET shelf = name", "INSERT INTO note VALUES (1, 1, 'x'), (2, 1, 'y'), (3, 2, 'z')")
    return shop.run(ITEMS), shop.run(NOTES)


def verified(running):
    assert all(each["done"] for each in verify.verify(running.pipeline.state, "shop", wait=20))


def test_a_deleted_record_comes_back_with_its_columns_and_its_cascade(start, erp, shop):
    running = start()
    items, notes = stock(shop)
    erp.run("DELETE FROM item WHERE id = 1")
    has(shop, NOTES, notes[2:])
    assert [change["kind"] for change in changes(running, key="item:1")] == ["delete", "create"]
    id = latest(running, "delete")["id"]
    assert kept(preview(running, change=id)) == {("shop", "item"): 1, ("shop", "note"): 2}
    done = take_back(running, change=id)
    assert (done["restored"], done["put_back"], done["cascaded"], done["skipped"]) == (1, 1, 2, 0)
    assert (shop.run(ITEMS), shop.run(NOTES)) == (items, notes) and is_untroubled(running)


@pytest.mark.long
def test_an_undos_own_deletion_is_announced_and_can_be_undone(start, erp, shop):
    running = start()
    stock(shop)
    erp.run("INSERT INTO item VALUES (4, 'd')")
    has(shop, "SELECT count(*) FROM item", [(4,)])
    shop.run("INSERT INTO note VALUES (4, 4, 'w')")
    items, notes, id = shop.run(ITEMS), shop.run(NOTES), latest(running, "create", key="4")["id"]
    assert any("foreign keys" in note for note in preview(running, change=id)["notes"])
    done = take_back(running, change=id)
    answer(running, "hub")
    has(shop, NOTES, notes[:3])
    take_back(running, change=done["id"])
    assert (shop.run(ITEMS), shop.run(NOTES)) == (items, notes)


@pytest.mark.long
def test_rows_that_a_first_copy_has_overwritten_come_back_and_stay(start, erp, shop, caplog):
    shop.run("INSERT INTO item VALUES (1, 'own', 'top'), (2, 'mine', 'low')")
    began, running = clock.time(), start(OVERWRITE)
    has(shop, "SELECT name FROM item ORDER BY id", [("a",), ("b",), ("c",)])
    listed = changes(running, system="shop")
    assert {(each["key"], each["kind"], each["cause"]) for each in listed} == {
        (key, "overwritten", "first copy") for key in "12"
    }
    id = listed[0]["id"]
    assert f"crdtsync hub undo {id}" in caplog.text
    assert kept(preview(running, change=id, key="item:2")) == {("shop", "item"): 1}
    assert kept(preview(running, system="erp", since=began)) == {}
    shop.run("UPDATE item SET shelf = 'moved' WHERE id = 1", "UPDATE item SET name = 'edited' WHERE id = 2")

    done = take_back(running, system="shop", since=began)
    assert (done["put_back"], reasons(done)) == (1, {"2": "its row in shop has been changed since"})
    assert shop.run(ITEMS)[:2] == [(1, "own", "moved"), (2, "edited", "low")]
    assert reasons(preview(running, change=id)) == {"1": "already undone"}
    erp.run("UPDATE item SET name = 'later'")
    has(shop, "SELECT name FROM item WHERE id = 3", [("later",)])
    verified(running)
    assert shop.run(ITEMS)[0] == (1, "own", "moved")
    with pytest.raises(NotFound, match="keeps no such rows"):
        preview(running, change="kept-0")


@pytest.mark.long
@pytest.mark.parametrize("is_corrected", [False, True])
def test_rows_that_a_changed_filter_has_removed_come_back(start, erp, shop, is_corrected):
    start()
    items, notes = stock(shop)
    running = start("where = \"name != 'a'\"")
    has(shop, ITEMS, items[1:])
    removed = latest(running, "removed")
    assert (removed["key"], removed["cause"], removed["cascade"]) == ("1", "changed file", {"note": 2})
    if is_corrected:
        erp.run("UPDATE item SET name = 'new' WHERE id = 1")
        running, items[0] = start(), (1, "new", "a")
        has(shop, "SELECT * FROM item WHERE id = 1", [(1, "new", None)])
    assert take_back(running, change=removed["id"])["skipped"] == 0
    verified(running)
    assert (shop.run(ITEMS), shop.run(NOTES)) == (items, notes) and is_untroubled(running)


@pytest.mark.long
def test_rows_come_back_to_a_table_that_no_flow_names_any_more(start, shop):
    shop.run("CREATE TABLE other (id int PRIMARY KEY, name text)", "INSERT INTO other VALUES (1, 'own')")
    start(OVERWRITE, resource="other")
    has(shop, "SELECT name FROM other WHERE id = 1", [("a",)])
    running = start()
    assert take_back(running, change=latest(running, "overwritten")["id"])["put_back"] == 1
    assert shop.run("SELECT name FROM other WHERE id = 1") == [("own",)]


@pytest.mark.long
def test_a_refused_row_is_reported_with_advice_that_works(start, erp, shop):
    running = start()
    _, notes = stock(shop)
    erp.run("DELETE FROM item WHERE id = 1")
    has(shop, NOTES, notes[2:])
    shop.run("ALTER TABLE note RENAME TO away")
    reason = reasons(take_back(running, change=latest(running, "delete")["id"]))["1"]
    assert "has no table note" in reason and reason.endswith(" --key KEY")
    shop.run("ALTER TABLE away RENAME TO note")
    assert take_back(running, change=reason.split()[-3], key="1")["cascaded"] == 2
    assert shop.run(NOTES) == notes


@pytest.mark.parametrize("shop", ["sqlite"], indirect=True)
class TestStore:
    @pytest.mark.long
    def test_large_rows_are_sealed_in_pieces_and_expire(self, start, erp, shop, monkeypatch):
        top = f'[hub]\npii_key = "{base64.b64encode(bytes(32)).decode()}"'
        running = start(top=top)
        stock(shop)
        shop.run("UPDATE note SET line = hex(randomblob(1000000))", "UPDATE item SET shelf = 'secret'")
        store, before = running.pipeline.state, shop.run(NOTES)
        erp.run("DELETE FROM item WHERE id = 1")
        has(shop, "SELECT count(*) FROM note", [(1,)])
        ((_, page),) = pages.load_all(store, pages.names(store))
        assert page.rows[0].startswith("pii:1:") and all(part.startswith("pii:1:large:") for part in page.cascades)
        take_back(running, change=latest(running, "delete")["id"])
        assert shop.run(NOTES) == before
        start(top=f"{top}\n[hub.retention]\nchanges = 0.5")
        until(
            lambda: not [key for prefix in ("kept", "put-back", state.PIECES) for key in store.logs.bucket.keys(prefix)]
        )

    @pytest.mark.long
    def test_what_is_too_large_is_said_in_the_log(self, start, erp, shop, caplog):
        start(top="[hub.retention]\nchanges_bytes_max = 100_000")
        stock(shop)
        large = "hex(randomblob(60000))"
        shop.run(f"UPDATE item SET shelf = {large} WHERE id = 3", f"UPDATE note SET line = {large} WHERE id = 1")
        erp.run("DELETE FROM item")
        has(shop, ITEMS, [])
        assert "the row 3 is too large to keep" in caplog.text and "a cascade is too large to keep" in caplog.text

    @pytest.mark.long
    def test_a_first_copy_overwrites_no_row_that_is_too_large_to_save(self, start, shop):
        shop.run("INSERT INTO item VALUES (1, 'own', NULL), (2, 'own', hex(randomblob(60000)))")
        store = start(OVERWRITE, top="[hub.retention]\nchanges_bytes_max = 100_000").pipeline.state
        has(shop, "SELECT name FROM item ORDER BY id", [("a",), ("own",), ("c",)])
        (letter,) = views.dead_letters(store)
        assert (letter["key"], "too large to save" in letter["reason"]) == ("2", True)
        letters.replay(start(OVERWRITE).pipeline.state, [letter["id"]])
        has(shop, "SELECT name FROM item ORDER BY id", [("a",), ("b",), ("c",)])

    @pytest.mark.long
    def test_a_write_that_fails_again_and_again_is_kept_once(self, start, erp, shop):
        running = start()
        stock(shop)
        shop.run("CREATE TRIGGER no BEFORE DELETE ON item BEGIN SELECT RAISE(ROLLBACK, 'no'); END")
        erp.run("DELETE FROM item WHERE id = 1")
        until(lambda: rows(running, state.DEAD_LETTERS))
        assert len(list(pages.names(running.pipeline.state))) == 1

    @pytest.mark.long
    def test_forget_erases_a_persons_rows_also_within_a_cascade(self, start, erp, shop):
        erp.run(
            "CREATE TABLE person (id int PRIMARY KEY, item int)", "INSERT INTO person VALUES (7, 1), (8, 1), (9, 3)"
        )
        shop.run(
            f"CREATE TABLE person (id int PRIMARY KEY, item int, phone text, {child('item', 'item (id)')})",
            f"CREATE TABLE address (person int, street text, {child('person', 'person (id)')})",
        )
        people = flow("erp", "in", entity="person") + flow("shop", "out", 'map = { item = "item" }', entity="person")
        running = start(more=f"[entities.person]{people}")
        store = running.pipeline.state
        has(shop, "SELECT count(*) FROM person", [(3,)])
        shop.run(
            "UPDATE person SET phone = 'phone ' || id", "INSERT INTO address SELECT id, 'street ' || id FROM person"
        )
        erp.run("DELETE FROM item WHERE id = 1")
        has(shop, "SELECT id FROM person", [(9,)])
        for key in "79":
            actions.forget(store, "person", key)
        has(shop, "SELECT id FROM person", [])

        stored = ""
        for _, page in pages.load_all(store, pages.names(store)):
            stored += repr([*pages.items_of(store, None, page.rows, pages.Row)])
            stored += repr([*pages.items_of(store, None, page.cascades, pages.Cascaded)])
        assert [f"{word} {id}" in stored for id in (7, 8, 9) for word in ("phone", "street")] == [0, 0, 1, 1, 0, 0]
        take_back(running, change=latest(running, "delete")["id"])
        assert shop.run("SELECT * FROM person, address") == [(8, 1, "phone 8", 8, "street 8")]

    @pytest.mark.long
    def test_forget_erases_the_examples_of_a_question(self, start, shop):
        shop.run("INSERT INTO item VALUES (1, 'own', 'top'), (2, 'mine', 'low')")
        running = start('existing = "ask"')
        until(lambda: "'own'" in repr(rows(running, state.OPEN_CONFLICTS)))
        actions.forget(running.pipeline.state, "item", "1", wait=1)
        until(lambda: "'own'" not in repr([*running.pipeline.state.rows.items(state.ROOT + "claims/")]))
        assert "'own'" not in repr(rows(running, state.OPEN_CONFLICTS) + rows(running, state.CLOSED_CONFLICTS))


@pytest.mark.long
@pytest.mark.parametrize(
    "kinds",
    [
        ("postgres", "mariadb"),
        ("mariadb", "postgres"),
        ("sqlite", "sqlite"),
    ],
    ids="-".join,
)
def test_two_ways_with_local_ids_double_nothing(database, hub, tmp_path, request, kinds):
    office, till = database(kinds[0], "office"), database(kinds[1], "till")
    for db in (office, till):
        id = {"sqlite": "INTEGER", "postgres": "serial", "mariadb": "int AUTO_INCREMENT"}[db.kind] + " PRIMARY KEY"
        own = ", card text" if db is till else ""
        db.run(
            f"CREATE TABLE customer (id {id}, name text{own})",
            f"CREATE TABLE sale (id {id}, customer int NOT NULL, what text{own}, {child('customer', 'customer (id)')})",
        )
    office.run("INSERT INTO customer (name) VALUES ('ann')")
    written = init(tmp_path, office, till, options=["--two-way"])
    assert written.code == 0, written.err
    running = ready(hub((tmp_path / "hub.toml").read_text()))
    request.addfinalizer(running.stop)
    has(till, "SELECT name FROM customer", [("ann",)])
    till.run(
        f"CREATE TABLE receipt (sale int, line text, {child('sale', 'sale (id)')})",
        f"CREATE TABLE visit (customer int, {child('customer', 'customer (id)')})",
        "INSERT INTO customer (id, name, card) VALUES (50, 'bob', 'gold')",
        "INSERT INTO sale (id, customer, what, card) VALUES (60, 50, 'tea', 'visa'), (61, 50, 'pot', 'cash')",
        "INSERT INTO receipt VALUES (60, 'x'), (61, 'y')",
        "INSERT INTO visit VALUES (50)",
    )
    sales = "SELECT name, what FROM sale JOIN customer c ON c.id = customer ORDER BY what"
    has(office, sales, [("bob", "pot"), ("bob", "tea")])

    def everything():
        return {name: sorted(till.run(f"SELECT * FROM {name}")) for name in ("customer", "sale", "receipt", "visit")}

    before, began, source = everything(), moment(), next(iter(running.config.systems))
    office.run("DELETE FROM customer WHERE name = 'bob'")
    has(till, "SELECT name FROM customer", [("ann",)])
    until(lambda: sum(change["kind"] == "delete" for change in changes(running)) == 3)
    assert {table: rows for (_, table), rows in kept(preview(running, since=began, system=source)).items()} == {
        "customer": 1, "sale": 2, "receipt": 2, "visit": 1,
    }  # fmt: skip
    assert take_back(running, since=began, system=source)["skipped"] == 0
    has(office, sales, [("bob", "pot"), ("bob", "tea")])
    till.run("UPDATE customer SET name = 'anne' WHERE name = 'ann'")  # which follows all events of the undo
    has(office, "SELECT name FROM customer ORDER BY name", [("anne",), ("bob",)])
    assert all(each["done"] for each in verify.verify(running.pipeline.state, wait=20))
    assert everything() == before | {"customer": [(1, "anne", None), (50, "bob", "gold")]}
    assert office.run("SELECT count(*) FROM sale") == [(2,)] and is_untroubled(running)


@pytest.mark.long
def test_a_row_that_needs_an_unmapped_column_comes_back(start, erp, shop):
    shop.run(
        "CREATE TABLE strict (id int PRIMARY KEY, name text, shelf varchar(9) NOT NULL)",
        "INSERT INTO strict VALUES (1, 'a', 'top'), (2, 'b', 'low'), (3, 'c', 'low')",
    )
    running = start("where = \"name != 'old'\"", resource="strict")
    until(lambda: verify.verify(running.pipeline.state, "shop", wait=20)[0]["done"])
    for id, statement in enumerate(("DELETE FROM item", "UPDATE item SET name = 'old'"), 1):
        before = shop.run("SELECT * FROM strict ORDER BY id")
        erp.run(f"{statement} WHERE id = {id}")
        has(shop, "SELECT count(*) FROM strict", [(2,)])
        take_back(running, change=changes(running, key=str(id))[0]["id"])
        assert shop.run("SELECT * FROM strict ORDER BY id") == before and is_untroubled(running)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["sqlite", "postgres", "mariadb"])
def test_two_ways_with_shared_ids_get_the_values_of_the_undo(database, hub, request, kind):
    """Only the till has the foreign key, so its cascade deletes a record that the office still had."""
    office, till = database("sqlite", "office"), database(kind, "till")
    id = {"sqlite": "INTEGER", "postgres": "serial", "mariadb": "int AUTO_INCREMENT"}[kind] + " PRIMARY KEY"
    office.run(
        "CREATE TABLE item (id INTEGER PRIMARY KEY, name text)",
        "CREATE TABLE note (id INTEGER PRIMARY KEY, item int)",
        "INSERT INTO item VALUES (1, 'a'), (2, 'b')",
        "INSERT INTO note VALUES (1, 1), (2, 2)",
    )
    till.run(
        f"CREATE TABLE item (id {id}, name text, shelf text)",
        f"CREATE TABLE note (id {id}, item int, line text, {child('item', 'item (id)')})",
    )
    maps = {"item": NAME, "note": 'map = { item = "item" }'}
    flows = "".join(flow(name, "both", maps[entity], entity) for name in ("office", "till") for entity in maps)
    running = ready(hub(f"[entities.item]\n[entities.note]{systems(office=office, till=till)}{flows}"))
    request.addfinalizer(running.stop)
    has(till, "SELECT count(*) FROM note", [(2,)])
    till.run("UPDATE item SET shelf = 'top'", "UPDATE note SET line = 'x'")
    before, began = (till.run(ITEMS), till.run(NOTES)), moment()
    office.run("UPDATE item SET name = 'oops' WHERE id = 1")
    has(till, "SELECT name FROM item WHERE id = 1", [("oops",)])
    office.run("DELETE FROM item")
    has(office, NOTES, [])
    assert take_back(running, system="office", since=began)["skipped"] == 0
    has(office, NOTES, [(1, 1), (2, 2)])
    assert all(each["done"] for each in verify.verify(running.pipeline.state, wait=20))
    assert (till.run(ITEMS), till.run(NOTES)) == before
    assert office.run(ITEMS) == [(1, "a"), (2, "b")] and is_untroubled(running)


@pytest.mark.long
def test_a_row_that_was_overwritten_twice_gets_its_first_state(start, shop):
    shop.run("INSERT INTO item VALUES (1, 'own', 'top')")
    began, running, name = clock.time(), start(OVERWRITE), "SELECT name FROM item WHERE id = 1"
    has(shop, name, [("a",)])
    shop.run("UPDATE item SET name = 'drift' WHERE id = 1")
    until(lambda: verified(running) or shop.run(name) == [("a",)])  # a pass leaves out what has only just been written
    assert [change["cause"] for change in changes(running, system="shop")] == ["repair", "first copy"]
    assert take_back(running, system="shop", since=began)["put_back"] == 1
    assert shop.run(name) == [("own",)]


@pytest.mark.long
def test_local_ids_are_translated_and_no_pair_is_made(database, hub, request):
    office, till = database("sqlite", "office"), database("sqlite", "till")
    for db in (office, till):
        db.run("CREATE TABLE item (id INTEGER PRIMARY KEY, up int REFERENCES item ON DELETE CASCADE)")
    till.run("INSERT INTO item VALUES (5, NULL), (6, 5)")
    entity = '[entities.item]\nids = "local"\nforeign_keys = { up = "item" }'
    running = hub(f"{entity}{systems(office=office, till=till)}{flow('office', 'both')}{flow('till', 'both')}")
    request.addfinalizer(running.stop)
    has(office, "SELECT count(*) FROM item", [(2,)])
    pairs = office.run("SELECT * FROM crdtsync_office_ids")
    writes = [Write(key, {"id": key}, {}, {}, deleted=True) for key in ("till-5", "till-9", "1")]
    with closing(connect(running.config, "office", running.pipeline.state)) as connector:
        found, *others = connector.look_up(connector.flows[0], writes)
        (page,) = connector.cascaded_rows(connector.flows[0], writes)
    assert (found.data, found.cascade, others) == ({"id": "till-5", "up": None}, {"item": 1}, [None, None])
    assert (page.key, page.records) == ("till-5", {"item": {"id": "till-6", "up": "till-5"}})
    assert office.run("SELECT * FROM crdtsync_office_ids") == pairs
