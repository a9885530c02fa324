"""What a database does while its log is lost, or after it was restored."""

import pytest

from crdtsync.hub import Unavailable
from tests.hub.losses.site import ITEMS, execute, flow, rows

LAMP, DESK = ("1", "Lamp", 10), ("2", "Desk", 90)


@pytest.fixture
def pair(site):
    """Two databases that both have a lamp."""
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, f"INSERT INTO items VALUES {LAMP}")
    site.start(flow("erp") + flow("branch"))
    assert rows(branch) == [LAMP]
    return erp, branch


def after_the_hubs_commit(site, database, accident):
    """Before the hub can read the echo."""

    def hook(call):
        if call.server is database and call.commits and DESK in rows(database):
            site.network.after_call = lambda call: None
            accident()

    site.network.after_call = hook


@pytest.mark.long
@pytest.mark.parametrize(("side", "expected"), [("erp", [LAMP]), ("hub", [LAMP, DESK])])
def test_a_missing_row_whose_insert_has_had_no_answer_returns_only_if_a_person_says_so(site, pair, side, expected):
    erp, branch = pair

    def accident():
        execute(erp, "DELETE FROM items WHERE id = '2'")
        erp.lose_log()
        raise Unavailable("The connection was lost.")

    after_the_hubs_commit(site, erp, accident)
    execute(branch, f"INSERT INTO items VALUES {DESK}")
    assert site.question()["held"] == {"items": 1}
    site.wait(35)
    assert (rows(erp), rows(branch)) == ([LAMP], [LAMP, DESK])
    site.answer(side)
    site.until(lambda: rows(erp) == rows(branch) == expected and not site.status(), 60)


@pytest.mark.long
def test_rows_that_are_deleted_before_a_failover_need_no_answer_if_it_has_lost_no_delivery(site, pair):
    erp, branch = pair

    def accident():
        execute(erp, "DELETE FROM items WHERE id IN ('2', '3')")
        erp.fail_over()

    execute(branch, "INSERT INTO items VALUES ('3', 'Mat', 5)")
    site.wait(3)
    after_the_hubs_commit(site, erp, accident)
    execute(branch, f"INSERT INTO items VALUES {DESK}")
    site.until(lambda: erp.missed and rows(erp) == rows(branch) == [LAMP] and not site.status())


@pytest.mark.long
@pytest.mark.parametrize(("side", "name"), [("erp", "Earlier"), ("branch", "Later")])
def test_a_missed_edit_does_not_win_against_one_that_may_be_later(site, pair, side, name):
    erp, branch = pair
    erp.go_down()
    execute(erp, "UPDATE items SET name = 'Earlier'")
    erp.lose_log()
    site.wait(1)
    execute(branch, "UPDATE items SET name = 'Later'")
    site.wait(1)
    erp.come_up()
    assert site.question()["kind"] == "manual"
    assert (rows(erp), rows(branch)) == ([("1", "Earlier", 10)], [("1", "Later", 10)])
    site.answer(side)
    site.until(lambda: rows(erp) == rows(branch) == [("1", name, 10)])


@pytest.mark.long
@pytest.mark.parametrize(("side", "price"), [("erp", 10), ("merge", 12)])
@pytest.mark.parametrize("when", ["before the question", "after it"])
def test_a_write_to_a_reverted_row_waits_for_the_answer_and_outlasts_it(site, pair, when, side, price):
    erp, branch = pair
    backup = erp.back_up()
    execute(erp, "UPDATE items SET price = 12")
    site.wait(3)
    erp.restore(backup)
    if when == "after it":
        site.question()
    else:
        site.until(lambda: erp.lineage.slots and any("restored" in each or "gap" in each for each in site.status()))
    execute(erp, "UPDATE items SET name = 'Light'")
    site.wait(5)
    assert rows(branch) == [("1", "Lamp", 12)]
    site.answer(side)
    site.until(lambda: rows(erp) == rows(branch) == [("1", "Light", price)])


