"""Hub state that a release has stored keeps working.

`python -m tests.hub.test_format FILE` writes a backup with the present format, and with a second argument `shared`
or `counters` one of format 3 or 4.  Add one for each new format, and never replace an old one.
"""

import base64
import sys
import tempfile
from decimal import Decimal
from pathlib import Path

import pytest

import crdtsync
import crdtsync.backup
import crdtsync.hub
from crdtsync.hub.operations.letters import replay
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from tests.hub import fakes, test_contention
from tests.hub.helpers import events, flow, ready, rows, system, until
from tests.hub.idleness import settle
from tests.hub.schedules import Clock
from tests.hub.test_shared_links import KEYS, Hub

GOLDEN = Path(__file__).parent.parent / "golden"
FILE = f"""
[hub]
pii_key = "{base64.b64encode(bytes(32)).decode()}"
retention = {{ events = "36500d", movements = "36500d" }}

[entities.item.fields]
title = "lww"
price = {{ type = "decimal", review_above = "10%" }}
tags = "union"
stock = "ledger"
owner = {{ pii = true }}
""" + "".join([
    system("erp"), system("shop", "Shop"),
    flow("erp", "both", 'resource = "items"\npii = true'),
    flow("shop", "both", 'resource = "items"\ncounts = false'),
    flow("shop", "in", 'resource = "orders"\nkey = "sku"\nmovements = { field = "stock", sign = -1 }'),
])  # fmt: skip


def write_backup(path):
    systems = fakes.SYSTEMS["now"] = fakes.Systems()
    erp, shop = systems["erp"], systems["shop"]
    for key in ("K", "GONE"):
        erp.put(key, "items", title="Kettle", price=Decimal("25.00"), tags=["a"], stock=10, owner="ada")
    with tempfile.TemporaryDirectory() as folder, crdtsync.open(folder, name="golden") as node:
        with ready(crdtsync.hub.run(node, crdtsync.hub.parse(FILE))) as running:
            for step in (
                lambda: None,
                lambda: shop.put("K", "items", title="Red kettle", tags=["a", "b"], price=99),
                lambda: shop.put("1", "orders", sku="K", amount=3),
                lambda: shop.put("BAD", "items", price="n/a"),
                lambda: erp.delete("GONE", "items"),
            ):
                step()
                settle(running)
        node.backup(path)


@pytest.mark.parametrize("backup", sorted(GOLDEN.glob("hub-v*.backup")), ids=lambda path: path.stem)
@pytest.mark.threads
def test_a_hub_goes_on_from_stored_state(backup, hub, systems, tmp_path):
    erp, shop = systems["erp"], systems["shop"]
    crdtsync.backup.restore([backup], tmp_path / "hub-node", name="golden", new_cluster=True)
    with crdtsync.open(tmp_path / "hub-node") as node:
        store = state.State(node)
        for name, memory in (("erp", erp), ("shop", shop)):  # their logs go on where they were
            memory.log = [None] * store.rows.get(f"{state.POSITIONS}{name}/stream")
    running = hub(FILE)
    settle(running)
    assert (erp.writes, shop.writes, list(running.node.keys("item:"))) == ([], [], ["item:K"])
    assert "quarantined" in [entry.status for entry in events(running)]
    (letter,) = rows(running, state.DEAD_LETTERS)
    assert replay(running.pipeline.state, [letter["id"]])[0]["reason"].startswith("The value 'n/a' of `price`")

    (conflict,) = rows(running, state.OPEN_CONFLICTS)
    queues.put(running.pipeline.state, queues.MERGE, {"resolve": conflict["id"], "value": 30, "by": "", "reason": ""})
    shop.put("1", "orders", sku="K", amount=4)
    until(lambda: erp.get("K", None, "items") == {"id": "K", "price": 30, "stock": 6})
    expected = {"title": "Red kettle", "price": 30, "tags": ["a", "b"], "stock": 6, "owner": "ada"}
    assert erp.writes[-1].data == expected


def write_backup_with_shared_links(path):
    """Ten records each are echoed, answered and not sent yet."""
    with tempfile.TemporaryDirectory() as folder, crdtsync.open(folder, name="golden") as node:
        hub = Hub(node)
        hub.read("a", 1, KEYS, 1)
        hub.deliver(KEYS[:20])
        hub.read("b", 7, KEYS[:10], 1, own=True)
        node.backup(path)


def test_a_hub_goes_on_from_stored_shared_links(tmp_path):
    crdtsync.backup.restore([GOLDEN / "hub-shared-v3.backup"], tmp_path / "node", name="golden", new_cluster=True)
    with crdtsync.open(tmp_path / "node") as node:
        hub = Hub(node)
        states = [(link.exists, bool(link.pending), link.version == 7) for link in hub.links()]
        assert states == [(True, False, True)] * 10 + [(True, True, False)] * 10 + [(False, False, False)] * 10
        hub.read("b", 8, KEYS[10:20], 1, own=True)
        hub.read("a", 2, ["1"], 2)
        hub.read("a", 3, ["11"], None)
        assert hub.deliver(KEYS) == {"1": {"x": 2}, "11": None} | {key: {"x": 1} for key in KEYS[20:]}


def sites_with_a_counter(node):
    pipeline, clock = Pipeline(node, crdtsync.hub.parse(test_contention.FILE)), Clock()
    return [test_contention.Site(pipeline, clock, name, "1") for name in "abc"]


def write_backup_with_counters(path):
    """Two sites have sold, and one of them has got the other's sale without echoing it yet."""
    with tempfile.TemporaryDirectory() as folder, crdtsync.open(folder, name="golden") as node:
        state.State(node).rows.put(state.FORMAT_KEY, 4)
        a, b, _ = sites = sites_with_a_counter(node)
        a.put({"stock": 100, "state": "new"})
        test_contention.agreed(sites)
        for site, amount in (a, -1), (b, -2):
            site.add(amount)
            site.read()
        b.deliver()
        node.backup(path)


def test_a_hub_goes_on_from_stored_counters(tmp_path):
    crdtsync.backup.restore([GOLDEN / "hub-counters-v4.backup"], tmp_path / "node", name="golden", new_cluster=True)
    with crdtsync.open(tmp_path / "node") as node:
        a, b, c = sites = sites_with_a_counter(node)
        for site, stock in (a, 99), (b, 98), (c, 100):
            site.row, site.version = {"stock": stock, "state": "new"}, 2
        b.put({"stock": 97, "state": "new"}, own=True)
        assert not b.deliver()
        c.add(-4)
        assert test_contention.agreed(sites)["stock"] == 93


@pytest.mark.parametrize(("policy", "format"), [("lww", 2), ("sum", 4)])
def test_only_a_file_with_counters_raises_the_format_to_4(hub, policy, format):
    running = hub(test_contention.FILE.replace("'sum'", repr(policy)))
    assert running.pipeline.state.rows.get(state.FORMAT_KEY) == format
    assert running.pipeline.layouts["item"].settles


if __name__ == "__main__":
    writers = {"": write_backup, "shared": write_backup_with_shared_links, "counters": write_backup_with_counters}
    writers["".join(sys.argv[2:])](sys.argv[1])
