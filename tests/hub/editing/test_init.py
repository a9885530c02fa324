"""`hub init` on a file that exists."""

import re
import tomllib

import pytest
from msgspec.structs import replace

import crdtsync.hub
from crdtsync.cli.commands.hub.finding import Migrations
from crdtsync.hub.config.renames import Followed
from crdtsync.hub.spec import Addition
from tests.cli.running import call
from tests.hub.kinds.conftest import database  # noqa: F401
from tests.hub.whole_databases.databases import SQLite, has, init

pytestmark = pytest.mark.long

TABLES = (
    "PRAGMA journal_mode = WAL",
    "CREATE TABLE person (id INTEGER PRIMARY KEY, name TEXT, email TEXT)",
    "CREATE TABLE profile (id INTEGER PRIMARY KEY REFERENCES person, bio TEXT)",
    "CREATE TABLE post (code TEXT PRIMARY KEY, author INT REFERENCES profile)",
    "CREATE TABLE salary (id INTEGER PRIMARY KEY, person INT REFERENCES person)",
    "CREATE TABLE schema_migrations (version TEXT PRIMARY KEY)",
    "INSERT INTO person VALUES (1, 'Ada', 'ada@example.com')",
    "INSERT INTO salary VALUES (1, 1)",
)


class Site:
    def __init__(self, folder):
        self.file = folder / "hub.toml"
        self.office, self.branch, self.depot = (SQLite(folder / f"{name}.db") for name in ("office", "branch", "depot"))
        self.office.run(*TABLES)

    def write(self, *options):
        assert init(self.file.parent, self.office, self.branch, options=options).code == 0

    def init(self, *arguments):
        """Returns what it has said."""
        done = call("hub", "init", str(self.file), *arguments)
        assert done.code == 0 and ": error: " not in done.err, done.err
        return done.err

    def refusal(self, *arguments):
        before = self.file.read_bytes()
        done = call("hub", "init", str(self.file), *arguments)
        assert done.code != 0 and self.file.read_bytes() == before
        return done.err

    def replace(self, old, new):
        assert old in self.file.read_text()
        self.file.write_text(self.file.read_text().replace(old, new))

    def append(self, text):
        self.file.write_text(f"{self.file.read_text()}\n{text}\n")

    def remove_entity(self, name):
        self.file.write_text(re.sub(rf"\[entities\.{name}\]\n(.+\n)*", "", self.file.read_text()))

    @property
    def config(self):
        return crdtsync.hub.load(self.file)

    def directions(self, system):
        return {flow.entity: flow.direction for flow in self.config.flows_of(system)}


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


def meaning(config):
    return config.entities, config.systems, sorted(config.flows, key=lambda flow: flow.name)


def test_a_further_database_keeps_every_edit(site, monkeypatch):
    site.write("--two-way")
    site.remove_entity("salary")
    monkeypatch.setenv("OFFICE", str(site.office.path))
    monkeypatch.setenv("PII_KEY", "A" * 43 + "=")
    site.replace(f'"{site.office.path}"', '"${OFFICE}"  # see the wiki\npoll_interval = "5s"')
    site.replace('"office"', '"hq"')
    site.replace("systems.office", "systems.hq")
    site.replace("[entities.person]\n", '# Ours.\n[entities.person]\nfields.email = { pii = true, merge = "fww" }\n')
    site.append('[hub]\npii_key = "${PII_KEY}"\n\n[systems.export]\ntype = "files"\npath = "."')
    site.append('[[flows]]\nsystem = "export"\nentity = "post"\ndirection = "out"\nresource = "posts"')
    before = site.file.read_text()

    said = site.init("--from", site.office.url, "--to", site.branch.url, "--to", site.depot.url)
    after = iter(site.file.read_text().splitlines())
    assert all(line in after for line in before.splitlines())
    assert "Added the system depot." in said and "depot gets no personal fields of person" in said
    assert "stay two-way, unless you pass --one-way: branch" in said and "--to depot --two-way" in said
    assert site.directions("depot") == dict.fromkeys(("person", "post", "profile", "schema_migrations"), "out")
    assert site.directions("branch")["person"] == "both"

    written = site.file.stat().st_ino
    assert "nothing to change" in site.init("--from", "hq", "--to", site.depot.url, "--tables", "person")
    assert site.file.stat().st_ino == written


