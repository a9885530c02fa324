"""A branch's node has only the rows of its own database, and can change no others."""

import re

import pytest

from crdtsync.hub.operations import actions, views
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.relay.copy import Row
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.logs import purges, queues
from crdtsync.hub.store.logs.change_log import ChangeLog
from tests.hub.clock import clock
from tests.hub.helpers import until

CUSTOMERS, SALES = "SELECT code, points FROM customer ORDER BY code", "SELECT code FROM sale ORDER BY code"
long = pytest.mark.long


def all_rows(company, number):
    """Return the names and values in all buckets of a branch's node, with its change log unpacked."""
    store = company.hubs[number].pipeline.state
    items = [item for name in store.node.buckets() for item in store.node.bucket(name).items()]
    changes = [change for entity in ("customer", "sale") for change in ChangeLog(store).changes(entity)]
    return repr([items, changes])


def move(company, customer, to):
    company.erp.run(f"UPDATE customer SET branch_id = {to} WHERE code = '{customer}'")


@pytest.mark.parametrize("is_two_way", [True, pytest.param(False, marks=long)])
def test_a_row_is_at_its_own_branch_only_and_leaves_with_its_history(company, is_two_way):
    company = company(is_two_way=is_two_way)
    company.erp.run("INSERT INTO sale VALUES ('x', 'c1', 'private note')", "UPDATE price SET cents = 310")
    company.has(1, SALES, [("x",)])
    company.has(2, "SELECT cents FROM price", [(310,)])
    assert "secret-1@" in all_rows(company, 1) and "private note" in all_rows(company, 1)
    assert not any(text in all_rows(company, 2) for text in ("secret-1@", "private note", "/c1'"))

    move(company, "c1", 2)
    company.has(2, SALES, [("x",)])
    company.has(1, CUSTOMERS, [])
    until(lambda: not any(text in all_rows(company, 1) for text in ("secret-1@", "private note", "/c1'")), 30, every=1)
    move(company, "c1", 1)
    company.has(1, SALES, [("x",)])
    company.has(2, CUSTOMERS, [("c2", 0)])
    assert company.erp.rows(SALES) == [("x",)] and company.warnings() == []


def test_a_branch_that_is_away_keeps_its_sales_and_gets_nothing_that_the_new_owner_enters(company):
    company, seen = company(), []
    company.cut_off(1)
    company.sell(1, "offline")
    move(company, "c1", 2)
    company.has(2, CUSTOMERS, [("c1", 0), ("c2", 0)])
    company.tills[2].run("INSERT INTO sale VALUES ('later', 'c1', 'private note')")
    company.tills[2].run("UPDATE customer SET email = 'private note' WHERE code = 'c1'")
    company.has(0, "SELECT email FROM customer WHERE code = 'c1'", [("private note",)])
    company.cluster.heal()
    until(lambda: seen.append(all_rows(company, 1)) or company.tills[1].rows(CUSTOMERS) == [], 60, every=0.1)
    company.has(2, SALES, [("later",), ("offline",)])
    assert not any("private note" in each for each in seen)

    until(lambda: "secret-1@" not in all_rows(company, 1), 30, every=1)
    move(company, "c1", 1)
    company.has(1, CUSTOMERS, [("c1", 1)])
    company.sell(1, "back")
    company.has(0, CUSTOMERS, [("c1", 2), ("c2", 0)])


@long
def test_a_change_of_a_row_that_the_branch_never_held_is_refused_and_named(company):
    company = company()
    company.tills[1].run("INSERT INTO customer VALUES ('c2', 1, 'forged', 5)")
    until(company.warnings, 30, every=1)
    (warning,) = company.warnings()
    assert "refused a change that branch1 has made to customer:c2" in warning
    assert "secret-2@" not in all_rows(company, 1)

    company.tills[1].run("INSERT INTO customer VALUES ('c3', 1, 'forged', 5)", "DELETE FROM customer WHERE code = 'c2'")
    until(lambda: not company.warnings(), 30, every=1)
    move(company, "c2", 1)
    company.has(1, "SELECT code, email FROM customer", [("c1", "secret-1@"), ("c3", "forged"), ("c2", "secret-2@")])
    assert company.erp.rows(CUSTOMERS) == [("c1", 0), ("c2", 0), ("c3", 5)]


