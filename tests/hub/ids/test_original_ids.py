"""With local ids, a row keeps the id under which it was made, wherever the other database can give it that."""

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.rules.ids.at_once.translation import Translation
from crdtsync.hub.rules.ids.writing import Writer
from tests.hub.helpers import until
from tests.hub.ids.databases import Database, MariaDB, hub_file, letters, until_all, until_names

pytestmark = pytest.mark.long


class MySQL(MariaDB):
    def add(self, name):
        self(f"INSERT INTO customers (name) VALUES ('{name}')")
        return self.ids()[name]


@pytest.fixture(params=["till", "branch", "depot", "outlet"])
def other(request):
    if request.param == "outlet":
        return MySQL("outlet", request.getfixturevalue("mysql_url"))
    return request.getfixturevalue(request.param)


@pytest.fixture
def both(office, other):
    counting = "INTEGER PRIMARY KEY AUTOINCREMENT"
    return [office.create(id=counting), other.create(id=counting if other.name == "till" else "")]


@pytest.fixture
def running(hub, both):
    both[0].add("Ada")
    started = hub(hub_file(*both))
    until_names(both, "Ada")
    return started


def insert(db, *rows):
    """Each is an id, or an id and that of its referrer."""
    pairs = (row if isinstance(row, tuple) else (row, "NULL") for row in rows)
    values = ", ".join(f"({id}, 'c{id}', {referrer})" for id, referrer in pairs)
    db(f"INSERT INTO customers (id, name, referrer) VALUES {values}")


def until_equal(source, copy):
    until_all([copy], Database.names, source.names())
    assert copy.ids() == source.ids()


def test_ids_are_equal_in_any_order_with_any_gaps_and_whichever_database_inserts(both, running):
    office, other = both
    for rows in ([2, (3, 2), 4, (5, 4), 6, (7, 6)], [11], [9], [(12, 13), (13, 12)], [14, 90_000], [500]):
        insert(office, *rows)
        until_equal(office, other)
    brief = other.add("Brief")
    other(f"DELETE FROM customers WHERE id = {brief}")
    assert other.add("Ben") > brief > 90_000
    until_equal(other, office)
    office.add("Cleo")
    until_equal(office, other)
    assert letters(running) == []


def test_a_transaction_that_is_repeated_after_a_restart_of_the_hub_keeps_the_ids(hub, both, running, monkeypatch):
    failures = []

    def fail(*_):
        failures.append(True)
        raise Unavailable("The connection is lost.")

    with monkeypatch.context() as patch:
        patch.setattr(Writer, "_pair", fail)
        patch.setattr(Translation, "known_keys", fail)  # the same moment before a single request
        insert(both[0], 2, 3, 5)
        until(lambda: failures)
        running.stop()
    hub(running.config)
    until_equal(*both)


def test_an_id_that_the_application_has_had_is_not_used_again(hub, both, running):
    office, other = both
    running.stop()
    brief = other.add("Brief")
    other(f"DELETE FROM customers WHERE id = {brief}")
    insert(office, brief, 40)
    hub(running.config)
    until_names(both, "Ada", f"c{brief}", "c40")
    assert other.ids()[f"c{brief}"] != brief and other.ids()["c40"] == 40


@pytest.mark.parametrize("other", ["branch", "depot"], indirect=True)
def test_one_very_high_id_leaves_the_application_its_ids(both, running):
    office, other = both
    insert(office, 2**31 - 2)
    until_all([other], Database.ids, {"Ada": 1, f"c{2**31 - 2}": 2})


@pytest.mark.parametrize("other", ["depot"], indirect=True)
def test_a_refused_row_shifts_no_id(both, running):
    office, depot = both
    depot("ALTER TABLE customers ADD CHECK (name NOT IN ('c2', 'c4'))")
    insert(office, 2, 3, 4, 5)
    until(lambda: len(letters(running)) == 2)
    office("UPDATE customers SET name = name || '!'")
    until_equal(office, depot)


@pytest.mark.parametrize("other", ["depot"], indirect=True)
@pytest.mark.parametrize(("engine", "id"), [("InnoDB", 4), ("MyISAM", 3)])
def test_a_trigger_has_its_effect_once(both, hub, engine, id):
    """A rollback would not undo it in MyISAM, so the hub does without the original id there."""
    office, depot = both
    depot(f"CREATE TABLE audit (name text) ENGINE={engine}")
    depot("CREATE TRIGGER noting AFTER INSERT ON customers FOR EACH ROW INSERT INTO audit VALUES (NEW.name)")
    office.add("Ada")
    hub(hub_file(*both))
    until_names(both, "Ada")
    insert(office, 2, 4)
    until_all([depot], Database.ids, {"Ada": 1, "c2": 2, "c4": id})
    assert sorted(depot("SELECT name FROM audit")) == [("Ada",), ("c2",), ("c4",)]
