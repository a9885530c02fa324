"""What seeds have found, in virtual time and mostly cut down to a few statements."""

import json
from contextlib import ExitStack

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import alterations, backups, catalogues, commands, dialects, verdicts
from tests.hub.randomised.column_types import AMOUNT, TAG
from tests.hub.randomised.dice import Dice
from tests.hub.randomised.events.file_changes import give_map
from tests.hub.randomised.events.registry import EVENTS
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.schema import Column, Table
from tests.hub.randomised.setups import SQLITE, Setup
from tests.hub.randomised.statements import Insert
from tests.hub.randomised.trial import trial_of
from tests.hub.site_schemas.test_files import rebuilt

pytestmark = pytest.mark.long

SETTLING_SECONDS = 15
ITEMS = "CREATE TABLE item (name text PRIMARY KEY, price int)"


@pytest.fixture
def start(tmp_path):
    """`start(*statements)` runs them in the source, and returns a trial whose hub has made its first copy."""

    def start(*statements, sites=2, is_started=True, **features):
        plan = Plan(1, Setup((SQLITE,) * sites, is_virtual=True, **features), ())
        trial = stack.enter_context(trial_of(plan, tmp_path, None, SETTLING_SECONDS))
        for statement in statements:
            trial.source.run(statement)
        if is_started:
            trial.start_hub()
            clock.sleep(3)
        return trial

    with ExitStack() as stack:
        yield start


def rows_of(trial, query):
    """Return what each site has once the hub has had time."""
    clock.sleep(SETTLING_SECONDS)
    return [sorted(site.run(query)) for site in trial.sites]


@pytest.mark.parametrize("pause", [0, 3])
@pytest.mark.parametrize("answer", ["source", "hub"])
@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE item SET price = 2 WHERE name = 'desk'",
        "UPDATE item SET stock = stock - 1 WHERE name = 'desk'",
        "UPDATE item SET name = 'table' WHERE name = 'desk'",
        "DELETE FROM item WHERE name = 'desk'",
        "INSERT INTO item VALUES ('chair', 1, 5)",
    ],
)
def test_the_answer_after_a_restore_also_covers_a_row_that_has_just_been_delivered(start, statement, answer, pause):
    trial = start(
        "CREATE TABLE item (name text PRIMARY KEY, price int, stock int)",
        "INSERT INTO item VALUES ('lamp', 1, 5), ('desk', 1, 5)",
    )
    (source, copy), document, everything = trial.sites, commands.read_file(trial), "SELECT * FROM item ORDER BY 1"
    document["entities"]["item"].setdefault("fields", {})["stock"] = {"merge": "sum", "start": "shared"}
    commands.write_file(trial, document)
    commands.reload(trial)
    clock.sleep(3)
    backup, expected = backups.dump(source), {"source": source.run(everything)}
    source.run("UPDATE item SET price = 2 WHERE name = 'lamp'")
    clock.sleep(3)
    copy.run(statement)
    expected["hub"] = copy.run(everything)
    clock.virtual.run_until(lambda: source.run(everything) == expected["hub"], 5)
    clock.sleep(pause)
    backups.restore(source, backup, in_place=False)
    clock.sleep(SETTLING_SECONDS)
    for question in trial.hub.conflicts():
        trial.hub.resolve(question, answer)
    assert rows_of(trial, everything) == [expected[answer]] * 2
    assert not trial.hub.conflicts()


def test_an_edit_in_a_lost_log_needs_no_question_about_a_row_that_was_replaced_long_before(start):
    trial = start(
        "CREATE TABLE item (name text PRIMARY KEY, price int, size int)", "INSERT INTO item VALUES ('a', 1, 1)"
    )
    source, copy = trial.sites
    copy.run("REPLACE INTO item VALUES ('a', 1, 2)")
    trial.hub.settle()
    trial.hub.stop()
    source.run("UPDATE item SET price = 3")
    backups.remove_log(source, "source")
    trial.start_hub()
    assert rows_of(trial, "SELECT * FROM item") == [[("a", 3, 2)]] * 2
    assert not trial.hub.conflicts()


