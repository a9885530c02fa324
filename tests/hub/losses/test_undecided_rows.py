"""Until a database has been compared after a gap or a restore, or a person has answered, the hub takes no decision."""

import pytest

from crdtsync.devtools.hub_sim.systems import Cache
from crdtsync.devtools.hub_sim.systems.database_connector import DatabaseConnector
from crdtsync.hub import Unavailable
from crdtsync.hub.connectors.sql import delivery_numbers
from crdtsync.hub.recovery.open_gaps import note_gap, open_gap
from tests.hub.losses.site import execute, flow, rows

pytestmark = pytest.mark.long

FAMILY = """
CREATE TABLE people (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, city TEXT);
CREATE TABLE orders (
    id INTEGER PRIMARY KEY AUTOINCREMENT, person INTEGER REFERENCES people ON DELETE CASCADE, item TEXT
)
"""
SHARED_KEYS = "[entities.people]\n[entities.orders]\n"
LOCAL_IDS = '[entities.people]\nids = "local"\n[entities.orders]\nids = "local"\nforeign_keys = { person = "people" }\n'


def start_family(site, entities=SHARED_KEYS, direction="both"):
    """Ada has an order, and Bea has none."""
    erp, branch = site.database("erp", FAMILY), site.database("branch", FAMILY)
    execute(erp, "INSERT INTO people VALUES (1, 'Ada', 'Bath'), (2, 'Bea', 'Hull')")
    execute(erp, "INSERT INTO orders VALUES (1, 1, 'tea')")
    directions = {"erp": "both", "branch": direction}
    flows = (flow(name, directions[name], table=table) for name in directions for table in ("people", "orders"))
    site.start("".join(flows), entities=entities)
    return erp, branch


def replace_ada(database):
    with database.transaction() as transaction:
        transaction.execute("UPDATE orders SET person = 2")
        transaction.execute("DELETE FROM people WHERE id = 1")


def assert_order_has_moved(site, *databases):
    site.until(lambda: all(len(rows(each, "people")) == 1 for each in databases) and not site.letters())
    for database in databases:
        assert rows(database, "orders") == [(1, 2, "tea")]
        assert not [change for change in database.journal if change.cause == "cascade"]


@pytest.fixture
def pair(site):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10), ('2', 'Desk', 90)")
    site.start(flow("erp") + flow("branch"))
    return erp, branch


@pytest.mark.parametrize("direction", ["both", "out"])
def test_a_parent_stays_until_the_move_of_its_child_is_found(site, direction):
    erp, branch = start_family(site, direction=direction)
    erp.lose_log()
    replace_ada(erp)
    assert_order_has_moved(site, erp, branch)


@pytest.mark.parametrize("entities", [SHARED_KEYS, LOCAL_IDS], ids=["shared keys", "local ids"])
def test_a_parent_that_a_restore_has_brought_back_goes_only_after_its_child(site, entities):
    erp, branch = start_family(site, entities)
    backup = branch.back_up()
    replace_ada(erp)
    site.wait(3)
    branch.restore(backup)
    assert site.question()["held"] == {"people": 1, "orders": 1}
    site.answer("hub")
    assert_order_has_moved(site, erp, branch)


def test_a_deleted_row_that_is_edited_just_after_a_restore_is_no_new_record(site):
    erp, branch = start_family(site, LOCAL_IDS)
    execute(erp, "UPDATE people SET city = 'York' WHERE id = 2")
    site.wait(3)
    backup = branch.back_up()
    execute(erp, "DELETE FROM people WHERE id = 2")
    site.wait(3)
    branch.restore(backup)
    execute(branch, "UPDATE people SET city = 'Rye' WHERE id = 2")
    site.question()
    site.wait(2)
    assert len(rows(erp, "people")) == 1
    site.answer("hub")
    site.until(lambda: len(rows(branch, "people")) == 1)


@pytest.mark.parametrize(("side", "expected"), [("branch", []), ("hub", [("1", "Light", 10), ("2", "Desk", 90)])])
def test_an_edit_does_not_bring_back_a_row_about_which_a_person_is_asked(site, pair, side, expected):
    erp, branch = pair
    branch.lose_log()
    execute(branch, "DELETE FROM items")
    site.question()
    execute(erp, "UPDATE items SET name = 'Light' WHERE id = '1'")
    site.wait(2)
    assert rows(branch) == []
    site.answer(side)
    site.until(lambda: rows(erp) == rows(branch) == expected)


