"""A table of PostgreSQL that is copied again keeps all that was attached to it, or stays until somebody decides."""

import pytest

from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import Postgres
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_new_copies import ends_with

__all__ = ["database", "site"]

pytestmark = pytest.mark.long

STOCK = """
    CREATE TABLE stock (sku text PRIMARY KEY, depot int NOT NULL, level int, note text) {};
    INSERT INTO stock VALUES ('tea', 1, 9, '')"""
PARTITIONED = "PARTITION BY LIST (sku); CREATE TABLE rest PARTITION OF stock DEFAULT"
NEW_KEY = "ALTER TABLE stock DROP CONSTRAINT stock_pkey, ADD PRIMARY KEY (sku, depot)"
KEY = "SELECT cardinality(conkey) FROM pg_constraint WHERE conrelid = 'stock'::regclass AND contype = 'p'"
ADDITIONS = """
    CREATE PUBLICATION bi FOR TABLE stock (sku, depot, level) WHERE (sku != '100%');
    CREATE PUBLICATION "All {of} it" FOR TABLE stock;
    CREATE TABLE depot (id int PRIMARY KEY); INSERT INTO depot VALUES (1);
    ALTER TABLE stock ADD CONSTRAINT kept_at FOREIGN KEY (depot) REFERENCES depot ON DELETE CASCADE;
    CREATE INDEX by_level ON stock (level); COMMENT ON INDEX by_level IS 'fast';
    COMMENT ON TABLE stock IS 'ours'; COMMENT ON COLUMN stock.level IS 'pieces';
    CREATE STATISTICS spread ON depot, level FROM stock; CREATE SEQUENCE tickets OWNED BY stock.level;
    ALTER TABLE stock SET (fillfactor = 70), CLUSTER ON by_level, ALTER note SET STATISTICS 7"""
ATTACHED = """
    SELECT concat(pubname, attnames, rowfilter) FROM pg_publication_tables WHERE pubname !~ '^crdtsync'
    UNION ALL SELECT conname || pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'f'
    UNION ALL SELECT description FROM pg_description WHERE objoid >= 16384
    UNION ALL SELECT pg_get_statisticsobjdef(oid) FROM pg_statistic_ext
    UNION ALL SELECT pg_get_serial_sequence('stock', 'level')
    UNION ALL SELECT concat(reloptions, spcname) FROM pg_class c LEFT JOIN pg_tablespace t ON t.oid = reltablespace
        WHERE relname = 'stock'
    UNION ALL SELECT indexrelid::regclass::text FROM pg_index WHERE indisclustered
    UNION ALL SELECT attname || attstattarget FROM pg_attribute WHERE attstattarget > 0
    ORDER BY 1"""


def start(site, kinds=("postgres", "postgres"), options=(), partitioning=""):
    source, target = site.prepare(kinds, options, STOCK.format(partitioning))
    site.start()
    has(target, "SELECT level FROM stock", [(9,)])
    return source, target


def as_superuser(database):
    return Postgres(f"postgresql://postgres@{database.url.partition('@')[2]}")


@pytest.mark.parametrize(
    ("kinds", "options"),
    [(("postgres", "postgres"), []), (("postgres", "postgis"), TWO_WAY)],
    ids=["15", "18 two ways"],
)
def test_the_new_table_has_all_that_a_person_had_added(site, kinds, options):
    source, target = start(site, kinds, options)
    space = target.url.rpartition("/")[2]
    creation = [f"CREATE TABLESPACE {space} LOCATION ''", f"GRANT CREATE ON TABLESPACE {space} TO PUBLIC"]
    as_superuser(target).run("SET allow_in_place_tablespaces = on", *creation)
    target.run(ADDITIONS, f"ALTER TABLE stock SET TABLESPACE {space}")
    before = target.run(ATTACHED)
    source.run(NEW_KEY)
    ends_with(site, KEY, [(2,)])
    assert len(before) >= 11 and target.run(ATTACHED) == before
    source.run("UPDATE stock SET level = 8")
    has(target, "SELECT level FROM stock", [(8,)])


def test_a_partition_keeps_its_publication_its_grants_and_its_objects(site):
    source, target = start(site, partitioning=PARTITIONED)
    target.run("CREATE PUBLICATION bi FOR TABLE rest; GRANT SELECT ON rest TO pg_monitor")
    target.run("ALTER TABLE rest ENABLE ROW LEVEL SECURITY; CREATE POLICY few ON rest USING (level < 3)")
    target.run("CREATE INDEX by_level ON rest (level); COMMENT ON INDEX by_level IS 'fast'")
    source.run(NEW_KEY)
    ends_with(site, KEY, [(2,)])
    query = "SELECT tablename, has_table_privilege('pg_monitor', 'rest', 'SELECT') FROM pg_publication_tables"
    assert target.run(query) == [("rest", True)]
    policies = "SELECT polname, relname, relrowsecurity FROM pg_policy JOIN pg_class c ON c.oid = polrelid"
    assert target.run(policies) == [("few", "rest", True)]
    assert target.run("SELECT obj_description('by_level'::regclass)") == [("fast",)]


def test_the_old_table_stays_while_something_cannot_be_moved(site):
    source, target = start(site)
    admin = as_superuser(target)
    target.run("CREATE TABLE goods (); ALTER TABLE stock INHERIT goods")
    target.run("CREATE PUBLICATION narrow FOR TABLE stock (sku)")
    admin.run("CREATE PUBLICATION theirs FOR TABLE ONLY stock")
    source.run(NEW_KEY)
    for warning, remedy in [
        ("it belongs to the table goods", "ALTER TABLE stock NO INHERIT goods"),
        ("only the owner of the publication theirs", "ALTER PUBLICATION theirs DROP TABLE stock"),
        ("does not fit its entry in the publication narrow", "ALTER PUBLICATION narrow DROP TABLE stock"),
    ]:
        site.warns(warning)
        assert target.run(KEY) == [(1,)]
        admin.run(remedy)
    ends_with(site, KEY, [(2,)])
