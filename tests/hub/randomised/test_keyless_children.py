"""A parent gets a new key while a gap hides the changes of its children, whose table has no key."""

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.operations import actions
from crdtsync.hub.operations.status import status
from crdtsync.hub.stages.outbound.writer import Writer
from tests.hub.clock import clock
from tests.hub.randomised import backups, commands
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

SHOP = (
    "CREATE TABLE item (name text PRIMARY KEY, title text UNIQUE)",
    "CREATE TABLE remark (item text REFERENCES item (name) ON UPDATE CASCADE, words text)",
    "INSERT INTO item VALUES ('lamp', 'A lamp'), ('desk', 'A desk')",
    "INSERT INTO remark VALUES ('lamp', 'deleted'), ('lamp', 'old'), ('lamp', 'kept'), ('desk', 'kept')",
)
CHILDREN_WITH_KEYS = (
    "CREATE TABLE price (item text REFERENCES item (name) ON UPDATE CASCADE, size int, PRIMARY KEY (item, size))",
    "CREATE TABLE sale (id int PRIMARY KEY, item text REFERENCES item (name) ON UPDATE CASCADE)",
    "INSERT INTO price VALUES ('lamp', 1), ('desk', 2)",
    "INSERT INTO sale VALUES (1, 'lamp'), (2, 'desk')",
)
RENAMES = {"new key": [("lamp", "light")], "swap": [("lamp", "spare"), ("desk", "lamp"), ("spare", "desk")]}


@pytest.mark.parametrize("loses_all_logs", [False, True])
@pytest.mark.parametrize("editor", [0, 1])
def test_the_cascade_of_a_recovered_key_does_not_bring_former_rows_back(start, editor, loses_all_logs):
    trial = start(*SHOP)
    site = trial.sites[editor]
    trial.hub.stop()
    site.run("DELETE FROM remark WHERE words = 'deleted'")
    site.run("UPDATE remark SET words = 'new' WHERE words = 'old'")
    site.run("UPDATE item SET name = 'light' WHERE name = 'lamp'")
    for each in trial.sites if loses_all_logs else [site]:
        backups.remove_log(each, commands.system_of(trial, each))
    trial.start_hub()
    assert answer_much_later(trial, "merge") == [[("desk", "kept"), ("light", "kept"), ("light", "new")]] * 2


def answer_much_later(trial, answer):
    """Return each site's remarks after the answer."""
    clock.sleep(15)
    for question in trial.hub.conflicts():
        done = trial.hub.command("conflicts", "resolve", question["id"], f"--side={answer}", "--reason", "test")
        assert done.code == 0, done
    found = rows_of(trial, "SELECT * FROM remark")
    assert not trial.hub.conflicts()
    return found


@pytest.mark.parametrize("has_nodes", [False, True])
@pytest.mark.parametrize("is_asked_first", [False, True])
def test_a_cascade_does_not_take_restored_rows_out_of_the_question(start, is_asked_first, has_nodes):
    trial = start(*SHOP, has_nodes=has_nodes)
    clock.sleep(5)  # for the second node to finish the first copy
    source, copy = trial.sites
    backup = backups.dump(copy)
    source.run("DELETE FROM remark WHERE words = 'deleted'")
    source.run("UPDATE remark SET words = 'new' WHERE words = 'old'")
    clock.sleep(3)
    backups.restore(copy, backup, in_place=False)
    clock.sleep(5 if is_asked_first else 0)
    source.run("UPDATE item SET name = 'light' WHERE name = 'lamp'")
    assert answer_much_later(trial, "hub") == [[("desk", "kept"), ("light", "kept"), ("light", "new")]] * 2


@pytest.mark.parametrize("loses_log", [False, True])
@pytest.mark.parametrize("answer", ["source", "hub"])
def test_a_cascade_does_not_take_missing_rows_out_of_the_question(start, answer, loses_log):
    many = [("lamp", f"remark {number:03}") for number in range(150)]
    trial = start(*SHOP[:3], f"INSERT INTO remark VALUES ('desk', 'kept'), {str(many)[1:-1]}")
    source = trial.source
    trial.hub.stop()
    source.run("DELETE FROM remark WHERE item = 'lamp'")
    if loses_log:
        backups.remove_log(source, "source")
    trial.start_hub()
    clock.virtual.run_until(trial.hub.conflicts, 30)
    source.run("UPDATE item SET name = 'light' WHERE name = 'lamp'")
    kept = [("light", words) for _, words in many if answer == "hub"]
    assert answer_much_later(trial, answer) == [[("desk", "kept"), *kept]] * 2


