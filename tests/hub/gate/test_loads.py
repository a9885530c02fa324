"""Nightly work asks at most once, and an older dump changes nothing elsewhere before a person has answered."""

import threading
from functools import partial

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.operations import remembered, views
from crdtsync.hub.operations.errors import NotFound
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.why import why
from crdtsync.hub.recovery import loads, rounds
from crdtsync.hub.recovery.source import SourceRecovery
from crdtsync.hub.safety.verification.source_pass import SourcePass
from crdtsync.hub.store.logs import allowances
from tests.hub.clock import clock
from tests.hub.gate.loads import ITEMS, Shop, rows
from tests.hub.gate.site import effects
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import has

pytestmark = pytest.mark.long


@pytest.fixture
def shop(database, hub, tmp_path, monkeypatch):
    """`shop(kind)` has an office of that kind, and a branch in SQLite."""
    made = []

    def make(kind="sqlite"):
        monkeypatch.setattr(rounds, "QUIET_SECONDS", 1)
        monkeypatch.setattr(loads, "PAUSE_SECONDS", 3)
        made.append(Shop(hub, tmp_path, database(kind, "office"), database("sqlite", "branch")))
        return made[-1]

    yield make
    for each in made:
        each.stop()


def is_untouched_until_asked(shop, job):
    before = shop.branch.run(ITEMS)
    shop.night(job)
    question = shop.question()
    assert shop.branch.run(ITEMS) == before
    return question


# -- nightly work


@pytest.mark.parametrize(("kind", "two_way"), [("sqlite", False), ("postgres", True)])
def test_an_answer_about_emptying_a_table_lasts_until_it_is_withdrawn(shop, kind, two_way):
    shop = shop(kind).begin(120, two_way=two_way)
    assert "is emptied, its records are deleted" in is_untouched_until_asked(shop, shop.empty)["always"]
    shop.answer(always=True)
    shop.await_equal()
    shop.start()
    shop.night(lambda: shop.insert(rows(range(201, 321))))
    shop.night(shop.empty)
    shop.await_equal()
    assert len(shop.questions()) == 1
    (answer,) = remembered.remembered_answers(shop.store)
    assert (answer["kind"], answer["by"], answer["reason"]) == ("truncate", "dana", "The nightly job")
    with pytest.raises(NotFound):
        remembered.withdraw(shop.store, answer["flow"], "swap")
    remembered.withdraw(shop.store, answer["flow"])
    shop.night(lambda: shop.insert(rows(range(401, 521))))
    is_untouched_until_asked(shop, shop.empty)


@pytest.mark.parametrize(
    ("kind", "job", "two_way"),
    [
        ("sqlite", "reload", False),
        ("postgres", "reload", True),
        ("mariadb", "swap", True),
    ],
)
def test_a_nightly_load_asks_once_and_again_if_it_stays_empty(shop, kind, job, two_way):
    shop = shop(kind).begin(120, two_way=two_way)
    load = getattr(shop, job)
    for night in 1, 2, 3:
        shop.night(partial(load, rows((id for id in range(1, 121) if id % 24 != night), 10 + night)))
        if night == 1:
            shop.answer(always=True)
        shop.await_equal()
    assert len(shop.questions()) == 1
    assert "empt" in is_untouched_until_asked(shop, lambda: load([]))["always"]


@pytest.mark.parametrize(
    "slip",
    [
        lambda shop: shop.reload(rows(range(1, 71))),
        lambda shop: shop.swap(rows(range(1, 111))),
        lambda shop: shop.office.run("DELETE FROM item WHERE id > 5"),
        lambda shop: shop.reload(rows(range(1, 116))),
    ],
    ids=["half a load", "another table in its place", "a purge", "yesterday's values"],
)
def test_an_answer_about_reloads_covers_no_other_slip(shop, slip):
    shop = shop().begin(120)
    shop.night(lambda: shop.reload(rows(range(1, 116))))
    shop.answer(always=True)
    shop.await_equal()
    shop.night(lambda: shop.reload(rows(range(1, 116), 11)))
    shop.await_equal()
    is_untouched_until_asked(shop, lambda: slip(shop))


