"""Sites with each kind of database join a running office, and follow its migrations and reloads."""

import pytest
from pyarrow.parquet import read_table

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.config.elsewhere import NOWHERE
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.invitations.office import STOCK, Office, succeed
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
    office.file.write_text(
        f'{text}fields.name = "max"\n{export}direction = "out"\nresource = "exported"\nevery = 0.2\n'
    )
    done = office.command("reload")
    assert done.code == 0 and "Warning" not in done.out, done.out
    until(lambda: all("name" in site.config.entities["stock"].fields for site in (leeds, york)))
    tills[0].run("UPDATE stock SET quantity = 77")
    has(tills[1], NAMES, [("Tea", 77)])
    until(lambda: any(77 in read_table(file)["quantity"].to_pylist() for file in office.folder.rglob("part*.parquet")))
    is_healthy(office)
    york.stop()
    until(lambda: "york is away" in office.command("reload").out)
    office.hub.stop()
    clock.sleep(3)
    assert leeds.roles == ["leeds"]
    assert not leeds.pipeline.layouts.standing.merging


def test_a_password_is_needed_for_every_start_and_never_stored(office, database):
    till = database("postgres", "till")
    site = office.run_site(office.invite(), url=till.url.replace("@", ":hunter%2F22@"))
    has(till, NAMES, [("Tea", 100)])
    assert site.config.systems["leeds"].settings.password == "hunter/22"
    office.close()
    assert not [file for file in office.folder.rglob("*") if file.is_file() and b"hunter" in file.read_bytes()]
    with pytest.raises(ConfigError, match="stores no password"):
        office.join(None, url=None)


def test_the_key_for_personal_data_comes_from_the_sites_own_file(tmp_path):
    own, key = tmp_path / "site.toml", f'[hub]\npii_key = "{"A" * 43}="'
    with Office(tmp_path) as office:
        text = office.file.read_text().replace("[hub]", key).replace("[[flows]]", "[[flows]]\npii = true")
        office.file.write_text(text + "fields.name.pii = true")
        token = office.start().invite()
        with pytest.raises(ConfigError, match=r"does not share `hub\.pii_key`"):
            office.join(token)
        own.write_text(key)
        office.run_site(token, hub_file=own)
        has(SQLite(tmp_path / "leeds.db"), NAMES, [("Tea", 100)])
        assert office.join(None)[1].hub.pii_key


def test_init_edits_an_offices_file_as_a_two_way_one(tmp_path):
    erp, file = SQLite(tmp_path / "erp.db"), tmp_path / "hub.toml"
    erp.run(*STOCK, "CREATE TABLE notes (id INTEGER PRIMARY KEY, body TEXT)")
    erp.run("CREATE TABLE tags (name TEXT PRIMARY KEY, n INTEGER)", "CREATE TABLE schema_migrations (version TEXT)")
    succeed("hub", "init", file, "--from", erp.url, "--two-way")
    at_once = crdtsync.hub.load(file)
    file.unlink()
    succeed("hub", "init", file, "--from", erp.url, "--two-way", "--tables", "stock")
    succeed("hub", "init", file, "--tables", "notes,tags,schema_migrations")
    assert crdtsync.hub.load(file).entities == at_once.entities
    for direction in ("--two-way", "--one-way"):
        succeed("hub", "init", file, "--to", f"sqlite:///{tmp_path}/copy.db", direction)
    for config in (at_once, crdtsync.hub.load(file)):
        assert [flow.entity for flow in config.flows_of("erp") if not flow.outbound] == ["schema_migrations"]


def test_the_offices_second_node_takes_over(office):
    succeed("tls", "node", "spare", "--ca", office.certs)
    tls = {"tls_cert": f"{office.certs}/spare.crt", "tls_key": f"{office.certs}/spare.key"}
    settings = {"listen": "127.0.0.1:0", "join": [office.node.address], "tls_ca": office.node.config.tls_ca, **tls}
    leeds, till = office.run_site(office.invite()), SQLite(office.folder / "leeds.db")
    has(till, NAMES, [("Tea", 100)])
    with crdtsync.open(office.folder / "spare", **settings) as node, crdtsync.hub.run(node, office.file) as spare:
        until(lambda: leeds.config.systems["erp"].nodes == ["office", "spare"])
        office.hub.stop()
        till.run("UPDATE stock SET quantity = quantity - 1")
        has(office.database, NAMES, [("Tea", 99)])
        assert (spare.roles, leeds.roles) == (["erp"], ["leeds"])


def test_the_commands_that_read_the_offices_file_know_its_sites(office):
    office.database.run("ALTER TABLE stock ADD COLUMN sold INTEGER NOT NULL DEFAULT 0")
    site, till = office.run_site(office.invite()), SQLite(office.folder / "leeds.db")
    has(till, "SELECT sold FROM stock", [(0,)])
    for command in (["init", "--counters", "stock.sold"], ["check"], ["plan"]):
        done = office.command(*command, office.file)
        assert done.code == 0 and NOWHERE not in done.out + done.err
    assert office.command("reload").code == 0
    until(lambda: "sold" in site.config.entities["stock"].fields)
    for each in (office.database, till):
        each.run("UPDATE stock SET sold = sold + 1")
    for each in (office.database, till):
        has(each, "SELECT sold FROM stock", [(2,)])


def test_a_second_invitation_changes_the_condition_at_once(office):
    office.database.run("INSERT INTO stock (name, quantity) VALUES ('Jam', 5)")
    office.run_site(office.invite("leeds", "--where", "name = 'Tea'"))
    till = SQLite(office.folder / "leeds.db")
    has(till, NAMES, [("Tea", 100)])
    office.invite("leeds", "--where", "name = 'Jam'")
    has(till, NAMES, [("Jam", 5)])
    assert office.database.rows(NAMES) == [("Jam", 5), ("Tea", 100)]


def test_an_office_with_ranges_says_which_database_it_takes(database, tmp_path):
    erp, copy, till = databases = [database("postgres", name) for name in ("erp", "copy", "till")]
    erp.run(STOCK[0].replace("INTEGER", "serial", 1), STOCK[1])
    with Office(tmp_path, erp, ("--to", copy.url, "--two-way")) as office:
        invited = office.start().command("invite", "leeds", "--address", office.address)
        assert "must be PostgreSQL" in invited.err
        office.run_site(invited.out, url=till.url)
        for each in databases:
            has(each, "SELECT name FROM stock WHERE id = 1", [("Tea",)])
            each.run("INSERT INTO stock (name) VALUES ('Jam')")
        for each in databases:
            has(each, "SELECT id FROM stock ORDER BY id", [(1,), (2,), (1_000_000_001,), (1_400_000_001,)])
