"""PostgreSQL's partitions and replica identities survive migrations, and the hub's part in them harms no source."""

import pytest

from crdtsync.hub.connectors.postgres import publication
from crdtsync.hub.store.inventory.objects import StoredInventory
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import status_of
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import POSTGRES, ends_well

__all__ = ["database", "site"]

pytestmark = pytest.mark.long

PAIRS = """CREATE TABLE {0} (a int NOT NULL, b int NOT NULL); CREATE UNIQUE INDEX {0}_pair ON {0} (a, b);
    INSERT INTO {0} VALUES (1, 1), (1, 2)"""
IDENTITY = "SELECT relreplident FROM pg_class WHERE relname = '{}'"


def test_partitions_are_detached_dropped_renamed_and_split(site):
    parts = (f"CREATE TABLE sale_{n} PARTITION OF sale FOR VALUES FROM ({n}) TO ({n + 2})" for n in (0, 2, 4, 6))
    source, target = site.prepare(
        POSTGRES,
        TWO_WAY,
        "CREATE TABLE sale (day int PRIMARY KEY) PARTITION BY RANGE (day)",
        *parts,
        "CREATE TABLE rest PARTITION OF sale DEFAULT; INSERT INTO sale SELECT generate_series(0, 19)",
    )
    site.start()
    has(target, "SELECT count(*) FROM sale", [(20,)])
    source.run(
        """ALTER TABLE sale DETACH PARTITION sale_0; DROP TABLE sale_2; ALTER TABLE sale_4 RENAME TO renamed;
        ALTER TABLE sale DETACH PARTITION sale_6; CREATE TABLE six PARTITION OF sale FOR VALUES FROM (6) TO (7);
        CREATE TABLE seven PARTITION OF sale FOR VALUES FROM (7) TO (8);
        INSERT INTO sale TABLE sale_6; DROP TABLE sale_6"""
    )
    places = "SELECT day, tableoid::regclass::text FROM sale WHERE day < 8 ORDER BY 1"
    for each in (target, source):
        has(each, places, [(4, "renamed"), (5, "renamed"), (6, "six"), (7, "seven")])
        has(each, "TABLE sale_0 ORDER BY 1", [(0,), (1,)])
        ends_well(site)


def test_both_sites_sell_after_a_table_with_a_counter_has_got_a_virtual_column(site):
    stock = "CREATE TABLE stock (sku text PRIMARY KEY, level int); INSERT INTO stock VALUES ('tea', 9)"
    source, target = site.prepare(("postgis", "postgis"), [*TWO_WAY, "--counters", "stock.level"], stock)
    site.start()
    for each in (source, target):
        has(each, f"{IDENTITY.format('stock')} AND EXISTS (TABLE stock)", [("f",)])
    source.run("ALTER TABLE stock ADD low bool GENERATED ALWAYS AS (level < 3)")
    has(source, IDENTITY.format("stock"), [("d",)])
    has(target, "SELECT low FROM stock", [(False,)])
    for each in (target, source):  # the copy has lost its FULL together with getting the column
        each.run("UPDATE stock SET level = level - 4")
    for each in (source, target):
        has(each, "SELECT level, low FROM stock", [(1, True)])
    site.becomes_healthy()
    until(lambda: " ".join(status_of(site.running)["notes"]).count("'low' is virtual") == 2)


@pytest.mark.parametrize("earlier", ["", "recorded", "unrecorded"])
def test_a_source_takes_deletions_after_its_unique_index_has_become_a_primary_key(site, monkeypatch, earlier):
    chosen = "ALTER TABLE chosen REPLICA IDENTITY USING INDEX chosen_pair"
    source, target = site.prepare(POSTGRES, TWO_WAY, PAIRS.format("tagged"), PAIRS.format("chosen"), chosen)
    if earlier == "recorded":
        with monkeypatch.context() as release:
            release.setattr(publication, "identity_for", lambda *_: "USING INDEX tagged_pair")
            release.setattr(publication.Publication, "_give_up_index", lambda *_: False)
            site.start()
            has(target, IDENTITY.format("tagged"), [("i",)])
            site.stop()
    elif earlier:
        source.run(chosen.replace("chosen", "tagged"))
        monkeypatch.setattr(StoredInventory, "is_complete", lambda _: False)
    site.start()
    for each in (source, target):
        has(each, IDENTITY.format("tagged"), [("f",)])
    site.becomes_healthy()
    site.stop()
    source.run("ALTER TABLE tagged ADD PRIMARY KEY (a, b); DROP INDEX tagged_pair; DELETE FROM tagged WHERE b = 2")
    site.start()
    has(target, "TABLE tagged", [(1, 1)])
    ends_well(site)
    assert earlier == "unrecorded" or source.run(IDENTITY.format("chosen")) == [("i",)]
