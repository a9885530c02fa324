"""The tables in which frameworks note their migrations, and what `hub init` says about many tables."""

import pytest

from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.schema.setup.migrations import notes_migrations
from tests.hub.existing_rows.shops import OLD_SALES, SALES, create, shop
from tests.hub.whole_databases.databases import has


@pytest.mark.parametrize(
    ("name", "columns", "expected"),
    [
        ("SequelizeMeta", "name", True),
        ("shop.__EFMigrationsHistory", "MigrationId ProductVersion", True),
        ("app_migrations", "id migration batch", True),
        ("history", "installed_rank version script checksum installed_on success", True),
        ("migrations", "id species route", False),
        ("orders", "id migration batch", False),
    ],
)
def test_a_table_with_a_common_name_is_known_by_its_columns(name, columns, expected):
    table = TableDefinition(name, tuple(Column(each, "text") for each in columns.split()))
    assert notes_migrations(table) == expected


@pytest.mark.long
def test_they_are_copied_one_way_to_a_new_database_and_left_out_for_a_migrated_one(database, write_file, start):
    office, migrated, new = shop(database("sqlite")), shop(database("sqlite")), database("sqlite")
    for each, version in ((office, "a1"), (migrated, "b2")):
        each.run(
            "CREATE TABLE alembic_version (v TEXT PRIMARY KEY)", f"INSERT INTO alembic_version VALUES ('{version}')"
        )
    said = write_file(office, migrated, new)
    assert f"Left out for {migrated.path.stem}" in said and f"one way to {new.path.stem}: alembic_version." in said
    start()
    has(new, "SELECT * FROM alembic_version", [("a1",)])
    has(new, SALES, OLD_SALES)
    new.run("INSERT INTO alembic_version VALUES ('c3')", "DELETE FROM items WHERE id = 5")
    has(office, SALES, OLD_SALES[:4])
    office.run("UPDATE alembic_version SET v = 'a2'")
    has(new, "SELECT * FROM alembic_version WHERE v LIKE 'a%'", [("a2",)])
    assert [each.run("SELECT * FROM alembic_version") for each in (office, migrated)] == [[("a2",)], [("b2",)]]


@pytest.mark.long
def test_init_says_what_it_found_in_a_few_lines(database, write_file):
    both = database("sqlite"), database("sqlite")
    for each, name in zip(both, ("Ida", "Tom"), strict=True):
        create(each, **{f"table_{number:02}": "code TEXT UNIQUE, name TEXT" for number in range(20)})
        each.run(*(f"INSERT INTO table_{number:02} VALUES (1, 'a', '{name}')" for number in range(20)))
    said = write_file(*both)
    assert "other values: 20, in table_00, table_01, table_02, table_03, table_04 and 15 more." in said
    assert "table_19" not in said
