import pytest

from tests.hub.servers.postgres import execute
from tests.hub.whole_databases.conftest import connect  # noqa: F401
from tests.hub.whole_databases.databases import Postgres

ROLE = "schema_owner"


@pytest.fixture
def pair(postgres_server):
    """Two empty databases of a role that may replicate, but is no superuser.  Ask for it before `connect`."""
    yield from two_databases(postgres_server)


@pytest.fixture
def newest_pair(postgis_server):
    """The same on PostgreSQL 18 with PostGIS."""
    yield from two_databases(postgis_server)


def two_databases(server):
    names = [server.create_database() for _ in range(2)]
    execute(server.dsn(), f"CREATE ROLE {ROLE} LOGIN REPLICATION")
    for name in names:
        execute(server.dsn(), f"ALTER DATABASE {name} OWNER TO {ROLE}")
    databases = [Postgres(server.dsn(name, ROLE)) for name in names]
    for name, database in zip(names, databases, strict=True):
        database.as_superuser = Postgres(server.dsn(name))
        database.programs = database.as_superuser.programs = server.bin
    yield databases
    for name in names:
        server.drop_database(name)
    execute(server.dsn(), f"DROP ROLE {ROLE}")
