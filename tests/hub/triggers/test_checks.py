"""A trigger that only checks does not refuse a row that has passed it at its own site."""

import pytest

from crdtsync.hub.connectors.sql.tokens import tokens
from crdtsync.hub.connectors.sql.trigger_bodies import body_of
from crdtsync.hub.operations import actions, letters
from crdtsync.hub.store import state
from tests.hub.file_edits import without_guards
from tests.hub.helpers import rows, until
from tests.hub.triggers.shops import STOCK, in_all, is_healthy, lower_stock, reported, sell, settle, shops
from tests.hub.triggers.test_effects import CHEAP_KINDS, PERMISSION
from tests.hub.triggers.test_guards import MYSQL, POSTGRES, SQLITE
from tests.hub.whole_databases.databases import has, init

long = pytest.mark.long
SALES = "SELECT count(*) FROM sale"
BEYOND_STOCK = "(SELECT stock FROM product WHERE sku = NEW.sku) < NEW.amount"
MESSAGES = [
    (POSTGRES, "RAISE NOTICE 'a'; RAISE WARNING 'b'; SELECT x.raise; RAISE;", None),
    (POSTGRES, "RAISE EXCEPTION '% isn''t in stock: %', a, 'b' USING HINT = 'Buy some more.';", ["isn't in stock"]),
    (POSTGRES, "RAISE 'one'; RAISE SQLSTATE '22000' USING MESSAGE = format('two %s', a), HINT = 'c';", ["one", "two"]),
    (POSTGRES, "ASSERT f(a, 'x') > 0, 'too low'; RAISE check_violation USING HINT = 'a';", ["", "too low"]),
    (MYSQL, "SIGNAL SQLSTATE '45000' SET MYSQL_ERRNO = 1001, MESSAGE_TEXT = \"No.\"", ["No"]),
    (MYSQL, "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = said, TABLE_NAME = 't'", [""]),
    (SQLITE, "SELECT RAISE(IGNORE); SELECT raise(ABORT, 'Sold out') WHERE a = 'a longer text';", ["Sold out"]),
]


@pytest.mark.parametrize(("lexicon", "text", "messages"), MESSAGES, ids=range(len(MESSAGES)))
def test_the_messages_of_a_check_are_read_from_its_text(lexicon, text, messages):
    check = body_of(tokens(text, lexicon)).check("")
    assert (check and sorted(check.messages)) == messages


@pytest.mark.parametrize("action", ["NOTIFY a", "PERFORM pg_notify('a', 'b')", "DELETE FROM t", "NEW.a := 1"])
def test_a_trigger_with_any_effect_is_no_pure_check(action):
    assert not body_of(tokens(f"RAISE 'no'; {action};", POSTGRES)).check("", may_stamp=True).is_pure


def check_stock(*databases):
    for each in databases:
        each.add_check("check_stock", "BEFORE INSERT ON sale", BEYOND_STOCK, "not enough stock")


def file_with_counter(folder, source, *targets):
    assert init(folder, source, *targets, options=["--two-way", "--counters", "product.stock"]).code == 0
    return (folder / "hub.toml").read_text()


def only_letter(running):
    until(lambda: rows(running, state.DEAD_LETTERS))
    (letter,) = rows(running, state.DEAD_LETTERS)
    return letter


@pytest.mark.parametrize("kind", CHEAP_KINDS)
def test_a_sale_arrives_and_only_stock_that_both_sites_have_sold_is_reported(database, tmp_path, start, kind):
    (office,), branch = shops(database, kind), database(kind)
    lower_stock(office)
    check_stock(office)
    sell(office, 60)
    running = start(text := file_with_counter(tmp_path, office, branch))
    has(branch, SALES, [(1,)])
    until(lambda: len(branch.definitions()) == 2, 60)
    sell(branch, 30)
    assert in_all(STOCK, office, branch) == [(10,)] and in_all(SALES, office, branch) == [(2,)]
    with pytest.raises(Exception, match="not enough stock"):
        sell(office, 11)
    assert is_healthy(running)

    running.stop()
    sell(office, 7)
    sell(branch, 7)
    running = start(text)
    assert in_all(STOCK, office, branch) == [(-4,)] and in_all(SALES, office, branch) == [(4,)]
    assert "-4 for stock of product:lamp" in reported(running, "sale.check_stock")
    branch.run("UPDATE product SET stock = stock + 10 WHERE sku = 'lamp'")
    assert in_all(STOCK, office, branch) == [(6,)] and is_healthy(running)

    branch.run("UPDATE product SET stock = stock - 10 WHERE sku = 'lamp'")
    assert in_all(STOCK, office, branch) == [(-4,)] and not rows(running, state.OPEN_CONFLICTS)


