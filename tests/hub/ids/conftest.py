import pytest

from tests.hub.ids.databases import Postgres, SQLite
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


@pytest.fixture(params=["till", pytest.param("branch", marks=pytest.mark.long)])
def other(request):
    """A SQLite file, and then a PostgreSQL database."""
    return request.getfixturevalue(request.param)
