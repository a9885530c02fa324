"""The status shows the sites of a file with `nodes`, and `hub remove` takes one out."""

import re

import pytest

import crdtsync.hub
from crdtsync.cli.commands.hub.status_report import full_lines, short_lines
from crdtsync.errors import ConfigError
from crdtsync.hub.operations import NotFound, Rejected
from crdtsync.hub.runtime.removal import Removal, Request
from crdtsync.hub.runtime.removal.clean_up import clean_up
from crdtsync.hub.runtime.removal.sites import SiteRemoval
from crdtsync.web.metrics.hub import HubCollector
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.hub.leaving.removing import edit, schema
from tests.hub.whole_databases.databases import SQLite, has, init, status_of

STOCK = "SELECT quantity FROM stock"


class Chain:
    """An office, which is node0, and its branches.  Each has a SQLite file with the name of its node."""

    def __init__(self, cluster, hub, folder, *more_tables):
        self.cluster, self.file = cluster, folder / "hub.toml"
        self.databases = [SQLite(folder / f"{node.name}.db") for node in cluster]
        for each in self.databases:
            each.run("CREATE TABLE stock (id integer PRIMARY KEY, quantity int)", *more_tables)
        self.schema = schema(self.databases[0])
        self.databases[0].run("INSERT INTO stock VALUES (1, 100)")
        assert init(folder, *self.databases, options=["--two-way", "--counters", "stock.quantity"]).code == 0
        self.file.write_text(re.sub(r"(?m)^\[systems\.(\w+)\]", r'\g<0>\nnodes = ["\1"]', self.file.read_text()))
        self.hubs = [hub(crdtsync.hub.load(self.file), node=node) for node in cluster]
        self.office = self.hubs[0]
        self.have(100, *range(len(self.hubs)))
        until(lambda: status_of(self.office)["ready"], 60)
        until(lambda: not status_of(self.office)["first_copy"])

    def sell(self, site, amount):
        self.databases[site].run(f"UPDATE stock SET quantity = quantity - {amount}")

    def have(self, quantity, *sites):
        for site in sites:
            has(self.databases[site], STOCK, [(quantity,)])

    def site(self, number):
        return status_of(self.office)["sites"][number]

    def cut_off(self, *sites):
        self.cluster.partition(*([f"node{site}"] for site in sites))
        clock.sleep(15)
        until(lambda: all(self.site(site)["state"] == "silent" for site in sites), 120)

    def removal(self, name, **options):
        return SiteRemoval(crdtsync.hub.load(self.file), self.office.pipeline.state, name, **options)


@pytest.fixture
def chain(virtual_cluster, hub, tmp_path):
    return lambda size, *more_tables: Chain(virtual_cluster(size), hub, tmp_path, *more_tables)


@pytest.mark.slow
def test_a_site_that_is_gone_is_warned_of_and_removed_with_its_sales_kept(chain):
    sites = chain(2)
    assert [sites.site(1)[key] for key in ("name", "state", "release")] == ["node1", "running", crdtsync.__version__]
    sites.sell(1, 7)
    sites.have(93, 0)
    sites.cut_off(1)
    sites.sell(0, 1)
    sites.sell(1, 20)
    until(lambda: sites.site(1)["backlog"])

    found = status_of(sites.office)
    assert [alert["condition"] for alert in found["alerts"]] == ["not_run", "absent_site"]
    lines = list(short_lines(found))
    assert len(lines) == 7 and re.match(r"node1 +sqlite +node1 +silent .* ago ", lines[2]), lines
    assert "Changes that wait for it" in lines[5] and any(line.startswith("SITE ") for line in full_lines(found))
    assert "tombstones" not in lines[5] and lines[5].endswith("--site node1")
    metrics = {each.name: each.samples for each in HubCollector(sites.office).collect()}
    assert metrics["crdtsync_hub_site_backlog_changes"][1].value == sites.site(1)["backlog"]

    with pytest.raises(Rejected, match="--force"):
        sites.removal("node1").carry_out(sites.office.node.revoke)
    assert sites.office.node.members()["node1"]["state"] == "member"
    removal = sites.removal("node1", force=True)
    assert "stays in its database alone" in " ".join(removal.plan())
    removal.carry_out(sites.office.node.revoke)
    assert sites.office.node.members()["node1"]["state"] == "evicted" and "systems.node1" not in sites.file.read_text()
    sites.sell(0, 2)
    until(lambda: sites.office.node.get("stock:1")["quantity"] == 90)
    until(lambda: status_of(sites.office)["state"] == "healthy", 60)
    assert [each.run(STOCK) for each in sites.databases] == [[(90,)], [(73,)]]


