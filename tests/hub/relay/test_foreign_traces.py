"""What the hub keeps about a branch's own rows must not quote another branch's."""

import pytest

from crdtsync.hub.operations import actions, views
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.recovery import open_gaps
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.scanning import watch
from tests.hub.relay.test_own_rows import CUSTOMERS, SALES, move

pytestmark = pytest.mark.long

MEMBERS = (
    "CREATE TABLE member (code TEXT PRIMARY KEY, branch_id INTEGER, card TEXT UNIQUE, name TEXT)",
    "CREATE TABLE visit (code TEXT PRIMARY KEY, member TEXT REFERENCES member ON DELETE CASCADE)",
)


@pytest.mark.parametrize("is_away", [False, True])
def test_a_row_that_loses_its_parent_does_not_return_to_the_branch_that_has_entered_it(company, monkeypatch, is_away):
    company, leaks = company(), watch(monkeypatch, "branch1", "private")
    company.sell(1, "x")
    company.has(0, SALES, [("x",)])
    company.cut_off(*[1] * is_away)
    move(company, "c1", 2)
    company.has(2, SALES, [("x",)])
    clock.sleep(5)
    company.erp.run("UPDATE sale SET note = 'private', customer = NULL")
    company.has(2, SALES, [])
    company.office.stop()
    company.start_office()
    company.cluster.heal()
    clock.sleep(5)
    assert not leaks and company.tills[1].rows(SALES) == []


GIVE = "UPDATE sale SET customer = 'c2', note = 'private'"
MOVE = "UPDATE customer SET branch_id = 2 WHERE code = 'c1'; UPDATE sale SET note = 'private'"
DETACH = "UPDATE sale SET customer = NULL, note = 'anonymous'"
ORPHANINGS = [
    f"{GIVE}; UPDATE sale SET customer = NULL",
    f"{MOVE}; UPDATE sale SET customer = NULL",
    f"{GIVE}; UPDATE sale SET customer = NULL; DELETE FROM customer WHERE code = 'c2'",
    f"PRAGMA foreign_keys = OFF; {GIVE}; DELETE FROM customer WHERE code = 'c2'",
    f"PRAGMA foreign_keys = OFF; {MOVE}; DELETE FROM customer WHERE code = 'c1'",
    f"{MOVE}; UPDATE sale SET customer = NULL; DELETE FROM customer WHERE code = 'c1'",
]


@pytest.mark.parametrize("statements", ORPHANINGS)
@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_row_that_moves_and_loses_its_parent_at_once_leaves(company, monkeypatch, statements, is_stopped):
    company, leaks = company(), watch(monkeypatch, "branch1", "private")
    company.sell(1, "x")
    company.has(0, SALES, [("x",)])
    clock.sleep(5)
    if is_stopped:
        company.office.stop()
    company.erp.run(*statements.split("; "))
    if is_stopped:
        company.start_office()
    company.has(1, SALES, [])
    assert not leaks and company.erp.rows(SALES) == [("x",)]


def forget(company, entity="customer", key="c1"):
    actions.forget(company.store, entity, key, wait=0)


def await_erasure(company, entity="customer", key="c1"):
    until(lambda: load_published(company.store, entity, [key])[0].erased, 60, every=1)


@pytest.mark.parametrize(
    ("statements", "key"), [(MOVE, "c1"), (GIVE, "c2"), (f"{MOVE}; UPDATE sale SET customer = NULL", "c1")]
)
@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_row_leaves_if_its_parent_is_erased_right_after_a_move(company, monkeypatch, statements, key, is_stopped):
    company, leaks = company(), watch(monkeypatch, "branch1", "private")
    company.sell(1, "x")
    company.has(0, SALES, [("x",)])
    clock.sleep(5)
    if is_stopped:
        company.office.stop()
    company.erp.run(*statements.split("; "))
    forget(company, key=key)
    if is_stopped:
        company.start_office()
    await_erasure(company, key=key)
    company.has(1, SALES, [])
    assert not leaks and company.erp.rows(SALES) == [("x",)]