def test_a_missed_edit_that_a_later_update_shows_does_not_get_its_time(site, pair):
    erp, branch = pair
    site.time.may_step = lambda task: not task.name.startswith("verify/")
    branch.go_down()
    branch.lose_log()
    execute(branch, "UPDATE items SET name = 'Earlier' WHERE id = '1'")
    site.wait(0.1)
    execute(erp, "UPDATE items SET name = 'Later' WHERE id = '1'")
    branch.come_up()
    site.until(lambda: branch.lineage.slots)
    execute(branch, "UPDATE items SET price = 11 WHERE id = '1'")
    assert site.question()["kind"] == "manual"
    site.time.may_step = lambda task: True
    site.answer("erp")
    site.until(lambda: rows(erp)[0] == rows(branch)[0] == ("1", "Later", 11))


def test_an_edit_that_is_taken_back_while_a_gap_is_open_is_no_lost_echo(site, pair):
    erp, branch = pair
    site.time.may_step = lambda task: not task.name.startswith("verify/")
    branch.go_down()
    branch.lose_log()
    branch.come_up()
    site.until(lambda: branch.lineage.slots)
    site.wait(2)
    with branch.transaction() as transaction:
        transaction.execute("UPDATE items SET name = 'Typo' WHERE id = '1'")
        transaction.execute("UPDATE items SET name = 'Lamp' WHERE id = '1'")
    site.wait(2)
    site.time.may_step = lambda task: True
    site.wait(20)
    assert rows(erp)[0] == rows(branch)[0] == ("1", "Lamp", 10)


@pytest.mark.parametrize("name", ["Lamp", "Light"], ids=["the first value", "the last written one"])
def test_a_return_to_an_echoed_value_is_an_edit_although_the_gap_is_noticed_later(site, pair, name):
    erp, branch = pair
    execute(erp, "UPDATE items SET name = 'Light' WHERE id = '1'")
    site.wait(2)
    site.time.may_step = lambda task: not task.name.startswith(("verify/", "stream/"))
    with branch.transaction() as transaction:
        transaction.execute("UPDATE items SET name = 'Typo' WHERE id = '1'")
        transaction.execute(f"UPDATE items SET name = '{name}' WHERE id = '1'")
    site.wait(2)
    note_gap(site.store, "branch.items.items", "cascaded", "A foreign key has changed rows.")
    site.time.may_step = lambda task: not task.name.startswith("verify/")
    site.wait(2)
    site.time.may_step = lambda task: True
    site.wait(20)
    assert open_gap(site.store, "branch.items.items") is None
    assert rows(erp)[0] == rows(branch)[0] == ("1", name, 10)


@pytest.mark.parametrize(("sends_commit", "is_log_whole"), [(True, True), (True, False), (False, False)])
def test_an_unanswered_insert_is_repeated_after_a_gap_if_the_database_lacks_its_number(
    site, pair, sends_commit, is_log_whole
):
    erp, branch = pair

    def fail_during_commit(number):
        branch.go_down()
        raise Unavailable("The connection was lost.")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(delivery_numbers, "update_sql", fail_during_commit)
        if not sends_commit:
            branch.go_down()
        execute(erp, "INSERT INTO items VALUES ('3', 'Chair', 30)")
        site.wait(2)
    assert not branch.is_up
    note_gap(site.store, "branch.items.items", "cascaded", "A foreign key has changed rows.")
    if is_log_whole:
        note_gap(site.store, "branch.items.items", "lost", "It has changed.", is_log_whole=True)
    else:
        branch.lose_log()
    branch.come_up()
    site.wait(60)
    assert (len(rows(branch)), len(site.conflicts())) == (3, 0)


def test_a_cache_that_is_emptied_after_an_agreeing_pass_is_refilled(site):
    erp, cache = site.database("erp"), Cache(site.network)
    site.network["cache"] = cache
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("erp", "in") + flow("cache", "out", "verify_every = 1"))
    site.wait(4)
    cache.flush()
    site.until(lambda: cache.records("items"))


@pytest.mark.long
def test_a_cache_that_returns_empty_from_an_outage_is_refilled_before_the_next_retry_is_due(site):
    erp, cache = site.database("erp"), Cache(site.network)
    site.network["cache"] = cache
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("erp", "in") + flow("cache", "out"))
    site.until(lambda: cache.records("items"))
    cache.go_down()
    site.wait(75)  # the pauses between failed passes grow to a minute
    cache.flush()
    cache.come_up()
    site.until(lambda: cache.records("items"), 15)


