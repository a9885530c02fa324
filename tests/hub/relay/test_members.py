"""A site of a hand-written file is a member, which has all rows.  So one with a subset has to be invited."""

import tomllib

import pytest
import tomlkit

import crdtsync.hub
from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.errors import ConfigError
from crdtsync.hub.runtime import reconfiguration
from crdtsync.hub.runtime.removal.sites import SiteRemoval
from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.invitations.office import Office
from tests.hub.whole_databases.databases import SQLite, has, init

CUSTOMERS = "SELECT id, name, points FROM customers ORDER BY name"


def write_file(folder, office_nodes=("office",)):
    erp, till, file = SQLite(folder / "erp.db"), SQLite(folder / "leeds.db"), folder / "hub.toml"
    erp.run("CREATE TABLE customers (id INTEGER PRIMARY KEY, branch INTEGER, name TEXT, points INTEGER)")
    erp.run("INSERT INTO customers VALUES (1, 7, 'Ada', 0), (2, 8, 'Ben', 0)")
    assert init(folder, erp, till, options=["--two-way", "--counters", "customers.points"]).code == 0
    document = tomllib.loads(file.read_text())
    document["systems"]["erp"]["nodes"] = list(office_nodes)
    document["systems"]["leeds"] |= {"nodes": ["leeds"], "subset": "branch = 7"}
    file.write_text(tomlkit.dumps(document))
    return erp, till, file


def test_a_member_with_a_subset_is_refused(tmp_path):
    *_, file = write_file(tmp_path)
    done = call("hub", "check", str(file))
    assert done.code != 0 and "crdtsync hub invite leeds --where 'branch = 7'" in done.out + done.err
    with (
        clock.made_virtual(),
        SimulatedCluster(clock.virtual, ["office"]) as cluster,
        pytest.raises(ConfigError, match="its node leeds would hold all rows"),
    ):
        crdtsync.hub.run(cluster.node("office"), file, scheduler=clock.virtual)


def test_a_node_of_the_office_may_run_a_subset(tmp_path):
    *_, file = write_file(tmp_path, ["office", "leeds"])
    assert call("hub", "check", str(file)).code == 0


@pytest.mark.long
@pytest.mark.threads
def test_such_a_site_becomes_an_invited_one_with_its_database(tmp_path, monkeypatch):
    with Office(tmp_path / "office") as office:
        erp, till, office.file = write_file(tmp_path)
        tls = {"tls_ca": "ca.crt", "tls_cert": "leeds.crt", "tls_key": "leeds.key"}
        assert call("tls", "node", "leeds", "--ca", str(office.certs), "--host", "127.0.0.1").code == 0
        with monkeypatch.context() as released:  # which has had no such refusal
            released.setattr(reconfiguration, "members_with_subsets", lambda config: ())
            office.start()
            files = {key: str(office.certs / name) for key, name in tls.items()}
            node = office.enter_context(crdtsync.open(tmp_path / "old", name="leeds", join=[office.address], **files))
            member = office.enter_context(crdtsync.hub.run(node, office.file))
            has(till, CUSTOMERS, [(1, "Ada", 0)])
        with pytest.raises(ConfigError, match=r"hub remove \S+ --site leeds"):
            member.reload()
        office.stop()
        office.start()
        till.run("UPDATE customers SET points = points + 1", "INSERT INTO customers VALUES (2, 7, 'Cy', 0)")
        has(erp, "SELECT sum(points), count(*) FROM customers", [(1, 3)])

        SiteRemoval(crdtsync.hub.load(office.file), office.store, "leeds").carry_out(office.node.revoke)
        member.stop()
        node.close()
        till.run("UPDATE customers SET points = points + 10")
        erp.run("UPDATE customers SET points = points + 100")
        site = office.run_site(office.invite("leeds", "--where", "branch = 7"), url=till.url)
        has(erp, CUSTOMERS, [(1, "Ada", 111), (2, "Ben", 100), (3, "Cy", 110)])
        has(till, CUSTOMERS, [(1, "Ada", 111), (2, "Cy", 110)])
        assert "Ben" not in repr([list(site.node.bucket(name).items()) for name in site.node.buckets()])