@pytest.mark.parametrize("branch", [1, 2])
def test_a_row_whose_parent_is_erased_goes_by_the_parent_of_that(company, monkeypatch, branch):
    lines = "CREATE TABLE line (code TEXT PRIMARY KEY, sale TEXT REFERENCES sale ON DELETE SET NULL, note TEXT)"
    company, leaks = company(1, statements=[lines]), watch(monkeypatch, "branch1", "private")
    company.sell(1, "x")
    company.tills[1].run("INSERT INTO line VALUES ('l', 'x', '')")
    company.has(0, "SELECT code FROM line", [("l",)])
    clock.sleep(5)
    company.erp.run(f"UPDATE customer SET branch_id = {branch}")
    forget(company, "sale", "x")
    company.has(0, SALES, [])
    company.erp.run("UPDATE line SET note = 'private'")
    company.has(1, "SELECT sale, note FROM line", [(None, "private")] if branch == 1 else [])
    assert branch == 1 or not leaks


def test_an_erasure_does_not_wait_long_for_a_site_that_may_have_moved_the_parent(company):
    """The hub misses this move, which is an open fault.  The manual's remedy takes the sale from the first branch."""
    company = company()
    company.give_condition(2, "")
    company.sell(1, "x")
    company.has(2, SALES, [("x",)])
    clock.sleep(5)
    company.cut_off(2)
    company.tills[2].run(*MOVE.split("; "))
    forget(company)
    await_erasure(company)
    company.cluster.heal()
    company.has(0, "SELECT note FROM sale", [("private",)])
    company.erp.run(GIVE)
    company.has(1, SALES, [])


def test_a_row_stays_if_its_parent_is_erased_while_a_site_with_all_rows_is_away(company):
    company = company()
    company.give_condition(2, "")
    company.sell(1, "x")
    company.has(2, SALES, [("x",)])
    clock.sleep(5)
    company.cut_off(2)
    forget(company)
    await_erasure(company)
    clock.sleep(20)
    assert company.tills[1].rows(SALES) == [("x",)]
    company.cluster.heal()
    clock.sleep(30)
    company.erp.run("UPDATE sale SET note = 'paid'")
    company.has(1, "SELECT code, note FROM sale", [("x", "paid")])


@pytest.mark.parametrize(("condition", "away"), [("branch_id = 2", (1, 2)), ("", ())])
def test_a_row_stays_and_takes_edits_if_its_erased_parent_was_the_branchs(company, condition, away):
    company = company()
    company.give_condition(2, condition)
    company.sell(1, "x")
    company.has(0, SALES, [("x",)])
    clock.sleep(30)
    company.cut_off(*away)
    company.erp.run("UPDATE customer SET points = 5", "UPDATE sale SET note = 'paid'")
    for _ in range(2):  # a person repeats the command to see whether it is done
        forget(company)
        await_erasure(company)
        clock.sleep(5)
    company.office.stop()
    company.erp.run(DETACH)
    company.start_office()
    clock.sleep(5)
    company.cluster.heal()
    company.has(1, "SELECT customer, note FROM sale", [(None, "anonymous")])


def test_a_row_leaves_if_its_deleted_parent_was_only_needed_at_the_branch(company, monkeypatch):
    calls = "CREATE TABLE call (code TEXT PRIMARY KEY, branch_id INTEGER, customer TEXT REFERENCES customer)"
    company, leaks = company(statements=[calls]), watch(monkeypatch, "branch1", "private")
    company.erp.run("INSERT INTO call VALUES ('k', 1, 'c2')")
    company.sell(1, "x")
    company.has(1, CUSTOMERS, [("c1", 1), ("c2", 0)])
    clock.sleep(5)
    company.erp.run(GIVE, "UPDATE sale SET customer = NULL", "DELETE FROM call", "DELETE FROM customer")
    company.has(1, SALES, [])
    assert not leaks


@pytest.mark.parametrize("deletion", [(), ("DELETE FROM customer",)])
@pytest.mark.parametrize("is_away", [False, True])
def test_a_row_that_loses_its_parent_within_the_subset_stays_and_takes_edits(company, deletion, is_away):
    company = company(1)
    company.sell(1, "x")
    company.has(0, SALES, [("x",)])
    company.cut_off(*[1] * is_away)
    company.erp.run("UPDATE sale SET note = 'anonymous'", "UPDATE sale SET customer = NULL", *deletion)
    clock.sleep(5)
    company.office.stop()
    company.erp.run("UPDATE sale SET note = 'paid'")
    company.start_office()
    clock.sleep(5)
    company.cluster.heal()
    company.has(1, "SELECT customer, note FROM sale", [(None, "paid")])