@pytest.mark.parametrize("editor", [0, 1])
def test_a_json_document_keeps_its_text_when_both_sides_of_a_partition_have_merged_its_row(start, editor):
    trial = start(
        "CREATE TABLE item (name text PRIMARY KEY, price int, details json)",
        "INSERT INTO item VALUES ('lamp', 1, '[]')",
        has_nodes=True,
        is_mesh=True,
        has_outages=True,
    )
    document = '{"width": 1,  "colour": "red"}'
    trial.lines[trial.sites[1]].cut()
    clock.sleep(SETTLING_SECONDS)
    trial.sites[editor].run(f"UPDATE item SET details = '{document}'")
    clock.sleep(1)
    trial.sites[1 - editor].run("UPDATE item SET price = 2")
    clock.sleep(1)
    trial.mend_lines()
    assert rows_of(trial, "SELECT * FROM item") == [[("lamp", 2, document)]] * 2


def test_a_value_that_one_row_has_got_in_a_new_column_is_not_given_to_a_copys_new_row(start):
    trial = start(ITEMS, "INSERT INTO item VALUES ('lamp', 1), ('desk', 1)")
    source, copy = trial.sites
    source.run("ALTER TABLE item ADD size int")
    source.run("INSERT INTO item VALUES ('chair', 1, 7)")
    copy.run("INSERT INTO item (name, price) VALUES ('shelf', 1)")
    assert rows_of(trial, "SELECT name FROM item WHERE size IS NOT NULL") == [[("chair",)]] * 2


def make_two_way(trial):
    commands.edit_with_init(trial, "--to", "copy", "--two-way")
    commands.reload(trial)


@pytest.mark.parametrize("asks_about_clashes", [True, False])
@pytest.mark.parametrize("name", ["lamp", "desk"])
def test_a_row_that_only_a_copy_has_is_new_when_that_becomes_two_way(start, name, asks_about_clashes):
    trial = start(ITEMS, "INSERT INTO item VALUES ('lamp', 1)", starts_two_way=False)
    source, copy = trial.sites
    source.run("DELETE FROM item")
    trial.hub.settle()
    copy.run(f"INSERT INTO item VALUES ('{name}', 2)")
    commands.edit_with_init(trial, "--to", "copy", "--two-way")
    if not asks_about_clashes:
        document = commands.read_file(trial)
        document["entities"]["item"]["key_clash"] = "merge"
        commands.write_file(trial, document)
    commands.reload(trial)
    assert rows_of(trial, "SELECT * FROM item") == [[(name, 2)]] * 2


def test_a_row_whose_deletion_a_copy_has_refused_is_not_new_when_that_becomes_two_way(start):
    trial = start(ITEMS, "INSERT INTO item VALUES ('lamp', 1)", starts_two_way=False)
    source, copy = trial.sites
    for event in "UPDATE", "DELETE":
        copy.run(f"CREATE TRIGGER no_{event} BEFORE {event} ON item BEGIN SELECT RAISE(ABORT, 'no'); END")
    for statement in "UPDATE item SET price = 2", "DELETE FROM item":
        source.run(statement)
        clock.sleep(3)
    make_two_way(trial)
    assert rows_of(trial, "SELECT * FROM item") == [[], [("lamp", 1)]]


def test_a_deleted_row_that_a_copy_has_got_back_is_not_new_when_that_becomes_two_way(start):
    trial = start(ITEMS, "INSERT INTO item VALUES ('lamp', 1)", starts_two_way=False)
    source, copy = trial.sites
    source.run("DELETE FROM item")
    trial.hub.settle()
    copy.run("INSERT INTO item VALUES ('lamp', 1)")
    make_two_way(trial)
    assert rows_of(trial, "SELECT * FROM item") == [[], []]