def test_an_edited_file_means_the_same_as_a_new_one(site):
    site.write("--tables", "person,profile,schema_migrations")
    site.init("--tables", "post")
    said = site.init("--to", "branch", "--to", site.depot.url, "--two-way")
    assert 'Set ids = "local" in the entity person.' in said
    site.init("--tables", "salary")
    edited = meaning(site.config)
    site.init("--force", "--from", site.office.url, "--to", site.branch.url, "--to", site.depot.url, "--two-way")
    assert edited == meaning(site.config)


def test_one_way_turns_only_what_is_named_and_keeps_the_ids(site):
    site.write("--two-way")
    site.init("--to", site.depot.url, "--two-way")
    two_way = meaning(site.config)
    site.init("--to", "depot", "--one-way")
    assert [site.directions(name)["person"] for name in ("office", "branch", "depot")] == ["both", "both", "out"]
    site.init("--one-way")
    assert [set(site.directions(name).values()) for name in ("office", "branch")] == [{"in"}, {"out"}]
    with_one_source = {name: replace(each, key_clash="merge", ask_above=None) for name, each in two_way[0].items()}
    assert site.config.entities == with_one_source
    site.init("--two-way")
    assert meaning(site.config) == two_way


def test_a_table_that_was_taken_out_returns_only_by_its_name(site):
    site.write("--two-way")
    site.remove_entity("salary")
    site.replace('system = "branch"\nentity = "*"', 'system = "branch"\nentity = "*"\nexcept = ["post"]')
    assert "unless --tables has their full names: salary" in site.init("--tables", "*", "--to", site.depot.url)
    assert not {"salary", "post"} & {*site.directions("branch"), *site.directions("depot")}
    site.init("--tables", "salary,post", "--to", "branch")
    assert {"salary", "post"} <= site.directions("branch").keys() and "post" not in site.directions("depot")
    assert site.config.entities["salary"].foreign_keys == {"person": "person"}


def test_a_table_that_was_made_one_way_stays_so_in_a_further_database(site):
    site.write("--two-way")
    site.append('[[flows]]\nsystem = "office"\nentity = "post"\ndirection = "in"\nmap = { by = "author" }')
    site.append('[[flows]]\nsystem = "branch"\nentity = "post"\ndirection = "out"\ntable_like = "office"')
    site.replace('{ author = "person" }', '{ by = "person" }')
    site.init("--to", "branch", "--to", site.depot.url, "--two-way")
    flows = {flow.system: (flow.direction, flow.map) for flow in site.config.flows_about("post")}
    assert flows == {"office": ("in", {"by": "author"}), "branch": ("out", {}), "depot": ("out", {"by": "author"})}


def test_a_flow_of_several_systems_is_divided(site):
    site.write()
    site.append(f'[systems.depot]\ntype = "sqlite"\npath = "{site.depot.path}"')
    site.replace('system = "branch"', 'system = ["branch", "depot"]')
    site.init("--to", "depot", "--two-way")
    assert [site.directions(name)["person"] for name in ("office", "branch", "depot")] == ["both", "out", "both"]
    assert site.directions("depot")["schema_migrations"] == "out"


def test_a_file_that_was_written_by_hand_gains_a_database(site, hub):
    site.init()
    assert "Name one with --from: erp, shop" in site.refusal("--to", site.depot.url)
    site.init("--from", "erp", "--to", site.depot.url, "--two-way")
    hub(site.config)
    has(site.depot, "SELECT name FROM products WHERE sku = 'A-1'", [("Kettle",)])
    site.depot.run("UPDATE products SET name = 'Pot' WHERE sku = 'A-1'")
    has(SQLite(site.file.with_name("example-shop.db")), "SELECT title FROM items WHERE sku = 'A-1'", [("Pot",)])


