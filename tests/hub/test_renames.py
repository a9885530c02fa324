"""A change of key is a rename: what follows the record, and what happens if the new key is taken."""

import base64
import sqlite3
from contextlib import closing

import pytest

from crdtsync.hub import Event, Unavailable
from crdtsync.hub.connectors import sqlite
from crdtsync.hub.operations import actions, letters, views
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.status import status
from crdtsync.hub.stages.core.layouts import Standing
from crdtsync.hub.stages.outbound import moves
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, rows, system, until
from tests.hub.idleness import settle
from tests.hub.renaming import FIELDS, Postgres, SQLite

ERP = system("erp") + flow("erp", "in")
CACHE = system("cache") + flow("cache", "out")
STOCK = (
    "[entities.item.fields]\nname = 'lww'\nstock = 'ledger'\n" + system("erp") + flow("erp", "in", "resource = 'items'")
)
ORDERS = system("shop") + flow("shop", "in", "key = 'sku'\nmovements = { field = 'stock', sign = -1 }")


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(moves, "REVIEW_SECONDS", 0.05)


def rename(memory, *changes, resource="", **fields):
    """Give rows new keys in one transaction."""
    with memory.lock:
        moved = [(old, memory.records.pop((resource, old)) | {"id": new} | fields) for old, new in changes]
        for old, row in moved:
            memory.records[resource, row["id"]] = row
            memory.emit(Event(resource, dict(row), previous={"id": old}, transaction="T"))


def value(running, key, field):
    return running.node.map(f"item:{key}").value.get(field)


def reasons(running):
    return [letter["reason"] for letter in rows(running, state.DEAD_LETTERS)]


@pytest.fixture(params=["sqlite", "postgres"])
def copy(request, tmp_path):
    if request.param == "sqlite":
        return SQLite("copy", tmp_path).as_copy()
    return Postgres("copy", request.getfixturevalue("postgres_dsn")).as_copy()


@pytest.fixture
def till(tmp_path):
    return SQLite("till", tmp_path).as_copy()


@pytest.fixture
def start(hub, systems):
    """Lamp and Desk under the keys 1 and 2, in an ERP and in a copy."""

    def start(copy, direction, extra=""):
        systems["erp"].put("1", name="Lamp")
        systems["erp"].put("2", name="Desk")
        running = ready(hub(FIELDS + ERP + copy.flow(direction, extra)))
        until(lambda: len(copy.names()) == 2)
        copy.annotate()
        return running

    return start


# -- what follows the record


@pytest.mark.parametrize("kind", ["Log", "Shop"])
def test_a_system_that_cannot_rename_gets_the_new_key_and_keeps_its_contribution(hub, systems, kind):
    erp, pim, cache = systems["erp"], systems["pim"], systems["cache"]
    erp.put("A", name="Lamp")
    erp.put("B", name="Desk")
    running = ready(hub("[entities.item]" + ERP + CACHE + system("pim", kind) + flow("pim", "both")))
    until(lambda: pim.get("A") and pim.get("B"))
    pim.put("A", colour="red")
    pim.put("B", colour="oak")
    until(lambda: cache.get("B", "colour"))
    rename(erp, ("A", "B"), ("B", "C"))
    expected = {"B": ("Lamp", "red"), "C": ("Desk", "oak")}
    for memory in (pim, cache):
        until(lambda: {id: (row["name"], row["colour"]) for (_, id), row in memory.records.copy().items()} == expected)  # noqa: B023
    settle(running)
    assert not any(write.previous for write in pim.writes + cache.writes)
    assert sorted(running.node.keys("item:")) == ["item:B", "item:C"]
    renames = [each for each in running.pipeline.change_log.changes("item") if each.kind == "rename"]
    assert [(each.other_key, each.key) for each in renames] == [("A", "B"), ("B", "C")]