def test_an_edit_in_a_gap_follows_an_equal_edit_that_was_never_sent(start):
    trial = start(ITEMS, "INSERT INTO item VALUES ('lamp', 1)")
    source, copy = trial.sites
    trial.hub.stop()
    for site in (source, copy):
        site.run("UPDATE item SET price = NULL")
        clock.sleep(1)
    trial.hub.start()
    trial.hub.settle()
    trial.hub.command("verify")
    source.run(ITEMS.replace("item", "new"))
    for statement in "INSERT INTO new SELECT * FROM item", "DROP TABLE item", "ALTER TABLE new RENAME TO item":
        source.run(statement)
    source.run("UPDATE item SET price = 2")
    assert rows_of(trial, "SELECT price FROM item") == [[(2,)], [(2,)]]
    assert not trial.hub.conflicts()


def rebuild_and_edit(source):
    for statement in [*rebuilt("item", "name text PRIMARY KEY, price int", "*"), "UPDATE item SET price = 3"]:
        source.run(statement)


SET_AND_CLEARED = "UPDATE item SET price = 1", "UPDATE item SET price = NULL"
ENTERED_AGAIN = ("REPLACE INTO item SELECT * FROM item",)


@pytest.mark.parametrize(("price", "statements"), [("NULL", SET_AND_CLEARED), ("1", ENTERED_AGAIN)])
def test_an_edit_in_a_gap_follows_an_unsent_edit_from_before_the_log_was_last_read_whole(start, price, statements):
    trial = start(ITEMS, f"INSERT INTO item VALUES ('lamp', {price})")
    for statement in statements:
        trial.sites[1].run(statement)
    trial.hub.settle()
    rebuild_and_edit(trial.source)
    assert rows_of(trial, "SELECT price FROM item") == [[(3,)], [(3,)]]
    assert not trial.hub.conflicts()


@pytest.mark.parametrize("is_stopped", [False, True])
def test_an_edit_in_a_gap_counts_although_another_site_changes_the_value_and_changes_it_back(start, is_stopped):
    """The source's log has a change before the gap, so the hub reads on for a page before it hears of the gap."""
    trial = start(ITEMS, "INSERT INTO item VALUES ('lamp', NULL)")
    if is_stopped:
        trial.hub.stop()
    trial.source.run("INSERT INTO item VALUES ('desk', 3)")
    rebuild_and_edit(trial.source)
    clock.sleep(2 * is_stopped)
    for statement in SET_AND_CLEARED:
        trial.sites[1].run(statement)
    clock.sleep(2 * is_stopped)
    trial.start_hub()
    assert rows_of(trial, "SELECT price FROM item WHERE name = 'lamp'") == [[(3,)], [(3,)]]
    assert not trial.hub.conflicts()


def create_items(trial, *columns):
    """Return a table with three rows that the oracle knows, once all sites have it."""
    trial._prepare(Dice(1))
    table = trial.schema["item"] = Table("item", key=("tag",))
    table.add(Column("tag", TAG, is_nullable=False))
    for name in "order", *columns:
        table.add(Column(name, AMOUNT))
    trial.migrate([dialects.create_table(table, trial.schema, SQLITE, Dice(1))])
    with trial.application.transaction(trial.source) as transaction:
        transaction.run(Insert(table, [{"tag": tag} for tag in ("bed", "desk", "lamp")]))
    trial.agree()
    return table


def test_the_operator_answers_again_if_a_migration_has_outdated_the_answer(tmp_path):
    """The first answer comes after the column is dropped, and before the hub has noticed that."""
    with trial_of(Plan(1, Setup((SQLITE, SQLITE), is_virtual=True), ()), tmp_path, None, SETTLING_SECONDS) as trial:
        table = create_items(trial, "price")
        alterations.rebuild(trial, table, edits=lambda name: [f"DELETE FROM {name} WHERE tag = 'bed'"])
        trial.await_none(lambda: [] if trial.hub.conflicts() else ["The hub has not asked."])
        EVENTS["drop_column"].run(trial, Dice(1))
        trial.agree()
        answered = json.loads(trial.hub.command("conflicts", "list", "--status", "resolved").out)
        assert [each["kind"] for each in answered].count("deletions") == 2


