"""This version beside a release that it replicates with: as a spoke, a device, a server and a client."""

from __future__ import annotations

import datetime
from collections.abc import Iterator
from pathlib import Path

import pytest

import crdtsync
from tests.system.integration.released import PEER_RELEASES, Released, unpack_release
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

SECONDS = 60.0
QUICK = {"heartbeat_interval": 0.2, "collect_interval": 0.2}


@pytest.fixture(scope="module", params=PEER_RELEASES)
def source(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_release(tmp_path_factory.mktemp("released"), request.param)


@pytest.fixture
def old(source: Path) -> Iterator[Released]:
    released = Released(source)
    try:
        assert Path(released("crdtsync.__file__")).is_relative_to(source)
        yield released
    finally:
        released.stop()


def test_neither_takes_the_other_for_a_member_without_features(tmp_path: Path, old: Released) -> None:
    with crdtsync.open(None, name="new", listen="127.0.0.1:0", join=old.open(tmp_path, name="old")) as new:
        for members in new.status()["members"], old("node.status()['members']"):
            assert {name: each["missing_features"] for name, each in members.items()} == {"new": [], "old": []}
        old("node.ledger('stock').post('delivery', 5), node.lwwregister('days').set({1, 2})")
        new.lwwregister("day").set(datetime.date(2024, 2, 29))
        until(lambda: new.ledger("stock").value == 5 and old("node.digest()") == new.digest(), SECONDS)


@pytest.mark.parametrize("dials_old", [False, True])
def test_spokes_replicate_and_collect_beside_the_release(tmp_path: Path, old: Released, dials_old: bool) -> None:
    address = old.open(tmp_path / "old", name="old")
    old("node.orset('tags').add('gone')")
    with (
        crdtsync.open(tmp_path / "office", name="office", listen="127.0.0.1:0", join=address) as office,
        crdtsync.open(tmp_path / "a", name="a", join=[address if dials_old else office.address]) as a,
        crdtsync.open(tmp_path / "b", name="b", join=[address if dials_old else office.address]) as b,
    ):
        a.orset("tags").remove("gone")
        a.pncounter("n").increment(1)
        old("node.pncounter('n').increment(2)")
        until(lambda: old("node.pncounter('n').value") == b.get("n") == a.get("n") == 3, SECONDS)
        until(lambda: old("node.status()['counters'].get('rows_collected')"), SECONDS)
        until(lambda: b.status()["counters"].get("rows_collected"), SECONDS)
        assert "peer_faults" not in old("node.status()['counters']")


def test_its_edge_node_syncs_and_follows_expiry(old: Released, tmp_path: Path) -> None:
    with crdtsync.open(None, listen="127.0.0.1:0", **QUICK) as server:
        old(f"(node := crdtsync.open({str(tmp_path / 'edge')!r}, role='edge', join={server.address!r})).name")
        for key, ttl in ("gone", 0), ("timed", 1000), ("kept", 1000):
            server.lwwregister(key).set(1, ttl=ttl)
        server.expire("kept", None)
        until(lambda: len(server.local.store.core.named["default"].deadlines) == 1, SECONDS)
        old(f"node.wait_for({server.token()!r}, {SECONDS})")
        assert old("list(node.keys()), node.ttl('kept'), node.ttl('timed') > 900") == [["kept", "timed"], None, True]
        old("node.pncounter('sold').increment(2)")
        until(lambda: server.get("sold") == 2, SECONDS)


def test_its_server_syncs_with_an_upgraded_edge_node(old: Released, tmp_path: Path) -> None:
    address = old.open(tmp_path / "server", name="server")
    old("node.pncounter('sold').increment(2)")
    with crdtsync.open(tmp_path / "till", name="till", role="edge", join=address) as till:
        till.pncounter("sold").increment(3)
        till.sync_now(timeout=SECONDS)
        assert till.get("sold") == old("node.get('sold')") == 5


def test_each_client_calls_the_node_of_the_other(old: Released, tmp_path: Path) -> None:
    old.open(tmp_path / "old")
    with crdtsync.connect(old("(server := crdtsync.serve(node)).address"), timeout=SECONDS) as client:
        client.update_many({key: {"n": 1} for key in "abc"})
        assert list(client.keys()) == ["a", "b", "c"]
    with crdtsync.open(None) as node, crdtsync.serve(node) as server:
        old(f"bool(client := crdtsync.connect({server.address!r}, timeout={SECONDS}))")
        old("client.update_many({key: {'n': 1} for key in 'abc'})")
        assert old("list(client.keys())") == ["a", "b", "c"]
