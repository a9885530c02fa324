"""The tests in this folder share a site, for as long as they leave it sound."""

import gzip
from contextlib import ExitStack, closing

import pytest

from tests.hub.mistakes.site import Site
from tests.hub.servers import sample
from tests.hub.servers.mysql import MariaDBServer
from tests.hub.servers.postgres import PostgresServer

LOG_LINES_SHOWN = 40


class Sites:
    def __init__(self, folders):
        self._folders, self._stack, self._site = folders, ExitStack(), None

    def sound_one(self):
        if self._site is None or not self._site.is_sound:
            self.close()
            script = gzip.decompress(sample("chinook/postgresql.sql.gz").read_bytes()).decode("utf-8-sig")
            servers = [self._stack.enter_context(each()) for each in (PostgresServer, MariaDBServer)]
            site = Site(self._folders.mktemp("site"), *servers, script.partition("\\c chinook_serial;")[2])
            self._site = self._stack.enter_context(closing(site))
            site.start()
        return self._site

    def close(self):
        self._stack.close()


@pytest.fixture(scope="package")
def sites(tmp_path_factory):
    with closing(Sites(tmp_path_factory)) as sites:
        yield sites


@pytest.fixture
def site(sites, request):
    """Each test ends by settling it."""
    site, failures = sites.sound_one(), request.session.testsfailed
    site.is_sound = False
    yield site
    site.is_sound = request.session.testsfailed == failures
    print(f"The end of {site.hub.log}:", *site.hub.log.read_text().splitlines()[-LOG_LINES_SHOWN:], sep="\n")
