"""Values whose origin a takeover, a gap or a restore has hidden from the hub, as its simulator has found them."""

from contextlib import ExitStack

import pytest

from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.systems import Database, Network
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from crdtsync.hub import parse, run
from crdtsync.hub.operations import actions, views
from crdtsync.hub.stages.outbound.replication import Replication

pytestmark = pytest.mark.long

SCHEMA = "CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT, colour TEXT)"
FILE = """
flows = [
    {{ system = "erp", entity = "item", direction = "both", resource = "items", key = "id", verify_every = 0 }},
    {{ system = "branch", entity = "item", direction = "both", resource = "items", key = "id", verify_every = 0 }},
]
hub.failover_after = 2
entities.item.fields = {{ name = "lww", colour = "lww" }}
systems.erp = {{ type = "{type}", nodes = {nodes}, quorum = false }}
systems.branch = {{ type = "{type}", nodes = {nodes}, quorum = false }}
"""


class Site:
    """Two databases that the hub keeps equal.  The ERP has the item 1."""

    def __init__(self, time, network, cluster, held):
        self.time, self.cluster = time, cluster
        self.erp = network["erp"] = Database(network, SCHEMA)
        self.branch = network["branch"] = Database(network, SCHEMA)
        self.insert(self.erp, 1)
        self.hold(*held)
        file = parse(FILE.format(type=Database.TYPE, nodes=cluster.names), network.folder / "hub.toml")
        self.hubs = {name: run(cluster.node(name), file, scheduler=time) for name in cluster.names}
        self.store = self.hubs[cluster.names[-1]].pipeline.state
        time.sleep(3)

    def hold(self, *lanes):
        """From now on, only the tasks whose names start with one of these stand still."""
        self.time.may_step = lambda task: not task.name.startswith(lanes)

    def insert(self, database, id):
        with database.transaction() as transaction:
            transaction.insert("items", {"id": id, "name": "first", "colour": "red"})
        self.time.sleep(0.5)

    def update(self, database, key, **values):
        with database.transaction() as transaction:
            transaction.update("items", {"id": key}, values)
        self.time.sleep(0.5)

    def take_over(self):
        self.cluster.kill("a")
        self.hold()
        self.time.sleep(8)

    def values(self, key, column="name"):
        """In the ERP and in the branch."""
        return [
            row[column] for database in (self.erp, self.branch) for row in database.rows("items") if row["id"] == key
        ]

    def answer(self, side):
        (conflict,) = views.conflict_log(self.store, status="open")
        actions.resolve(self.store, conflict["id"], side=side, by="anna", reason="Checked", wait=0)
        self.time.sleep(5)


@pytest.fixture
def open_site(tmp_path):
    time = VirtualTime()
    with ExitStack() as stack:
        network = stack.enter_context(Network(tmp_path, time.clock()))
        yield lambda *nodes, held=(): Site(time, network, stack.enter_context(SimulatedCluster(time, nodes)), held)


def test_the_echo_of_a_write_that_has_not_replicated_loses_to_a_later_edit(open_site):
    site = open_site("a", "b")
    site.cluster.partition(["a"])
    site.hold("out/erp")
    site.update(site.branch, 1, name="second")
    site.hold("out/erp", "stream/branch")
    site.update(site.branch, 1, name="third")
    site.hold("stream/branch")
    site.time.sleep(0.5)
    assert site.values(1) == ["second", "third"]
    site.take_over()
    assert site.values(1) == ["third", "third"]


@pytest.mark.parametrize("held", [(), ("stream/branch",)], ids=["with a position", "without a position"])
def test_a_successor_without_the_log_asks_about_a_row_that_it_does_not_know(open_site, held, monkeypatch):
    monkeypatch.setattr(Replication, "holds_creations", False)  # as in release 0.4, or long after a standby's silence
    site = open_site("a", "b", held=held)
    site.cluster.partition(["a"])
    site.hold()
    site.insert(site.erp, 2)
    site.hold("stream/branch")
    site.update(site.branch, 2, name="second")
    site.branch.lose_log()
    site.take_over()
    assert site.values(2) == ["first", "second"]
    site.answer("branch")
    assert site.values(2) == ["second", "second"]


def test_a_node_that_freezes_just_before_it_takes_its_roles_listens_again(open_site):
    site = open_site("a", "b")
    site.hubs["a"].stop()
    assert site.time.run_until(lambda: site.hubs["b"].roles, 20)
    node = site.cluster.node("a")
    woken = run(node, site.hubs["a"].config, scheduler=site.time)
    site.time.sleep(0.01)
    site.time.may_step = lambda task: task.clock is not node.time_source
    site.cluster.partition(["a"])  # a frozen node hears nothing
    site.time.sleep(6)
    assert site.hubs["b"].roles
    site.hold()
    site.time.sleep(0.1)
    assert not woken.roles
    site.cluster.heal()
    assert site.time.run_until(lambda: woken.roles and not site.hubs["b"].roles, 20)


def test_a_renamed_record_waits_for_an_answer_if_a_delivery_has_lost_its_answer_and_its_echo(open_site):
    site = open_site("a")
    site.update(site.erp, 1, name="second")
    site.hold("stream/branch")
    site.branch.lose_next_response()
    site.update(site.erp, 1, name="third")
    site.update(site.erp, 1, id=2, name="fourth")
    site.branch.lose_log()
    site.hold()
    site.time.sleep(8)
    assert site.values(2) == ["fourth"]
    site.answer("erp")
    assert (site.values(1), site.values(2)) == ([], ["fourth", "fourth"])


def test_a_restore_does_not_spread_a_value_that_has_lost_a_conflict(open_site):
    site = open_site("a")
    site.hold("stream/branch", "out/")
    site.update(site.branch, 1, name="loser")
    backup = site.branch.back_up()
    site.update(site.erp, 1, name="winner")
    site.hold()
    site.time.sleep(3)
    site.update(site.erp, 1, colour="green")
    site.branch.restore(backup)
    site.time.sleep(3)
    site.update(site.branch, 1, colour="blue")
    assert site.values(1) == ["winner", "loser"]
    site.answer("hub")
    assert site.values(1) == ["winner", "winner"]
    assert site.values(1, "colour") == ["blue", "blue"]
