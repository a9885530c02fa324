"""A database that joins or is cleaned up is asked about, or refused, where going on would silently damage rows."""

import re
import shlex

import pytest

from crdtsync.errors import ConfigError
from tests.cli.running import call
from tests.hub.helpers import until
from tests.hub.invitations.business import books, sell
from tests.hub.invitations.office import Office
from tests.hub.invitations.test_databases_with_rows import (
    KINDS,
    agree,
    conflicts,
    fill,
    follow,
    lose,
    refusal,
    trading_site,
)
from tests.hub.invitations.test_removal import await_status, remove
from tests.hub.leaving.removing import schema
from tests.hub.whole_databases.databases import SQLite, has

pytestmark = pytest.mark.long


@pytest.fixture
def office(tmp_path):
    with Office(tmp_path, fill(SQLite(tmp_path / "erp.db"))) as made:
        yield made.start()


@pytest.fixture
def till(tmp_path):
    return SQLite(tmp_path / "till.db")


def advised_token(office, advice):
    """Run the `hub invite` with --where that a message names."""
    return office.invite(*shlex.split(re.search(r"crdtsync hub invite (\w+ --from [^`\n]*)", advice)[1]))


def test_a_database_that_was_cleaned_up_is_asked_before_its_rows_are_doubled(office, till, capsys):
    lose(office, trading_site(office, till))
    advice = remove(office, "--site", "leeds", "--force")
    assert advice.index("invite it again") < advice.index("hub remove --") < advice.index("id pairs")
    follow(advice, till)
    changes = "UPDATE orders SET state = 'sent' WHERE note IN ('a', 'e')", "DELETE FROM orders WHERE note = 'd'"
    office.database.run(*changes)
    until(lambda: len(list(office.node.keys("orders:"))) == 5)
    token, before = office.invite(), (books(till), books(office.database))
    with pytest.raises(ConfigError, match=r"In .*orders.*can then exist twice"):
        office.join(token, url=till.url)
    assert re.search(r"\(office\) +orders +create +3\b", capsys.readouterr().err)
    assert (books(till), books(office.database)) == before

    till.run(*changes)
    office.run_site(token, url=till.url)
    await_status(office.hub, "healthy")
    agree(office, till, before[1])


def test_an_equal_counter_is_asked_about_if_both_sides_may_have_sold(office, till):
    sell(office.database, "office"), sell(fill(till), "till")
    until(lambda: list(office.node.keys("items:")))
    token = office.invite()
    with pytest.raises(ConfigError, match=r"Rows of stock whose counter is equal.*: 1 \(1: quantity 99\)"):
        office.join(token, url=till.url)
    office.run_site(token, url=till.url, yes=True)
    until(lambda: len(books(till)[1]) == len(books(office.database)[1]) == 2)
    office.database.run("UPDATE stock SET quantity = quantity - 1 WHERE name = 'Tea'")
    agree(office, till)
    assert books(till)[0] == [("Jam", 50), ("Tea", 98)] and not conflicts(office)


@pytest.mark.parametrize("kind", KINDS)
def test_the_clean_up_refuses_the_database_of_an_idle_hub(database, office, kind):
    till = database(kind, "till")
    trading_site(office, till)
    await_status(office.hub, "healthy")
    before = sorted(map(str, schema(till)))
    done = call("hub", "remove", "--url", till.url, "--force", "--yes")
    assert done.code and "A running hub uses this database" in done.err and "id pairs" in done.err
    assert sorted(map(str, schema(till))) == before
    sell(till, "till"), sell(office.database, "office")
    until(lambda: len(books(till)[1]) == 8)
    agree(office, till)
    assert books(till)[0] == [("Jam", 50), ("Tea", 92)]
    await_status(office.hub, "healthy")


def test_a_site_that_has_never_had_rows_returns(tmp_path, till):
    with Office(tmp_path, fill(SQLite(tmp_path / "erp.db"), rows=())) as office:
        site = office.start().run_site(office.invite(), url=till.url)
        agree(office, till)
        await_status(office.hub, "healthy")
        lose(office, site)
        office.database.run("INSERT INTO prices VALUES ('tea', 300)")
        until(lambda: list(office.node.keys("prices:")))
        office.run_site(office.invite(), url=till.url)
        agree(office, till, [[], [], [("tea", 300)]])
        assert office.site().system == "leeds"


def test_a_site_whose_tables_were_emptied_is_told_so(office, till):
    lose(office, trading_site(office, till))
    before = books(office.database)
    till.run(*(f"DELETE FROM {table}" for table in ("orders", "stock", "prices")))
    advice = refusal(office, office.invite(), till)
    assert "its tables are empty, and it has had rows in items, orders, prices, stock" in advice
    remove(office, "--site", "leeds", "--force")
    office.run_site(office.invite(), url=till.url)
    agree(office, till, before)


@pytest.mark.parametrize(
    ("where", "invitation"),
    [("", ["york"]), ("", ["leeds", "--where", "state = 'paid'"]), ("state = 'new'", ["leeds"])],
)
def test_a_removed_site_returns_only_on_its_former_terms(office, till, where, invitation):
    notes = "SELECT note FROM orders ORDER BY note"
    sell(office.database, "first")
    site = office.run_site(office.invite("leeds", "--where", where), url=till.url)
    has(till, notes, [("first",)])
    await_status(office.hub, "healthy")
    lose(office, site)
    remove(office, "--site", "leeds", "--force")
    sell(till, "unsent")
    advice = refusal(office, office.invite(*invitation), till)
    assert "the removed site leeds" in advice
    office.run_site(advised_token(office, advice), url=till.url)
    has(office.database, notes, [("first",), ("unsent",)])
    assert (office.site().system, office.site().where) == ("leeds", where)


def test_a_removed_site_can_take_another_name_after_the_advised_clean_up(office, till):
    lose(office, trading_site(office, till))
    remove(office, "--site", "leeds", "--force")
    token, before = office.invite("york"), books(till)
    follow(refusal(office, token, till), till)
    office.run_site(token, "york", till.url)
    await_status(office.hub, "healthy")
    agree(office, till, before)
