"""All parts of a node at each site work together.  The nodes' logs are in the test's folder."""

import pytest

from tests.hub.five_branches import application
from tests.hub.five_branches.company import Company
from tests.hub.servers.postgres import PostgresServer
from tests.hub.whole_databases.databases import MariaDB, Postgres, SQLite

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


@pytest.fixture
def company(tmp_path, monkeypatch, postgres_dsn, mysql_url, mariadb_url):
    """No two sites share a server, so a port tells whose database a node connects to."""
    monkeypatch.chdir(tmp_path)
    with PostgresServer() as second:
        databases = {
            "leeds": Postgres(second.dsn(second.create_database())),
            "york": MariaDB(mysql_url),
            "bath": MariaDB(mariadb_url),
            "hull": SQLite(tmp_path / "hull.db"),
            "ely": SQLite(tmp_path / "ely.db"),
        }
        with Company(Postgres(postgres_dsn), databases) as made:
            yield made
            for site in made.sites:
                print(site.name, "has seen", list(site.half_orders.items())[:20], site.till and site.till.last_error)


def test_five_branches_trade_through_an_outage_migrations_moves_and_kills(company):
    company.open()
    company.exchange(*company.branches)
    move_customers_while_branches_are_killed(company)
    migrate_twice_without_one_branch(company)
    kill_the_office_during_the_catch_up(company)
    for site in company.sites:
        site.stop_selling()
    try:
        company.wait("the journal's rows", lambda: not company.differences(), every=2)
        company.wait("a healthy hub", company.is_healthy, every=2)
    finally:
        assert not company.differences(), "\n".join(company.differences())
    assert not [site.name for site in company.sites if site.half_orders]


def move_customers_while_branches_are_killed(company):
    office, leeds, york, bath, hull, ely = company.sites
    company.move("a1", york, at=office)
    company.move("a2", hull, at=york)
    company.move("a4", ely, at=hull)
    for site in (york, hull):
        site.kill()
    company.move("a5", york, at=ely)
    company.exchange(leeds, bath, ely)
    for site in (york, hull):
        site.start()
    company.move("a1", leeds, at=york)
    company.wait("the moves", lambda: hull.has("customer", "a2") and not hull.has("customer", "a4"))


def migrate_twice_without_one_branch(company):
    """Bath goes on selling, also to a customer who has left it meanwhile."""
    office, leeds, york, bath, hull, ely = company.sites
    others = leeds, york, hull, ely
    bath.line.cut()
    sold_before = len(bath.till.sales) + 1
    company.move("a3", leeds, at=office)
    company.move("b3", ely, at=bath)
    company.move("b1", bath, at=leeds)
    application.add_channels_and_vouchers(office.database, company.journal)
    for site in (leeds, bath):
        site.kill()
        site.start()
    company.wait("the first migration", lambda: all(site.has("voucher", f"c{site.number}") for site in others))
    company.exchange(*others)
    application.rename_quantities(office.database, company.journal)
    ely.kill()
    ely.start()
    renamed = "SELECT units, on_hand FROM line, product LIMIT 1"
    company.wait("the second migration", lambda: all(site.database.rows(renamed) for site in others))
    company.exchange(*others)
    company.trade(bath)
    company.wait("an offline sale to a3", lambda: any(sale.customer == "a3" for sale in bath.till.sales[sold_before:]))
    assert not office.has("sale", bath.till.sales[sold_before].name)
    assert bath.database.rows("SELECT channel FROM sale") is None
    bath.line.heal()


def kill_the_office_during_the_catch_up(company):
    office, _, york, bath, hull, _ = company.sites
    company.wait("Bath's return", lambda: bath.database.rows("SELECT channel FROM sale"))
    office.kill()
    company.move("b2", hull, at=york)
    company.move("b4", bath, at=office)
    company.trade(*company.sites)
    office.start()
    company.wait("Bath's migrations", lambda: bath.database.rows("SELECT units, on_hand FROM line, product LIMIT 1"))
    company.exchange(*company.branches)
