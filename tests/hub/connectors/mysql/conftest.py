from contextlib import ExitStack, closing

import pytest

from tests.hub.connectors.mysql.support import Site
from tests.hub.servers.mysql import fresh_database

LONG = ("mysql", "hosted_mysql", "hosted_mariadb")


@pytest.fixture(params=["mariadb", *(pytest.param(name, marks=pytest.mark.long) for name in LONG)])
def server(request):
    """Each of the two products, and its newest release as a hosted service runs it."""
    return request.getfixturevalue(f"{request.param}_server")


@pytest.fixture
def site_at(tmp_path):
    with ExitStack() as cleanup:
        yield lambda url: cleanup.enter_context(closing(Site(url, tmp_path)))


@pytest.fixture
def url(server):
    """The URL of a fresh database, for its superuser."""
    yield from fresh_database(server)


@pytest.fixture
def site(server, url, tmp_path):
    hub_url = server.customer_of(url.rpartition("/")[2]) if server.key_rules else url
    with closing(Site(url, tmp_path, hub_url, server.key_rules)) as made:
        yield made