def test_a_lake_is_added_one_way(site):
    pytest.importorskip("deltalake")
    site.write("--two-way")
    lake = f"delta:///{site.file.with_name('lake')}"
    assert "only written" in site.init("--to", site.branch.url, "--to", lake, "--two-way")
    assert set(site.directions("lake").values()) == {"out"}
    assert "nothing to change" in site.init("--to", lake)


def test_a_refusal_says_what_to_do(site):
    site.write()
    assert "Pass --from office" in site.refusal("--from", site.branch.url, "--to", site.depot.url)
    assert "which is the source" in site.refusal("--to", site.office.url)
    assert "one of the systems of" in site.refusal("--to", "brnach")
    assert "Did you mean 'post'?" in site.refusal("--tables", "posts")
    assert "either --two-way or --one-way" in site.refusal("--two-way", "--one-way")
    assert "To change it, pass --to" in site.refusal()
    site.replace("[entities.post]\n", '[entities.post]\nfields.author = "max"\n')
    assert "would not load after this change. In [entities.post]" in site.refusal("--two-way")
    site.append("[[flows")
    assert "Not valid TOML" in site.refusal("--to", site.depot.url)


def test_force_names_what_it_discards_and_no_secret(site):
    site.write("--two-way")
    again = ("--force", "--from", site.office.url, "--to", site.branch.url, "--two-way")
    assert "Replaced" not in site.init(*again)
    site.remove_entity("salary")
    site.replace("[entities.person]\n", '[entities.person]\nfields.name = "fww"  # s3cret\n')
    site.append('[systems.desk]\ntype = "http"\ntoken = "s3cret"\n[hub]\npii_key = "s3cret"')
    site.file.chmod(0o600)
    said = site.init(*again)
    for words in ("now copied. Added the entity salary", "`fields.name` in the entity person", "the system desk"):
        assert words in said
    assert "the section [hub]" in said and "comments in these lines" in said and "s3cret" not in said
    assert site.file.stat().st_mode & 0o777 == 0o600
    site.file.write_text("[[flows")
    assert "not valid TOML" in site.init(*again)


def test_a_server_is_recognised_in_another_spelling_and_with_its_password(site, database):  # noqa: F811
    source = database("postgres")
    source.run("CREATE TABLE item (id serial PRIMARY KEY)")
    source.url = source.url.replace("@", ":s3cret@")
    assert init(site.file.parent, source, site.branch).code == 0
    said = site.init("--from", source.url.replace("postgresql://", "postgres://"), "--to", site.depot.url)
    assert len(tomllib.loads(site.file.read_text())["systems"]) == 3
    assert "_PASSWORD=..." in said and "s3cret" not in said + site.file.read_text()


def test_a_table_that_the_hub_has_added_reaches_a_further_database_and_becomes_two_way(site, hub):
    site.write()
    running = hub(site.config)
    site.office.run("CREATE TABLE later (id INTEGER PRIMARY KEY, name TEXT)", "INSERT INTO later VALUES (7, 'a')")
    has(site.branch, "SELECT * FROM later", [(7, "a")])
    running.stop()

    site.init("--to", site.depot.url)
    assert "later" not in site.config.entities
    running = hub(site.config)
    has(site.depot, "SELECT * FROM later", [(7, "a")])
    running.stop()

    said = site.init("--two-way")
    assert "now need an entity in the file: later" in said and "Tables with rows in both" not in said
    assert site.config.entities["later"].ids == "local"
    hub(site.config)
    site.branch.run("INSERT INTO later (name) VALUES ('b')")
    site.office.run("INSERT INTO later (name) VALUES ('c')")
    for each in (site.office, site.branch, site.depot):
        has(each, "SELECT name FROM later ORDER BY name", [("a",), ("b",), ("c",)])


