"""The directory of a single hub is put back, and a database whose level counts has a level that the hub wrote later."""

import shutil

import pytest

import crdtsync
from crdtsync.hub.operations import actions
from crdtsync.hub.recovery.doubted_counts import HELD_LEVELS
from crdtsync.hub.recovery.restored_hub import RESTORED
from crdtsync.hub.store import state
from tests.hub.helpers import ready, rows, until
from tests.hub.identity.support import until_healthy
from tests.hub.ids.databases import MariaDB, Postgres, SQLite

FILE = """
[entities.product.fields]
stock = "ledger"

[systems.erp]
{settings}

[[flows]]
system = "erp"
entity = "product"
direction = "both"
resource = "products"
key = "sku"
"""


@pytest.fixture(params=["sqlite", *(pytest.param(name, marks=pytest.mark.long) for name in ("postgres", "mariadb"))])
def erp(request, tmp_path):
    if request.param == "postgres":
        return Postgres("erp", request.getfixturevalue("postgres_dsn"))
    if request.param == "mariadb":
        return MariaDB("erp", request.getfixturevalue("mariadb_url"))
    return SQLite("erp", tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("was_written", [False, True])
def test_its_own_level_supersedes_no_offline_sale(erp, hub, tmp_path, was_written):
    erp("CREATE TABLE products (sku varchar(20) PRIMARY KEY, stock integer)")
    erp(f"INSERT INTO products VALUES ('A', {100 + was_written})")
    text = FILE.format(settings=erp.settings)

    def until_level(level):
        until(lambda: (erp("SELECT stock FROM products")[0][0], node.map("product:A").get("stock")) == (level, level))

    def has_recovered():
        with running.pipeline.lock:  # the hub notes its restore first, and then the flows that are out of date
            return store.rows.get(RESTORED) and not list(store.rows.items(RESTORED + "/"))

    with crdtsync.open(tmp_path / "node") as node, ready(hub(text, node=node)):
        if was_written:
            node.map("product:A").ledger("stock").post("first", -1)
        until_level(100)
    shutil.copytree(tmp_path / "node", tmp_path / "older")
    with crdtsync.open(tmp_path / "node") as node, hub(text, node=node) as running:
        sold_at = node.time_source.time()  # by two tills, of which one is offline
        node.map("product:A").ledger("stock").post("online", -2, at=sold_at)
        until_level(98)
        until_healthy(running)

    with crdtsync.open(tmp_path / "older") as node, hub(text, node=node) as running:
        store, ledger = running.pipeline.state, node.map("product:A").ledger("stock")
        until(has_recovered)
        until(lambda: not rows(running, HELD_LEVELS))
        assert ledger.counted_at.timestamp() < sold_at
        ledger.post("online", -2, at=sold_at)
        ledger.post("offline", -10, at=sold_at)
        until(lambda: node.get("product:A")["stock"] == 88)
        for conflict in rows(running, state.OPEN_CONFLICTS):  # unless the log has shown that the hub wrote it
            actions.resolve(store, conflict["id"], side="hub", by="anna", reason="Nobody has counted", wait=20)
        until_level(88)


def test_a_new_cluster_does_not_wait_for_the_node_of_its_backup(virtual_cluster, hub, tmp_path):
    erp, cluster = SQLite("erp", tmp_path), virtual_cluster(1)
    erp("CREATE TABLE products (sku varchar(20) PRIMARY KEY, stock integer)")
    first = ready(
        hub(text := FILE.format(settings=erp.settings), node=cluster.restore("node0", cluster.backup("node0")))
    )
    first.stop()
    store, own = first.pipeline.state, state.HEARTBEATS + first.node.name
    store.rows.put(state.HEARTBEATS + "former", store.rows.get(own) | {"stopped": False, "time": 1000})
    store.rows.delete(own)
    until_healthy(running := hub(text, node=first.node))
    assert (list(store.bucket.keys(state.HEARTBEATS)), running.context.witnesses.state_time) == ([own], 1000)
