"""A copy loses the ordinary indexes that it has got from its source and that the source drops."""

from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import SQLite
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_migrations import NOTES, pairs

__all__ = ["database", "site"]

QUERIES = {
    "sqlite": "SELECT name FROM sqlite_master WHERE name LIKE 'by%' ORDER BY 1",
    "mariadb": """SELECT DISTINCT index_name FROM information_schema.statistics
        WHERE table_schema = database() AND table_name = 'note' AND non_unique ORDER BY 1""",
}


@pairs("mariadb mariadb")
def test_a_replaced_index_goes_and_the_copys_own_stays(site, kinds):
    source, target = site.prepare(kinds, TWO_WAY, NOTES, "CREATE INDEX by_owner ON note (owner)")
    site.start()
    has(target, QUERIES[kinds[1]], [("by_owner",)])
    target.run("CREATE INDEX by_own_choice ON note (body)")
    site.stop()
    dropping = "DROP INDEX by_owner" + ("" if isinstance(source, SQLite) else " ON note")
    source.run("CREATE INDEX by_both ON note (owner, body)", dropping)
    site.start()
    has(target, QUERIES[kinds[1]], [("by_both",), ("by_own_choice",)])
    site.becomes_healthy()
