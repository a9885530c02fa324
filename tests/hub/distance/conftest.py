from contextlib import ExitStack

import pytest

from crdtsync.devtools.demo.line import Line
from tests.hub.distance.sites import TwoSites
from tests.hub.whole_databases.databases import MariaDB, Postgres


@pytest.fixture
def two_sites(request, tmp_path, hub):
    """`two_sites(kind)` returns empty databases of "postgres", "mariadb" or "mysql".  Keywords go to the `Line`."""

    def new_database(kind, server):
        name = server.create_database()
        stack.callback(server.drop_database, name)
        return Postgres(server.dsn(name)) if kind == "postgres" else MariaDB(server.url(name))

    def two_sites(kind, **line_settings):
        server = request.getfixturevalue(f"{kind}_server")
        near, far = new_database(kind, server), new_database(kind, server)
        line = stack.enter_context(Line(server.port, **line_settings))
        sites = TwoSites(near, far, line, tmp_path, hub)
        stack.callback(sites.stop)
        stack.callback(line.heal)
        return sites

    with ExitStack() as stack:
        yield two_sites
