"""Once a migration makes the server refuse the application because of the hub's set-up, the hub takes that back."""

import pytest

from crdtsync.hub import config
from crdtsync.hub.config.checks import new_connector
from tests.hub.connectors.test_postgres import Stream
from tests.hub.servers.postgres import execute, for_the_hub

pytest.importorskip("psycopg2")

from crdtsync.hub.connectors.postgres import replication, watch

FILE = """
    entities = {{ item.fields.level = {{ merge = "sum", start = "shared" }}, visit = {{}}, other = {{}} }}
    systems.erp = {{ type = "postgres", dsn = "{dsn}", set_replica_identity = {sets} }}
    flows = [
        {{ system = "erp", entity = "item", direction = "both", resource = "item", key = "id" }},
        {{ system = "erp", entity = "visit", direction = "in", resource = "visit", key = "*" }},
        {{ system = "erp", entity = "other", direction = "in", resource = "other", key = "id" }},
    ]"""
TABLES = """
    CREATE TABLE item (id int PRIMARY KEY, level int) PARTITION BY LIST (id);
    CREATE TABLE item_rest PARTITION OF item DEFAULT; CREATE TABLE visit (id int, level int);
    CREATE TABLE other (id int PRIMARY KEY, level int);
    INSERT INTO item VALUES (1, 9); INSERT INTO visit VALUES (1, 9); INSERT INTO other VALUES (1, 9)"""
VIRTUAL = "ALTER TABLE {} ADD low bool GENERATED ALWAYS AS (level < 3)"
STORED = f"{VIRTUAL} STORED"


def on_18(*values):
    return pytest.param("postgis", *values, marks=pytest.mark.long)


class Site:
    def __init__(self, dsn, connector):
        self.dsn, self.connector, self.stream = dsn, connector, Stream(connector, None)

    def run(self, statement):
        return execute(self.dsn, statement)

    def identities(self):
        return dict(self.run("SELECT relname, relreplident FROM pg_class WHERE relname ~ '^(item|visit|other)'"))

    def sell(self, table):
        assert self.run(f"UPDATE {table} SET level = level - 1 RETURNING 1")

    def await_block(self):
        (reason,) = self.stream.until(lambda page: page.blocked).blocked.values()
        return reason


@pytest.fixture
def start(request, monkeypatch):
    """`start(kind)` returns a database whose stream has begun."""
    monkeypatch.setattr(replication, "LOOK_SECONDS", 0)
    monkeypatch.setattr(replication, "IDLE_SECONDS", 0.02)
    monkeypatch.setattr(watch, "PUBLISH_SECONDS", 0.05)
    monkeypatch.setattr(watch, "SECONDS_PER_TABLE", 0)

    def make(kind, statement="SELECT", sets="true"):
        server = request.getfixturevalue(f"{kind}_server")
        dsn = server.dsn(name := server.create_database())
        request.addfinalizer(lambda: server.drop_database(name))
        execute(dsn, f"{TABLES}; {statement}")
        connector = new_connector(config.parse(FILE.format(dsn=for_the_hub(dsn), sets=sets)), "erp")
        request.addfinalizer(connector.close)
        return Site(dsn, connector)

    return make


@pytest.mark.parametrize(
    ("kind", "migration", "cause"),
    [
        ("postgres", "CREATE PUBLICATION bi FOR TABLE item (id) WITH (publish_via_partition_root)", "bi lists columns"),
        ("postgres", "CREATE PUBLICATION bi FOR TABLE item_rest (id)", "bi lists columns"),
        on_18(VIRTUAL.format("item"), "'low' is virtual"),
        on_18(f"{STORED.format('item')}; CREATE PUBLICATION bi FOR ALL TABLES", "bi lacks publish_generated_columns"),
        on_18(f"{STORED.format('item')}; CREATE PUBLICATION bi FOR TABLES IN SCHEMA public", "bi lacks"),
        on_18(f"{STORED.format('item')}; CREATE PUBLICATION bi FOR TABLE item", "bi lacks"),
    ],
)
def test_a_counter_gives_up_its_old_rows_and_is_still_read(start, kind, migration, cause):
    site = start(kind)
    assert site.identities()["item_rest"] == "f" and not site.stream.first.notes
    site.run(migration)
    page = site.stream.until(lambda page: page.notes)
    assert cause in page.notes[0] and "may ask which start was right" in page.notes[0] and not page.blocked
    site.sell("item")
    assert site.stream.take(1)[0].data["level"] == 8 and site.identities()["item_rest"] == "d"
    site.run("DROP PUBLICATION IF EXISTS bi; ALTER TABLE item DROP IF EXISTS low")
    site.stream.until(lambda page: page.notes == [])
    assert site.identities()["item_rest"] == "f"


@pytest.mark.parametrize(
    ("kind", "migration"),
    [
        ("postgres", "CREATE PUBLICATION bi FOR TABLE visit (id) WITH (publish = 'insert')"),
        on_18(f"{STORED.format('visit')}; CREATE PUBLICATION bi FOR TABLE other"),
    ],
)
def test_a_publication_that_refuses_nothing_costs_nothing(start, kind, migration):
    site = start(kind)
    site.run(migration)
    assert not site.connector.publication.publish().blocked and site.identities()["visit"] == "f"
    site.sell("visit")


@pytest.mark.long
def test_a_table_without_a_key_leaves_the_publication_while_it_has_a_virtual_column(start):
    site = start("postgis")
    site.run(VIRTUAL.format("visit"))
    reason = site.await_block()
    assert "out of the hub's publication" in reason and "'low' is virtual" in reason and "Run:" not in reason
    site.sell("visit")
    assert site.identities()["visit"] == "d"
    site.run("ALTER TABLE visit DROP low")
    assert site.stream.until(lambda page: page.blocked == {}).gaps and site.identities()["visit"] == "f"


@pytest.mark.parametrize(
    ("kind", "migration", "identity"),
    [
        ("postgres", "ALTER TABLE other DROP CONSTRAINT other_pkey", "d"),
        ("postgres", "ALTER TABLE other REPLICA IDENTITY NOTHING", "n"),
        on_18(f"{VIRTUAL.format('other')}, REPLICA IDENTITY FULL", "f"),
    ],
)
def test_an_identity_that_is_not_the_hubs_stays_and_the_table_leaves_the_publication(start, kind, migration, identity):
    site = start(kind, "ALTER TABLE visit REPLICA IDENTITY FULL", sets="false")
    site.run(migration)
    assert "out of the hub's publication" in site.await_block() and site.identities()["other"] == identity
    site.sell("other")
    site.run("ALTER TABLE other DROP IF EXISTS low, REPLICA IDENTITY FULL")
    assert {gap.resource for gap in site.stream.until(lambda page: page.blocked == {}).gaps} == {"other"}
    site.sell("other")
    assert site.stream.take(1)[0].data["level"] == 7


def test_a_table_that_has_lost_its_flow_is_taken_back_too(start):
    site = start("postgres")
    site.run("ALTER TABLE other DROP CONSTRAINT other_pkey; ALTER TABLE other RENAME TO old")
    assert "publication" not in site.await_block()
    site.sell("old")


def test_the_hub_sets_no_identity_that_a_publication_rules_out(start):
    index = "ALTER TABLE visit ADD PRIMARY KEY (id); CREATE PUBLICATION bi FOR TABLE visit (id)"
    site = start("postgres", index)
    assert "bi lists columns" in " ".join(site.stream.first.blocked.values()) and site.identities()["visit"] == "d"
    site.sell("visit")
