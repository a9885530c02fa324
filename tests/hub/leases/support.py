"""Hub files with leases."""

from crdtsync.hub.operations import status
from crdtsync.hub.operations.check import check
from tests.hub.helpers import flow, system
from tests.system.integration.waiting import until

BOTH, NONE = ["erp", "shop"], []


def in_etcd(url, extra=""):
    return f'coordination = "etcd"\n[hub.leases]\nurl = {url!r}\n{extra}'


def hub_file(coordination, nodes=(), seconds=2, *, quorum=True):
    """Two systems in memory that are kept in step."""
    listed = f"nodes = {[node.name for node in nodes]}\nquorum = {str(quorum).lower()}"
    settings = f"[hub]\nfailover_after = {seconds}\n{coordination}\n[entities.item]"
    systems = system("erp", "Log", listed) + system("shop", "Log", listed)
    return settings + systems + flow("erp", "both") + flow("shop", "both")


def await_roles(hubs, *expected):
    until(lambda: tuple(sorted(running.roles) for running in hubs) == expected, 90)


def flows(systems, value):
    """Wait for a change to go each way."""
    erp, shop = systems["erp"], systems["shop"]
    erp.put(f"A{value}", x=value)
    shop.put(f"B{value}", x=value)
    until(lambda: shop.get(f"A{value}", "x") == value == erp.get(f"B{value}", "x"), 90)


def reported(running, kind):
    """The `problems` or the `warnings` of the status."""
    return " ".join(status.status(running.pipeline.state)[kind])


def token(running):
    return dict(status.heartbeats(running.pipeline.state))[running.node.name]["token"]


def finding(tmp_path, coordination):
    """What `hub check` says about the coordinator."""
    (tmp_path / "checked.toml").write_text(hub_file(coordination, seconds=60))
    found = next(check(tmp_path / "checked.toml"))
    return f"{found['level']}: {found['message']}"