def test_the_operator_answers_in_spite_of_always_if_a_rebuild_follows_the_drop(tmp_path):
    """The hub notices both at once, so it cannot tell them from the load of an older dump."""
    setup = Setup((SQLITE, SQLITE), is_virtual=True, asks_about_drops=True)
    with trial_of(Plan(1, setup, ()), tmp_path, None, SETTLING_SECONDS) as trial:
        table = create_items(trial, "price", "size", "weight")
        trial.questions.answer = "always"
        for _ in range(2):  # the second needs no question
            EVENTS["drop_column"].run(trial, Dice(1))
            trial.agree()
        EVENTS["drop_column"].run(trial, Dice(1))
        alterations.rebuild(trial, table)
        trial.agree()
        answered = json.loads(trial.hub.command("conflicts", "list", "--status", "resolved").out)
        assert [each["kind"] for each in answered] == ["dropped", "dropped"]


def rebuild_after_a_repeated_null(start, selection):
    """The copy enters a row again, in which the hub sends only the size.  Then the source's table is built again."""
    columns = "name text PRIMARY KEY, price int, size int"
    trial = start(f"CREATE TABLE item ({columns})", "INSERT INTO item VALUES ('lamp', 1, 1)")
    source, copy = trial.sites
    source.run("UPDATE item SET price = NULL")
    trial.hub.settle()
    copy.run("REPLACE INTO item VALUES ('lamp', NULL, 2)")
    trial.hub.settle()
    trial.hub.stop()
    for statement in rebuilt("item", columns, selection):
        source.run(statement)
    return trial


def test_an_edit_of_a_rebuilt_table_follows_a_null_that_was_repeated_before(start):
    trial = rebuild_after_a_repeated_null(start, "*")
    trial.source.run("UPDATE item SET price = 3")
    trial.start_hub()
    assert rows_of(trial, "SELECT * FROM item") == [[("lamp", 3, 2)]] * 2
    assert not trial.hub.conflicts()


def test_an_older_dump_does_not_replace_a_repeated_null_without_a_question(start):
    trial = rebuild_after_a_repeated_null(start, "name, 1, 1")
    trial.start_hub()
    assert rows_of(trial, "SELECT * FROM item") == [[("lamp", 1, 1)], [("lamp", None, 2)]]
    assert trial.hub.conflicts()


def test_an_edit_before_the_converted_values_have_reached_the_copy_is_reported(start):
    """The copy has the new type but the old unit, so nothing says which unit the edit has."""
    rows = "('bed', '1'), ('cot', '2'), ('desk', '3'), ('lamp', '4')"
    trial = start(ITEMS.replace("price int", "price text"), f"INSERT INTO item VALUES {rows}")
    source, copy = trial.sites
    source.run(ITEMS.replace("item", "new"))
    for statement in "INSERT INTO new SELECT name, price * 100 FROM item", "DROP TABLE item":
        source.run(statement)
    source.run("ALTER TABLE new RENAME TO item")
    is_converted = "SELECT 1 FROM pragma_table_info('item') WHERE name = 'price' AND lower(type) = 'int'"
    assert clock.virtual.run_until(lambda: copy.run(is_converted), 60, every=0.01)
    clock.sleep(0.01)
    copy.run("UPDATE item SET price = 7 WHERE name = 'lamp'")
    assert rows_of(trial, "SELECT price FROM item") == [[(100,), (200,), (300,), (400,)]] * 2
    assert [(each["kind"], each["payload"]) for each in trial.dead_letters()] == [("report", {"price": 7})]


def test_a_two_way_table_is_copied_again_under_another_unique_index(start):
    trial = start(
        "CREATE TABLE part (code int NOT NULL, tag text NOT NULL)",
        "CREATE UNIQUE INDEX by_code ON part (code)",
        "INSERT INTO part VALUES (1, 'a'), (2, 'b')",
    )
    for statement in "DROP INDEX by_code", "CREATE UNIQUE INDEX by_tag ON part (tag)", "UPDATE part SET code = 3":
        trial.source.run(statement)
    clock.sleep(30)
    trial.sites[1].run("UPDATE part SET code = 4 WHERE tag = 'b'")
    assert rows_of(trial, "SELECT code, tag FROM part") == [[(3, "a"), (4, "b")]] * 2


