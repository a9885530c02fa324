"""Clusters over TLS: joining, renewing links after a certificate change, and rejecting untrusted nodes."""

from __future__ import annotations

from pathlib import Path

import pytest

import crdtsync
from crdtsync.devtools.demo.proxy import Proxy
from crdtsync.errors import JoinError, ListenFailed
from crdtsync.security.keypair import Paths
from tests.security.support import agree, closing, node_pair, open_node, settings, write
from tests.system.integration.waiting import until


@pytest.mark.long
def test_three_nodes_replicate_over_tls(tmp_path: Path) -> None:
    with closing([]) as nodes:
        for name in ("n1", "n2", "n 3/ü"):
            join = {"join": nodes[0].address} if nodes else {}
            nodes.append(open_node(write(tmp_path / f"{len(nodes)}", node_pair(name)), **join))
        assert [node.name for node in nodes] == ["n1", "n2", "n 3/ü"]
        for node in nodes:
            node.pncounter("x").increment(1)
        until(lambda: all(node.pncounter("x").value == 3 for node in nodes), what="all nodes have every increment")
        agree(nodes)
        status = nodes[0].status()
        assert status["encryption"] == "tls"
        assert status["tls"]["identity"] == "crdtsync://node/n1"
        assert status["unreachable"] == {}


@pytest.mark.long
def test_links_are_renewed_after_a_certificate_change(tmp_path: Path) -> None:
    with closing([]) as nodes:
        nodes.append(open_node(write(tmp_path / "1", node_pair("n1"))))
        nodes.append(open_node(write(tmp_path / "2", node_pair("n2")), join=nodes[0].address))
        before = nodes[0].status()["tls"]["serial"]
        write(tmp_path / "1", node_pair("n1"))
        until(lambda: nodes[0].status()["counters"].get("links_renewed"), what="a link is renewed")
        until(lambda: all(node.status()["reachable"] for node in nodes), what="linked again")
        assert nodes[0].status()["tls"]["serial"] != before
        nodes[1].pncounter("x").increment(1)
        until(lambda: nodes[0].pncounter("x").value == 1, what="the write arrives")


@pytest.mark.long
def test_links_and_diagnoses_go_through_a_proxy(tmp_path: Path) -> None:
    with Proxy(connect=True) as proxy, closing([]) as nodes:
        via_proxy = {"connect_proxy": proxy.address}
        nodes.append(open_node(write(tmp_path / "1", node_pair("n1")), **via_proxy))
        nodes.append(open_node(write(tmp_path / "2", node_pair("n2")), join=nodes[0].address, **via_proxy))
        nodes[1].pncounter("x").increment(1)
        until(lambda: nodes[0].pncounter("x").value == 1, what="the write arrives")
        with pytest.raises(JoinError, match="certificate of node 'n1', which is not signed by an authority"):
            untrusted = write(tmp_path / "3", node_pair("n3", "other"), "other")
            open_node(untrusted, join=nodes[0].address, join_timeout=1.0, **via_proxy)
        proxy.cut()
        with pytest.raises(JoinError) as caught:  # a direct connection would still work, and must not be tried
            open_node(untrusted, join=nodes[0].address, join_timeout=1.0, **via_proxy)
        assert "not signed by" not in str(caught.value)


def test_a_node_with_tls_may_listen_beyond_loopback(tmp_path: Path) -> None:
    """The address is not local, so it passes the loopback check and then fails to bind."""
    with pytest.raises(ListenFailed, match=r"203\.0\.113\.1"):
        crdtsync.open(None, listen="203.0.113.1:0", **settings(write(tmp_path / "1", node_pair("n1"))))


def test_relative_certificate_paths_survive_chdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path / "1", node_pair("n1"))
    monkeypatch.chdir(tmp_path)
    with closing([]) as nodes:
        nodes.append(open_node(Paths("1/ca.crt", "1/cert.crt", "1/cert.key")))
        before = nodes[0].status()["tls"]["serial"]
        monkeypatch.chdir("/")
        write(tmp_path / "1", node_pair("n1"))
        until(lambda: nodes[0].status()["tls"]["serial"] != before, what="the new certificate is in use")
