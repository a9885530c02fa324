import pytest

from tests.hub.whole_databases.databases import MariaDB, Postgres, SQLite


@pytest.fixture
def database(request, tmp_path):
    """`database(kind)` is an empty one.  A server has one for each test, and SQLite a file for each `name`."""

    def make(kind, name="branch"):
        if kind == "sqlite":
            made = SQLite(tmp_path / f"{name}.db")
            made.run("PRAGMA journal_mode = WAL")
            made.settings = f'type = "sqlite"\npath = "{made.path}"'
        elif kind == "postgres":
            made = Postgres(request.getfixturevalue("postgres_dsn"))
            made.settings = f'type = "postgres"\ndsn = "{made.url}"\nslot = "{made.url.rpartition("/")[2]}"'
        else:
            made = MariaDB(request.getfixturevalue(f"{kind}_url"))
            made.settings = f'type = "mysql"\nurl = "{made.url}"'
        made.kind = kind
        return made

    return make


@pytest.fixture(params=["sqlite", "postgres", "mariadb", pytest.param("mysql", marks=pytest.mark.long)])
def db(request, database):
    return database(request.param)