def start_with_subset(start):
    trial = start(
        "CREATE TABLE client (id integer PRIMARY KEY, name text, shop_id int, floor int DEFAULT 0)",
        "INSERT INTO client VALUES (1, 'ann', 1, 0)",
    )
    document = commands.read_file(trial)
    document["systems"]["copy"]["subset"] = "shop_id = 1"
    commands.write_file(trial, document)
    commands.reload(trial)
    clock.sleep(3)
    return trial


@pytest.mark.parametrize("entering", [0, 1])
@pytest.mark.parametrize("is_in_backup", [True, False])
def test_a_row_that_has_left_the_subset_is_neither_doubled_nor_replaced_after_a_restore(start, entering, is_in_backup):
    trial = start_with_subset(start)
    office, branch = trial.sites
    earlier = backups.dump(branch)
    trial.sites[entering].run("INSERT INTO client (name, shop_id) VALUES ('bob', 1)")
    clock.sleep(3)
    office.run("UPDATE client SET floor = 1 WHERE name = 'bob'")
    clock.sleep(3)
    backup = backups.dump(branch) if is_in_backup else earlier
    office.run("UPDATE client SET shop_id = 2 WHERE name = 'bob'")
    clock.sleep(3)
    trial.hub.stop()
    backups.restore(branch, backup, in_place=False)
    branch.run("INSERT INTO client (name, shop_id) VALUES ('cy', 1)")
    trial.hub.start()
    clock.sleep(SETTLING_SECONDS)
    for question in trial.hub.conflicts():
        trial.hub.resolve(question, "hub")
    ann, bob, cy = ("ann", 1), ("bob", 2), ("cy", 1)
    assert rows_of(trial, "SELECT name, shop_id FROM client") == [[ann, bob, cy], [ann, cy]]


@pytest.mark.parametrize("shop", [2, 1])
def test_a_restored_branch_enters_a_row_after_the_answer(start, shop):
    trial = start_with_subset(start)
    branch = trial.sites[1]
    backup = backups.dump(branch)
    branch.run(f"INSERT INTO client (name, shop_id) VALUES ('bob', {shop})")
    clock.sleep(5)
    backups.restore(branch, backup, in_place=False)
    clock.sleep(SETTLING_SECONDS)
    for question in trial.hub.conflicts():
        trial.hub.resolve(question, "hub")
    clock.sleep(5)
    branch.run("INSERT INTO client (name, shop_id) VALUES ('cy', 1)")
    assert rows_of(trial, "SELECT name FROM client")[0] == [("ann",), ("bob",), ("cy",)]


@pytest.mark.parametrize("pause", [0, 3])
def test_a_row_that_was_replaced_just_before_its_table_was_built_again_needs_no_question(start, pause):
    trial = start(ITEMS, "INSERT INTO item VALUES ('lamp', NULL)")
    source, copy = trial.sites
    copy.run("REPLACE INTO item VALUES ('lamp', NULL)")
    clock.sleep(3)
    source.run("REPLACE INTO item VALUES ('lamp', 2)")
    clock.sleep(pause)
    source.run(ITEMS.replace("item", "new"))
    for statement in "INSERT INTO new SELECT * FROM item", "DROP TABLE item", "ALTER TABLE new RENAME TO item":
        source.run(statement)
    assert rows_of(trial, "SELECT * FROM item") == [[("lamp", 2)]] * 2