def test_a_row_stays_if_its_deleted_parent_had_moved_in_or_got_other_values(company):
    company = company(1)
    company.erp.run("INSERT INTO customer VALUES ('c2', 2, '', 0)")
    move(company, "c2", 1)
    company.has(1, CUSTOMERS, [("c1", 0), ("c2", 0)])
    company.tills[1].run("INSERT INTO sale VALUES ('x', 'c2', '')")
    company.has(0, SALES, [("x",)])
    company.erp.run("UPDATE customer SET email = '', points = 5", DETACH, "DELETE FROM customer")
    company.has(1, "SELECT customer, note FROM sale", [(None, "anonymous")])


@pytest.mark.parametrize("branch", [1, 2])
def test_a_row_whose_parent_is_deleted_goes_by_the_parent_of_that(company, monkeypatch, branch):
    lines = "CREATE TABLE line (code TEXT PRIMARY KEY, sale TEXT REFERENCES sale ON DELETE SET NULL, note TEXT)"
    company, leaks = company(1, statements=[lines]), watch(monkeypatch, "branch1", "private")
    company.sell(1, "x")
    company.tills[1].run("INSERT INTO line VALUES ('l', 'x', '')")
    company.has(0, "SELECT code FROM line", [("l",)])
    clock.sleep(5)
    moving = f"UPDATE customer SET branch_id = {branch}"
    company.erp.run(moving, "UPDATE line SET note = 'private'", "DELETE FROM sale")
    company.has(1, "SELECT sale, note FROM line", [(None, "private")] if branch == 1 else [])
    assert branch == 1 or not leaks


@pytest.mark.parametrize("deletion", [(), ("DELETE FROM member",)])
@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize("branch", [1, 2])
def test_a_row_goes_by_a_last_parent_that_it_has_named_by_another_column(
    company, monkeypatch, branch, is_stopped, deletion
):
    stamps = "CREATE TABLE stamp (code TEXT PRIMARY KEY, card TEXT REFERENCES member (card), note TEXT)"
    tables = MEMBERS[0], stamps, "INSERT INTO member VALUES ('m', 1, 'card', '')"
    company, leaks = company(1, statements=tables), watch(monkeypatch, "branch1", "private")
    company.has(1, "SELECT code FROM member", [("m",)])
    company.tills[1].run("INSERT INTO stamp VALUES ('s', 'card', '')")
    company.has(0, "SELECT code FROM stamp", [("s",)])
    clock.sleep(5)
    if is_stopped:
        company.office.stop()
    moving = f"UPDATE member SET branch_id = {branch}"
    company.erp.run(moving, "UPDATE stamp SET card = NULL, note = 'private'", *deletion)
    if is_stopped:
        company.start_office()
    company.has(1, "SELECT card, note FROM stamp", [(None, "private")] if branch == 1 else [])
    assert branch == 1 or not leaks


def test_a_row_without_a_parent_stays_at_the_branch_that_has_entered_it(company):
    company = company(1)
    company.tills[1].run("INSERT INTO sale VALUES ('x', NULL, '')")
    company.has(0, SALES, [("x",)])
    company.erp.run("UPDATE sale SET code = 'y', note = 'paid'")
    company.has(1, "SELECT code, note FROM sale", [("y", "paid")])
    company.office.stop()
    company.start_office()
    clock.sleep(5)
    assert company.tills[1].rows(SALES) == [("y",)]


def test_a_deleted_record_does_not_carry_the_values_that_it_had_elsewhere(company, monkeypatch):
    company, leaks = company(), watch(monkeypatch, "branch1", "private")
    company.cut_off(1)
    company.erp.run("UPDATE customer SET branch_id = 2, email = 'private' WHERE code = 'c1'")
    company.has(2, CUSTOMERS, [("c1", 0), ("c2", 0)])
    clock.sleep(5)
    company.store.rows.put(state.PAUSED + "erp.customer.customer", True)  # so its link stays in the record's row
    company.tills[2].run("DELETE FROM customer WHERE code = 'c1'")
    clock.sleep(5)
    company.cluster.heal()
    company.has(1, CUSTOMERS, [])
    assert not leaks


