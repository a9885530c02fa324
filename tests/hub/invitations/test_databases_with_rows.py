"""Databases with rows use real invitations: a site that has lost its directory, a shop, and those that are refused."""

import re
import shlex
import shutil
from contextlib import nullcontext

import click
import pytest

import crdtsync.hub
from crdtsync.daemon.sites import directory
from crdtsync.errors import ConfigError, CrdtsyncError, InvitationRefused
from crdtsync.hub.operations import actions, views
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.store import sites, state
from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.invitations.business import ROWS, TABLES, after_trade, books, first_sales, sell, trade
from tests.hub.invitations.office import Office, succeed
from tests.hub.invitations.test_databases import KEYS
from tests.hub.invitations.test_removal import await_status, remove, stop
from tests.hub.leaving.removing import schema
from tests.hub.whole_databases.databases import SQLite, has

pytestmark = pytest.mark.long

KINDS = ["sqlite", "postgres", "mariadb"]


def fill(database, kind="sqlite", rows=ROWS):
    database.run(*(each.replace("id INTEGER PRIMARY", f"id {KEYS[kind]} PRIMARY") for each in TABLES), *rows)
    return database


@pytest.fixture
def office(tmp_path):
    with Office(tmp_path, fill(SQLite(tmp_path / "erp.db"))) as made:
        yield made.start()


def agree(office, till, expected=None):
    try:
        until(lambda: books(office.database) == books(till) == (expected or books(till)), 60)
    except AssertionError as error:
        error.add_note(f"{books(office.database)}\n{books(till)}\n{office.command('status').out}")
        raise


def conflicts(office):
    return list(views.conflicts_of_hub(office.store, status="open"))


def agree_if_need_be_by_answer(office, till, expected):
    """The hub may ask about the tea if the log has lost one of its changes.  It then has to offer the right value."""
    until(lambda: books(office.database)[1:] == books(till)[1:] == expected[1:], 60)
    clock.sleep(3)  # the answers follow the sales that are still on their way
    for conflict in conflicts(office):
        side = next(each["system"] for each in conflict["sides"] if each["value"] == dict(expected[0])["Tea"])
        actions.resolve(office.store, conflict["id"], by="dana", reason="It was counted.", side=side)
    agree(office, till, expected)


def lose(office, site):
    stop(site)
    shutil.rmtree(office.folder / "leeds")


def trading_site(office, till):
    site = office.run_site(office.invite(), url=till.url)
    agree(office, till)
    first_sales(office.database, till)
    until(lambda: len(books(till)[1]) == 6)
    agree(office, till)
    return site


def refusal(office, token, till, name="new"):
    """Return why a database is refused, and see that nothing has changed."""
    before = sites.load_all(office.store), schema(till), books(till), books(office.database)
    with pytest.raises(CrdtsyncError) as caught:
        office.join(token, name, till.url)
    assert (sites.load_all(office.store), schema(till), books(till), books(office.database)) == before
    assert not (office.folder / name).exists()
    return str(caught.value)


def follow(advice, till):
    """Run the last command with --url that a message names."""
    command = re.findall(r"crdtsync (hub remove [^`\n]*--url URL --force)", advice)[-1]
    succeed(*shlex.split(command.replace("URL", till.url)), "--yes")


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_a_site_that_has_lost_its_directory_joins_again(database, office, kind, is_removed):
    till = database(kind, "till")
    lose(office, trading_site(office, till))
    if is_removed:
        assert "hub invite leeds" in remove(office, "--site", "leeds", "--force")
    trade(office.database, till)
    token = office.invite()
    office.run_site(token, url=till.url)
    agree(office, till, after_trade())
    sell(till, "later 1"), sell(office.database, "later 2")
    agree(office, till, after_trade("later 1", "later 2"))
    await_status(office.hub, "healthy")
    assert office.site().system == "leeds"
    assert "has been used" in refusal(office, token, till)