def test_a_count_ends_the_conflict_about_oversold_stock(database, tmp_path, start):
    office, branch = shops(database, "sqlite", "sqlite")
    for each in (office, branch):
        each.add_check("floor", "BEFORE UPDATE ON product", "NEW.stock < 0", "not enough stock")
    running = start(text := file_with_counter(tmp_path, office, branch))
    settle(office, branch)
    running.stop()
    for each in (office, branch):
        each.run("UPDATE product SET stock = stock - 70 WHERE sku = 'lamp'")
    running = start(text)
    reported(running, "product.floor")
    (conflict,) = rows(running, state.OPEN_CONFLICTS)
    actions.resolve(running.pipeline.state, conflict["id"], value=0, by="ann", reason="Counted")
    has(office, STOCK, [(0,)])
    assert in_all(STOCK, office, branch) == [(0,)] and is_healthy(running)


@long
@pytest.mark.parametrize("kinds", ["sqlite-sqlite", "postgres-postgres", "mariadb-mariadb", "postgres-sqlite"])
def test_a_status_that_advances_step_by_step_arrives_in_one(database, write_file, start, kinds):
    office, branch = shops(database, *kinds.split("-"))
    for each in (office, branch):
        each.add_check("first", "BEFORE INSERT ON sale", "NEW.amount != 1", "it starts at 1")
        each.add_check("next", "BEFORE UPDATE ON sale", "NEW.amount != OLD.amount + 1", "one step at a time")
    running, step = start(write_file(office, branch)), "UPDATE sale SET amount = amount + 1"
    settle(office, branch)
    branch.run("BEGIN", "INSERT INTO sale VALUES ('a', 'lamp', 1)", step, "COMMIT")
    has(office, "SELECT amount FROM sale", [(2,)])
    office.run("BEGIN", step, step, "COMMIT")
    assert in_all("SELECT amount FROM sale", office, branch) == [(4,)] and is_healthy(running)


@pytest.mark.parametrize("kind", CHEAP_KINDS)
def test_another_rule_still_refuses_and_the_letters_advice_works(database, write_file, start, kind):
    office, branch = shops(database, kind, kind)
    for each, limit in (office, 10), (branch, 20):
        each.add_check("most", "BEFORE INSERT ON sale", f"NEW.amount > {limit}", "too many")
        each.add_check("fewest", "BEFORE INSERT ON sale", f"NEW.amount < -{limit}", "too few")
    running = start(text := write_file(office, branch))
    settle(office, branch)
    sell(branch, 15)
    letter = only_letter(running)
    assert "trigger sale.most" in letter["reason"] and "sale.fewest" not in letter["reason"]
    line, system = letter["reason"].partition(" set ")[2].partition(", run")[0].split(" under ")
    running.stop()
    running = start(text.replace(system, f"{system}\n{line}"))
    letters.replay(running.pipeline.state, [letter["id"]])
    has(office, SALES, [(1,)])


@long
def test_a_check_runs_again_once_a_database_lacks_it(database, write_file, start):
    office, branch, till = shops(database, "sqlite", "sqlite", "sqlite")
    check_stock(office, branch, till)
    before, running = office.definitions(), start(write_file(office, branch, till))
    until(lambda: office.definitions() != before)
    till.run("DROP TRIGGER check_stock")
    until(lambda: office.definitions() == branch.definitions() == before)
    assert is_healthy(running)


@long
def test_without_permission_nothing_waits_and_a_refusal_names_the_setting(database, write_file, start):
    office, branch = shops(database, "sqlite", "sqlite")
    check_stock(office, branch)
    before, running = office.definitions(), start(text := without_guards(write_file(office, branch)))
    settle(office, branch)
    assert is_healthy(running) and office.definitions() == before
    sell(branch, 5)
    has(office, SALES, [(1,)])
    running.stop()
    office.run("UPDATE product SET stock = 0")
    sell(branch, 5)
    running = start(text)
    assert f"set {PERMISSION} under [systems." in only_letter(running)["reason"]


@long
def test_no_write_waits_for_the_guard_of_a_check(database, write_file, start):
    office, branch = shops(database, "postgres", "postgres")
    check_stock(office, branch)
    office.administer("REVOKE ALL ON FUNCTION check_stock FROM PUBLIC; ALTER FUNCTION check_stock OWNER TO postgres")
    running = start(write_file(office, branch))
    assert "GRANT EXECUTE" in reported(running, "may refuse rows")
    has(branch, STOCK, [(100,)])
    sell(branch, 5)
    has(office, SALES, [(1,)])