def enter_duplicates(company, owner, child):
    """Return the id of the question whether the two are one thing."""
    company.cut_off(1)
    company.erp.run(f"INSERT INTO member VALUES ('kept-row', {owner}, 'card', '')")
    clock.sleep(1)
    company.tills[1].run("INSERT INTO member VALUES ('m', 1, 'card', '')", child)
    company.cluster.heal()
    until(lambda: views.questions(company.store), 60, every=1)
    return views.questions(company.store)[0]["id"]


@pytest.mark.parametrize("owner", [1, 2])
def test_what_a_branch_still_does_to_a_merged_duplicate_reaches_the_kept_row(company, monkeypatch, owner):
    company, leaks = company(statements=MEMBERS), watch(monkeypatch, "branch1", "kept-row")
    question = enter_duplicates(company, owner, "INSERT INTO visit VALUES ('v', 'm')")
    company.cut_off(1)
    actions.resolve(company.store, question, side="same", by="dana", reason="It is.")
    clock.sleep(5)
    company.hubs[1].stop()
    company.tills[1].run("UPDATE member SET name = 'late'", "INSERT INTO visit VALUES ('w', 'm')")
    company.cluster.heal()
    clock.sleep(3)
    company.start(1)
    for number in (0, owner):
        company.has(number, "SELECT * FROM visit ORDER BY 1", [("v", "kept-row"), ("w", "kept-row")])
        company.has(number, "SELECT code, name FROM member", [("kept-row", "late")])
    company.has(3 - owner, "SELECT * FROM member", [])
    assert owner == 1 or not leaks


@pytest.mark.parametrize("owner", [1, 2])
def test_the_deletion_of_a_merged_duplicate_waits_for_rows_that_only_the_branch_has(company, monkeypatch, owner):
    company, leaks = company(statements=MEMBERS), watch(monkeypatch, "branch1", "kept-row")
    company.tills[1].run("CREATE TABLE voucher (member TEXT REFERENCES member ON DELETE CASCADE)")
    question = enter_duplicates(company, owner, "INSERT INTO voucher VALUES ('m')")
    actions.resolve(company.store, question, side="same", by="dana", reason="It is.")
    clock.sleep(10)
    assert company.tills[1].rows("SELECT * FROM voucher") == [("m",)]
    assert any("yet to follow" in each["reason"] for each in views.dead_letters(company.store))
    assert owner == 1 or not leaks


def test_equal_rows_of_two_branches_are_not_merged_without_an_answer(company, monkeypatch):
    tables = (
        "CREATE TABLE tag (id INTEGER PRIMARY KEY, name TEXT UNIQUE, owner TEXT REFERENCES customer)",
        "CREATE TABLE sale_tag (sale TEXT REFERENCES sale, tag INTEGER REFERENCES tag, PRIMARY KEY (sale, tag))",
    )
    company, leaks = company(statements=tables), watch(monkeypatch, "branch1", "private", "secret-2")
    for number, note in (1, ""), (2, "private"):
        company.sell(number, f"x{number}", note)
        tagging = f"INSERT INTO sale_tag SELECT 'x{number}', id FROM tag"
        company.tills[number].run("BEGIN", "INSERT INTO tag (name) VALUES ('gift')", tagging, "COMMIT")
        clock.sleep(5)
    clock.sleep(20)
    assert not leaks and company.tills[1].rows(SALES) == [("x1",)]
    (question,) = views.conflicts_of_hub(company.store, status="open")
    assert "leave one branch" in str(question["sides"])


def test_a_gap_at_the_office_does_not_name_the_rows_that_wait_for_an_answer(company, monkeypatch):
    company, leaks, flow = company(1), watch(monkeypatch, "branch1", "private"), "erp.customer.customer"
    company.office.stop()
    open_gaps.note_gap(company.store, flow, "lost", "The log was cut.")
    open_gaps.note_former_keys(company.store, flow, {"private-new": "private-old"})
    seen = watch(monkeypatch, "branch1", "The log was cut.")
    company.start_office()
    until(lambda: seen, 30, every=1)
    assert not leaks