def test_a_system_that_is_only_read_goes_on_under_the_old_key(hub, systems):
    erp, pim = systems["erp"], systems["pim"]
    erp.put("A", name="Lamp")
    pim.put("A", colour="red")
    running = ready(hub("[entities.item]" + ERP + system("pim") + flow("pim", "in")))
    rename(erp, ("A", "B"))
    erp.put("A", name="Rug")
    until(lambda: value(running, "A", "name") == "Rug")
    pim.put("A", colour="blue")
    until(lambda: value(running, "B", "colour") == "blue")
    assert value(running, "A", "colour") is None
    found = Reconciler(running.pipeline.state, running.config).with_store()
    assert [row["different"] for row in found] == [0, 0]
    rename(pim, ("A", "B"), colour="green")
    until(lambda: value(running, "B", "colour") == "green")
    assert rows(running, state.PLACES) == []


@pytest.mark.parametrize("age, key", [(60, "B"), (-60, "D")], ids=["earlier", "later"])
def test_the_later_of_two_renames_wins_whichever_is_read_first(hub, systems, age, key):
    erp, pim = systems["erp"], systems["pim"]
    erp.put("A", name="Lamp")
    pim.put("A", colour="red")
    running = ready(hub("[entities.item]" + ERP + system("pim") + flow("pim", "in")))
    rename(erp, ("A", "B"))
    until(lambda: value(running, "B", "name") == "Lamp")
    for old, new, colour in ("A", "C", "blue"), ("C", "D", "green"):
        pim.emit(Event("", {"id": new, "colour": colour}, previous={"id": old}, time=clock.time() - age))
    until(lambda: value(running, key, "colour") == "green")
    assert [each for each in "ABCD" if value(running, each, "name")] == [key]


def test_a_system_that_follows_by_creation_and_deletion_deletes_no_record(hub, systems):
    erp, pim = systems["erp"], systems["pim"]
    erp.put("A", name="Lamp")
    pim.put("A", colour="red")
    running = ready(hub("[entities.item]" + ERP + system("pim") + flow("pim", "in")))
    rename(erp, ("A", "B"))
    erp.put("A", name="Rug")
    settle(running)
    pim.put("B", colour="blue")
    pim.delete("A")
    settle(running)
    assert (value(running, "A", "name"), value(running, "B", "colour")) == ("Rug", "blue")


def test_stock_and_the_later_movements_of_earlier_orders_follow(hub, systems):
    erp, shop = systems["erp"], systems["shop"]
    erp.put("A", "items", name="Lamp", stock=10)
    erp.put("B", "items", name="Desk", stock=100)
    running = ready(hub(STOCK + ORDERS))

    def levels():
        settle(running)
        return {key.removeprefix("item:"): running.node.map(key)["stock"] for key in running.node.keys("item:")}

    shop.put("order 1", sku="A", amount=3)
    shop.put("order 2", sku="B", amount=20)
    assert levels() == {"A": 7, "B": 80}
    before = clock.time()
    rename(erp, ("A", "B"), ("B", "C"), resource="items")
    assert levels() == {"B": 7, "C": 80}
    shop.put("order 1", amount=1)
    shop.put("order 2", sku="C")  # the shop's own lines follow the rename
    shop.emit(Event("", {"id": "late", "sku": "B", "amount": 5}, time=before))
    shop.put("order 3", sku="A", amount=2)
    shop.put("order 4", sku="B", amount=1)
    assert levels() == {"B": 6, "C": 75}
    running.node.map("item:A").ledger("stock").post("a till that was offline", -4)
    until(lambda: levels() == {"B": 2, "C": 75})
    erp.put("A", "items", name="Rug", stock=50)
    shop.put("order 3", amount=0)
    assert levels() == {"A": 50, "B": 4, "C": 75}