@pytest.mark.parametrize("pause", [0, 3])
def test_an_edit_of_a_column_that_was_left_out_counts_although_an_echo_shows_it_first(start, pause):
    trial = start("CREATE TABLE item (name text PRIMARY KEY, price int, size int)")
    (source, copy), text, document = trial.sites, trial.hub.file.read_text(), commands.read_file(trial)
    source.run("INSERT INTO item VALUES ('lamp', 1, 1)")
    clock.sleep(3)
    for system in document["systems"]:
        give_map(document["flows"], system, "item", {"price": "price"})
    commands.write_file(trial, document)
    commands.reload(trial)
    clock.sleep(3)
    copy.run("UPDATE item SET size = 2")
    clock.sleep(3)
    source.run("UPDATE item SET price = 2")
    clock.virtual.run_until(lambda: copy.run("SELECT price FROM item") == [(2,)], 5)
    clock.sleep(pause)
    trial.hub.kill()
    trial.hub.file.write_text(text)
    trial.start_hub()
    assert rows_of(trial, "SELECT * FROM item") == [[("lamp", 2, 2)]] * 2


def test_a_table_that_was_copied_again_leaves_and_returns_under_its_own_name(start):
    trial = start(ITEMS, "CREATE TABLE note (words text)", "INSERT INTO note VALUES ('old')")
    trial.source.run("ALTER TABLE note ADD size int DEFAULT 1")
    assert rows_of(trial, "SELECT * FROM note") == [[("old", 1)]] * 2
    code, output = trial.runtime.remove(["--table", "note"])
    assert code == 0, output
    trial.source.run("INSERT INTO note VALUES ('new', 2)")
    assert rows_of(trial, "SELECT * FROM note")[1] == [("old", 1)]
    commands.edit_with_init(trial, "--tables", "note")
    commands.reload(trial)
    assert rows_of(trial, "SELECT * FROM note") == [[("new", 2), ("old", 1)]] * 2


def test_a_dropped_table_leaves_no_dead_letter_behind(start):
    trial = start(ITEMS, "CREATE TABLE note (name text PRIMARY KEY)", is_two_way=False, starts_two_way=False)
    source, copy = trial.sites
    copy.run("CREATE TRIGGER refusal BEFORE INSERT ON note BEGIN SELECT RAISE(ABORT, 'no notes'); END")
    source.run("INSERT INTO note VALUES ('refused')")
    clock.until(trial.dead_letters, SETTLING_SECONDS)
    source.run("DROP TABLE note")
    clock.until(lambda: not copy.run("SELECT 1 FROM sqlite_schema WHERE name = 'note'"), 60)
    assert trial.dead_letters() == []


@pytest.mark.parametrize("pause", [0, 10])
def test_a_table_without_a_key_gets_a_reference_to_generated_ids(start, pause):
    trial = start(
        "CREATE TABLE shelf (id integer PRIMARY KEY, name text)",
        "CREATE TABLE note (words text)",
        "INSERT INTO shelf VALUES (1, 'top')",
        "INSERT INTO note VALUES ('old')",
    )
    trial.source.run("ALTER TABLE note ADD shelf integer REFERENCES shelf (id)")
    clock.sleep(pause)
    trial.source.run("INSERT INTO note VALUES ('new', 1)")
    query = "SELECT words, name FROM note LEFT JOIN shelf ON id = shelf"
    assert rows_of(trial, query) == [[("new", "top"), ("old", None)]] * 2
    assert not trial.hub.conflicts()


def test_a_copy_keeps_its_edits_while_its_table_without_a_key_gets_a_reference_to_generated_ids(start):
    trial = start("CREATE TABLE shelf (id integer PRIMARY KEY, name text)", "CREATE TABLE note (size int)")
    source, copy = trial.sites
    source.run("ALTER TABLE note ADD shelf integer REFERENCES shelf (id)")
    for size in range(20):
        copy.run(f"INSERT INTO note (size) VALUES ({size})")
        clock.sleep(0.5)
    assert rows_of(trial, "SELECT size FROM note") == [[(size,) for size in range(20)]] * 2
    assert trial.dead_letters() == []


