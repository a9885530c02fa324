"""Several nodes with one hub file."""

import time

import pytest
import urllib3

from crdtsync.hub.runtime.role_tasks import RoleTasks
from tests.hub.helpers import flow, ready, system, until


def text(names, erp, shop, listen=""):
    def nodes(indexes):
        return f"nodes = {[names[index] for index in indexes]}"

    settings = f'[hub]\nlisten = "{listen}"\nfailover_after = "1.5s"\n[entities.item]'
    systems = system("erp", "Log", nodes(erp)) + system("shop", "Shop", nodes(shop))
    return settings + systems + flow("erp", "both") + flow("shop", "both")


@pytest.mark.long
def test_systems_on_different_nodes_stay_in_step_without_echo(crdtsync_cluster, hub, systems):
    nodes = list(crdtsync_cluster(2))
    erp, shop = systems["erp"], systems["shop"]
    erp.put("K", x=1, y=1)
    hubs = [hub(text([node.name for node in nodes], [0], [1], "127.0.0.1:0"), node=node) for node in nodes]
    until(lambda: shop.get("K") == erp.get("K"))
    assert [running.roles for running in hubs] == [["erp"], ["shop"]]
    for value in range(2, 6):
        shop.put("K", y=value)
        until(lambda value=value: erp.get("K", "y") == value)
    assert len(shop.writes) == 1
    # Any node accepts a webhook.
    event = {"data": {"id": "K", "x": 9, "y": 5}, "version": 1000}
    assert urllib3.request("POST", f"http://{hubs[0].address}/hooks/shop", json=event).status == 200
    until(lambda: erp.get("K", "x") == 9 and all(node.get("item:K") == {"x": 9, "y": 5} for node in nodes))


def test_a_system_fails_over_to_the_majority_and_back(virtual_cluster, hub, systems):
    cluster = virtual_cluster(3)
    nodes, erp, shop = list(cluster), systems["erp"], systems["shop"]
    file = text([node.name for node in nodes], [0, 1, 2], [0, 1, 2])
    first, second = hub(file, node=nodes[0]), hub(file, node=nodes[1])  # the third node is a witness
    until(lambda: (first.roles, second.roles) == (["erp", "shop"], []))
    ready(first)
    erp.put("K", x=1)
    until(lambda: shop.get("K", "x") == 1)
    cluster.partition([nodes[0].name])
    until(lambda: (first.roles, second.roles) == ([], ["erp", "shop"]))
    shop.put("K", x=2)
    until(lambda: erp.get("K", "x") == 2)
    cluster.heal()
    until(lambda: (first.roles, second.roles) == (["erp", "shop"], []))
    erp.put("K", x=3)
    until(lambda: shop.get("K", "x") == 3 and all(node.get("item:K") == {"x": 3} for node in nodes))
    first.stop()
    erp.put("K", x=4)
    until(lambda: shop.get("K", "x") == 4)
    assert [write.changed for write in erp.writes] == [{"x": 2}]


@pytest.mark.long
def test_roles_that_are_slow_to_start_keep_running(crdtsync_cluster, hub, systems, monkeypatch):
    start = RoleTasks.of

    def slowly(self, role):
        time.sleep(2)  # longer than failover_after
        return start(self, role)

    monkeypatch.setattr(RoleTasks, "of", slowly)
    nodes = list(crdtsync_cluster(2))
    systems["erp"].put("K", x=1)
    hub(text([node.name for node in nodes], [0, 1], [0, 1]), node=nodes[0])
    until(lambda: systems["shop"].get("K", "x") == 1)
