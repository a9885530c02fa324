"""What `hub init` does for a table that the hub has copied again under a new entity, in virtual time."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import commands
from tests.hub.randomised.test_findings import ITEMS, make_two_way, rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

NUMBERED = "id INTEGER PRIMARY KEY, name text UNIQUE, price int"


def rebuild(trial, columns):
    trial.source.run(f"CREATE TABLE new ({columns})")
    trial.source.run("INSERT INTO new (name, price) SELECT name, price FROM item")
    trial.source.run("DROP TABLE item")
    trial.source.run("ALTER TABLE new RENAME TO item")
    clock.sleep(20)


@pytest.mark.parametrize("earlier", [[], ["name text PRIMARY KEY, price int"]])
def test_a_new_generated_key_gets_local_ids_when_the_copy_becomes_two_way(start, earlier):
    trial = start("CREATE TABLE item (name text, price int)", "INSERT INTO item VALUES ('a', 1)", starts_two_way=False)
    for columns in *earlier, NUMBERED:
        rebuild(trial, columns)
    make_two_way(trial)
    for site, name in zip(trial.sites, "bc", strict=True):
        site.run(f"INSERT INTO item (name) VALUES ('{name}')")
    assert rows_of(trial, "SELECT name FROM item") == [[("a",), ("b",), ("c",)]] * 2


def test_two_rows_under_a_new_natural_key_are_not_merged_when_the_copy_becomes_two_way(start):
    trial = start("CREATE TABLE item (name text, price int)", "INSERT INTO item VALUES ('a', 1)", starts_two_way=False)
    rebuild(trial, "name text PRIMARY KEY, price int")
    make_two_way(trial)
    trial.hub.settle()
    for price, site in enumerate(trial.sites):
        site.run(f"INSERT INTO item VALUES ('b', {price})")
    assert rows_of(trial, "SELECT price FROM item WHERE name = 'b'") == [[(0,)], [(1,)]]


def test_a_table_that_has_got_a_key_can_have_a_counter(start):
    trial = start("CREATE TABLE item (name text, price int)", "INSERT INTO item VALUES ('a', 1)")
    rebuild(trial, NUMBERED)
    commands.edit_with_init(trial, "--counters", "item.price")
    commands.reload(trial)
    trial.hub.settle()
    for site in trial.sites:
        site.run("UPDATE item SET price = price + 1")
    assert rows_of(trial, "SELECT price FROM item") == [[(3,)]] * 2


def test_a_column_that_holds_the_former_key_is_not_translated_like_an_id(start):
    trial = start(ITEMS, "INSERT INTO item VALUES ('7', 1)", starts_two_way=False)
    trial.source.run("CREATE TABLE sale (tag text PRIMARY KEY, name text REFERENCES item (name))")
    clock.sleep(10)
    rebuild(trial, NUMBERED)
    make_two_way(trial)
    trial.source.run("INSERT INTO sale VALUES ('a', '7')")
    assert rows_of(trial, "SELECT * FROM sale") == [[("a", "7")]] * 2


def test_a_successor_stays_out_once_it_is_taken_out_of_the_file(start):
    trial = start(ITEMS, "INSERT INTO item VALUES ('a', 1)", starts_two_way=False)
    rebuild(trial, NUMBERED)
    make_two_way(trial)
    trial.hub.settle()
    document = commands.read_file(trial)
    del document["entities"]["item_2"]
    commands.write_file(trial, document)
    commands.reload(trial)
    trial.source.run("INSERT INTO item (name) VALUES ('b')")
    assert rows_of(trial, "SELECT name FROM item") == [[("a",), ("b",)], [("a",)]]
