"""Runs settings whose engine is PostgreSQL or MariaDB."""

import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.hub.cases.run import MEMORY, Run
from tests.hub.cases.server_sites import MariaDBSite, PostgresSite
from tests.hub.cases.threaded_hubs import ThreadedHubs
from tests.hub.servers.mysql import MariaDBServer
from tests.hub.servers.postgres import PostgresServer


class Servers(ExitStack):
    """A context manager that starts each server when a setting first needs it."""

    def __init__(self):
        super().__init__()
        self._started = {}

    def run(self, setting, pairs, trace=None):
        """Return the `Run`, once it has ended."""
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None)))
            sites = []
            for name in setting.sites:
                sites.append(self.site(name, setting))
                stack.callback(sites[-1].drop)
            run = Run(setting, pairs, sites, trace)
            run.perform(lambda: ThreadedHubs(setting, folder, sites, run.on_delivery))
            return run

    def site(self, name, setting):
        """Return a site with an empty database, which the caller drops."""
        if setting.engine == "postgres":
            return PostgresSite(name, setting, self._server(PostgresServer))
        return MariaDBSite(name, setting, self._server(MariaDBServer, server_id=setting.sites.index(name) + 1))

    def _server(self, kind, **settings):
        if (key := (kind, *settings.values())) not in self._started:
            self._started[key] = self.enter_context(kind(**settings))
        return self._started[key]
