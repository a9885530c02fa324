"""After a gap, the hub changes no row that nothing proves, however likely one story is."""

import pytest

from crdtsync.hub.connectors.sqlite.change_table import ChangeTable
from crdtsync.hub.operations import letters
from tests.hub.clock import clock
from tests.hub.randomised import backups, commands
from tests.hub.randomised.test_findings import rows_of, start
from tests.hub.whole_databases.databases import init

__all__ = ["start"]
pytestmark = pytest.mark.long

ITEM = "CREATE TABLE item (id int PRIMARY KEY, name text UNIQUE, price int)"
LAMP_AND_DESK = "INSERT INTO item VALUES (1, 'Lamp', 10), (2, 'Desk', 90)"
ITEMS = "SELECT * FROM item"
ORDERS = (
    "CREATE TABLE sale (code text PRIMARY KEY, buyer text UNIQUE)",
    "CREATE TABLE line (sale text REFERENCES sale (code) ON UPDATE CASCADE, article text)",
    "INSERT INTO sale VALUES ('A', 'Ada')",
    "INSERT INTO line VALUES ('A', 'lamp'), ('A', 'desk')",
)
LINES = "SELECT * FROM line"
LEAVING_OUT = ["--force", "--two-way", "--tables", "other"]


def lose_log(trial, *sites):
    for site in sites:
        backups.remove_log(site, commands.system_of(trial, site))


def answer(trial, side):
    """Require a question, under a status that says so, and settle all of it."""
    parts = trial.hub.conflicts()
    assert parts
    assert trial.hub.strict_status()[1]["state"] != "healthy"
    for part in parts:
        done = trial.hub.command("conflicts", "resolve", part["id"], "--side", side, "--reason", "test")
        assert done.code == 0 or part not in trial.hub.conflicts(), done


def all_end_with(trial, query, rows):
    assert rows_of(trial, query) == [rows] * len(trial.sites)
    assert not trial.hub.conflicts() and not trial.dead_letters()


def declare_counter(trial, entity, column):
    document = commands.read_file(trial)
    document["entities"][entity].setdefault("fields", {})[column] = {"merge": "sum", "start": "shared"}
    commands.write_file(trial, document)
    commands.reload(trial)
    clock.sleep(3)


def test_keys_that_were_swapped_after_the_hubs_backup_stay_swapped(start):
    trial = start(ITEM, LAMP_AND_DESK, has_nodes=True)
    office, branch = trial.sites
    clock.sleep(10)
    trial.hub.back_up()
    clock.sleep(10)
    branch.run("CREATE TRIGGER keep BEFORE DELETE ON crdtsync_copy_changes BEGIN SELECT RAISE(IGNORE); END")
    for old, new in (1, 9), (2, 1), (9, 2):
        branch.run(f"UPDATE item SET id = {new} WHERE id = {old}")
    swapped = [(1, "Desk", 90), (2, "Lamp", 10)]
    all_end_with(trial, ITEMS, swapped)
    trial.hub.restore()
    lose_log(trial, office)
    trial.hub.of[office].start()
    clock.sleep(90)
    trial.start_hub()
    all_end_with(trial, ITEMS, swapped)


def test_a_deleted_row_without_a_key_stays_deleted_however_late_its_table_is_compared(start):
    trial = start(*ORDERS)
    office, _ = trial.sites
    trial.hub.stop()
    office.run("DELETE FROM line WHERE article = 'desk'")
    lose_log(trial, office)
    office.run("UPDATE sale SET code = 'B'")
    clock.stall("verify/source")
    trial.start_hub()
    clock.sleep(400)
    clock.stall()
    clock.sleep(15)
    if trial.hub.conflicts():
        answer(trial, "source")
    all_end_with(trial, LINES, [("B", "lamp")])