def test_an_open_conflict_follows(hub, systems):
    systems["erp"].put("A", price=10)
    running = ready(hub("[entities.item.fields]\nprice = { review_above = '50%' }" + ERP))
    systems["erp"].put("A", price=99)
    rename(systems["erp"], ("A", "B"))
    settle(running)
    (conflict,) = views.conflict_log(running.pipeline.state, status="open")
    assert (conflict["key"], value(running, "B", "price")) == ("B", 10)
    actions.resolve(running.pipeline.state, conflict["id"], side="erp", by="ada", reason="It is right.")
    until(lambda: value(running, "B", "price") == 99)


def test_personal_data_does_not_look_edited_under_the_new_key(hub, systems):
    key = base64.b64encode(bytes(32)).decode()
    systems["erp"].put("A", email="ada@example.org", photo="x" * 200_000)
    fields = "[entities.item.fields]\nemail = { pii = true }\nphoto = { pii = true }"
    running = ready(hub(f"[hub]\npii_key = '{key}'\n{fields}{ERP}{CACHE}pii = true"))
    rename(systems["erp"], ("A", "B"))
    until(lambda: systems["cache"].get("B", "photo") == "x" * 200_000)
    assert [change.kind for change in running.pipeline.change_log.changes("item")] == ["create", "rename", "vacate"]


def test_a_hub_renames_only_if_it_runs_the_systems(hub, systems):
    systems["erp"].put("A", name="Lamp")
    running = ready(hub("[entities.item]" + ERP))
    running.pipeline.layouts.take_standing(Standing(2, alone=False, systems=frozenset({"erp"})))
    assert running.pipeline.layouts["item"].renames
    running.pipeline.layouts.take_standing(Standing(2, alone=False))
    assert not running.pipeline.layouts["item"].renames


# -- targets


def test_a_chain_and_a_new_record_under_the_old_key_reach_a_target_that_was_paused(start, till, systems):
    running, erp = start(till, "out"), systems["erp"]
    store = running.pipeline.state
    actions.pause(store, "till")
    until(lambda: running.pipeline.state.is_paused(running.config.flows[-1].name))
    rename(erp, ("1", "5"))
    rename(erp, ("5", "6"))
    erp.put("1", name="Rug")
    until(lambda: value(running, "1", "name") == "Rug")
    actions.deliver_again(store, "till.item.products", ["1", "5", "6"])  # as a repair does
    actions.resume(store, "till")
    until(lambda: till.names() == {1: "Rug", 2: "Desk", 6: "Lamp"})
    assert till.intact() == {"Lamp", "Desk"}


@pytest.mark.long
def test_an_edit_under_the_old_key_reaches_the_renamed_record(start, till, systems):
    running = start(till, "both")
    actions.pause(running.pipeline.state, "till")
    rename(systems["erp"], ("1", "2"), ("2", "1"))
    until(lambda: value(running, "1", "name") == "Desk")
    till.run("UPDATE products SET colour = 'red' WHERE name = 'Lamp'")
    actions.resume(running.pipeline.state, "till")
    until(lambda: till.rows() == [(1, "Desk", None, None), (2, "Lamp", None, "red")])
    until(lambda: value(running, "2", "colour") == "red" and not rows(running, state.PLACES))
    assert (value(running, "1", "colour"), till.intact()) == (None, {"Lamp", "Desk"})


