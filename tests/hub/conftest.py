from contextlib import ExitStack

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.virtual import VirtualClock
from crdtsync.hub.connectors.sql.connector import SqlConnector
from tests.hub import fakes
from tests.hub.clock import clock
from tests.hub.driven import DrivenHub, hub_file

# Only here: each further import of a fixture would be another fixture to pytest, with a server of its own.
from tests.hub.scripted import scripts, stages  # noqa: F401
from tests.hub.servers.minio import bucket, minio_server  # noqa: F401
from tests.hub.servers.mysql import (  # noqa: F401
    hosted_mariadb_server,
    hosted_mysql_server,
    mariadb_server,
    mariadb_url,
    mysql_server,
    mysql_url,
)
from tests.hub.servers.opensearch import opensearch_server  # noqa: F401
from tests.hub.servers.postgres import postgis_server, postgres_dsn, postgres_server  # noqa: F401

FOLDERS_OF_SEEDS = ("careless", "cases", "randomised")  # their tests are long enough for servers on every worker


@pytest.fixture
def in_order(monkeypatch):
    """Have every database written in the order of its foreign keys, as if the hub's role could not turn them off."""
    monkeypatch.setattr(SqlConnector, "mirror_obstacle", lambda *_, **__: "Foreign keys cannot be turned off.")
    monkeypatch.setattr("crdtsync.hub.operations.check.foreign_key_problems", lambda *_: ())  # which would say so


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """With `--dist loadgroup`, a file stays on one worker, and so do all tests of OpenSearch, which starts slowly.

    A test that needs a server is no part of `make check`.
    """
    for item in items:
        if item.path.parent.name not in FOLDERS_OF_SEEDS:
            group = "opensearch" if "opensearch_server" in item.fixturenames else item.nodeid.partition("::")[0]
            item.add_marker(pytest.mark.xdist_group(group))
        if item.nodeid.startswith("tests/hub/") and any(name.endswith("_server") for name in item.fixturenames):
            item.add_marker(pytest.mark.slow)


@pytest.fixture
def systems():
    """The systems in memory, by name."""
    fakes.SYSTEMS["now"] = fakes.Systems()
    return fakes.SYSTEMS["now"]


class Cluster(SimulatedCluster):
    def __iter__(self):
        return map(self.node, self.names)


@pytest.fixture
def virtual_cluster():
    """`virtual_cluster(size)` starts nodes on the virtual clock, over which it iterates.  Ask for it before `hub`."""
    with clock.made_virtual(), ExitStack() as cleanup:

        def start(size):
            names = [f"node{number}" for number in range(size)]
            return cleanup.enter_context(Cluster(clock.virtual, names, skews=dict.fromkeys(names, clock.skew)))

        yield start


@pytest.fixture
def driven():
    """`driven(...)` returns a `DrivenHub` on a node of its own, for the arguments of `hub_file` and `more` lines.

    The first system has inserted the `rows`, and the others have got them.
    """
    with clock.made_virtual(seed=1), ExitStack() as cleanup:

        def start(*entity, rows=None, more="", **flows):
            hub = DrivenHub(cleanup.enter_context(clock.open_node()), hub_file(*entity, **flows) + more)
            for key, row in (rows or {}).items():
                next(iter(hub.tables.values())).put(key, **row)
            if rows:
                hub.sync()
            return hub

        yield start


@pytest.fixture
def hub(tmp_path, request):
    """`hub(text)` starts a hub from the text of a hub file in `tmp_path`, on one node that lasts for the test.

    Stop it and call again, with a text or its `config`, to restart.  `node=` takes another node.

    The test's first hub decides the clock.  It is virtual, and the node is in memory, unless the file needs threads or
    the test has the marker `threads`.  Wait only with `until`, `settle` and `clock.sleep`, and read only `clock.time`.
    """
    running, own = [], []

    def own_node(config):
        if running or needs_threads(config) or request.node.get_closest_marker("threads"):
            return cleanup.enter_context(crdtsync.open(tmp_path / "hub-node"))
        cleanup.enter_context(clock.made_virtual())
        return cleanup.enter_context(clock.open_node())

    def start(file, *, node=None, environment=None):
        config = crdtsync.hub.parse(file, tmp_path / "hub.toml", environment) if isinstance(file, str) else file
        if node is None:
            own[:] = own or [own_node(config)]
            node = own[0]
        is_virtual = isinstance(node.time_source, VirtualClock)
        if clock.virtual is not None and (needs_threads(config) or not is_virtual):
            pytest.fail("This hub needs threads, but an earlier one is on the virtual clock. Mark the test `threads`.")
        running.append(crdtsync.hub.run(node, config, scheduler=clock.virtual))
        return running[-1]

    with ExitStack() as cleanup:
        yield start
        for each in running:
            each.stop()


def needs_threads(config):
    """Listeners, leases, partitions and the clients of servers run on the machine's clock."""
    return (
        config.hub.listen
        or config.hub.coordination != "majority"
        or any(entity.is_partitioned for entity in config.entities.values())
        or not all(map(is_in_this_process, config.systems.values()))
    )


def is_in_this_process(system):
    is_folder = system.type == "delta" and not system.settings.is_on_s3
    return is_folder or system.type == "sqlite" or system.type.startswith("tests.")