def test_restored_rows_without_a_key_wait_for_the_answer_although_a_cascade_has_changed_them(start):
    trial = start(*ORDERS)
    office, branch = trial.sites
    backup = backups.dump(branch)
    office.run("UPDATE line SET article = 'rug' WHERE article = 'desk'")
    all_end_with(trial, LINES, [("A", "lamp"), ("A", "rug")])
    trial.hub.stop()
    backups.restore(branch, backup, in_place=False)
    trial.start_hub()
    clock.sleep(10)
    branch.run("UPDATE sale SET code = 'B'")
    clock.sleep(10)
    assert "desk" not in str(office.run(LINES))
    answer(trial, "hub")
    all_end_with(trial, LINES, [("B", "lamp"), ("B", "rug")])


def test_a_new_row_does_not_overwrite_one_that_the_first_copy_delivered_late(start):
    trial = start(ITEM, LAMP_AND_DESK, "INSERT INTO item VALUES (9, 'Mat', 5)", is_started=False)
    _, branch = trial.sites
    branch.run(ITEM)
    branch.run("CREATE TRIGGER closed BEFORE INSERT ON item WHEN NEW.id = 9 BEGIN SELECT raise(ABORT, 'No.'); END")
    trial.start_hub()
    clock.sleep(120)
    assert trial.dead_letters()
    trial.hub.stop()
    branch.run("DROP TRIGGER closed")
    backup = backups.dump(branch)
    trial.start_hub()
    letters.replay(trial.hub.store, [each["id"] for each in trial.dead_letters()], wait=0)
    all_end_with(trial, "SELECT name FROM item WHERE id = 9", [("Mat",)])
    trial.hub.stop()
    backups.restore(branch, backup, in_place=False)
    branch.run("INSERT INTO item VALUES (9, 'Rug', 7)")
    lose_log(trial, branch)
    trial.start_hub()
    assert rows_of(trial, "SELECT name FROM item WHERE id = 9") == [[("Mat",)], [("Rug",)]]
    answer(trial, "hub")
    all_end_with(trial, "SELECT name FROM item WHERE id = 9", [("Mat",)])


def test_a_new_row_does_not_overwrite_one_that_has_entered_the_subset_since_the_backup(start):
    trial = start(ITEM, LAMP_AND_DESK)
    office, branch = trial.sites
    trial.hub.stop()
    document = commands.read_file(trial)
    document["systems"][commands.system_of(trial, branch)]["subset"] = "price < 50"
    commands.write_file(trial, document)
    trial.start_hub()
    clock.sleep(60)
    assert branch.run(ITEMS) == [(1, "Lamp", 10)]
    backup = backups.dump(branch)
    office.run("UPDATE item SET price = 40 WHERE id = 2")
    clock.sleep(10)
    trial.hub.stop()
    backups.restore(branch, backup, in_place=False)
    branch.run("INSERT INTO item VALUES (2, 'Rug', 7)")
    lose_log(trial, branch)
    trial.start_hub()
    assert rows_of(trial, "SELECT name FROM item WHERE id = 2") == [[("Desk",)], [("Rug",)]]
    answer(trial, "hub")
    all_end_with(trial, ITEMS, [(1, "Lamp", 10), (2, "Desk", 40)])


def test_a_restored_hub_does_not_count_a_stock_take_twice(start):
    trial = start("CREATE TABLE item (id int PRIMARY KEY, stock int)", "INSERT INTO item VALUES (1, 100)")
    declare_counter(trial, "item", "stock")
    trial.hub.back_up()
    trial.hub.stop()
    for site in trial.sites:
        system = commands.system_of(trial, site)
        site.run(f"CREATE TRIGGER keep BEFORE DELETE ON crdtsync_{system}_changes BEGIN SELECT RAISE(IGNORE); END")
        site.run("UPDATE item SET stock = 60")
    trial.start_hub()
    clock.sleep(10)
    answer(trial, "once")
    clock.sleep(10)
    trial.source.run("UPDATE item SET stock = stock - 1")
    all_end_with(trial, ITEMS, [(1, 59)])
    trial.hub.restore()
    trial.start_hub()
    assert rows_of(trial, ITEMS) == [[(1, 59)]] * 2
    assert trial.hub.store.bucket.get("item:1")["stock"] in (100, 59)
    assert "repeat" not in [each["kind"] for each in trial.hub.conflicts()]
    answer(trial, "source")
    all_end_with(trial, ITEMS, [(1, 59)])