def test_two_postgresql_databases_keep_equal_ids_when_sqlite_joins(site, database, hub):  # noqa: F811
    office, branch = database("postgres"), database("postgres")
    office.run("CREATE SCHEMA sales; CREATE TABLE invoice (id serial PRIMARY KEY, total int)")
    assert init(site.file.parent, office, branch, options=["--two-way", "--tables", "*"]).code == 0
    running = hub(site.config)
    office.run("CREATE TABLE sales.later (id serial PRIMARY KEY, total int)")
    tables = {"invoice": "invoice", "sales.later": "sales_later"}
    for table in tables:
        office.run(f"INSERT INTO {table} (total) VALUES (1)")
        has(branch, f"SELECT total FROM {table}", [(1,)])
    running.stop()

    other_address = f"{branch.url}?hostaddr=127.0.0.1".replace("@127.0.0.1", "@localhost.")
    assert "Pass that name instead" in site.refusal("--to", other_address, "--insecure")
    site.init("--to", site.depot.url, "--two-way")
    running = hub(site.config)
    for table, in_depot in tables.items():
        has(site.depot, f"SELECT total FROM {in_depot}", [(1,)])
        branch.run(f"INSERT INTO {table} (total) VALUES (2)")
        site.depot.run(f"INSERT INTO {in_depot} (total) VALUES (3)")
        has(office, f"SELECT total FROM {table} ORDER BY total", [(1,), (2,), (3,)])
        has(branch, f"SELECT * FROM {table} ORDER BY total", office.run(f"SELECT * FROM {table} ORDER BY total"))
    running.stop()


def test_a_postgresql_copy_that_becomes_two_way_keeps_equal_ids(site, database, hub):  # noqa: F811
    office, branch = database("postgres"), database("postgres")
    for table in ("behind", "clashing"):
        office.run(f"CREATE TABLE {table} (id serial PRIMARY KEY, name text, city text)")
        office.run(f"INSERT INTO {table} (name, city) VALUES ('Ada', 'Oslo'), ('Bo', 'Oslo'), ('Cy', 'Oslo')")
    assert init(site.file.parent, office, branch).code == 0
    running = hub(site.config)
    has(branch, "SELECT count(*) FROM behind, clashing", [(9,)])
    running.stop()
    office.run("UPDATE behind SET city = 'Rome' WHERE id = 3; DELETE FROM behind WHERE id = 1")
    office.run("INSERT INTO clashing (name, city) VALUES ('Di', 'Bern')")
    branch.run("INSERT INTO clashing VALUES (4, 'Flo', 'Graz')")

    said = site.init("--two-way")
    assert "has been a copy" in said and "will ask" not in said and "copies them back" not in said
    assert {name: each.ids for name, each in site.config.entities.items()} == {"behind": "ranges", "clashing": "local"}
    running = hub(site.config)
    has(branch, "SELECT * FROM behind ORDER BY id", [(2, "Bo", "Oslo"), (3, "Cy", "Rome")])
    for each, name in ((office, "Gus"), (branch, "Hal")):
        has(each, "SELECT name FROM clashing WHERE name IN ('Di', 'Flo') ORDER BY name", [("Di",), ("Flo",)])
        each.run(f"INSERT INTO clashing (name, city) VALUES ('{name}', 'Riga')")
    has(office, "SELECT count(*) FROM clashing", [(7,)])
    query = "SELECT * FROM clashing WHERE name NOT IN ('Di', 'Flo') ORDER BY id"
    has(branch, query, office.run(query))
    running.stop()


def test_an_entity_that_another_node_still_runs_stays_in_the_file(site, monkeypatch):
    site.write()
    keys = {"resource": "post", "key": "id"}
    successor = Addition("office", "post", "post_2", keys, is_entity=True, replaces=["post"])
    monkeypatch.setattr(Migrations, "find", lambda *_: Followed((), [successor], {"post"}))
    assert "once that node has caught up" in site.refusal("--two-way")
    site.init("--to", site.depot.url)
    assert "post" in site.config.entities and "post_2" not in site.config.entities
