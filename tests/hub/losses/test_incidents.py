"""The one question after a gap shows one result for each field, and no personal data."""

import json
from decimal import Decimal

import pytest

from crdtsync.hub import Unavailable
from crdtsync.hub.operations import actions, previews, views
from crdtsync.hub.records.flow_conflicts import result
from crdtsync.hub.recovery.open_gaps import note_gap
from crdtsync.hub.store import state
from crdtsync.hub.store.pii import MASK
from tests.hub.losses.site import execute, flow, rows

FLOWS = flow("erp", extra="verify_every = 0") + flow("branch", extra="verify_every = 0")
PLAIN = f'[hub]\npii_key = "{"A" * 43}="\n[entities.items]\nfields.price = "lww"\n'
PUBLIC, PERSONAL = PLAIN + 'fields.name = "lww"\n', PLAIN + "fields.name = { pii = true }\n"
COUNTED = PUBLIC.replace('price = "lww"', 'price = { merge = "sum", type = "integer" }')


def start_pair(site, entities=PUBLIC):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Alice', 10), ('2', 'Alice', 20)")
    site.start(FLOWS, entities=entities)
    return erp, branch


def write_in_lost_logs(site, statements, entities=PUBLIC):
    site.stop()
    for database, statement in statements:
        execute(database, statement)
        database.lose_log()
    site.start(FLOWS, entities=entities)
    site.until(lambda: views.incident(site.store))


def results(conflict, system):
    (side,) = (side for side in conflict["sides"] if side["system"] == system)
    return [(each["record"], each["field"], each["value"]) for each in side["results"]]


@pytest.mark.parametrize(("side", "outcome", "left"), [("erp", "deleted", 0), ("hub", "kept", 2)])
def test_rows_that_both_systems_lack_have_one_result(site, side, outcome, left):
    pair = start_pair(site)
    write_in_lost_logs(site, [(each, "DELETE FROM items") for each in pair])
    question = views.incident(site.store)
    assert {value for _, _, value in results(question, side)} == {outcome}
    actions.resolve(site.store, question["id"], side=side, by="test", reason="Checked.")
    site.wait(5)
    site.until(lambda: not site.status())
    assert [len(rows(each)) for each in pair] == [left, left]


@pytest.mark.parametrize("at_first", [PUBLIC, PERSONAL], ids=["declared later", "declared before"])
@pytest.mark.parametrize("is_restore", [False, True])
def test_results_mask_personal_values(site, at_first, is_restore):
    erp, branch = start_pair(site, at_first)
    renames = [(erp, "UPDATE items SET name = 'Alicia'"), (branch, "UPDATE items SET name = 'Alison'")]
    if is_restore:
        backup = erp.back_up()
        execute(*renames[0])
        site.wait(3)
        erp.restore(backup)
        site.question()
    else:
        write_in_lost_logs(site, renames, at_first)
    site.start(FLOWS, entities=PERSONAL)
    shown = [views.conflict(site.store, each["id"]) for each in site.conflicts()]
    assert {value for _, _, value in results(shown[0], "erp")} == {MASK}
    assert "Ali" not in str([shown, views.incident(site.store), list(views.conflict_log(site.store))])


@pytest.mark.parametrize(("side", "total"), [("hub", 6), ("erp", 9)])
def test_one_answer_covers_what_was_written_since_a_restore(site, side, total):
    erp, branch = start_pair(site, COUNTED)
    execute(erp, "INSERT INTO items VALUES ('3', 'Alice', 30)")
    site.wait(3)
    backup = erp.back_up()
    execute(erp, "UPDATE items SET price = price - 3")
    site.wait(3)
    erp.restore(backup)
    site.question()
    execute(erp, "UPDATE items SET price = price - 1 WHERE id = '1'")
    execute(branch, "DELETE FROM items WHERE id = '2'")
    site.wait(3)
    question = site.question()
    assert {("items:1", "price", total), ("items:2", "", "deleted"), ("items:3", "price", total + 21)} <= {
        *results(question, side)
    }
    actions.resolve(site.store, question["id"], side=side, by="test", reason="Checked.")
    expected = [("1", "Alice", total), ("3", "Alice", total + 21)]
    site.until(lambda: rows(erp) == rows(branch) == expected and not site.status())


