import pytest

from tests.hub.ids.databases import MariaDB, Postgres, SQLite


@pytest.fixture
def office(tmp_path):
    return SQLite("office", tmp_path)


@pytest.fixture
def till(tmp_path):
    return SQLite("till", tmp_path)


@pytest.fixture
def branch(postgres_dsn):
    return Postgres("branch", postgres_dsn)


@pytest.fixture
def depot(mariadb_url):
    return MariaDB("depot", mariadb_url)


@pytest.fixture(params=["till", *(pytest.param(name, marks=pytest.mark.long) for name in ("branch", "depot"))])
def other(request):
    """A database of each kind."""
    return request.getfixturevalue(request.param)
