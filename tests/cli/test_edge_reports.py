"""What commands, errors and metrics say about an edge node whose certificate's role limits its buckets."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import crdtsync
from crdtsync.cli.status_report import lines
from crdtsync.errors import BucketNotHeld, CertificateError, JoinError, Offline, WaitTimeout
from crdtsync.web.metrics.collector import NodeCollector
from tests.cli.running import call
from tests.system.integration.waiting import until

ROLES = {"till": {"read": ["catalog"], "write": ["store-{name}"]}}
QUICK: dict[str, Any] = {"heartbeat_interval": 0.1, "collect_interval": 0.05}


class Shop(NamedTuple):
    server: crdtsync.Node
    till: crdtsync.Node
    flags: tuple[str, ...]  # that make a command use the till


@pytest.fixture(scope="module")
def pki(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("pki")
    assert call("tls", "ca", str(folder)).code == 0
    for kind in (("node", "n1"), ("node", "n2"), ("edge", "17", "--role", "till")):
        assert call("tls", *kind, "--ca", str(folder)).code == 0
    return folder


def settings(pki: Path, name: str) -> dict[str, Any]:
    return QUICK | {"tls_ca": f"{pki}/ca.crt", "tls_cert": f"{pki}/{name}.crt", "tls_key": f"{pki}/{name}.key"}


@pytest.fixture
def shop(pki: Path, tmp_path: Path) -> Iterator[Shop]:
    member: dict[str, Any] = {"listen": "127.0.0.1:0", "edge_roles": ROLES}
    with (
        crdtsync.open(None, **member, **settings(pki, "n1")) as server,
        crdtsync.open(None, join=server.address, **member, **settings(pki, "n2")),
    ):
        server.bucket("catalog").lwwregister("tea").set(3)
        socket = f"unix:{tmp_path}/admin.sock"
        edge: dict[str, Any] = {"role": "edge", "join": server.address, "buckets": ["catalog", "store-17*"]}
        with (
            crdtsync.open(tmp_path, **edge, **settings(pki, "17")) as till,
            crdtsync.serve(till, serve="", admin=socket, stop_grace=0.1),
        ):
            yield Shop(server, till, ("--node", socket))


def metric(node: crdtsync.Node, name: str) -> dict[tuple[str, ...], float]:
    families = (each for each in NodeCollector(node).collect() if each.name == name)
    return {tuple(sample.labels.values()): sample.value for family in families for sample in family.samples}


@pytest.mark.long
def test_it_is_not_shown_as_a_member_and_its_spare_server_not_as_down(shop: Shop) -> None:
    until(lambda: len(shop.till.members()) == 2, what="the till knows both servers")
    report = call("status", *shop.flags).out
    rows = [line.split() for line in report.splitlines()]
    assert "17 (edge node)" in report and "this node" not in report
    assert any(row[:1] == ["catalog"] and "read-only" in row and row[-1] == "ago" for row in rows), report
    assert "state member" not in call("doctor", *shop.flags).out
    assert "down" not in call("members", *shop.flags).out
    assert 0.0 not in metric(shop.till, "crdtsync_peer_up").values()


def test_metrics_follow_it_offline(pki: Path) -> None:
    with crdtsync.open(None, listen="127.0.0.1:0", edge_roles=ROLES, **settings(pki, "n1")) as server:
        assert metric(server, "crdtsync_edge_online") == {}
        with crdtsync.open(None, role="edge", join=server.address, close_timeout=0.1, **settings(pki, "17")) as till:
            server.close()
            till.bucket("store-17").gcounter("n").increment()
            until(lambda: metric(till, "crdtsync_edge_online") == {(): 0.0}, what="the till is offline")
            assert metric(till, "crdtsync_edge_pending_changes") == {(): 1.0}
            assert list(metric(till, "crdtsync_edge_staleness_seconds")) == [("store-17",)]


@pytest.mark.long
def test_a_pattern_wider_than_the_role_is_not_loading_and_one_outside_it_is_reported(shop: Shop) -> None:
    assert shop.till.status()["placement"]["own"]["loading"] == []
    with pytest.raises(BucketNotHeld, match="role may not read it"):
        shop.till.bucket("store-170").get("n")
    with pytest.raises(BucketNotHeld, match=r"It holds: 'catalog', 'store-17\*'"):
        shop.till.get("n")
    typo = call("buckets", "add", "catalgo", *shop.flags)
    assert (typo.code, "catalgo: The certificate's role may not read it." in typo.err) == (1, True)
    assert "! catalgo is not exchanged." in call("status", *shop.flags).out
    assert "17 does not exchange catalgo." in call("doctor", *shop.flags).out
    assert call("buckets", "drop", "catalgo", *shop.flags).out == "17 holds: catalog, store-17*\n"


@pytest.mark.long
def test_a_server_names_the_edge_node_for_which_it_keeps_tombstones(shop: Shop) -> None:
    shop.till.close()
    shop.server.bucket("catalog").delete("tea")
    until(lambda: "edge node 17" in "\n".join(lines(shop.server.status())), what="the report names the till")
    status = shop.server.status()
    status["unreachable"] = {status["members"]["n2"]["address"]: {"times": 3, "reason": "refused"}}
    for state, warns in (("up", False), ("down", True)):
        status["peers"]["n2"]["state"] = state
        assert ("3 attempts to connect" in "\n".join(lines(status))) == warns


def test_an_edge_certificate_without_the_role_says_to_set_it(pki: Path) -> None:
    with pytest.raises(CertificateError, match="--role edge"):
        crdtsync.open(None, listen="127.0.0.1:0", **settings(pki, "17"))


def test_a_refused_first_start_passes_on_the_advice_of_the_server() -> None:
    with crdtsync.open(None, name="hq", listen="127.0.0.1:0") as server:

        def advised() -> bool:
            with pytest.raises(JoinError) as refused:
                crdtsync.open(None, name="hq", role="edge", join=server.address, join_timeout=0.5)
            return "a member is named hq" in refused.value.message and "Check the addresses" not in refused.value.hint

        until(advised, what="the refusal has arrived within join_timeout")


def test_a_timeout_names_the_holder_that_is_down() -> None:
    member: dict[str, Any] = QUICK | {"listen": "127.0.0.1:0", "close_timeout": 0.1}
    with (
        crdtsync.open(None, buckets=["a"], **member) as first,
        crdtsync.open(None, buckets=["b"], join=first.address, **member) as second,
    ):
        until(lambda: first.status()["placement"]["patterns"].get("b"), what="the second server holds its bucket")
        with crdtsync.open(None, role="edge", join=first.address, buckets=["a", "b"], **QUICK) as till:
            address = second.address
            second.close()

            def named() -> bool:
                try:
                    till.sync_now(timeout=0.2)
                except (Offline, WaitTimeout) as error:
                    return isinstance(error, WaitTimeout) and address in error.message
                return False

            until(named, what="the error names the server")
