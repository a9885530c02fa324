"""Databases whose user owns them and may replicate, and is no superuser."""

import itertools
from contextlib import ExitStack

import pytest

from tests.hub.servers import mysql, postgres
from tests.hub.servers.mysql import mysql9_server
from tests.hub.triggers.shops import MySQLShop, PostgresShop, SQLiteShop
from tests.hub.whole_databases.databases import init

__all__ = ["mysql9_server"]

numbers = itertools.count()


@pytest.fixture
def database(request, tmp_path):
    """`database(kind)` is an empty one.  Those on a server have the URL of a superuser as `admin`."""

    def on_postgres(server, user):
        name = server.create_database()
        postgres.execute(server.dsn(), f"CREATE ROLE {user} LOGIN REPLICATION; ALTER DATABASE {name} OWNER TO {user}")
        cleanup.callback(server.drop_database, name)
        return PostgresShop(server.dsn(name).replace("//postgres@", f"//{user}@"), server.dsn(name))

    def on_mysql(server, user):
        name = server.create_database()
        mysql.execute(
            server.url(),
            f"CREATE USER {user}; GRANT ALL ON {name}.* TO {user}; SET GLOBAL log_bin_trust_function_creators = ON; "
            f"GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {user}",
        )
        cleanup.callback(
            mysql.execute, server.url(), f"DROP USER {user}; SET GLOBAL log_bin_trust_function_creators = 0"
        )
        cleanup.callback(server.drop_database, name)
        return MySQLShop(server.url(name, user), server.url(name))

    def make(kind):
        name = f"shop{next(numbers)}"  # roles outlast a test, so no other fixture may have these names
        if kind == "sqlite":
            return SQLiteShop(tmp_path / f"{name}.db")
        return (on_postgres if kind == "postgres" else on_mysql)(request.getfixturevalue(f"{kind}_server"), name)

    with ExitStack() as cleanup:
        yield make


@pytest.fixture
def write_file(tmp_path):
    """`write_file(source, *targets)` runs `hub init`, and returns the text of the file."""

    def write(source, *targets, two_way=True):
        done = init(tmp_path, source, *targets, options=["--two-way"] if two_way else [])
        assert done.code == 0 and ": error: " not in done.err, done.err
        return (tmp_path / "hub.toml").read_text()

    return write


@pytest.fixture
def start(hub, database, request, monkeypatch):
    """`start(text)` starts a hub, which stops before the databases go."""
    for name in ("LOOK_SECONDS", "REST_SECONDS_MAX", "RETRY_SECONDS"):
        monkeypatch.setattr(f"crdtsync.hub.schema.trigger_keeper.{name}", 0.3)

    def start_hub(text):
        running = hub(text)
        request.addfinalizer(running.stop)
        return running

    return start_hub