def test_following_a_restore_brings_rows_back_under_the_new_key_of_their_parent(start):
    trial = start(*SHOP)
    source, copy = trial.sites
    backup, everything = backups.dump(copy), copy.run("SELECT * FROM remark")
    source.run("DELETE FROM remark WHERE words = 'deleted'")
    clock.sleep(3)
    backups.restore(copy, backup, in_place=False)
    source.run("UPDATE item SET name = 'light' WHERE name = 'lamp'")
    expected = sorted((item.replace("lamp", "light"), words) for item, words in everything)
    assert answer_much_later(trial, "copy") == [expected] * 2


@pytest.mark.parametrize("is_two_way", [True, False])
def test_a_new_key_waits_for_the_childrens_changes_while_a_long_transaction_is_read(start, is_two_way):
    trial = start(*SHOP, "CREATE TABLE sale (id int PRIMARY KEY)", is_two_way=is_two_way, starts_two_way=is_two_way)
    trial.source.run("UPDATE remark SET words = 'new' WHERE words != 'kept'")
    trial.source.run("UPDATE item SET name = 'light' WHERE name = 'lamp'")
    trial.source.run(
        "WITH RECURSIVE n (i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 6000) INSERT INTO sale SELECT i FROM n"
    )
    expected = sorted(trial.source.run("SELECT * FROM remark"))
    assert rows_of(trial, "SELECT * FROM remark") == [expected] * 2


def test_a_new_key_does_not_join_the_move_that_is_under_way(start):
    trial = start(*SHOP)
    source, copy = trial.sites
    source.run("UPDATE item SET name = 'table' WHERE name = 'desk'")
    clock.virtual.run_until(lambda: copy.run("SELECT * FROM item WHERE name = 'table'"), 5)
    source.run("UPDATE remark SET words = 'new' WHERE words != 'kept'")
    source.run("UPDATE item SET name = 'light' WHERE name = 'lamp'")
    expected = sorted(source.run("SELECT * FROM remark"))
    assert rows_of(trial, "SELECT * FROM remark") == [expected] * 2


@pytest.mark.parametrize("is_two_way", [True, False])
@pytest.mark.parametrize("paused", ["source.remark.remark", "copy.remark.remark"])
@pytest.mark.parametrize("is_in_order", [True, False], ids=["in order", "foreign keys off"])
def test_a_new_key_waits_while_the_childrens_flow_is_paused(request, start, is_two_way, paused, is_in_order):
    """With foreign keys off it sets off no cascade, and so need not wait."""
    if is_in_order:
        request.getfixturevalue("in_order")
    trial = start(*SHOP, is_two_way=is_two_way, starts_two_way=is_two_way)
    actions.pause(trial.hub.store, paused)
    trial.source.run("UPDATE remark SET words = 'new' WHERE words != 'kept'")
    trial.source.run("UPDATE item SET name = 'light' WHERE name = 'lamp'")
    expected = sorted(trial.source.run("SELECT * FROM remark"))
    clock.sleep(20)
    if is_in_order:
        assert f"could cascade to rows of {paused}" in str(status(trial.hub.store)["flows"])
    actions.resume(trial.hub.store, paused)
    clock.sleep(5)
    assert rows_of(trial, "SELECT * FROM remark") == [expected] * 2


