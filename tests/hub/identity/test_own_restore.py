"""The hub's directory is put back from an older copy."""

import shutil

import pytest

import crdtsync
from crdtsync.hub.operations import actions
from crdtsync.hub.recovery.restored_hub import RESTORED
from tests.hub.helpers import flow, ready, until
from tests.hub.identity.support import all_conflicts, server, until_healthy

pytestmark = pytest.mark.long


@pytest.mark.parametrize("kind", ["Server", "Unmarked"])
def test_a_restored_hub_does_not_deliver_its_old_backlog(hub, systems, tmp_path, kind):
    text = "[entities.item]" + server("erp") + server("copy", kind=kind) + flow("erp", "in") + flow("copy", "out")
    erp, copy = systems["erp"], systems["copy"]
    erp.put("a", n=1)
    with crdtsync.open(tmp_path / "node") as node, ready(hub(text, node=node)) as running:
        until(lambda: copy.get("a", "n") == 1)
        copy.down = True
        erp.put("a", n=2)
        erp.put("b", n=2)
        until(lambda: "item:b" in node)
    shutil.copytree(tmp_path / "node", tmp_path / "older")
    copy.down = False
    with crdtsync.open(tmp_path / "node") as node, hub(text, node=node):
        erp.put("a", n=3)
        erp.delete("b")
        until(lambda: copy.get("a", "n") == 3 and copy.get("b") is None)
    copy.writes.clear()
    erp.down = True
    with crdtsync.open(tmp_path / "older") as node, hub(text, node=node) as running:
        actions.deliver_again(running.pipeline.state, "copy.item", ["a", "b"])
        until(lambda: running.workers()["stream/erp"]["failures"] > 1)
        assert copy.writes == []
        erp.down = False
        erp.put("c", n=1)
        until(lambda: copy.get("c"))
        until_healthy(running)
        assert all_conflicts(running) == []
    assert {write.data["n"] for write in copy.writes if write.key == "a"} <= {3}
    assert all(write.deleted for write in copy.writes if write.key == "b")


def test_a_takeover_is_no_restore(virtual_cluster, hub, systems):
    nodes = list(virtual_cluster(2))
    placed = f"nodes = {[node.name for node in nodes]}\nquorum = false"
    text = "[hub]\nfailover_after = 1\n[entities.item]" + server("erp", extra=placed) + server("copy", extra=placed)
    text += flow("erp", "in") + flow("copy", "out")
    first, second = (hub(text, node=node) for node in nodes)

    def is_marked_again():
        systems["erp"].put("a", n=len(systems["erp"].log))
        return any(mark.counter > 2 for mark in vars(systems["erp"]).get("marks", {}).values())

    until(is_marked_again)
    first.stop()
    systems["erp"].put("b", n=1)
    until(lambda: systems["copy"].get("b"))
    assert second.pipeline.state.rows.get(RESTORED) is None and all_conflicts(second) == []