@pytest.mark.long
@pytest.mark.parametrize("is_answered", [True, False])
def test_a_row_whose_move_is_in_a_gap_is_not_taken_for_deleted(start, till, systems, monkeypatch, is_answered):
    running, begin, moved = start(till, "both", "verify_every = 0.5"), sqlite.SQLite.transaction, []
    until(lambda: all(row["state"] == "running" for row in status(running.pipeline.state)["flows"]), 20)

    def move_in_a_gap(self):
        if moved or not running.node.map("item:3").value:
            return begin(self)
        with running.pipeline.lock:  # so that the stream cannot store the gap yet
            triggers = till.run("SELECT name FROM sqlite_master WHERE type = 'trigger'")
            drops = "".join(f'DROP TRIGGER "{name}";' for (name,) in triggers)
            edits = "UPDATE products SET id = 3 WHERE id = 1; UPDATE products SET price = 5 WHERE id = 3"
            with closing(sqlite3.connect(till.path, timeout=30)) as db:  # at once, or the hub renews its triggers
                db.executescript(f"PRAGMA foreign_keys = ON; BEGIN IMMEDIATE; {drops} {edits}; COMMIT")
            moved.append(True)
        if not is_answered:
            raise Unavailable("The connection was lost.")
        return begin(self)

    monkeypatch.setattr(sqlite.SQLite, "transaction", move_in_a_gap)
    monkeypatch.setattr(moves, "ECHO_SECONDS", 2 if is_answered else 0.01)
    rename(systems["erp"], ("1", "3"))
    until(lambda: moved)
    until(lambda: value(running, "3", "price") == 5, 40)
    assert till.names() == {3: "Lamp", 2: "Desk"} and till.intact() == {"Lamp", "Desk"}


@pytest.mark.long
def test_a_row_of_the_targets_own_is_not_overwritten(start, copy, systems):
    running, erp = start(copy, "out"), systems["erp"]
    erp.put("3", name="Rug")
    until(lambda: 3 in copy.names())
    erp.delete("3")
    until(lambda: 3 not in copy.names())
    settle(running)
    copy.run("INSERT INTO products (id, name) VALUES (3, 'Own')")
    rename(erp, ("2", "3"), ("1", "2"))
    until(lambda: reasons(running))
    assert "The row '2' cannot get its new key '3': The table products has another row" in reasons(running)[0]
    assert copy.names() == {1: "Lamp", 2: "Desk", 3: "Own"}
    copy.run("DELETE FROM products WHERE id = 3")
    until(lambda: copy.names() == {2: "Lamp", 3: "Desk"} and not reasons(running))
    assert copy.intact() == {"Lamp", "Desk"}


def test_a_swap_that_the_table_leaves_no_room_for_is_a_dead_letter(start, tmp_path, systems):
    till = SQLite("till", tmp_path).as_copy()
    till.run(
        "CREATE TRIGGER few BEFORE UPDATE ON products WHEN NEW.id NOT IN (1, 2) BEGIN SELECT RAISE(ABORT, 'no'); END"
    )
    running = start(till, "out")
    rename(systems["erp"], ("1", "2"), ("2", "1"))
    until(lambda: reasons(running))
    assert "cannot wait under a spare key" in reasons(running)[0]
    assert (till.names(), till.intact()) == ({1: "Lamp", 2: "Desk"}, {"Lamp", "Desk"})


def test_two_rows_with_one_key_are_a_dead_letter_until_one_goes(start, till, systems, monkeypatch):
    monkeypatch.setattr(moves, "SILENCE_SECONDS", 0.1)
    running = start(till, "out")
    rename(systems["erp"], ("1", "2"))
    until(lambda: reasons(running))
    assert "has given the key '2' to a second row" in reasons(running)[0]
    assert till.names() == {1: "Lamp", 2: "Desk"}
    systems["erp"].emit(Event("", {"id": "2", "name": "Desk"}, deleted=True))
    until(lambda: till.names() == {2: "Lamp"} and not reasons(running))
    assert till.intact() == {"Lamp"}


def test_a_key_that_another_systems_record_has_is_refused_until_it_is_free(hub, systems):
    erp, pim = systems["erp"], systems["pim"]
    erp.put("A", name="Lamp")
    pim.put("B", name="Desk")
    running = ready(hub("[entities.item]" + ERP + system("pim") + flow("pim", "in")))
    rename(erp, ("A", "B"))
    erp.put("B", name="Red lamp")
    until(lambda: value(running, "A", "name") == "Red lamp")
    (letter,) = rows(running, state.DEAD_LETTERS)
    assert "belongs to a record of another system" in letter["reason"]
    assert value(running, "B", "name") == "Desk"
    pim.delete("B")
    settle(running)
    letters.replay(running.pipeline.state, [letter["id"]])
    until(lambda: list(running.node.keys("item:")) == ["item:B"])
    assert (value(running, "B", "name"), reasons(running)) == ("Red lamp", [])