@long
def test_what_a_branch_writes_into_its_store_gives_it_no_further_rights(company):
    company = company()
    store, merged = company.hubs[1].pipeline.state, state.merged_prefix("customer")
    link = company.hubs[1].pipeline.routes["branch1.customer.customer"].link_prefix
    company.hubs[1].stop()
    copies = {prefix + "c2": store.rows.packed(prefix, ["c1"])[0] for prefix in (merged, link)}
    store.rows.put_packed(copies)
    store.rows.put(sites.SITES + "branch1", store.rows.get(sites.SITES + "branch1") | {"where": ""})
    store.rows.put(state.PAUSED + "erp.sale.sale", True)
    store.rows.put(state.DEAD_LETTERS + "garbled", 7)
    queues.put(store, queues.MERGE, {"erase": "c2", "entity": "customer"})
    clock.sleep(5)
    assert "secret-2@" not in all_rows(company, 1)
    assert sites.load(store, "branch1") == sites.load(company.store, "branch1")
    assert not company.store.is_paused("erp.sale.sale") and Row(False, link + "c2").read(company.store) is None
    assert company.erp.rows(CUSTOMERS) == [("c1", 0), ("c2", 0)]
    assert any("refused" in each and "branch1" in each for each in company.warnings())


@long
def test_a_new_key_reaches_only_the_branch_that_has_the_row(company):
    company = company()
    company.sell(1, "x")
    company.has(0, SALES, [("x",)])
    company.erp.run("PRAGMA foreign_keys = ON", "UPDATE customer SET code = 'private key' WHERE code = 'c1'")
    company.has(1, "SELECT customer FROM sale", [("private key",)])
    company.tills[2].run("UPDATE customer SET code = 'other key' WHERE code = 'c2'")
    company.has(0, CUSTOMERS, [("other key", 0), ("private key", 1)])
    for _ in range(20):
        assert "private key" not in all_rows(company, 2) and "other key" not in all_rows(company, 1)
        clock.sleep(0.1)


@long
def test_keys_that_a_branch_swaps_in_a_shared_table_are_swapped_at_another(company):
    company = company(statements=["INSERT INTO price VALUES ('jam', 500)"])
    company.tills[2].run("UPDATE price SET cents = cents + 1")
    company.has(1, "SELECT * FROM price ORDER BY code", [("jam", 501), ("tea", 301)])
    swap = (
        f"UPDATE price SET code = '{new}' WHERE code = '{old}'"
        for old, new in (("tea", "t"), ("jam", "tea"), ("t", "jam"))
    )
    company.tills[1].run("BEGIN", *swap, "COMMIT")
    company.has(2, "SELECT * FROM price ORDER BY code", [("jam", 301), ("tea", 501)])


@long
def test_a_branch_that_is_away_keeps_its_sale_through_two_changes_of_key(company):
    company = company()
    company.cut_off(1)
    company.sell(1, "x")
    company.erp.run(*(f"UPDATE customer SET code = '{new}' WHERE code = '{old}'" for old, new in (("c1", "d"), "de")))
    clock.sleep(2)
    company.cluster.heal()
    company.has(0, CUSTOMERS, [("c2", 0), ("e", 1)])
    company.has(1, CUSTOMERS, [("e", 1)])


@long
def test_rows_move_while_the_offices_hub_is_stopped(company):
    company = company()
    company.office.stop()
    company.sell(1, "x")
    move(company, "c1", 2)
    clock.sleep(2)
    company.start_office()
    company.has(2, CUSTOMERS, [("c1", 1), ("c2", 0)])
    company.has(1, CUSTOMERS, [])
    until(lambda: "secret-1@" not in all_rows(company, 1), 30, every=1)