def test_only_its_own_database_replaces_a_node_and_only_one_that_has_gone(office, tmp_path, monkeypatch):
    monkeypatch.setattr("crdtsync.daemon.sites.reception.ABSENCE_SECONDS", 0.5)
    till = SQLite(tmp_path / "till.db")
    site, token = trading_site(office, till), office.invite()
    with pytest.raises(CrdtsyncError, match="still in contact"):
        office.join(token, "new", till.url)
    stop(site)
    monkeypatch.setattr("crdtsync.daemon.sites.reception.ABSENCE_SECONDS", 10)
    assert "under the name leeds" in refusal(office, office.invite("york"), till)
    assert "--site leeds --force" in refusal(office, token, fill(SQLite(tmp_path / "shop.db")))
    office.run_site(token, "new", till.url)
    sell(till, "new node")
    agree(office, till)

    former = office.run_site(None, url=till.url)
    until(lambda: not former.roles and former.node.tls.revoked())
    sell(till, "former node")
    agree(office, till)
    assert books(till)[0] == [("Jam", 50), ("Tea", 92)]


@pytest.mark.parametrize("kind", KINDS)
def test_the_advised_clean_up_needs_no_directory(database, office, kind):
    till = database(kind, "till")
    lose(office, trading_site(office, till))
    advice, before = remove(office, "--site", "leeds", "--force"), books(till)
    assert "--url URL --force" in call("hub", "remove", "--node", str(office.folder / "leeds")).err
    follow(advice, till)
    assert not [line for line in map(str, schema(till)) if "crdtsync_" in line] and books(till) == before
    if kind == "postgres":
        assert till.run("SELECT 1 FROM pg_replication_slots WHERE database = current_database()") == []
    office.run_site(office.invite(), url=till.url)
    sell(office.database, "later")
    until(lambda: len(books(till)[1]) == 7, 60)
    agree(office, till)
    assert books(till)[0] == [("Jam", 50), ("Tea", 93)]


@pytest.mark.parametrize("kind", KINDS)
def test_a_shop_joins_with_its_sales_once_it_has_agreed_to_the_changes(database, office, kind, capsys):
    erp, till = office.database, fill(database(kind, "till"), kind)
    sell(erp, "office"), sell(till, "till 1", "Jam"), sell(till, "till 2"), sell(till, "till 3")
    till.run("UPDATE prices SET cents = 999 WHERE code = 'tea'", "INSERT INTO prices VALUES ('oil', 5)")
    till.run("INSERT INTO stock (name, quantity) VALUES ('Oil', 7)")
    token, before = office.invite(), (schema(till), books(till), books(erp))
    with pytest.raises(ConfigError, match=r"changed or deleted: 1\b.*--yes"):
        office.join(token, url=till.url)
    assert "tea: cents 999 becomes 300" in capsys.readouterr().err
    with pytest.raises(ConfigError, match="--yes"):
        office.join(None, url=till.url)
    assert (schema(till), books(till), books(erp)) == before

    office.run_site(token, url=till.url, yes=True)
    until(lambda: len(conflicts(office)) == 2, 60)
    for conflict in conflicts(office):
        value = {"1": 97, "2": 49}[conflict["key"]]
        actions.resolve(office.store, conflict["id"], by="dana", reason="It was counted.", value=value)
    orders = [("office", "new", "Tea"), ("till 1", "new", "Jam"), ("till 2", "new", "Tea"), ("till 3", "new", "Tea")]
    agree(office, till, [[("Jam", 49), ("Oil", 7), ("Tea", 97)], orders, [("jam", 200), ("oil", 5), ("tea", 300)]])
    await_status(office.hub, "healthy")


def test_a_copy_of_the_offices_database_joins_without_a_question(office, tmp_path):
    sell(office.database, "old")
    await_status(office.hub, "healthy")
    till = SQLite(tmp_path / "till.db")
    office.database.run(f"VACUUM INTO '{till.path}'")
    till.run("INSERT INTO orders (note, state) VALUES ('own', 'new')")
    office.run_site(office.invite(), url=till.url)
    until(lambda: len(books(office.database)[1]) == 2)
    succeed("hub", "remove", "--system", "erp", "--url", till.url, "--force", "--yes")
    assert "crdtsync_erp_changes" not in str(schema(till))
    sell(office.database, "later")
    orders = [("later", "new", "Tea"), ("old", "new", "Tea"), ("own", "new", None)]
    agree(office, till, [[("Jam", 50), ("Tea", 98)], orders, [("jam", 200), ("tea", 300)]])