def test_a_copys_own_row_under_the_id_of_one_that_left_its_subset_stays_when_it_becomes_two_way(start):
    table = "CREATE TABLE customer (id INTEGER PRIMARY KEY, name text, city text)"
    rows = "INSERT INTO customer VALUES (6, 'Ada', 'Leeds'), (7, 'Bo', 'Leeds')"
    trial = start(table, rows, starts_two_way=False, is_started=False)
    office, branch = trial.sites
    trial.start_hub()
    trial.hub.stop()
    document = commands.read_file(trial)
    document["systems"]["copy"]["subset"] = "city = 'Leeds'"
    document["entities"]["customer"]["ids"] = "local"
    commands.write_file(trial, document)
    trial.start_hub()
    clock.sleep(10)
    office.run("UPDATE customer SET city = 'York' WHERE id = 7")
    assert rows_of(trial, "SELECT name FROM customer")[1] == [("Ada",)]
    branch.run("INSERT INTO customer (name, city) VALUES ('Cy', 'Leeds')")
    assert branch.run("SELECT id FROM customer WHERE name = 'Cy'") == [(7,)]
    commands.edit_with_init(trial, "--to", "copy", "--two-way")
    commands.reload(trial)
    clock.sleep(15)
    in_office, in_branch = rows_of(trial, "SELECT name FROM customer")
    assert ("Bo",) in in_office and ("Cy",) in in_branch
    assert ("Cy",) in in_office or trial.hub.conflicts()


def test_two_rows_with_one_id_are_not_merged_when_their_table_is_added_again(start, monkeypatch):
    """As on a server, the log does not say that it has lacked the table."""
    monkeypatch.setattr(ChangeTable, "add_gap", lambda *_: None)
    trial = start(ITEM, LAMP_AND_DESK, "CREATE TABLE other (id int PRIMARY KEY)")
    (office, branch), whole = trial.sites, trial.hub.file.read_text()
    assert init(trial.hub.file.parent, office.database, branch.database, options=LEAVING_OUT).code == 0
    commands.reload(trial)
    clock.sleep(10)
    assert commands.follow_advice(trial)
    branch.run("INSERT INTO item VALUES (591, 'Rug', 1)")
    clock.sleep(10)
    trial.hub.stop()
    trial.hub.file.write_text(whole)
    clock.stall("scan/copy", "stream/copy", "verify/copy")
    trial.start_hub()
    clock.sleep(5)
    office.run("INSERT INTO item VALUES (591, 'Mat', 1)")
    clock.sleep(5)
    clock.stall()
    assert rows_of(trial, "SELECT name FROM item WHERE id = 591") == [[("Mat",)], [("Rug",)]]
    assert trial.hub.conflicts()


def test_the_null_of_json_differs_from_that_of_sql_after_a_restore_of_the_hub(start):
    trial = start("CREATE TABLE item (id int PRIMARY KEY, extras json)", "INSERT INTO item VALUES (1, '1')")
    trial.hub.back_up()
    trial.source.run("UPDATE item SET extras = 'null'")
    all_end_with(trial, ITEMS, [(1, "null")])
    trial.hub.restore()
    trial.sites[1].run("UPDATE item SET extras = NULL")
    trial.start_hub()
    assert rows_of(trial, ITEMS) == [[(1, "null")], [(1, None)]]
    answer(trial, "copy")
    all_end_with(trial, ITEMS, [(1, None)])