@long
@pytest.mark.parametrize(("is_two_way", "code"), [(True, "c1"), (False, "c1"), (True, "renamed")])
def test_a_row_leaves_without_the_values_that_it_gets_with_its_move(company, is_two_way, code):
    company, seen = company(is_two_way=is_two_way), []
    company.erp.run(f"UPDATE customer SET branch_id = 2, email = 'private', code = '{code}' WHERE code = 'c1'")
    until(lambda: seen.append(all_rows(company, 1)) or company.tills[1].rows(CUSTOMERS) == [], 30, every=0.01)
    company.has(2, f"SELECT email FROM customer WHERE code = '{code}'", [("private",)])
    until(lambda: seen.append(all_rows(company, 1)) or "secret-1@" not in seen[-1], 30, every=0.25)
    assert not any("private" in each for each in seen) and company.warnings() == []


@long
def test_a_narrower_condition_asks_before_it_removes_many_rows(company):
    company = company()
    company.erp.run(*(f"INSERT INTO customer VALUES ('m{n}', 1, 'many', 0)" for n in range(200)))
    company.has(1, "SELECT count(*) FROM customer", [(201,)])
    company.give_condition(1, "branch_id = 2")
    until(lambda: views.questions(company.store), 60, every=1)
    assert company.tills[1].rows("SELECT count(*) FROM customer WHERE email = 'many'") == [(200,)]
    for question in views.questions(company.store):
        actions.resolve(company.store, question["id"], side="hub", by="dana", reason="They have moved.")
    company.has(1, CUSTOMERS, [("c2", 0)])
    until(lambda: "many" not in all_rows(company, 1), 60, every=1)


@long
def test_an_erasure_reaches_the_branch_and_a_large_value_goes_with_its_row(company):
    company, large = company(), "0123456789" * 150_000
    company.tills[1].run(f"INSERT INTO sale VALUES ('x', 'c1', '{large}')")
    move(company, "c1", 2)
    company.has(2, "SELECT note FROM sale", [(large,)])
    until(lambda: not list(company.hubs[1].pipeline.state.bucket.keys(state.PIECES)), 30, every=1)
    company.erp.run("DELETE FROM sale")
    company.has(2, SALES, [])
    actions.forget(company.store, "customer", "c1")
    company.has(2, CUSTOMERS, [("c2", 0)])
    until(lambda: purges.outcome(company.store)[0] == "erased", 60, every=1)
    assert "secret-1@" not in all_rows(company, 2)


@long
@pytest.mark.parametrize("is_two_way", [True, False])
def test_an_erased_key_leaves_the_branchs_node_too(company, tmp_path, is_two_way):
    company = company(is_two_way=is_two_way)
    company.office.stop()
    with (tmp_path / "hub.toml").open("a") as file:
        file.write("\n[hub.retention]\nchanges = 20\nevents = 20\n")
    company.start_office()
    assert "pending" not in {row["status"] for row in actions.forget(company.store, "customer", "c1")[1:]}
    company.has(1, CUSTOMERS, [])
    key = re.compile(r"(?<![0-9a-f]{3})(?<!\\x)c1'")  # an id can end like that, and so can a packed time, with 0xc1
    until(lambda: not key.search(all_rows(company, 1)), 200, every=10)
    assert load_published(company.hubs[1].pipeline.state, "customer", ["c1"])[0].erased


@long
def test_a_branch_that_is_away_gets_no_values_with_the_new_owners_deletion(company):
    company = company()
    company.cut_off(1)
    move(company, "c1", 2)
    company.has(2, CUSTOMERS, [("c1", 0), ("c2", 0)])
    company.tills[2].run("UPDATE customer SET email = 'private' WHERE code = 'c1'")
    company.has(0, "SELECT email FROM customer WHERE code = 'c1'", [("private",)])
    company.tills[2].run("DELETE FROM customer WHERE code = 'c1'")
    company.has(0, CUSTOMERS, [("c2", 0)])
    company.cluster.heal()
    company.has(1, CUSTOMERS, [])
    assert "private" not in all_rows(company, 1)
    until(lambda: "secret-1@" not in all_rows(company, 1), 30, every=1)


