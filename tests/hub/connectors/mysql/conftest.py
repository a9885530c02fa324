from contextlib import ExitStack, closing

import pytest

from tests.hub.connectors.mysql.support import Site


@pytest.fixture(params=["mariadb", pytest.param("mysql", marks=pytest.mark.long)])
def url(request):
    """Of a fresh database, on each of the two servers."""
    return request.getfixturevalue(f"{request.param}_url")


@pytest.fixture
def site_at(tmp_path):
    with ExitStack() as cleanup:
        yield lambda url: cleanup.enter_context(closing(Site(url, tmp_path)))


@pytest.fixture
def site(site_at, url):
    return site_at(url)
