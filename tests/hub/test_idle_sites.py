"""Idle sites leave their lines alone, and still know of each other.  The nodes form a star on the virtual clock."""

from contextlib import ExitStack

import pytest

import crdtsync.hub
from crdtsync.config import Config
from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.hub.operations.pending import Drain
from crdtsync.hub.operations.status import heartbeats, status
from crdtsync.hub.runtime.heartbeat_writer import REST_SECONDS
from crdtsync.hub.runtime.pulses import Pulses
from crdtsync.hub.stages.core.worker import WorkerContext
from crdtsync.hub.store.logs.stats import Stats
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.activity import Poll
from tests.hub.clock import clock
from tests.hub.helpers import flow, system
from tests.hub.whole_databases.databases import SQLite, has, init

DAY = 86_400
FRAME_BYTES = 120  # what HTTP/2 and TLS add to a frame, with the ping that gRPC answers it with


class Star:
    def __init__(self, cluster, folder, start_hub):
        self.cluster = cluster
        self.databases = [SQLite(folder / f"{name}.db") for name in cluster.names]
        for table in "products", "customers", "orders":
            self.databases[0].run(f"CREATE TABLE {table} (code text PRIMARY KEY, name text)")
        self.databases[0].run("INSERT INTO products VALUES ('a', 'Tea')")
        init(folder, *self.databases, options=["--two-way"])
        self.file = (folder / "hub.toml").read_text()
        for name in cluster.names:
            assert f"[systems.{name}]" in self.file, self.file
            self.file = self.file.replace(f"[systems.{name}]", f'[systems.{name}]\nnodes = ["{name}"]')
        self.hubs = {name: start_hub(self.file, node=cluster.node(name)) for name in cluster.names}
        for database in self.databases:
            has(database, "SELECT name FROM products", [("Tea",)])
        clock.sleep(10)

    def store(self, name):
        return State(self.cluster.node(name))

    def silent(self, name):
        return {node for node, beat in heartbeats(self.store(name)).items() if beat["state"] != "running"}

    def line_bytes(self, name):
        (link,) = self.cluster.node(name).status()["links"]
        frames = link["frames_sent"] + link["frames_received"]
        return link["bytes_sent"] + link["bytes_received"] + FRAME_BYTES * frames


@pytest.fixture
def clusters():
    with clock.made_virtual(), ExitStack() as cleanup:
        yield cleanup


@pytest.fixture
def star(clusters, hub, tmp_path):
    def start(*branches, are_spokes=True):
        names = ["office", *branches]
        cluster = SimulatedCluster(
            clock.virtual,
            names,
            skews=dict.fromkeys(names, clock.skew),
            spokes=branches if are_spokes else (),
            heartbeat_interval=Config().heartbeat_interval,
        )
        cluster.delay = 0.04
        return Star(clusters.enter_context(cluster), tmp_path, hub)

    return start


@pytest.mark.parametrize("branches", [1, pytest.param(4, marks=pytest.mark.long)])
def test_an_idle_line_carries_at_most_ten_megabytes_a_day(star, branches):
    sites = star(*(f"branch{number}" for number in range(branches)))
    clock.sleep(REST_SECONDS + 30)  # the last messages of the start must not be multiplied to a day
    before, seconds = sites.line_bytes("branch0"), branches * REST_SECONDS
    clock.sleep(seconds)
    assert (sites.line_bytes("branch0") - before) * DAY / seconds <= 10e6
    assert all(status(sites.store(name))["state"] == "healthy" for name in sites.hubs)


@pytest.mark.parametrize(("size", "is_news"), [(0, False), (5, True)])
def test_the_age_of_a_backlog_is_news_only_if_something_waits(star, monkeypatch, size, is_news):
    sites = star("leeds")
    workers = sites.hubs["leeds"].workers

    def with_backlog():
        found = workers()
        found["stream/leeds"]["backlog"] = {"size": size, "unit": "bytes", "seconds": clock.monotonic()}
        return found

    monkeypatch.setattr(sites.hubs["leeds"], "workers", with_backlog)
    clock.sleep(5)
    assert (clock.time() - heartbeats(sites.store("office"))["leeds"]["time"] < 2) == is_news


@pytest.mark.long
@pytest.mark.parametrize(("branches", "rests"), [(["leeds"], True), (["leeds", "york"], False)])
def test_sites_with_ports_rest_unless_branches_exchange_rows_without_the_office(star, branches, rests):
    sites = star(*branches, are_spokes=False)
    assert {bool(beat["rests"]) for beat in heartbeats(sites.store("office")).values()} == {rests}


def test_every_site_soon_knows_which_are_out_of_reach(star):
    sites = star("leeds", "york")
    sites.cluster.partition(["york"])
    cut_at = clock.time()
    clock.sleep(8)
    assert sites.silent("office") == sites.silent("leeds") == {"york"}
    assert sites.silent("york") == {"office", "leeds"}
    assert heartbeats(sites.store("leeds"))["york"]["contact"] == pytest.approx(cut_at, abs=1.1)
    sites.cluster.heal()
    clock.sleep(6)
    assert not any(map(sites.silent, sites.hubs))


def test_a_resting_hub_reports_its_reading_to_whoever_waits_for_it(star):
    drain = Drain(star("leeds").store("office"), ["products"])
    assert drain.look()
    clock.until(lambda: not drain.look(), 15, every=1)


def test_polls_follow_the_pulse_of_a_system_that_another_node_runs(clusters, tmp_path):
    text = system("erp") + flow("erp", "in")
    config = crdtsync.hub.parse("[entities.item]\n" + text, tmp_path / "hub.toml")
    store = State(clusters.enter_context(clock.open_node()))
    holder, other = (WorkerContext(config, store, Stats()) for _ in range(2))
    holder.activity("erp").has_pulse = True
    poll = Poll([other.activity("erp")])

    def polls_within(seconds, *, is_heard=True):
        taken = 0
        for _ in range(seconds):
            beat = {"started": 1, "pulses": Pulses(holder).exchange(["erp"], {"other": {}})}
            Pulses(other).exchange([], {"holder": beat} if is_heard else {})
            taken += poll.take()
            clock.sleep(1)
        return taken

    assert polls_within(40) < 10
    assert polls_within(1) == 0
    holder.activity("erp").note_migration()
    assert polls_within(1) == 1
    assert polls_within(20, is_heard=False) == 20