@long
@pytest.mark.parametrize("statement", ["DELETE FROM customer", "UPDATE customer SET code = 'd'"])
def test_a_branch_gets_no_values_of_a_row_that_moves_and_at_once_leaves_its_key(company, statement):
    company, seen = company(), []
    clock.sleep(2)
    company.erp.run("UPDATE customer SET branch_id = 2, email = 'private' WHERE code = 'c1'")
    company.erp.run(f"{statement} WHERE code = 'c1'")
    until(lambda: seen.append(all_rows(company, 1)) or company.tills[1].rows(CUSTOMERS) == [], 30, every=0.02)
    assert not any("private" in each for each in seen)


@long
def test_a_branch_does_not_learn_the_later_keys_of_a_row_but_keeps_its_share_of_the_counter(company):
    company, seen = company(), []
    company.sell(1, "x")
    company.has(0, SALES, [("x",)])
    move(company, "c1", 2)
    until(lambda: "secret-1@" not in all_rows(company, 1), 30, every=1)
    for old, new in (("c1", "private"), ("private", "d")):
        company.tills[2].run("PRAGMA foreign_keys = ON", f"UPDATE customer SET code = '{new}' WHERE code = '{old}'")
        for _ in range(20):
            clock.sleep(0.1)
            seen.append(all_rows(company, 1))
    company.tills[2].run("UPDATE customer SET points = points + 10 WHERE code = 'd'")
    company.has(0, CUSTOMERS, [("c2", 0), ("d", 11)])
    assert not any(text in each for each in seen for text in ("private", "secret-1@"))
    move(company, "d", 1)
    company.has(1, CUSTOMERS, [("d", 11)])
    company.tills[1].run("UPDATE customer SET points = points + 100")
    company.has(0, CUSTOMERS, [("c2", 0), ("d", 111)])


@long
def test_a_large_value_leaves_a_branch_that_was_away_when_it_came(company):
    company = company()
    company.sell(1, "x")
    company.has(0, SALES, [("x",)])
    clock.sleep(2)
    company.cut_off(1)
    company.erp.run(f"UPDATE sale SET note = '{'0123456789' * 150_000}'")
    clock.sleep(3)
    move(company, "c1", 2)
    clock.sleep(3)
    company.cluster.heal()
    company.has(1, SALES, [])
    until(lambda: not list(company.hubs[1].pipeline.state.bucket.keys(state.PIECES)), 30, every=1)
    assert company.warnings() == []


@long
def test_a_row_without_a_key_leaves_without_naming_its_new_values(company):
    company = company()
    company.erp.run("CREATE TABLE tag (branch_id INTEGER, name TEXT)", "INSERT INTO tag VALUES (1, 'old')")
    company.has(1, "SELECT name FROM tag", [("old",)])
    company.erp.run("UPDATE tag SET branch_id = 2, name = 'private'")
    company.has(2, "SELECT name FROM tag", [("private",)])
    company.has(1, "SELECT name FROM tag", [])
    assert "private" not in all_rows(company, 1)


@long
def test_a_branch_that_was_away_keeps_its_copy_of_a_row_that_the_office_has_deleted(company):
    company, tags = company(1), "SELECT name FROM tag"
    company.erp.run("CREATE TABLE tag (name TEXT)", "INSERT INTO tag VALUES ('a')")
    company.has(1, tags, [("a",)])
    clock.sleep(2)
    company.cut_off(1)
    company.tills[1].run("INSERT INTO tag VALUES ('a')")
    company.erp.run("DELETE FROM tag")
    clock.sleep(2)
    company.cluster.heal()
    clock.sleep(10)
    assert company.tills[1].rows(tags) == [("a",), ("a",)]
    (conflict,) = views.conflicts_of_hub(company.store, status="open")
    actions.resolve(company.store, conflict["id"], side="branch1", by="dana", reason="It is needed.")
    company.has(0, tags, [("a",), ("a",)])