def test_an_answer_covers_no_other_table(shop):
    shop = shop().begin(120)
    shop.night(lambda: shop.insert([(id, "Hello") for id in range(1, 121)], "note"))
    shop.night(shop.empty)
    shop.answer(always=True)
    shop.await_equal()
    shop.empty("note")
    shop.question("note")
    assert shop.branch.run("SELECT count(*) FROM note") == [(122,)]


@pytest.mark.parametrize("is_from_earlier_release", [False, True])
def test_an_answer_about_purges_covers_all_rows_only_if_it_did_so_when_it_was_given(shop, is_from_earlier_release):
    shop = shop().begin(400)
    shop.office.run("DELETE FROM item WHERE id > 150")
    shop.answer(always=True)
    shop.await_equal()
    if is_from_earlier_release:
        ((name, stored),) = shop.store.rows.items(allowances.ALLOWED)
        shop.store.rows.put(allowances.ALLOWED + name, {"event": stored["event"]["digest"]})
        assert [row["kind"] for row in remembered.remembered_answers(shop.store)] == ["event"]
        shop.night(shop.empty)
        shop.await_equal()
    else:
        is_untouched_until_asked(shop, shop.empty)


def test_a_slow_reload_asks_only_in_the_first_night(shop):
    shop = shop().begin(120)
    shop.branch.run(
        "CREATE TABLE review (id int PRIMARY KEY, item int REFERENCES item ON DELETE CASCADE)",
        "INSERT INTO review SELECT id, id FROM item",
    )
    asked = []
    for night in 1, 2:
        shop.empty()
        for first in range(1, 121, 30):
            clock.sleep(8)
            shop.insert(rows(range(first, first + 30), 10 + night))
        shop.await_equal()
        asked.append(shop.questions())
    assert asked[0] == asked[1] != []
    assert shop.branch.run("SELECT count(*) FROM review") == [(120,)]


def test_a_table_that_is_reset_every_night_asks_once(shop):
    shop = shop().begin(120)
    for night in 1, 2:
        shop.night(lambda: shop.office.run("UPDATE item SET price = 5 WHERE id < 9", "DELETE FROM item WHERE id = 9"))
        shop.night(lambda: shop.reload(rows(range(1, 121))))
        if night == 1:
            assert "earlier state" in shop.question()["always"]
            shop.answer(always=True)
        shop.await_equal()
    assert len(shop.questions()) == 1


@pytest.mark.parametrize("ending", ["follow", "keep", "load"])
def test_an_update_from_elsewhere_waits_while_a_truncated_table_lacks_its_row(shop, ending):
    shop = shop("postgres").begin(3, two_way=True)
    shop.reload(rows([3]))
    shop.question()
    shop.branch.run("UPDATE item SET price = 50 WHERE id = 1")
    for price in 11, 12:  # an update that finds no row is repeated as an insert in a later batch
        shop.branch.run(f"UPDATE item SET price = {price} WHERE id = 3")
        has(shop.office, "SELECT price FROM item WHERE id = 3", [(price,)])
    assert shop.office.run(ITEMS) == rows([3], 12)
    if ending == "load":
        shop.insert(rows([1, 2]))
    else:
        shop.answer("hub" if ending == "keep" else "")
    shop.await_equal()
    returned = [] if ending == "follow" else rows([1], 50) + rows([2])
    assert shop.office.run(ITEMS) == returned + rows([3], 12)


# -- migrations