@pytest.mark.parametrize("writer", [0, 1])
@pytest.mark.parametrize("freeing", ["UPDATE item SET name = 'desk'", "DELETE FROM item"])
def test_a_new_row_under_a_freed_key_keeps_its_null_in_spite_of_a_default(start, freeing, writer):
    trial = start(
        "CREATE TABLE item (name text PRIMARY KEY, price int DEFAULT 5)", "INSERT INTO item VALUES ('lamp', 1)"
    )
    trial.source.run(freeing)
    trial.hub.settle()
    trial.sites[writer].run("INSERT INTO item VALUES ('lamp', NULL)")
    assert rows_of(trial, "SELECT price FROM item WHERE name = 'lamp'") == [[(None,)]] * 2


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "RESTRICT"])
@pytest.mark.parametrize("referenced", ["name", "code"])
def test_a_copy_that_is_restored_to_before_a_change_of_key_is_repaired(start, referenced, action):
    reference = f"REFERENCES shelf ({referenced}) ON UPDATE CASCADE ON DELETE {action}"
    trial = start(
        "CREATE TABLE shelf (name text PRIMARY KEY, code text NOT NULL UNIQUE)",
        f"CREATE TABLE item (name text PRIMARY KEY, shelf text {reference})",
        "INSERT INTO shelf VALUES ('top', 'a')",
        f"INSERT INTO item SELECT 'lamp', {referenced} FROM shelf",
        is_two_way=False,
        starts_two_way=False,
    )
    source, copy = trial.sites
    backup = backups.dump(copy)
    for name in "middle", "low":
        source.run(f"UPDATE shelf SET name = '{name}'")
        clock.sleep(3)
    backups.restore(copy, backup, in_place=False)
    clock.sleep(60)
    query = f"SELECT item.name, shelf.* FROM shelf LEFT JOIN item ON shelf = shelf.{referenced}"
    assert rows_of(trial, query) == [[("lamp", "low", "a")]] * 2
    assert trial.dead_letters() == []


@pytest.mark.parametrize("writers", [[0], [1], [0, 1], [1, 0], [1, 2], [2, 1, 0]], ids=str)
def test_changes_that_restored_nodes_read_again_are_no_lost_updates(start, writers):
    trial = start(ITEMS, "INSERT INTO item VALUES ('lamp', 0)", sites=3, has_nodes=True, is_mesh=True)
    clock.sleep(5)
    trial.sites[writers[0]].run("UPDATE item SET price = 1")
    clock.sleep(3)
    trial.hub.back_up()
    for writer in writers:
        clock.sleep(5)
        trial.sites[writer].run("UPDATE item SET price = price + 1")
    clock.sleep(3)
    trial.hub.restore()
    trial.start_hub()
    assert rows_of(trial, "SELECT price FROM item") == [[(1 + len(writers),)]] * 3
    assert not trial.hub.conflicts()

    trial.hub.stop()
    for amount, site in enumerate(trial.sites[:2], 1):
        site.run(f"UPDATE item SET price = price + {amount}")
    trial.start_hub()
    clock.sleep(SETTLING_SECONDS)
    assert [each["kind"] for each in trial.hub.conflicts()] == ["counter"]


@pytest.mark.parametrize("incident", ["restored hub", "lost log"])
def test_a_deletion_whose_echo_is_lost_is_no_loss_when_a_table_without_a_key_is_copied_again(start, incident):
    trial = start("CREATE TABLE note (words text)", "INSERT INTO note VALUES ('kept')")
    source, copy = trial.sites
    copy.run("INSERT INTO note VALUES ('gone'), ('gone')")
    clock.sleep(3)
    trial.hub.back_up()
    clock.sleep(3)
    copy.run("DELETE FROM note WHERE words = 'gone'")
    clock.virtual.run_until(lambda: source.run("SELECT * FROM note") == [("kept",)], 5)
    if incident == "lost log":
        trial.hub.stop()
        backups.remove_log(source, "source")
    else:
        clock.sleep(3)
        trial.hub.restore()
    trial.start_hub()
    clock.sleep(SETTLING_SECONDS)
    source.run("ALTER TABLE note ADD size int DEFAULT 1")
    assert rows_of(trial, "SELECT * FROM note") == [[("kept", 1)]] * 2
    assert trial.dead_letters() == []