def test_a_restart_does_not_reset_the_limit_for_deletions(site):
    erp, copy = site.database("erp"), site.database("copy")
    execute(erp, f"INSERT INTO items VALUES {', '.join(str((str(key), 'Lamp', 10)) for key in range(6))}")
    flows = flow("erp", "in", "explicit_deletes_max = 3") + flow("copy", "out")
    site.start(flows)
    execute(erp, "DELETE FROM items WHERE id IN ('0', '1')")
    site.until(lambda: len(rows(copy)) == 4)
    site.start(flows)
    execute(erp, "DELETE FROM items WHERE id IN ('2', '3')")
    assert (site.question()["kind"], len(rows(copy))) == ("deletions", 4)


@pytest.mark.parametrize("is_asked", [True, False], ids=["during the question", "before the comparison"])
def test_no_deletion_is_sent_for_a_lost_row_whose_id_a_new_one_may_have(site, is_asked):
    erp, branch = start_family(site, LOCAL_IDS)
    backup = erp.back_up()
    execute(erp, "INSERT INTO people (name) VALUES ('Cleo'), ('Dev')")
    site.wait(3)
    erp.restore(backup)
    if is_asked:
        site.question()
        site.wait(3)
    site.time.may_step = lambda task: not task.name.startswith("out/erp")
    execute(branch, "DELETE FROM people WHERE name = 'Cleo'")
    site.question()

    def write(connector, flow, writes, write=DatabaseConnector.write):
        deletions.extend(each.key for each in writes if each.deleted)
        return write(connector, flow, writes)

    deletions = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(DatabaseConnector, "write", write)
        site.time.may_step = lambda task: True
        site.wait(5)
    assert deletions == []  # at any moment, the application could have taken the id
    execute(erp, "INSERT INTO people (name) VALUES ('Eve')")
    site.answer("hub")
    names = ["Ada", "Bea", "Dev", "Eve"]
    site.until(lambda: all(sorted(row[1] for row in rows(each, "people")) == names for each in (erp, branch)))
    site.until(lambda: not site.status())


@pytest.mark.parametrize("seconds", [0, 2, 8], ids=["not sent", "sent", "dead letter"])
def test_a_new_row_in_a_replaced_table_clashes_with_an_insert_that_is_sent_before_the_gap_is_noticed(site, seconds):
    erp, branch = site.database("erp"), site.database("branch")
    site.start(flow("erp") + flow("branch"), entities='[entities.items]\nkey_clash = "conflict"\n')
    held = ("verify/", "stream/branch") if seconds < 8 else ("verify/",)
    site.time.may_step = lambda task: not task.name.startswith(held)
    execute(branch, "INSERT INTO items VALUES ('3', 'Rug', 40)")
    branch.lineage.log.pop()  # as if the table were in no publication
    execute(erp, "INSERT INTO items VALUES ('3', 'Chair', 30)")
    site.wait(seconds)
    assert len(site.letters()) == (seconds == 8)
    note_gap(site.store, "branch.items.items", "lost", "", is_replaced=True, is_only_of_table=True)
    site.time.may_step = lambda task: True
    assert site.question()["kind"] == "creation"
    assert (rows(erp), rows(branch)) == ([("3", "Chair", 30)], [("3", "Rug", 40)])
    site.answer("branch")
    site.wait(10)
    assert rows(erp) == rows(branch) == [("3", "Rug", 40)]
    assert not site.letters()


def test_a_change_of_key_in_a_replaced_table_keeps_the_other_databases_edit(site):
    schema = "CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT UNIQUE, price INTEGER)"
    erp, branch = site.database("erp", schema), site.database("branch", schema)
    execute(erp, "INSERT INTO items VALUES " + ", ".join(f"('{key}', 'Lamp {key}', 10)" for key in "abcdefghijkl"))
    site.start(flow("erp") + flow("branch"))
    execute(branch, "UPDATE items SET id = 'z' WHERE id = 'a'")
    branch.lineage.log.pop()  # as if the table were in no publication
    note_gap(site.store, "branch.items.items", "lost", "", is_replaced=True, is_only_of_table=True)
    execute(erp, "UPDATE items SET price = 11 WHERE id = 'a'")
    site.answer("merge")
    site.wait(15)
    assert rows(erp) == rows(branch)
    assert (len(rows(erp)), rows(erp)[-1], site.conflicts()) == (12, ("z", "Lamp a", 11), [])
