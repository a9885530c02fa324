"""What the randomised test has found: migrations that meet unusual values, names or other migrations."""

import pytest

from crdtsync.hub.connectors.sqlite.catalogue import SQLiteCatalogue
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.sites import TWO_WAY, has
from tests.hub.whole_databases.sites import asking_site as site
from tests.hub.whole_databases.test_lossy_migrations import answer, ends_well, start_with
from tests.hub.whole_databases.test_migrations import rebuild

__all__ = ["database", "site"]

pytestmark = pytest.mark.long
MARIADB, POSTGRES, SQLITE = (("mariadb",) * 2, ("postgres",) * 2, ("sqlite",) * 2)


def test_a_binary_default_and_an_index_with_its_columns_name_are_copied(site):
    columns = "id int PRIMARY KEY, owner int, b varbinary(9) DEFAULT X'ff00275c0afe', KEY (owner)"
    source, target = start_with(site, MARIADB, columns, "(1, 1, NULL), (2, 1, DEFAULT)", [])
    assert target.run("SELECT hex(b), hex(DEFAULT(b)) FROM item WHERE id = 2") == [("FF00275C0AFE",) * 2]
    source.run("ALTER TABLE item RENAME INDEX owner TO by_owner")
    indexes = "SELECT index_name FROM information_schema.statistics WHERE table_schema = database()"
    has(target, f"{indexes} AND column_name = 'owner'", [("by_owner",)])
    ends_well(site)


def test_a_value_that_is_rounded_up_beyond_the_old_type_arrives(site):
    source, target = start_with(site, POSTGRES, "id int PRIMARY KEY, price numeric(4, 2)", "(1, 99.99), (2, 1)", [])
    source.run("ALTER TABLE item ALTER price TYPE numeric(4, 0)")
    answer(site, "source")
    has(target, "SELECT price::text FROM item ORDER BY id", [("100",), ("1",)])
    ends_well(site)


@pytest.mark.parametrize(
    ("rename", "query"), [("TO thing", "SELECT n FROM thing"), ("n TO amount", "SELECT amount FROM item")]
)
def test_a_rename_in_the_middle_of_a_look_follows(site, monkeypatch, rename, query):
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, n int", "(1, 7), (2, 8)", [])
    due, identities = [f"ALTER TABLE item RENAME {rename}"], SQLiteCatalogue.identities

    def after_rename(*arguments):
        if due:
            source.run(due.pop())
        return identities(*arguments)

    monkeypatch.setattr(SQLiteCatalogue, "identities", after_rename)
    source.run("CREATE INDEX by_name ON customer (name, id)")
    has(target, query, [(7,), (8,)])
    ends_well(site)


@pytest.mark.parametrize("options", [[], TWO_WAY], ids=["one-way", "two-way"])
def test_a_null_in_a_new_column_with_a_default_arrives(site, options):
    """The hub's triggers do not record the column yet."""
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, n int", "(1, 7), (2, 8)", options)
    site.stop()
    source.run("ALTER TABLE item ADD note text DEFAULT 'none'", "INSERT INTO item VALUES (3, 9, NULL)")
    site.start()
    for each in (target, source):
        has(each, "SELECT note FROM item ORDER BY id", [("none",), ("none",), (None,)])
    ends_well(site)


def test_a_foreign_key_that_changes_is_not_deferred_in_the_copy(site):
    columns = "id int PRIMARY KEY, owner int, FOREIGN KEY (owner) REFERENCES customer (id) ON DELETE "
    source, target = start_with(site, SQLITE, columns + "CASCADE", "(1, 1), (2, 1)", [])
    rebuild(source, "item", columns + "SET NULL", "*")
    has(target, "SELECT on_delete FROM pragma_foreign_key_list('item')", [("SET NULL",)])
    assert "DEFERRED" not in target.run("SELECT sql FROM sqlite_master WHERE name = 'item'")[0][0]


def test_a_table_that_is_copied_again_is_no_migration_of_its_former_copy(site):
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, n int", "(1, 7), (2, 2)")
    site.stop()
    source.run("ALTER TABLE item RENAME n TO amount")
    rebuild(source, "item", "id int, amount int, place text DEFAULT 'a', PRIMARY KEY (id, place)", "*, 'a'")
    site.start()
    assert answer(site, "source")["kind"] == "rename"
    has(target, "SELECT amount, place FROM item ORDER BY 1", [(2, "a"), (7, "a")])
    ends_well(site)


def test_a_text_that_becomes_an_integer_keeps_its_place_in_the_table(site):
    source, target = start_with(site, POSTGRES, "id int PRIMARY KEY, size text, n int", "(1, 'big', 7), (2, '5', 8)")
    source.run("ALTER TABLE item ALTER size TYPE int USING length(size)")
    answer(site, "source")
    for each in (target, source):
        has(each, "SELECT * FROM item ORDER BY id", [(1, 3, 7), (2, 1, 8)])
    ends_well(site)
