"""An application adds a column to its SQLite table, and uses it before the hub has renewed the triggers."""

import pytest

from tests.hub.clock import clock
from tests.hub.idleness import settle
from tests.hub.whole_databases.test_migrations import rebuild

pytestmark = pytest.mark.long
MIGRATION = "ALTER TABLE sale ADD channel text DEFAULT 'shop'"
LATER_MIGRATIONS = {
    "in place": lambda db: db.run(MIGRATION),
    "rebuilt": lambda db: rebuild(db, "sale", "name text PRIMARY KEY, channel text DEFAULT 'shop'", "name, 'shop'"),
    "rebuilt without a default": lambda db: rebuild(db, "sale", "name text PRIMARY KEY, channel text", "name, 'shop'"),
}


@pytest.mark.parametrize("way", LATER_MIGRATIONS)
@pytest.mark.parametrize("order", [1, -1], ids=["the office first", "the branch first"])
def test_its_values_beat_the_default_of_the_database_that_migrated_first(sites, files, order, way):
    both = files[:2]
    early, late = both[::order]
    for each in both:
        each.run("CREATE TABLE sale (name text PRIMARY KEY)")
    early.run("INSERT INTO sale VALUES ('first copy')")
    sites.write_file(*both)
    sites.start(*both)
    sites.come_to_rest()
    early.run("INSERT INTO sale VALUES ('early, before')")
    late.run("INSERT INTO sale VALUES ('late, before')")
    settle(*sites.running.values())
    early.run(MIGRATION)
    clock.sleep(10)
    early.run("INSERT INTO sale (name) VALUES ('early, between')", "INSERT INTO sale VALUES ('web', 'web')")
    late.run("INSERT INTO sale VALUES ('late, between')")
    settle(*sites.running.values())
    LATER_MIGRATIONS[way](late)
    late.run("UPDATE sale SET channel = 'till' WHERE name <> 'web'")
    late.run("INSERT INTO sale VALUES ('late, after', 'till'), ('null', NULL), ('shop', 'shop')")
    clock.sleep(20)
    others = [("null", None), ("shop", "shop"), ("web", "web")]
    sites.have(both, "SELECT * FROM sale WHERE channel IS NOT 'till' ORDER BY name", others)
    sites.come_to_rest()
