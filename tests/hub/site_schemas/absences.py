"""An office with branches of one kind, the last of which can be out of reach in each way."""

import copy
from contextlib import ExitStack

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sqlite.database import Database
from crdtsync.hub.operations import views
from crdtsync.testing import Cluster
from tests.hub.servers.relay import Relay
from tests.hub.site_schemas.conftest import Sites
from tests.hub.whole_databases.databases import MariaDB, Postgres, SQLite, init

OWN_NODE, DIRECT, STOPPED_HUB = "own-node", "direct", "stopped-hub"


class OwnNodes(Sites):
    """Each database has a node, and that of the absent one is stopped."""

    def open(self, databases, options):
        self._absent = databases[-1]
        self.write_file(*databases, options=options)
        self.start(*databases)

    def go_away(self):
        self.running.pop(self._absent).stop()

    def return_again(self):
        self.start(self._absent)


class OneHub(Sites):
    """One hub connects to all databases.  It reaches the last over a `line`, or else it is stopped itself."""

    def __init__(self, folder, hub, line):
        super().__init__(folder, hub, [])
        self._line = line

    def open(self, databases, options):
        *near, far = databases
        done = init(self._folder, *near, self._line.lead_to(far) if self._line else far, options=options)
        assert done.code == 0, done.err
        self.start()

    def start(self):
        self.running["office"] = self._hub((self._folder / "hub.toml").read_text())

    def go_away(self):
        (self._line.cut if self._line else self.running["office"].stop)()

    def return_again(self):
        (self._line.mend if self._line else self.start)()


class LineToFile:
    def __init__(self, monkeypatch):
        self._path, self._is_cut, connection = None, False, Database._connect

        def connect(database, *arguments):
            if self._is_cut and database.path == self._path:
                raise Unavailable("The file server does not answer.")
            return connection(database, *arguments)

        monkeypatch.setattr(Database, "_connect", connect)

    def lead_to(self, database):
        self._path = database.path
        return database

    def cut(self):
        self._is_cut = True

    def mend(self):
        self._is_cut = False


class LineToServer:
    def __init__(self, server):
        self._relay = Relay(server.port)
        self.cut, self.mend = self._relay.kill, self._relay.start

    def lead_to(self, database):
        self.mend()
        far = copy.copy(database)
        far.url = database.url.replace(f":{self._relay.target}/", f":{self._relay.port}/")
        assert far.url != database.url
        return far


def _databases(request, cleanup, kind, count):
    if kind == "sqlite":
        folder = request.getfixturevalue("tmp_path")
        return [SQLite(folder / f"{name}.db") for name in ("office", "leeds", "york")[:count]]
    server = request.getfixturevalue(f"{kind}_server")
    names = [server.create_database() for _ in range(count)]
    for name in names:
        cleanup.callback(server.drop_database, name)
    return [Postgres(server.dsn(name)) if kind == "postgres" else MariaDB(server.url(name)) for name in names]


def _sites(request, cleanup, kind, layout, count):
    get = request.getfixturevalue
    if layout == OWN_NODE:
        nodes = get("virtual_cluster")(count) if kind == "sqlite" else cleanup.enter_context(Cluster(count))
        return OwnNodes(get("tmp_path"), get("hub"), nodes)
    line = None
    if layout == DIRECT:
        line = LineToFile(get("monkeypatch")) if kind == "sqlite" else LineToServer(get(f"{kind}_server"))
        cleanup.callback(line.cut)
    return OneHub(get("tmp_path"), get("hub"), line)


def open_business(request, kind, layout, statements, *, count=2):
    """Return the sites, and the databases with the office's first.  That one gets the `statements` beforehand."""
    cleanup = ExitStack()
    databases = _databases(request, cleanup, kind, count)
    sites = _sites(request, cleanup, kind, layout, count)
    cleanup.callback(lambda: [each.stop() for each in sites.running.values()])
    request.addfinalizer(cleanup.close)
    databases[0].run(*statements)
    sites.open(databases, ["--two-way"])
    return sites, databases


def store_of(sites):
    return next(iter(sites.running.values())).pipeline.state


def listed(sites):
    """Return the reports, each as its entity, its key and its values."""
    reports = views.dead_letters(store_of(sites), kind="report")
    return sorted(((each["entity"], each["key"], each["payload"]) for each in reports), key=str)
