"""What the databases say about their tables, and the tables that they create from it."""

import sqlite3
from contextlib import closing

import pytest

from crdtsync.hub.connectors.mysql.catalogue import MySQLDialect
from crdtsync.hub.connectors.postgres.catalogue import PostgresCatalogue
from crdtsync.hub.connectors.postgres.database import Database as PostgresDatabase
from crdtsync.hub.connectors.postgres.settings import Settings
from crdtsync.hub.connectors.sqlite.catalogue import SQLiteCatalogue
from crdtsync.hub.connectors.sqlite.database import Database as SQLiteDatabase
from crdtsync.hub.kit.catalogue import Column, ForeignKey, TableDefinition
from tests.hub.servers.postgres import execute

RELATED = """
    CREATE TABLE team (id serial PRIMARY KEY, code varchar(8) NOT NULL UNIQUE, lead int, open bool DEFAULT true);
    CREATE TABLE "The ""100%"" Order" (
        "select" bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, boss bigint REFERENCES "The ""100%"" Order",
        team varchar(8) REFERENCES team (code) ON DELETE CASCADE, größe numeric(10, 2) DEFAULT 1.5,
        state text DEFAULT 'it''s new', at timestamptz DEFAULT now());
    ALTER TABLE team ADD FOREIGN KEY (lead) REFERENCES "The ""100%"" Order" DEFERRABLE;
    CREATE SCHEMA sales;
    CREATE TABLE sales.line (b int, a int REFERENCES team, PRIMARY KEY (a, b) );
    CREATE TABLE plain (id int PRIMARY KEY);
"""


@pytest.fixture
def postgres(postgres_dsn):
    with closing(PostgresDatabase(Settings(dsn=postgres_dsn))) as db:
        yield PostgresCatalogue(db)


@pytest.fixture
def sqlite(tmp_path):
    return SQLiteCatalogue(SQLiteDatabase(tmp_path, "a.db", 5))


def shape(table):
    """What every database can say of a table."""
    columns = [(c.name, c.kind, c.nullable, c.generated, c.has_zone, c.default) for c in table.columns]
    references = {(key.columns, key.table, key.referenced, key.on_delete) for key in table.foreign_keys}
    return table.name, columns, table.primary_key, table.unique_keys, references


def test_related_tables_are_the_same_after_a_copy_to_sqlite_and_back(postgres, postgres_dsn, sqlite):
    execute(postgres_dsn, RELATED)
    original = postgres.tables()
    assert postgres.table("public.team").foreign_keys == (
        ForeignKey(("lead",), 'The "100%" Order', ("select",), deferrable=True),
    )
    assert postgres.table("sales.line").primary_key == ("a", "b")
    assert [c.default for c in original[0].columns[3:]] == ["1.5", "'it''s new'", "CURRENT_TIMESTAMP"]
    assert sqlite.tables() == []

    sqlite.create_tables(original)
    sqlite.create_tables(original)
    assert list(map(shape, sqlite.tables())) == list(map(shape, original))

    execute(postgres_dsn, "DROP SCHEMA sales, public CASCADE; CREATE SCHEMA public")
    postgres.create_tables(sqlite.tables())
    postgres.create_tables(sqlite.tables())
    assert list(map(shape, postgres.tables())) == list(map(shape, original))


def test_postgres_describes_its_special_tables_and_types(postgres, postgres_dsn):
    execute(
        postgres_dsn,
        """
        CREATE TYPE mood AS ENUM ('good'); CREATE DOMAIN code AS varchar(5); CREATE DOMAIN short AS code;
        CREATE TABLE parts (id int, m mood, c short, tags text[], n numeric, round numeric(3, -2), span interval,
            twice int GENERATED ALWAYS AS (id * 2) STORED, PRIMARY KEY (id) INCLUDE (m)) PARTITION BY RANGE (id);
        CREATE TABLE parts_1 PARTITION OF parts FOR VALUES FROM (0) TO (10);
        CREATE TABLE child (part int REFERENCES parts); CREATE UNIQUE INDEX ON child (part) WHERE part > 1;
        CREATE VIEW seen AS SELECT 1; CREATE UNLOGGED TABLE scratch (); CREATE TABLE crdtsync_own ()
        """,
    )
    child, parts, scratch, seen = postgres.tables()
    assert (child.foreign_keys, child.keys) == ((ForeignKey(("part",), "parts", ("id",)),), [])
    assert parts.keys == [("id",)]
    assert [(c.kind, c.size, c.dialect) for c in parts.columns[1:7]] == [
        ("text", 63, ""),
        ("text", 5, "postgres"),
        ("json", None, "postgres"),
        ("decimal", None, "postgres"),
        ("decimal", 5, "postgres"),
        ("other", None, "postgres"),
    ]
    assert parts.column("twice").computed
    assert "unlogged" in scratch.unsupported and seen.unsupported == "it is a view"
    assert postgres.table("absent") is None


def test_sqlite_names_tables_and_columns_as_they_were_declared(sqlite, tmp_path):
    with closing(sqlite3.connect(tmp_path / "a.db")) as db:
        db.executescript("""
            CREATE TABLE Parent (Id INTEGER PRIMARY KEY, Code TEXT UNIQUE, loose);
            CREATE TABLE child (a REFERENCES PARENT, b REFERENCES parent (CODE), c REFERENCES absent);
            CREATE VIEW seen AS SELECT 1;
        """)
    assert sqlite.table("CHILD").foreign_keys == (
        ForeignKey(("a",), "Parent", ("Id",)),
        ForeignKey(("b",), "Parent", ("Code",)),
    )
    assert [(c.kind, c.generated) for c in sqlite.table("parent").columns] == [
        ("integer", True),
        ("text", False),
        ("other", False),
    ]
    assert sqlite.table("seen").unsupported == "it is a view"


def test_the_default_of_an_added_column_is_only_for_new_rows(database, postgres, sqlite):
    for catalogue, db in ((postgres, database("postgres")), (sqlite, database("sqlite", "a"))):
        columns = (Column("id", "integer"), Column("name", "text", nullable=False))
        catalogue.create_tables([TableDefinition("t", columns, ("id",))])
        db.run("INSERT INTO t VALUES (1, 'a')")
        catalogue.add_column("t", Column("state", "text", default="'it''s new'"))
        catalogue.allow_null("t", "name")
        assert db.run("INSERT INTO t (id) VALUES (2)", "SELECT * FROM t") == [(1, "a", None), (2, None, "it's new")]
    assert db.run("PRAGMA integrity_check") == [("ok",)]


def test_a_column_is_added_once_and_may_be_null(postgres, postgres_dsn, sqlite):
    execute(postgres_dsn, "CREATE TABLE t (id int PRIMARY KEY)")
    sqlite.create_tables(postgres.tables())
    for catalogue in (postgres, sqlite, postgres, sqlite):
        catalogue.add_column("t", Column("price", "decimal", size=30, scale=2, nullable=False))
        assert [(c.name, c.size, c.scale, c.nullable) for c in catalogue.table("t").columns[1:]] == [
            ("price", 30, 2, True)
        ]


@pytest.mark.long
def test_a_time_stamp_stays_null_with_the_defaults_of_an_older_mariadb(database):
    columns = (Column("id", "integer"), Column("at", "datetime", "timestamp", has_zone=True, dialect="mysql"))
    statements = MySQLDialect(is_mariadb=True).create_tables([TableDefinition("item", columns, ("id",))])
    insert, select = "INSERT INTO item VALUES (1, NULL)", "SELECT at FROM item"
    assert database("mariadb").run("SET explicit_defaults_for_timestamp = 0", *statements, insert, select) == [(None,)]