@pytest.mark.parametrize("kind", ["sqlite", "mariadb"])
def test_a_copy_that_takes_a_tables_place_asks_nothing(shop, kind):
    shop = shop(kind).begin(20, two_way=True)
    shop.night(lambda: shop.office.run("DELETE FROM item WHERE id = 3", "UPDATE item SET price = 5 WHERE id = 1"))
    shop.night(lambda: shop.swap([(id, name.upper(), price) for id, name, price in shop.office.run(ITEMS)]))
    shop.await_equal()
    shop.night(lambda: shop.office.run("UPDATE item SET price = 6 WHERE id = 1"))
    shop.swap(shop.office.run(ITEMS))
    if kind == "mariadb":  # its log shows that the application has set the value back, and not the swap
        shop.office.run("UPDATE item SET price = 5 WHERE id = 1")
    shop.night(lambda: shop.office.run("UPDATE item SET name = 'Desk' WHERE id = 2"))
    shop.await_equal()
    assert not shop.questions()


# -- older dumps


def calls_rows_old(shop):
    """With local ids, the hub first asks whether the dump's changed rows are new ones."""
    while shop.question()["kind"] == "reused":  # a restore that the log shows as a load is asked about as both
        shop.answer("same")


def dump_and_work(shop, how, programs=None):
    load = shop.dump(how, programs)
    shop.office.run(
        "UPDATE item SET name = 'Desk', price = 99 WHERE id = 1",
        "DELETE FROM item WHERE id = 2",
        "INSERT INTO item (id, name, price) VALUES (21, 'Mat', 3)",
    )
    shop.await_equal()
    return load


@pytest.mark.parametrize(
    ("kind", "how", "two_way", "side"),
    [
        ("sqlite", "table", True, "hub"),
        ("sqlite", "database", True, ""),
        ("sqlite", "file", True, "hub"),
        ("mariadb", "table", False, ""),
        ("postgres", "table", True, "hub"),
        ("postgres", "data", True, ""),
        ("mariadb", "slow", True, "hub"),
        ("postgres", "slow", True, "hub"),
    ],
)
def test_an_older_dump_waits_for_a_person(shop, request, kind, how, two_way, side):
    shop = shop(kind).begin(20, two_way=two_way, serial=True)
    load = dump_and_work(shop, how, request.getfixturevalue("postgres_server").bin if kind == "postgres" else None)
    later = shop.branch.run(ITEMS)
    load()
    older = shop.office.run(ITEMS)
    until(lambda: shop.question().get("held") == {"item": 3} or calls_rows_old(shop), 90)
    assert (shop.question()["kind"], shop.branch.run(ITEMS)) == ("held", later)
    shop.answer(side)
    shop.await_equal()
    assert sorted(row[1:] for row in shop.branch.run(ITEMS)) == sorted(row[1:] for row in (later if side else older))


@pytest.mark.parametrize("two_way", [False, True])
def test_a_dump_that_is_replayed_over_the_tables_brings_no_deleted_row_back_elsewhere(shop, two_way):
    shop = shop().begin(20, two_way=two_way, serial=True)
    assert is_untouched_until_asked(shop, dump_and_work(shop, "over"))["kind"] == "held"
    shop.answer("hub" if two_way else "")
    shop.await_equal()
    assert len(shop.branch.run(ITEMS)) == (20 if two_way else 21)


def test_an_answer_for_always_lets_later_loads_set_rows_back(shop):
    shop = shop().begin(20, two_way=True, serial=True)
    load = dump_and_work(shop, "table")
    assert "even by an older dump" in is_untouched_until_asked(shop, load)["always"]
    shop.answer(always=True)
    shop.await_equal()
    shop.office.run("UPDATE item SET name = 'Desk', price = 99 WHERE id = 1")
    shop.await_equal()
    shop.night(load)
    shop.await_equal()
    assert len(shop.questions()) == 1


def test_an_older_dump_that_only_lacks_a_few_rows_waits_without_end(shop):
    shop = shop().begin(20)
    load = shop.dump("table")
    shop.night(lambda: shop.insert(rows([21])))
    question = is_untouched_until_asked(shop, load)
    assert (question["kind"], "Unanswered" in question["why"]) == ("deletions", False)