@pytest.mark.long
@pytest.mark.parametrize("side", ["erp", "branch"])
def test_the_total_of_two_restored_databases_is_shown_as_it_will_be(site, side):
    erp, branch = pair = start_pair(site, COUNTED)
    backups = [each.back_up() for each in pair]
    execute(erp, "UPDATE items SET price = price - 3 WHERE id = '1'")
    site.wait(3)
    for database, backup in zip(pair, backups, strict=True):
        database.restore(backup)
    site.question()
    site.wait(3)
    execute(erp, "UPDATE items SET price = price - 1 WHERE id = '1'")
    site.wait(3)
    question = site.question()
    assert results(question, side) == [("items:1", "price", 9)]
    actions.resolve(site.store, question["id"], side=side, by="test", reason="Checked.")
    site.wait(5)
    assert (rows(erp)[0][2], rows(branch)[0][2], site.status()) == (9, 9, [])


@pytest.mark.long
@pytest.mark.parametrize("is_deleted", [True, False])
def test_the_question_about_a_returned_row_lapses_once_all_sides_agree(site, is_deleted):
    erp, branch = start_pair(site, PUBLIC + 'key_clash = "merge"\n')
    backup = erp.back_up()
    execute(erp, "DELETE FROM items WHERE id = '2'")
    site.wait(3)
    erp.restore(backup)
    assert ("items:2", "", "kept") in results(site.question(), "erp")
    if is_deleted:
        execute(erp, "DELETE FROM items WHERE id = '2'")
    else:
        execute(branch, "INSERT INTO items VALUES ('2', 'Alice', 20)")
    site.wait(3)
    assert [each["status"] for each in views.conflict_log(site.store) if each["kind"] == "held"] == ["lapsed"]
    site.until(lambda: rows(erp) == rows(branch) and not site.status())
    assert len(rows(erp)) == (1 if is_deleted else 2)


@pytest.mark.parametrize(("side", "total"), [("hub", 6), ("erp", 9)])
def test_a_sale_in_a_restored_database_counts_with_either_answer(site, side, total):
    erp, branch = start_pair(site, COUNTED)
    backup = erp.back_up()
    execute(erp, "UPDATE items SET price = price - 3 WHERE id = '1'")
    site.wait(3)
    erp.restore(backup)
    site.question()
    execute(erp, "UPDATE items SET price = price - 1 WHERE id = '1'")
    site.wait(3)
    assert results(site.question(), side) == [("items:1", "price", total)]
    site.answer(side)
    site.wait(5)
    assert (rows(erp)[0][2], rows(branch)[0][2], site.status()) == (total, total, [])


@pytest.mark.parametrize(("side", "outcome", "left"), [("erp", "deleted", 1), ("hub", "kept", 2)])
def test_a_missing_row_that_is_inserted_again_leaves_the_preview(site, side, outcome, left):
    erp, branch = start_pair(site)
    erp.lose_log()
    execute(erp, "DELETE FROM items")
    site.question()
    execute(erp, "INSERT INTO items VALUES ('1', 'Alice', 10)")
    site.wait(1)
    assert results(site.question(), side) == [("items:2", "", outcome)]
    site.answer(side)
    site.until(lambda: len(rows(erp)) == len(rows(branch)) == left and not site.status())


def test_the_question_lapses_once_all_missing_rows_are_inserted_again(site):
    erp, branch = start_pair(site)
    erp.lose_log()
    execute(erp, "DELETE FROM items")
    site.question()
    execute(erp, "INSERT INTO items VALUES ('1', 'Alice', 10), ('2', 'Alice', 20)")
    site.until(lambda: not site.conflicts() and not site.status())
    assert len(rows(branch)) == 2


def test_a_preview_that_is_wrongly_empty_causes_only_one_further_pass(site, monkeypatch):
    erp, _ = start_pair(site)
    erp.lose_log()
    execute(erp, "DELETE FROM items")
    question, ends = site.question(), set()
    site.wait(3)
    monkeypatch.setattr(previews, "_is_at_stake", lambda *_: False)
    for _ in range(100):
        ends.add(site.store.logs.get(state.VERIFIED + question["flow"])["finished"])
        site.wait(0.1)
    assert (len(ends), site.question()["id"]) == (2, question["id"])


