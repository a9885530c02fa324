import pytest

from tests.hub.ids.databases import MariaDB, Postgres, SQLite
from tests.hub.servers.mysql import mariadb_server, mariadb_url  # noqa: F401
from tests.hub.servers.postgres import postgres_dsn, postgres_server  # noqa: F401


@pytest.fixture
def office(tmp_path):
    return SQLite("office", tmp_path)


@pytest.fixture
def till(tmp_path):
    return SQLite("till", tmp_path)


@pytest.fixture
def branch(postgres_dsn):  # noqa: F811
    return Postgres("branch", postgres_dsn)


@pytest.fixture
def depot(mariadb_url):  # noqa: F811
    return MariaDB("depot", mariadb_url)


@pytest.fixture(params=["till", *(pytest.param(name, marks=pytest.mark.long) for name in ("branch", "depot"))])
def other(request):
    """A database of each kind."""
    return request.getfixturevalue(request.param)
