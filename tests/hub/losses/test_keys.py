"""Keys that two rows get, and ids that change their meaning."""

import pytest

from crdtsync.hub.operations.comparison import Comparison
from tests.hub.losses.site import execute, flow, rows

PEOPLE = "CREATE TABLE people (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, city TEXT)"
ORDERS = "CREATE TABLE orders (id INTEGER PRIMARY KEY AUTOINCREMENT, person INTEGER REFERENCES people, item TEXT)"
LOCAL_IDS = '[entities.people]\nids = "local"\n[entities.orders]\nids = "local"\nforeign_keys = { person = "people" }\n'


def add(database, name, city):
    execute(database, f"INSERT INTO people (name, city) VALUES ('{name}', '{city}')")


def names(database):
    return sorted(row["name"] for row in database.rows("people"))


def orders(database):
    people = {row["id"]: row["name"] for row in database.rows("people")}
    return [(people[row["person"]], row["item"]) for row in database.rows("orders")]


def local_flows(*systems):
    return "".join(flow(system, table=table) for system in systems for table in ("people", "orders"))


@pytest.fixture
def offices(site):
    office, till = (site.database(name, f"{PEOPLE};{ORDERS}") for name in ("office", "till"))
    add(office, "Ada", "Bath")
    site.start(local_flows("office", "till"), entities=LOCAL_IDS)
    assert names(till) == ["Ada"]
    return office, till


@pytest.mark.long
@pytest.mark.parametrize("restored", ["office", "till"])
@pytest.mark.parametrize("keeps", [True, False], ids=["the lost row is kept", "it is deleted"])
def test_an_id_that_is_reused_before_the_hub_is_back_is_a_new_record(site, offices, restored, keeps):
    database = site.network[restored]
    add(database, "Bea", "Hull")
    site.wait(3)
    backup = database.back_up()
    execute(database, "UPDATE people SET name = 'Beatrice', city = 'Leeds' WHERE name = 'Bea'")
    add(database, "Cleo", "York")
    site.wait(3)
    site.stop()
    database.restore(backup, as_dump=True)
    add(database, "Dev", "Rye")
    execute(database, "INSERT INTO orders (person, item) SELECT id, 'tea' FROM people WHERE name = 'Dev'")
    site.start(local_flows("office", "till"), entities=LOCAL_IDS)
    site.wait(10)
    assert site.question()["kind"] == "reused"
    site.answer("3")
    site.wait(30)
    assert site.question()["held"] == {"people": 2}
    site.answer("hub" if keeps else restored)
    expected = ["Ada", "Beatrice", "Cleo", "Dev"] if keeps else ["Ada", "Bea", "Dev"]
    site.until(lambda: all((names(each), orders(each)) == (expected, [("Dev", "tea")]) for each in offices))


def test_a_lost_row_is_held_although_its_id_is_reused_during_the_comparison(site, offices, monkeypatch):
    office, till = offices
    backup = till.back_up()
    add(till, "Bea", "Hull")
    site.wait(3)
    deletions = Comparison.deletions

    def reuse_id_first(comparison, vanished):
        if vanished and "Dev" not in names(till):
            add(till, "Dev", "Rye")
        return deletions(comparison, vanished)

    monkeypatch.setattr(Comparison, "deletions", reuse_id_first)
    till.restore(backup)
    site.wait(45)
    assert names(office) == ["Ada", "Bea", "Dev"]
    site.answer("hub")
    site.until(lambda: names(till) == ["Ada", "Bea", "Dev"])


def test_a_new_row_that_shares_half_its_values_with_a_lost_one_is_a_new_record(site, offices):
    _, till = offices
    backup = till.back_up()
    add(till, "Cleo", "York")
    site.wait(3)
    site.stop()
    till.restore(backup, as_dump=True)
    add(till, "Dev", "York")
    site.start(local_flows("office", "till"), entities=LOCAL_IDS)
    site.wait(10)
    site.answer("new")
    site.wait(30)
    site.answer("hub")
    site.until(lambda: all(names(each) == ["Ada", "Cleo", "Dev"] for each in offices))