@pytest.mark.long
def test_a_running_site_hands_over_while_most_are_away_and_cleans_up(chain, hub):
    sites = chain(5)
    branch, config = sites.hubs[1].pipeline.state, sites.hubs[1].config
    with pytest.raises(Rejected, match="has not been removed"), clean_up(config, branch, Request(), is_stopped=False):
        pass
    sites.cut_off(2, 3, 4)
    for site, amount in enumerate((1, 2, 4)):
        sites.sell(site, amount)
    remarks = sites.removal("node1").carry_out(sites.office.node.revoke)
    assert [each.run(STOCK) for each in sites.databases[:2]] == [[(97,)], [(97,)]]
    assert "The node node2 is away" in " ".join(remarks)

    assert "The site node1 was removed" in status_of(sites.hubs[1])["problems"][0]
    sites.hubs[1].stop()
    with pytest.raises(ConfigError, match="The site node1 was removed"):
        hub(config, node=branch.node)
    for _ in range(2):
        with clean_up(config, branch, Request(), is_stopped=True) as work:
            assert work.carry_out()["complete"]
    assert schema(sites.databases[1]) == sites.schema
    sites.cluster.heal()
    sites.have(93, 0, 2, 3, 4)
    sites.have(97, 1)


@pytest.mark.long
def test_a_removal_checks_its_name_and_goes_on_after_an_interruption(chain):
    sites = chain(2)
    with pytest.raises(NotFound, match="It has: node0, node1"):
        sites.removal("leeds")
    with pytest.raises(Rejected, match="cannot remove itself"):
        sites.removal("node0")

    def interrupt(name):
        raise ConnectionError

    with pytest.raises(ConnectionError):
        sites.removal("node1").carry_out(interrupt)
    sites.cluster.partition(["node1"])
    for _ in range(2):
        sites.removal("node1").carry_out(sites.office.node.revoke)
    until(lambda: status_of(sites.office)["state"] == "healthy", 60)


@pytest.mark.long
def test_a_sale_that_has_arrived_counts_although_its_site_goes_before_the_merge(chain, hub):
    sites = chain(2)
    sites.office.stop()
    sites.sell(1, 7)
    settle(*sites.hubs)
    sites.cluster.partition(["node1"])
    edit(sites.office, lambda editor: (editor.remove_flows_of("node1"), editor.remove_system("node1")))
    hub(crdtsync.hub.load(sites.file), node=sites.office.node)
    sites.have(93, 0)


def test_a_site_that_was_not_invited_is_told_to_name_its_file_when_a_table_goes(chain):
    sites = chain(2, "CREATE TABLE notes (code text PRIMARY KEY, body text)")
    sites.file.write_text(re.sub(r'"[^"]*node1\.db"', '"${SET_ONLY_AT_THE_SITE}"', sites.file.read_text()))
    removal = Removal(crdtsync.hub.load(sites.file), sites.office.pipeline.state, Request(tables=("notes",)))
    advice = "The hub's objects stay in node1. Afterwards, run this at each of those sites: "
    assert advice + "crdtsync hub remove FILE --node DIR --unused" in removal.plan()["notes"]