@pytest.mark.long
def test_a_reverted_value_does_not_spread_from_a_row_that_has_refused_a_write(site):
    erp = site.database("erp", ITEMS.replace("name TEXT", "name TEXT CHECK (name <> 'Bad')"))
    branch = site.database("branch")
    execute(erp, f"INSERT INTO items VALUES {LAMP}")
    site.start(flow("erp") + flow("branch"))
    backup = erp.back_up()
    execute(erp, "UPDATE items SET price = 12")
    execute(branch, "UPDATE items SET name = 'Bad'")
    site.until(site.letters)
    erp.restore(backup)
    site.answer("hub")
    site.wait(5)
    execute(branch, "UPDATE items SET name = 'Light'")
    site.until(lambda: rows(erp) == rows(branch) == [("1", "Light", 12)])


@pytest.mark.long
def test_a_write_to_a_row_that_a_restore_has_brought_back_does_not_revive_its_record(site, pair):
    erp, branch = pair
    backup = erp.back_up()
    execute(erp, "DELETE FROM items")
    site.wait(3)
    erp.restore(backup)
    site.question()
    execute(erp, "UPDATE items SET name = 'Light'")
    site.wait(5)
    assert rows(branch) == []
    site.answer("hub")
    site.until(lambda: rows(erp) == [])


def test_an_update_of_a_row_that_has_taken_a_lost_records_key_overwrites_nothing(site, pair):
    erp, branch = pair
    backup = erp.back_up()
    execute(erp, f"INSERT INTO items VALUES {DESK}")
    site.wait(3)
    erp.restore(backup)
    site.question()
    execute(erp, "INSERT INTO items VALUES ('2', 'Mat', 5)")
    execute(erp, "UPDATE items SET price = 6 WHERE id = '2'")
    site.wait(3)
    assert (rows(branch), len(site.letters())) == ([LAMP, DESK], 2)


@pytest.mark.long
def test_a_restored_hub_names_the_rows_of_a_target_whose_records_it_has_forgotten(site):
    erp, copy = site.database("erp"), site.database("copy")
    execute(erp, f"INSERT INTO items VALUES {LAMP}")
    execute(copy, "INSERT INTO items VALUES ('own', 'Mat', 5)")
    flows = flow("erp", "in") + flow("copy", "out")
    site.start(flows)
    backup = site.cluster.backup("a")
    execute(erp, f"INSERT INTO items VALUES {DESK}")
    site.wait(35)
    site.kill("a")
    execute(erp, "DELETE FROM items WHERE id = '2'")
    site.cluster.restore("a", backup)
    site.start(flows)
    question = site.question()
    assert "that no source has, such as 2. Delete them" in question["reason"]
    assert f"`crdtsync hub reconcile FILE {question['flow']} --limit 0`" in question["reason"]


@pytest.mark.parametrize(("side", "expected"), [("erp", [LAMP, ("2", "Rug", 7)]), ("branch", [LAMP])])
def test_a_new_row_in_a_lost_log_does_not_go_with_the_deletion_of_another_that_had_its_key(site, pair, side, expected):
    erp, branch = pair
    site.start(flow("erp") + flow("branch"), entities='[entities.items]\nkey_clash = "merge"\n')
    erp.go_down()
    site.wait(2)
    execute(branch, f"INSERT INTO items VALUES {DESK}")
    site.wait(2)
    execute(branch, "DELETE FROM items WHERE id = '2'")
    site.wait(2)
    execute(erp, "INSERT INTO items VALUES ('2', 'Rug', 7)")
    erp.lose_log()
    erp.come_up()
    site.question()
    site.wait(10)
    assert (rows(erp), rows(branch)) == ([LAMP, ("2", "Rug", 7)], [LAMP])
    site.answer(side)
    site.until(lambda: rows(erp) == rows(branch) == expected and not site.status())