def test_the_removal_of_the_hub_leaves_nothing_in_a_copy_that_was_two_way(start):
    trial = start("CREATE TABLE shelf (id integer PRIMARY KEY, name text)", "INSERT INTO shelf VALUES (1, 'top')")
    copy = trial.sites[1]
    commands.edit_with_init(trial, "--to", "copy", "--one-way")
    commands.reload(trial)
    commands.follow_advice(trial)
    assert "crdtsync_copy_reused" in catalogues.traces(copy)
    code, output = trial.runtime.remove([])
    assert code == 0, output
    assert not catalogues.traces(copy)


# These depend on the timing of many steps, so their plans are written out up to the failure.
TIMED_PLANS = [
    pytest.param(
        139,
        Setup((SQLITE,) * 3, is_virtual=True, reshapes=True, asks_about_drops=True),
        "create_tables_for_migrations write start_hub write write stop_hub write agree work write write agree work "
        "back_up_hub work agree restore_hub start_hub agree answer_to_follow stop_hub write_in_source add_id_column "
        "write_in_source add_unique_index",
        id="false loss",
    ),
    pytest.param(
        158,
        Setup((SQLITE,) * 2, is_virtual=True, is_contended=True, has_subsets=True, asks_about_drops=True),
        "create_contended_tables create_divided_tables write start_hub write write agree work write write agree write "
        "trade make_one_way write work agree write make_two_way write work agree",
        id="early move",
    ),
    pytest.param(
        7017,
        Setup((SQLITE,) * 2, is_virtual=True, has_incidents=True, has_nodes=True),
        "agree back_up_hub agree restore_hub",
        id="false counter",
    ),
    pytest.param(
        7144,
        Setup(
            (SQLITE,) * 2,
            is_two_way=False,
            starts_two_way=False,
            is_virtual=True,
            invents_tables=True,
            is_contended=True,
            has_long_values=True,
            reshapes=True,
            has_outages=True,
            is_distant=True,
            has_incidents=True,
        ),
        "create_table create_table fill create_tables_for_migrations create_contended_tables write start_hub write "
        "write agree work write write agree start_readers work kill_and_start_hub work kill_and_start_hub agree "
        "answer_to_keep kill_hub write_in_source add_primary_key write start_hub write_steadily agree start_readers "
        "work kill_and_start_hub work contend kill_and_start_hub agree back_up_database work work restore_database",
        id="undone key change",
    ),
    pytest.param(
        9540781,
        Setup((SQLITE,) * 2, is_virtual=True, has_subsets=True, migrates=True, has_nodes=True),
        "create_tables_for_migrations create_divided_tables write start_hub write write agree work write write agree "
        "answer_to_follow write rename_table write_steadily write write_steadily agree",
        id="renamed table with a blank column",
    ),
    pytest.param(
        9540519,
        Setup(
            (SQLITE,) * 3,
            is_two_way=False,
            starts_two_way=False,
            is_virtual=True,
            grows=True,
            reshapes=True,
            has_outages=True,
            has_nodes=True,
        ),
        f"create_tables_for_migrations write start_hub write write add_table write {'write_steadily ' * 6}"
        "agree work write write agree",
        id="reused id in a new table of a one-way office",
    ),
]


@pytest.mark.parametrize(("seed", "setup", "events"), TIMED_PLANS)
def test_a_plan_that_has_found_a_fault_passes(seed, setup, events, tmp_path):
    plan = Plan.with_events(seed, setup, events.split())
    verdicts.require_success(plan, tmp_path, "pytest tests/hub/randomised/test_findings.py -m long")


def test_a_reload_that_reads_many_copies_again_keeps_its_heartbeat(start):
    trial = start(*(f"CREATE TABLE item{number} (name text PRIMARY KEY)" for number in range(14)))
    for direction in "--one-way", "--two-way":
        commands.edit_with_init(trial, "--to", commands.system_of(trial, trial.sites[1]), direction)
        clock.sleep(1.01 - clock.time() % 1)  # so that the wait for the next second is long
        commands.reload(trial)
        trial.hub.settle()
    trial.sites[1].run("INSERT INTO item0 VALUES ('lamp')")
    assert rows_of(trial, "SELECT * FROM item0") == [[("lamp",)]] * 2
