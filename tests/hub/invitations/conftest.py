import pytest

from crdtsync.cli.commands import start
from tests.hub.invitations.office import Office
from tests.hub.whole_databases.databases import MariaDB, Postgres, SQLite


@pytest.fixture(autouse=True)
def untuned_interpreter(monkeypatch):
    monkeypatch.setattr(start, "prepare_for_hub", lambda: None)


@pytest.fixture
def office(tmp_path):
    with Office(tmp_path) as made:
        yield made.start()


@pytest.fixture
def database(request, tmp_path):
    """`database(kind, name)` returns a new, empty one."""

    def make(kind, name):
        if kind == "sqlite":
            return SQLite(tmp_path / f"{name}.db")
        server = request.getfixturevalue(f"{kind}_server")
        created = server.create_database()
        request.addfinalizer(lambda: server.drop_database(created))
        return Postgres(server.dsn(created)) if kind == "postgres" else MariaDB(server.url(created))

    return make