@pytest.mark.parametrize("kind", KINDS)
def test_another_business_and_tables_that_do_not_fit_are_refused(database, office, kind):
    rows = ["INSERT INTO stock (name, quantity) VALUES ('Nail', 9)", "INSERT INTO prices VALUES ('nail', 2)"]
    till, token = fill(database(kind, "till"), kind, rows), office.invite()
    assert re.search("another business.* prices, stock .*--force", refusal(office, token, till), re.S)
    for columns, words in {
        "code VARCHAR(40) PRIMARY KEY": "prices lacks the column cents",
        "sku VARCHAR(40) PRIMARY KEY, cents INTEGER": "prices lacks the column code",
        "code VARCHAR(40) PRIMARY KEY, cents TEXT": "prices.cents is text here",
        "code VARCHAR(40) PRIMARY KEY, cents INTEGER, tax INTEGER NOT NULL": "prices.tax needs a value",
    }.items():
        values = ", ".join(["'1'"] * len(columns.split(",")))
        till.run("DROP TABLE prices", f"CREATE TABLE prices ({columns})", f"INSERT INTO prices VALUES ({values})")
        assert words in refusal(office, token, till)
    till.run("DROP TABLE prices")
    office.run_site(token, url=till.url, force=True)
    agree(office, till, [[("Jam", 50), ("Nail", 9), ("Tea", 100)], [], [("jam", 200), ("tea", 300)]])


def test_the_site_of_another_hub_is_refused_until_it_has_left_that(office, tmp_path):
    till = SQLite(tmp_path / "till.db")
    (tmp_path / "other").mkdir()
    with Office(tmp_path / "other", fill(SQLite(tmp_path / "other/erp.db"))) as other:
        other.start().run_site(other.invite("york"), "york", till.url)
        await_status(other.hub, "healthy")
        other.database.run("UPDATE prices SET cents = 1")
        agree(other, till)
    token = office.invite()
    advice = refusal(office, token, till)
    assert "belongs to another hub" in advice
    follow(advice, till)
    office.run_site(token, url=till.url, yes=True)
    sell(office.database, "later")
    agree(office, till, [[("Jam", 50), ("Tea", 99)], [("later", "new", "Tea")], [("jam", 200), ("tea", 300)]])


def test_a_shop_joins_and_returns_after_the_office_has_renamed_its_only_table(tmp_path):
    till, query = SQLite(tmp_path / "till.db"), "SELECT title, quantity FROM goods ORDER BY title"
    till.run("CREATE TABLE goods (id INTEGER PRIMARY KEY, title TEXT, quantity INTEGER)")
    till.run("INSERT INTO goods (title, quantity) VALUES ('Tea', 100), ('Oil', 7)")
    with Office(tmp_path) as office:
        await_status(office.start().hub, "healthy")
        office.database.run("ALTER TABLE stock RENAME COLUMN name TO title", "ALTER TABLE stock RENAME TO goods")
        until(lambda: office.hub.config.flows_about("stock")[0].resource == "goods")
        site = office.run_site(office.invite(), url=till.url)
        has(office.database, query, [("Oil", 7), ("Tea", 100)])
        lose(office, site)
        for each in (office.database, till):
            each.run("UPDATE goods SET quantity = quantity - 1")
        office.run_site(office.invite(), url=till.url)
        for each in (office.database, till):
            has(each, query, [("Oil", 5), ("Tea", 98)])


@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_sales_that_only_the_lost_node_has_read(database, office, kind):
    till = database(kind, "till")
    site = trading_site(office, till)
    office.stop()
    sell(till, "read")
    clock.sleep(4)  # PostgreSQL's slot is confirmed, and forgets the sale
    lose(office, site)
    trade(office.database, till)
    office.start().run_site(office.invite(), url=till.url)
    agree_if_need_be_by_answer(office, till, after_trade("read"))


