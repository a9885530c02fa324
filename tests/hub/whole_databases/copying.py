"""A source and a target of any two kinds, each owned by a role without special powers, and what a good copy is like."""

from contextlib import contextmanager, suppress

import pytest

from crdtsync.hub.operations.verify import verify
from crdtsync.hub.safety.verification.passes import COMMIT_SLACK
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.servers import mysql, postgres
from tests.hub.whole_databases.comparison import columns_of, differences
from tests.hub.whole_databases.databases import MariaDB, Postgres, SQLite, status_of

KINDS = ("postgres", "mariadb", "sqlite")
ONE_WAY, TWO_WAYS = [], ["--two-way"]
WAYS = {"one way": ONE_WAY, "two ways": TWO_WAYS}
POSTGRES_ROLE = """
    DO $$ BEGIN CREATE ROLE keeper LOGIN REPLICATION; EXCEPTION WHEN duplicate_object THEN END $$;
    ALTER DATABASE {name} OWNER TO keeper"""
MYSQL_USER = """
    CREATE USER IF NOT EXISTS keeper@'127.0.0.1'; GRANT ALL ON {name}.* TO keeper@'127.0.0.1';
    GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO keeper@'127.0.0.1'"""


def cases(*rows, quick=()):
    """Parameters (first, second, options) from texts such as "postgres sqlite two ways".  All but `quick` are long."""
    return pytest.mark.parametrize(
        ("first", "second", "options"),
        [
            pytest.param(
                *row.split()[:2], WAYS[row.split(" ", 2)[2]], id=row, marks=[] if row in quick else [pytest.mark.long]
            )
            for row in (*quick, *rows)
        ],
    )


@contextmanager
def owned(request, kind, path):
    if kind == "sqlite":
        yield SQLite(path)
        return
    server = request.getfixturevalue(f"{kind}_server")
    name = server.create_database()
    if kind == "postgres":
        postgres.execute(server.dsn(), POSTGRES_ROLE.format(name=name))
        yield Postgres(server.dsn(name, "keeper"))
    else:
        mysql.execute(server.url(), MYSQL_USER.format(name=name))
        yield MariaDB(server.url(name, "keeper"))
    server.drop_database(name)


@pytest.fixture
def databases(request, tmp_path, first, second):
    """Name it before `connect`, so that the hub stops first."""
    with owned(request, first, tmp_path / "main.db") as source, owned(request, second, tmp_path / "copy.db") as target:
        yield source, target


def become_equal(source, target):
    with suppress(AssertionError):  # the last line says more
        until(lambda: columns_of(source).keys() <= columns_of(target).keys() and not differences(source, target))
    assert differences(source, target) == {}


def is_in_step(running):
    """Verification finds nothing to repair and no row that it does not know, and nothing is a dead letter."""
    until(lambda: status_of(running)["state"] == "healthy")
    clock.sleep(COMMIT_SLACK + 0.5)  # a difference in a newer record is taken for a write that is under way
    for row in verify(running.pipeline.state, wait=60):
        assert (row["state"], row["repaired"], row["foreign"]) == ("verified", 0, 0), row
    until(lambda: status_of(running)["state"] == "healthy")
    return True
