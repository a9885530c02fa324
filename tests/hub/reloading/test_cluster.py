"""Each hub of a cluster reads its own file."""

from crdtsync.hub.operations.reload import reload
from crdtsync.hub.operations.status import status
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until


def file(erp, failover_after=2):
    systems = system("erp", extra=f"nodes = {erp}") + system("shop", extra='nodes = ["node0", "node1"]')
    return f"hub.failover_after = {failover_after}\n[entities.item]{systems}{flow('erp', 'in')}{flow('shop', 'out')}"


def states(running):
    return {row["node"]: row["state"] for row in reload(running.pipeline.state)}


def test_each_node_reports_its_outcome_and_roles_follow_the_files(virtual_cluster, from_file, systems):
    text, moved = file(["node0", "node1"]), file(["node1", "node0"], failover_after=3)
    first, second = (from_file(text, f"{node.name}.toml", node=node) for node in virtual_cluster(2))
    store = second.pipeline.state
    until(lambda: first.roles == ["erp", "shop"])
    ready(first)
    assert states(second) == {"node0": "applied", "node1": "applied"}
    assert (first.roles, second.roles) == (["erp", "shop"], [])
    first.config.path.write_text(moved)
    second.config.path.write_text("[")
    assert states(second) == {"node0": "applied", "node1": "refused"}
    refused, different = status(store)["warnings"]
    assert "node1 has refused" in refused and "one on node0 and another on node1" in different
    second.config.path.write_text(moved)
    systems["erp"].put("K", x=1)
    assert states(second) == {"node0": "applied", "node1": "applied"}
    until(lambda: (first.roles, second.roles) == (["shop"], ["erp"]) and systems["shop"].get("K", "x") == 1)
    until(lambda: status(store)["state"] == "healthy")
    first.stop()
    until(lambda: store.rows.get(state.HEARTBEATS + "node0")["stopped"])
    assert states(second) == {"node0": "stopped", "node1": "applied"}
    old = {name: value for name, value in store.rows.get(state.HEARTBEATS + "node0").items() if name != "reload"}
    store.rows.put(state.HEARTBEATS + "node0", old | {"stopped": False, "time": clock.time()})
    assert states(second)["node0"] == "unsupported"