@pytest.mark.long
def test_a_kept_row_whose_parent_was_deleted_waits_as_a_dead_letter_until_its_record_is_deleted(site, offices):
    office, till = offices
    add(office, "Bea", "Hull")
    site.wait(3)
    backup = till.back_up()
    site.wait(3)
    office.go_down()
    execute(till, "INSERT INTO orders (person, item) SELECT id, 'tea' FROM people WHERE name = 'Bea'")
    site.wait(1)
    till.restore(backup)
    site.question()
    execute(office, "DELETE FROM people WHERE name = 'Bea'")
    office.come_up()
    site.until(lambda: names(till) == ["Ada"])
    site.answer("hub")
    site.until(lambda: {letter["system"] for letter in site.letters()} == {"office", "till"})
    name = f"orders:{site.letters()[0]['key']}"
    assert site.store.bucket.get(name)["item"] == "tea"
    site.store.bucket.delete(name)
    site.until(lambda: not site.letters() and not site.status())
    assert orders(office) == orders(till) == []


@pytest.mark.long
def test_a_system_with_local_ids_is_not_copied_again_under_another_name(site, offices):
    office, till = offices
    add(till, "Ben", "York")
    site.wait(3)
    site.network.servers["shop"] = till
    site.start(local_flows("office", "shop"), entities=LOCAL_IDS)
    assert "It is the database that had the name till" in site.question()["reason"]
    site.wait(10)
    assert names(office) == names(till) == ["Ada", "Ben"]
    add(till, "Cleo", "Rye")
    site.start(local_flows("office", "till"), entities=LOCAL_IDS)
    site.until(lambda: names(office) == names(till) == ["Ada", "Ben", "Cleo"] and not site.conflicts())


@pytest.mark.parametrize("setting", ["backfill = false", "where = \"city != 'Rye'\""])
def test_a_row_with_the_same_generated_key_is_not_overwritten_before_it_is_read(site, setting):
    office, till = (site.database(name, PEOPLE) for name in ("office", "till"))
    flows = flow("office", table="people") + flow("till", "both", setting, "people")
    site.start(flows, entities="[entities.people]\n")

    def insert_first(call):
        if call.server is till and call.method in ("transaction", "write") and not call.in_transaction:
            site.network.before_call = lambda call: None
            add(till, "Ben", "York")

    site.network.before_call = insert_first
    add(office, "Ada", "Bath")
    assert site.question()["kind"] == "creation"
    site.wait(5)
    assert (names(office), names(till)) == (["Ada"], ["Ben"])


@pytest.mark.long
def test_a_row_that_the_flow_leaves_out_is_not_overwritten_by_another_with_its_generated_key(site):
    office, till = (site.database(name, PEOPLE) for name in ("office", "till"))
    add(till, "Ben", "Rye"), add(till, "Cleo", "Rye")
    add(office, "Ada", "Bath"), add(office, "Cleo", "Rye")
    flows = flow("office", table="people") + flow("till", "both", "where = \"city != 'Rye'\"", "people")
    site.start(flows, entities="[entities.people]\n")
    site.until(site.letters)
    site.wait(40)
    assert names(till) == ["Ben", "Cleo"]
    assert [(each["key"], "which the flow leaves out" in each["reason"]) for each in site.letters()] == [("1", True)]


def test_without_a_backfill_an_old_row_is_the_record_that_has_its_key(site):
    office, till = (site.database(name, PEOPLE) for name in ("office", "till"))
    add(office, "Ada", "Bath"), add(till, "Ada", "Bath")
    flows = "".join(flow(name, "both", "backfill = false", "people") for name in ("office", "till"))
    site.start(flows, entities="[entities.people]\n")
    execute(office, "UPDATE people SET city = 'York'")
    site.until(lambda: rows(till, "people") == [(1, "Ada", "York")])


def test_a_changed_key_doubles_no_record_before_a_person_has_agreed(site):
    erp, copy = site.database("erp"), site.database("copy")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("erp", "in") + flow("copy", "out"))
    site.start(flow("erp", "in", 'key = "name"') + flow("copy", "out"))
    assert "Their rows would become second records." in site.question()["why"]
    assert (site.record("Lamp"), rows(copy)) == (None, [("1", "Lamp", 10)])