@pytest.mark.parametrize("renames", RENAMES)
@pytest.mark.parametrize("direction", ["--one-way", "--two-way"])
def test_a_new_key_waits_while_a_changed_flow_copies_the_children_again(start, direction, renames):
    trial = start(*SHOP, *CHILDREN_WITH_KEYS, starts_two_way=direction == "--one-way")
    trial.hub.stop()
    commands.edit_with_init(trial, "--to", "copy", direction)
    trial.source.run("UPDATE remark SET words = 'new' WHERE words != 'kept'")
    for old, new in RENAMES[renames]:
        trial.source.run(f"UPDATE item SET name = '{new}' WHERE name = '{old}'")
    queries = [f"SELECT * FROM {table}" for table in ("item", "remark", "price", "sale")]
    expected = [[sorted(trial.source.run(query))] * 2 for query in queries]
    trial.start_hub()
    clock.sleep(20)
    assert [[sorted(site.run(query)) for site in trial.sites] for query in queries] == expected
    assert not trial.hub.conflicts() and not trial.dead_letters()


@pytest.mark.parametrize("is_two_way", [True, False])
@pytest.mark.parametrize("obstacle", ["failure", "refusal"])
def test_a_new_key_waits_while_the_childrens_deletions_fail(start, monkeypatch, obstacle, is_two_way):
    trial = start(*SHOP, *CHILDREN_WITH_KEYS, is_two_way=is_two_way, starts_two_way=is_two_way)
    (source, copy), call = trial.sites, Writer._call

    def fail(writer, items):
        if any(item.write.deleted and "words" in item.write.key for item in items):
            raise Unavailable("The table is out of reach.")
        return call(writer, items)

    if obstacle == "failure":
        monkeypatch.setattr(Writer, "_call", fail)
    else:
        copy.run("CREATE TRIGGER kept BEFORE DELETE ON remark BEGIN SELECT raise(ABORT, 'It is kept.'); END")
    source.run("UPDATE remark SET words = 'new' WHERE words != 'kept'")
    source.run("UPDATE item SET name = 'light' WHERE name = 'lamp'")
    queries = [f"SELECT * FROM {table}" for table in ("item", "remark", "price", "sale")]
    expected = [[sorted(source.run(query))] * 2 for query in queries]
    clock.sleep(40)
    assert ("lamp", "deleted") in copy.run("SELECT * FROM remark")
    monkeypatch.setattr(Writer, "_call", call)
    if obstacle == "refusal":
        copy.run("DROP TRIGGER kept")
        trial.hub.command("dlq", "replay", "--all")  # the rows under the new key fail once more, and follow later
    clock.sleep(60)
    assert [[sorted(site.run(query)) for site in trial.sites] for query in queries] == expected
    assert not trial.hub.conflicts() and not trial.dead_letters()


def test_a_new_key_waits_while_the_deletion_of_children_is_withheld(start):
    many = [("lamp", f"remark {number:03}") for number in range(150)]
    trial = start(*SHOP, f"INSERT INTO remark VALUES {str(many)[1:-1]}", is_two_way=False, starts_two_way=False)
    source, copy = trial.sites
    source.run("DELETE FROM remark WHERE words LIKE 'remark %'")
    answer_much_later(trial, "source")
    copy.run(f"INSERT INTO remark VALUES {str(many)[1:-1]}")
    trial.hub.command("verify")
    clock.virtual.run_until(trial.hub.conflicts, 60)
    source.run("UPDATE item SET name = 'light' WHERE name = 'lamp'")
    expected = sorted(source.run("SELECT * FROM remark"))
    assert answer_much_later(trial, "hub") == [expected] * 2


def test_a_new_key_does_not_wait_for_a_deletion_that_the_childrens_flow_leaves_out(start):
    trial = start(*SHOP, is_two_way=False, starts_two_way=False)
    (source, copy), document = trial.sites, commands.read_file(trial)
    document["flows"].append({**document["flows"][1], "entity": "remark", "deletes": False})
    commands.write_file(trial, document)
    commands.reload(trial)
    trial.hub.settle()
    copy.run("CREATE TRIGGER closed BEFORE INSERT ON remark BEGIN SELECT raise(ABORT, 'It is closed.'); END")
    source.run("INSERT INTO remark VALUES ('desk', 'refused')")
    clock.virtual.run_until(trial.dead_letters, 10)
    source.run("DELETE FROM remark WHERE words = 'refused'")
    source.run("UPDATE item SET name = 'light' WHERE name = 'lamp'")
    assert rows_of(trial, "SELECT name FROM item") == [[("desk",), ("light",)]] * 2
