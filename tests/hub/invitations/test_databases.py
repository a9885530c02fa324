"""Sites with each kind of database join a running office, and follow its migrations and reloads."""

import pytest

from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.invitations.office import STOCK, Office
from tests.hub.whole_databases.databases import SQLite, has, status_of

pytestmark = pytest.mark.long

KEYS = {"postgres": "serial", "mariadb": "INTEGER AUTO_INCREMENT", "sqlite": "INTEGER"}
NAMES = "SELECT name, quantity FROM stock ORDER BY name"


def is_healthy(office):
    try:
        until(lambda: status_of(office.hub)["healthy"])
    except BaseException as error:
        error.add_note(office.command("status").out)
        raise


@pytest.mark.parametrize(
    ("of_office", "of_site"),
    [
        ("sqlite", "sqlite"),
        ("postgres", "postgres"),
        ("postgres", "mariadb"),
        ("postgres", "mysql"),
        ("mariadb", "sqlite"),
    ],
)
def test_both_sites_write_and_the_office_migrates(database, tmp_path, of_office, of_site):
    erp, till, key = database(of_office, "erp"), database(of_site, "till"), KEYS[of_office]
    erp.run(STOCK[0].replace("INTEGER", key, 1), STOCK[1])
    with Office(tmp_path, erp) as office:
        office.start().run_site(office.invite(), url=till.url)
        has(till, NAMES, [("Tea", 100)])
        for each, name in ((erp, "Jam"), (till, "Oil")):
            each.run("UPDATE stock SET quantity = quantity - 3 WHERE name = 'Tea'")
            each.run(f"INSERT INTO stock (name, quantity) VALUES ('{name}', 5)")
        for each in (erp, till):
            has(each, NAMES, [("Jam", 5), ("Oil", 5), ("Tea", 94)])
        erp.run(f"CREATE TABLE notes (id {key} PRIMARY KEY, body TEXT)", "INSERT INTO notes (body) VALUES ('a')")
        has(till, "SELECT body FROM notes", [("a",)])
        till.run("INSERT INTO notes (body) VALUES ('b')")
        has(erp, "SELECT body FROM notes ORDER BY body", [("a",), ("b",)])
        is_healthy(office)


def test_a_site_joins_after_migrations(office):
    is_healthy(office)
    office.database.run("CREATE TABLE notes (id INTEGER PRIMARY KEY, body TEXT)", "INSERT INTO notes VALUES (1, 'a')")
    until(lambda: "notes" in office.hub.config.entities)
    assert office.hub.config.entities["notes"].ids == "local"
    office.database.run("ALTER TABLE stock RENAME COLUMN name TO title", "ALTER TABLE stock RENAME TO goods")
    until(lambda: office.hub.config.flows_about("stock")[0].resource == "goods")
    office.run_site(office.invite())
    till = SQLite(office.folder / "leeds.db")
    has(till, "SELECT title, body FROM goods, notes", [("Tea", "a")])
    till.run("UPDATE goods SET title = 'Chai'")
    has(office.database, "SELECT title FROM goods", [("Chai",)])
    is_healthy(office)


def test_sites_follow_a_reload_and_never_run_the_offices_systems(office):
    leeds, york = (office.run_site(office.invite(name), name) for name in ("leeds", "york"))
    tills = [SQLite(office.folder / f"{name}.db") for name in ("leeds", "york")]
    has(tills[0], NAMES, [("Tea", 100)])
    export = '[systems.export]\ntype = "files"\npath = "."\n[[flows]]\nsystem = "export"\nentity = "stock"\n'
    text = office.file.read_text().replace("[hub]", "[hub]\nfailover_after = 2")
    office.file.write_text(f'{text}fields.name = "max"\n{export}direction = "out"\nresource = "stock.ndjson"\n')
    done = office.command("reload")
    assert done.code == 0 and "Warning" not in done.out, done.out
    until(lambda: all("name" in site.config.entities["stock"].fields for site in (leeds, york)))
    tills[0].run("UPDATE stock SET quantity = 77")
    has(tills[1], NAMES, [("Tea", 77)])
    until(lambda: any('"quantity":77' in file.read_text() for file in office.folder.rglob("*.ndjson")))
    is_healthy(office)
    office.hub.stop()
    clock.sleep(3)
    assert (leeds.roles, york.roles) == (["leeds"], ["york"])
    assert not any(site.pipeline.layouts.standing.merging for site in (leeds, york))