@pytest.mark.long
def test_two_databases_rename_each_others_rows(hub, tmp_path, postgres_dsn):
    one, other = SQLite("one", tmp_path).as_copy(), Postgres("other", postgres_dsn).as_copy()
    one.run("INSERT INTO products (id, name) VALUES (1, 'Lamp'), (2, 'Desk'), (3, 'Mat')")
    running = ready(hub(FIELDS + one.flow("both") + other.flow("both")))
    until(lambda: len(other.names()) == 3)
    one.annotate()
    other.annotate()
    other.run("UPDATE products SET id = id + 10 WHERE id < 3")
    until(lambda: one.names() == {3: "Mat", 11: "Lamp", 12: "Desk"})
    one.run("UPDATE OR REPLACE products SET id = 3 WHERE id = 11")
    until(lambda: other.names() == {3: "Lamp", 12: "Desk"} and not rows(running, state.PLACES))
    assert one.intact() == other.intact() == {"Lamp", "Desk"}
    assert (one.names(), reasons(running)) == (other.names(), [])


@pytest.mark.long
def test_composite_keys_change_places(hub, systems, copy):
    copy.run("CREATE TABLE lines (list text, place int, name text, note text, PRIMARY KEY (list, place))")
    erp, key = systems["erp"], "key = ['list', 'place']\n"
    running = ready(hub("[entities.item]" + ERP + key + copy.flow("out", key, "lines")))
    for place, name in ((1, "Lamp"), (2, "Desk")):
        erp.emit(Event("", {"list": "a/b", "place": place, "name": name}))
    until(lambda: len(copy.run("SELECT * FROM lines")) == 2)
    copy.run("UPDATE lines SET note = name")
    for old, new, name in ((1, 2, "Lamp"), (2, 1, "Desk")):
        erp.emit(Event("", {"list": "a/b", "place": new, "name": name}, previous={"list": "a/b", "place": old}))
    until(lambda: sorted(copy.run("SELECT * FROM lines")) == [("a/b", 1, "Desk", "Desk"), ("a/b", 2, "Lamp", "Lamp")])
    assert reasons(running) == []


@pytest.mark.long
def test_a_generated_key_changes_too(hub, systems, postgres_dsn):
    copy = Postgres("copy", postgres_dsn)
    copy.run("CREATE TABLE products (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text, note text)")
    systems["erp"].put("1", name="Lamp")
    ready(hub("[entities.item]" + ERP + copy.flow("out")))
    until(copy.names)
    copy.run("UPDATE products SET note = 'kept'")
    rename(systems["erp"], ("1", "2"))
    until(lambda: copy.run("SELECT * FROM products") == [(2, "Lamp", "kept")])


@pytest.mark.long
def test_a_shift_late_in_a_large_transaction_survives_a_restart(hub, tmp_path, postgres_dsn):
    erp, till, size = Postgres("erp", postgres_dsn).as_source(), SQLite("till", tmp_path).as_copy(), 300
    till.run("CREATE INDEX by_product ON reviews (product)")
    erp.run(f"INSERT INTO products SELECT n, 'p' || n FROM generate_series(1, {size}) n")
    text = FIELDS + erp.flow("in") + till.flow("out")
    running = ready(hub(text))
    until(lambda: len(till.names()) == size, 100)
    till.annotate()
    # PostgreSQL's versions number only the first 4,095 changes of a transaction.
    erp.run("UPDATE products SET price = 1; " * 15 + "UPDATE products SET id = id + 1")
    until(lambda: value(running, "100", "name") == "p99", 100)
    running.stop()
    running = hub(text)
    until(lambda: not till.run("SELECT 1 FROM products WHERE id = 1"), 150)
    assert (till.names(), len(till.intact()), reasons(running)) == (erp.names(), size, [])