@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_a_delivery_of_which_the_office_has_not_heard(database, office, kind):
    till = database(kind, "till")
    site = trading_site(office, till)
    site.stop()
    sell(office.database, "delivered")
    store = site.pipeline.state
    until(lambda: load_published(store, "stock", ["1"])[0].values["quantity"] == 93)
    until(lambda: len(list(store.bucket.keys(state.merged_prefix("items")))) == 7)
    office.stop()
    site = office.enter_context(crdtsync.hub.run(site.node, site.config))
    until(lambda: len(books(till)[1]) == 7, 60)
    clock.sleep(4)
    lose(office, site)
    trade(office.database, till)
    office.start().run_site(office.invite(), url=till.url)
    expected = after_trade("delivered")
    if kind == "postgres":  # its slot has forgotten the delivery, so the merge takes that unit for a sale
        until(lambda: conflicts(office), 60)
        clock.sleep(3)
        (conflict,) = conflicts(office)
        actions.resolve(office.store, conflict["id"], by="dana", reason="Both have traded.", side="merge")
        agree(office, till, [[("Jam", 49), ("Tea", 90)], *expected[1:]])
        office.database.run("UPDATE stock SET quantity = quantity + 1 WHERE name = 'Tea'")  # a person has counted
    agree(office, till, expected)


def test_a_copy_with_the_rows_of_other_branches_is_refused_until_those_are_deleted(office, tmp_path):
    office.database.run("INSERT INTO orders (note, state) VALUES ('ours', 'new'), ('theirs', 'paid')")
    until(lambda: len(list(office.store.bucket.keys(state.merged_prefix("orders")))) == 2)
    till = fill(SQLite(tmp_path / "till.db"))
    till.run("INSERT INTO orders (note, state) VALUES ('ours', 'new'), ('theirs', 'paid')")
    token = office.invite("leeds", "--where", "state = 'new'")
    with pytest.raises(InvitationRefused, match="outside its subset, in orders"):
        office.join(token, url=till.url, yes=True)
    till.run("DELETE FROM orders WHERE note = 'theirs'")
    await_status(office.run_site(token, url=till.url), "healthy")
    assert office.database.rows("SELECT note FROM orders ORDER BY note") == [("ours",), ("theirs",)]


def test_a_shop_with_a_condition_is_asked_before_it_loses_the_rows_outside_that(office, tmp_path, capsys):
    till = fill(SQLite(tmp_path / "till.db"))
    till.run("INSERT INTO orders (note, state) VALUES ('stays', 'new'), ('leaves', 'paid')")
    await_status(office.hub, "healthy")
    token = office.invite("leeds", "--where", "state = 'new'")
    with pytest.raises(ConfigError, match=r"changed or deleted: 1\b"):
        office.join(token, url=till.url)
    assert re.search(r"orders +delete +1", capsys.readouterr().err)
    site = office.run_site(token, url=till.url, yes=True)
    notes = "SELECT note FROM orders ORDER BY note"
    has(office.database, notes, [("leaves",), ("stays",)])
    has(till, notes, [("stays",)])

    lose(office, site)
    remove(office, "--site", "leeds", "--force")
    sell(till, "unsent")
    office.database.run("UPDATE orders SET state = 'paid' WHERE note = 'stays'")
    office.run_site(office.invite("leeds", "--where", "state = 'new'"), url=till.url)
    has(office.database, notes, [("leaves",), ("stays",), ("unsent",)])
    has(till, notes, [("unsent",)])


@pytest.mark.parametrize("answer", ["y", "n"])
def test_the_question_on_a_terminal(office, tmp_path, monkeypatch, answer):
    till = fill(SQLite(tmp_path / "till.db"))
    till.run("UPDATE prices SET cents = 1")
    token = office.invite()
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("click.termui.visible_prompt_func", lambda prompt: answer)
    with pytest.raises(click.Abort) if answer == "n" else nullcontext():
        office.join(token, url=till.url)
    assert directory.load(tmp_path / "leeds").needs_review == (answer == "n")
    if answer == "n":
        remove(office, "--site", "leeds", "--force")
        await_status(office.hub, "healthy")
        assert "crdtsync" not in str(schema(till))
