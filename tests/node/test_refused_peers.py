"""A node warns while it refuses its own peers or is refused by them, and only then."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.cli.status_report import lines
from crdtsync.config import ClusterSettings, Config, EdgeRole
from crdtsync.errors import JoinError
from crdtsync.node import refusals
from crdtsync.node.refusals import PEERS_KEPT, Refusals
from crdtsync.node.warnings import node_warnings
from crdtsync.support.clock import Clock
from crdtsync.transport import encryption
from tests.security.support import QUICK, edge_pair, node_pair, settings, write
from tests.system.integration.waiting import until


class Nodes(ExitStack):
    """Opens nodes that keep their directory, and their address if they have one."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder, self._addresses = folder, dict[str, str]()

    def open(self, name: str, *, has_tls: bool = False, **more: Any) -> crdtsync.Node:
        tls = settings(write(self.folder / f"{name}-tls", node_pair(name))) if has_tls else {}
        listen = {"listen": self._addresses.get(name, "127.0.0.1:0")}
        node = self.enter_context(crdtsync.open(self.folder / name, name=name, **QUICK | listen | tls | more))
        self._addresses[name] = node.address
        return node


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    monkeypatch.setattr(refusals, "SETTLE_SECONDS", 0.3)
    monkeypatch.setattr(encryption, "DIAGNOSIS_INTERVAL", 0.0)
    with Nodes(tmp_path) as made:
        yield made


def causes(node: crdtsync.Node) -> list[tuple[str, ...]]:
    return [(each.reason, *each.peers) for each in node.warnings()]


def shown(node: crdtsync.Node) -> list[str]:
    return [line for line in lines(node.status()) if line.startswith("!") and "thread was delayed" not in line]


@pytest.mark.parametrize("has_tls", [False, True])
def test_an_office_that_has_lost_its_directory(nodes: Nodes, has_tls: bool) -> None:
    office = nodes.open("office", has_tls=has_tls)
    sites = [nodes.open(name, has_tls=has_tls, listen="", join=office.address) for name in ("leeds", "york")]
    office.close()
    (nodes.folder / "office").rename(nodes.folder / "kept")
    office = nodes.open("office", has_tls=has_tls)
    until(lambda: causes(office) == [("cluster", "leeds", "york")], what="the office names both sites")
    until(lambda: causes(sites[0]) == [("cluster", "office")], what="a site names the office")
    [line] = shown(sites[0])
    assert "different clusters" in line and "restore" in line and office.health().ready
    office.close()
    shutil.rmtree(nodes.folder / "office")
    (nodes.folder / "kept").rename(nodes.folder / "office")
    office = nodes.open("office", has_tls=has_tls)
    until(lambda: not any(map(causes, [office, *sites])), what="the warnings end with their cause")


def test_members_with_different_settings(nodes: Nodes) -> None:
    a = nodes.open("a")
    nodes.open("b", join=a.address).close()
    b = nodes.open("b", cluster=ClusterSettings(depth_max=9))
    until(lambda: (causes(a), causes(b)) == ([("settings", "b")], [("settings", "a")]), what="both warn")
    [line] = shown(a)
    assert "a refuses b: cluster.depth_max is 16 here and 9 there" in line
    b.close()
    b = nodes.open("b")
    until(lambda: not causes(a) and not causes(b), what="the warning ends")


def test_a_peer_that_distrusts_the_certificate(nodes: Nodes) -> None:
    office = nodes.open("office", has_tls=True)
    site = nodes.open("leeds", listen="", join=office.address, has_tls=True)
    office.close()
    office = nodes.open("office", **settings(write(nodes.folder / "other", node_pair("office", "other"), "other")))
    until(lambda: [peers for _, *peers in causes(site)] == [["office"]], what="the site names the office")
    assert len(shown(site)) == 1 and not causes(office)
    office.close()
    nodes.open("office", has_tls=True)
    until(lambda: not causes(site), what="the warning ends")


@pytest.mark.usefixtures("patient_joins")
def test_a_stranger_is_no_warning(nodes: Nodes) -> None:
    a = nodes.open("a")
    nodes.open("b", join=a.address)
    with pytest.raises(JoinError):
        nodes.open("stranger", join=a.address, join_timeout=0.5, cluster=ClusterSettings(depth_max=9))
    assert a.status()["counters"]["refused_settings"] > 1 and not causes(a)


def test_an_edge_node_is_named_unless_its_role_was_withdrawn(nodes: Nodes) -> None:
    roles = {"till": EdgeRole(write=("*",))}
    server = nodes.open("server", has_tls=True, edge_roles=roles)
    files = settings(write(nodes.folder / "t1-tls", edge_pair("t1", "till")))
    till = nodes.open("t1", role="edge", join=server.address, **files)
    server.close()
    server = nodes.open("server", has_tls=True)
    until(lambda: causes(till) == [("role", "server")], what="the edge node warns")
    assert len(shown(till)) == 1 and not causes(server)
    server.close()
    shutil.rmtree(nodes.folder / "server")
    server = nodes.open("server", has_tls=True, edge_roles=roles)
    until(lambda: causes(server) == [("cluster", "t1")], what="the server warns")


class SteppedClock(Clock):
    now = 0.0

    def monotonic(self) -> float:
        return self.now


def knock(kept: Refusals, peer: str, code: str = "cluster") -> None:
    kept.note("refused", {"peer": peer, "by_peer": False, "code": code, "text": "x" * 10_000})


def test_refusals_count_only_while_they_are_repeated() -> None:
    clock = SteppedClock()
    kept = Refusals(Config(), clock)
    knock(kept, "once")
    for _ in range(2):
        knock(kept, "passing", "busy")
        knock(kept, "leeds")
    assert [each.peer for each in kept.lasting()] == ["leeds"]
    clock.now += 30
    assert not kept.lasting()


def test_a_link_ends_the_warning_only_if_it_lasts() -> None:
    clock = SteppedClock()
    kept = Refusals(Config(), clock)
    for _ in range(2):
        kept.note("peer_up", {"node": "leeds"})
        knock(kept, "leeds", "fault")
        kept.note("peer_down", {"node": "leeds"})
    kept.note("peer_up", {"node": "leeds"})
    assert kept.lasting()
    clock.now += 3
    for _ in range(2):  # somebody else uses its name
        knock(kept, "leeds", "name_taken")
    assert not kept.lasting()
    kept.note("peer_down", {"node": "leeds"})
    assert not kept.lasting()


def test_many_refused_peers_give_one_short_warning() -> None:
    kept = Refusals(Config(), SteppedClock())
    for number in [*range(500), *range(500)]:
        knock(kept, f"n{number}", "settings")
    [warning] = node_warnings("office", "member", {}, kept, None)
    assert len(warning.peers) <= PEERS_KEPT and len(warning.text) < 500