def test_new_writes_flow_beside_an_older_dump_and_outlast_the_answer(shop):
    shop = shop("mariadb").begin(20, two_way=True)
    shop.night(lambda: shop.insert(rows([30])))
    dump_and_work(shop, "table")()
    shop.office.run("INSERT INTO item VALUES (21, 'Newcomer', 7)")
    shop.question()
    shop.office.run("UPDATE item SET price = 50 WHERE id IN (1, 3)")
    has(shop.branch, "SELECT price FROM item WHERE id IN (1, 3) ORDER BY id", [(99,), (50,)])
    shop.start()
    Reconciler(shop.store, shop.running.config).with_store(shop.question()["sides"][0]["system"], fix=True)
    shop.answer("hub")
    has(shop.office, "SELECT name, price FROM item WHERE id IN (1, 2, 21) ORDER BY id", [("Desk", 50), ("Mat", 3)])
    until(lambda: ["Newcomer" in str(letter) for letter in views.dead_letters(shop.store)] == [True])


def test_a_dump_that_is_read_late_undoes_no_change_from_elsewhere(shop, monkeypatch):
    """MariaDB logs each loaded row as an insert under a known key, which is also how an application replaces a row."""
    shop = shop("mariadb").begin(20, two_way=True, serial=True)
    load = dump_and_work(shop, "database")
    shop.stop()
    load()
    shop.branch.run("DELETE FROM item WHERE id = 5", "UPDATE item SET price = 66 WHERE id = 6")
    later, connector = shop.branch.run(ITEMS), connector_class("mariadb")
    office, stream, merged = next(iter(shop.running.config.systems)), connector.stream, threading.Event()

    def late_stream(self, position):
        if self.system.name == office and not merged.is_set():
            raise Unavailable("The log cannot be read yet.")
        return stream(self, position)

    monkeypatch.setattr(connector, "stream", late_stream)
    shop.start()
    until(lambda: why(shop.store, "item:5")["state"] == "deleted")
    merged.set()
    calls_rows_old(shop)
    shop.answer("hub")
    shop.await_equal()
    assert shop.branch.run(ITEMS) == later


def test_an_older_dump_is_found_if_the_hub_was_stopped_since_it_was_taken(shop):
    shop = shop().begin(20)
    shop.stop()
    load = shop.dump("table")
    shop.office.run("UPDATE item SET price = 99 WHERE id = 1")
    load()
    shop.start()
    assert shop.question()["kind"] == "held"
    has(shop.branch, "SELECT price FROM item WHERE id = 1", [(99,)])


def test_a_new_row_that_a_pass_reads_before_the_stream_is_not_taken_for_the_lost_record(shop, monkeypatch):
    shop = shop().begin(20, two_way=True, serial=True)
    load = shop.dump("table")
    shop.night(lambda: shop.insert([(21, "Mat", 3)]))
    run, newcomers = SourcePass.run, [(21, "Newcomer", 7)]

    def run_after_an_insert(source_pass):
        if newcomers and isinstance(source_pass, SourceRecovery):
            shop.insert([newcomers.pop()])
        return run(source_pass)

    shop.await_equal()
    load()
    monkeypatch.setattr(SourcePass, "run", run_after_an_insert)
    assert shop.question()["kind"] == "reused"
    shop.answer("new")
    assert (effects(shop.question()), newcomers) == ([("item", "delete", 1)], [])
    shop.answer("hub")
    for each in (shop.office, shop.branch):
        has(each, "SELECT name, price FROM item WHERE id > 20 ORDER BY name", [("Mat", 3), ("Newcomer", 7)])


@pytest.mark.parametrize(("side", "key"), [("hub", 30), ("", 20)])
def test_an_older_dump_does_not_duplicate_a_row_whose_key_has_changed(shop, side, key):
    shop = shop().begin(20, two_way=True)
    load = shop.dump("table")
    shop.branch.run("UPDATE item SET id = 30 WHERE id = 20")
    shop.await_equal()
    is_untouched_until_asked(shop, load)
    shop.answer(side)
    shop.await_equal()
    assert shop.branch.run("SELECT id, name FROM item WHERE id >= 20") == [(key, "Lamp 20")]
