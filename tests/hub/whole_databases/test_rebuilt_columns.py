"""Two SQLite databases get a column by a rebuild, and an application writes it before the table has triggers again."""

import pytest

from tests.hub.clock import clock
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import ends_well
from tests.hub.whole_databases.test_migrations import SQLITE, rebuild

pytestmark = pytest.mark.long

__all__ = ["database", "site"]

COLUMNS = "id int PRIMARY KEY, name text"
COLOURS = "SELECT colour FROM item ORDER BY id"


@pytest.mark.parametrize(("fill", "writer"), [("grey", "target"), ("grey", "source"), (None, "target")])
@pytest.mark.parametrize("order", ["together", "writer first", "writer last"])
def test_the_write_beats_what_the_other_migration_has_filled_in(site, fill, writer, order):
    both = site.prepare(SQLITE, TWO_WAY, f"CREATE TABLE item ({COLUMNS})", both_migrate=True)
    site.source.run("INSERT INTO item VALUES (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd')")
    site.start()
    has(site.target, "SELECT count(*) FROM item", [(4,)])
    writing = getattr(site, writer)
    for each in sorted(both, key=lambda each: (each is writing) == (order == "writer last")):
        rebuild(each, "item", f"{COLUMNS}, colour text", f"id, name, {repr(fill) if fill else 'NULL'}")
        if each is writing:
            each.run("UPDATE item SET colour = 'blue' WHERE id = 1", "UPDATE item SET colour = 'red' WHERE id = 2")
        clock.sleep(0 if order == "together" else 10)
    clock.sleep(20)
    for each in both:
        assert each.run(COLOURS) == [("blue",), ("red",), (fill,), (fill,)]
    ends_well(site)


def test_migrations_that_fill_in_different_values_ask_nothing(site):
    both = site.prepare(SQLITE, TWO_WAY, f"CREATE TABLE item ({COLUMNS})", both_migrate=True)
    site.source.run("INSERT INTO item VALUES (1, 'a'), (2, 'b'), (3, 'c')")
    site.start()
    has(site.target, "SELECT count(*) FROM item", [(3,)])
    for each, fill in zip(both, ["grey", "white"], strict=True):
        rebuild(each, "item", f"{COLUMNS}, colour text", f"id, name, '{fill}'")
    site.target.run("UPDATE item SET colour = 'blue' WHERE id = 1")
    clock.sleep(20)
    for each in both:
        assert each.run(COLOURS) == [("blue",), ("grey",), ("grey",)]
    ends_well(site)