def test_a_question_about_a_decimal_counter_can_be_listed_as_json(site):
    erp, _ = start_pair(site, COUNTED.replace("integer", "decimal"))
    backup = erp.back_up()
    execute(erp, "UPDATE items SET price = price - 3 WHERE id = '1'")
    site.wait(3)
    erp.restore(backup)
    site.question()
    execute(erp, "UPDATE items SET price = price - 0.25 WHERE id = '1'")
    site.wait(3)
    (question,) = json.loads(json.dumps(site.conflicts()))
    totals = {side["system"]: Decimal(side["results"][0]["value"]) for side in question["sides"]}
    assert totals == {"erp": 9.75, "branch": 6.75, "hub": 6.75, "merge": 6.75}


@pytest.mark.long
@pytest.mark.parametrize(("side", "kept", "deleted"), [("hub", "3", "2"), ("erp", "2", "3")])
def test_a_restore_that_reverts_a_change_of_key_leaves_one_row(site, side, kept, deleted):
    erp, branch = start_pair(site)
    backup = erp.back_up()
    execute(branch, "UPDATE items SET id = '3' WHERE id = '2'")
    site.wait(3)
    erp.restore(backup)
    assert set(results(site.question(), side)) >= {(f"items:{kept}", "", "kept"), (f"items:{deleted}", "", "deleted")}
    site.answer(side)
    site.wait(5)
    assert rows(erp) == rows(branch) == [("1", "Alice", 10), (kept, "Alice", 20)]
    assert not site.status()


@pytest.mark.long
def test_a_side_follows_a_write_that_was_under_way_when_the_question_opened(site):
    erp, branch, depot = map(site.database, ("erp", "branch", "depot"))
    execute(erp, "INSERT INTO items VALUES ('1', 'Alice', 10)")
    site.start(FLOWS + flow("depot", extra="verify_every = 0"), entities=PUBLIC)

    def lose_answer(call):
        if call.server is depot and call.commits and rows(depot)[0][1] == "Alison":
            site.network.after_call = lambda call: None
            raise Unavailable("The connection was lost.")

    erp.is_up = False
    execute(erp, "UPDATE items SET name = 'Alicia'")
    erp.lose_log()
    site.wait(1)
    depot.log_delay, site.network.after_call = 15, lose_answer
    execute(branch, "UPDATE items SET name = 'Alison'")
    site.until(lambda: rows(depot)[0][1] == "Alison")
    erp.is_up = True
    site.until(lambda: erp.lineage.slots)
    execute(erp, "UPDATE items SET price = 11")
    assert results(site.question(), "depot") == [("items:1", "name", "Alice")]
    depot.log_delay = 0
    site.wait(3)
    assert results(site.question(), "depot") == [("items:1", "name", "Alison")]


def test_the_question_about_a_loaded_dump_stays_through_later_edits_and_a_further_gap(site):
    """A person who is just answering it would be asked again."""
    erp, branch = start_pair(site)
    execute(erp, "INSERT INTO items VALUES ('3', 'Alice', 30)")
    site.wait(3)
    backup = erp.back_up()
    execute(erp, "UPDATE items SET name = 'Alicia'")
    site.wait(3)
    erp.restore(backup)
    question = site.question()
    execute(branch, "UPDATE items SET name = 'Alison' WHERE id <> '1'")
    site.wait(3)
    note_gap(site.store, question["flow"], "lost", "The table was created.", is_replaced=True)
    site.wait(5)
    assert site.question()["id"] == question["id"]
    site.answer("hub")
    site.wait(5)
    site.until(lambda: not site.status())
    assert rows(erp) == rows(branch) == [("1", "Alicia", 10), ("2", "Alison", 20), ("3", "Alison", 30)]


def test_a_long_binary_value_is_previewed_in_base64(site):
    table = "CREATE TABLE items (id TEXT PRIMARY KEY, name BLOB, price INTEGER)"
    erp, _ = site.database("erp", table), site.database("branch", table)
    execute(erp, f"INSERT INTO items VALUES ('1', x'{'00' * 90}', 10)")
    site.start(FLOWS, entities=PUBLIC)
    backup = erp.back_up()
    execute(erp, f"UPDATE items SET name = x'{'ff' * 300}'")
    site.wait(3)
    erp.restore(backup)
    question = site.question()
    assert results(question, "erp") == [("items:1", "name", "A" * 120)]
    assert results(question, "hub") == [("items:1", "name", "/" * 200 + "...")]


@pytest.mark.parametrize(("item", "start"), [(b"\xff", "['/w==', "), (Decimal("1.50"), "['1.50', ")])
def test_a_shortened_list_spells_its_items_as_a_whole_one_does(item, start):
    assert result("items:1", "name", {}, [item] * 100)["value"].startswith(start)
