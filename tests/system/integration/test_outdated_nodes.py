"""A node of a release before 0.7.0 gets one refusal that names the upgrade step, and loses nothing."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import JoinError, NotOffered
from tests.system.integration.released import Released, ReleasedError, unpack_release
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

SECONDS = 60.0
QUICK: dict[str, Any] = {"heartbeat_interval": 0.2, "reconnect_max": 0.2, "close_timeout": 0.5}
TEXT = "old runs a release before 0.7.0, which is too old for new: upgrade crdtsync on it"


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_release(tmp_path_factory.mktemp("released"), "0.6.0")


@pytest.fixture
def old(source: Path) -> Iterator[Released]:
    released = Released(source)
    yield released
    released.stop()


# The settings of a node that only dials its peer, which then never dials.
@pytest.mark.parametrize("dialler", [{}, {"role": "edge"}], ids=["spoke", "device"])
@pytest.mark.parametrize("old_dials", [True, False], ids=["the old one dials", "the new one dials"])
def test_it_is_refused_once_and_its_writes_arrive_after_its_upgrade(
    old: Released, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch,
    dialler: dict[str, str], old_dials: bool,
) -> None:  # fmt: skip
    def open_old(name: str) -> None:
        old(f"({name} := crdtsync.open({str(tmp_path / name)!r}, name={name!r}, **{settings[name] | QUICK!r})).name")

    def open_new(name: str) -> crdtsync.Node:
        return crdtsync.open(tmp_path / name, name=name, **settings[name], **QUICK)

    monkeypatch.setattr("crdtsync.node.network.REFUSAL_INTERVAL", 0)  # or any refusal would be logged only once here
    listening, dialling = ("new", "old") if old_dials else ("old", "new")
    settings: dict[str, dict[str, Any]] = {listening: {"listen": "127.0.0.1:0"}}
    open_old(listening)
    address = old(f"{listening}.address")
    settings = {listening: {"listen": address}, dialling: {"join": address, **dialler}}
    open_old(dialling)
    old("new.close(), old.orset('sales').add('unsent')")

    with caplog.at_level(logging.INFO, "crdtsync"), open_new("new") as new:
        new.orset("sales").add("later")
        until(lambda: new.status()["counters"].get("refused_protocol", 0) >= 5, SECONDS)
        (warning,) = new.warnings()
        assert TEXT in warning.text and "start it on the same directory" in warning.remedy and warning.peers == ("old",)
        (logged,) = (record for record in caplog.records if "0.7.0" in record.getMessage())
        assert logged.levelno == logging.WARNING and f"{TEXT}. Stop the older node" in logged.getMessage()
        until(lambda: old("old.status()['counters'].get('refused_by_peer_protocol')"), SECONDS)
        assert new.get("sales") == {"later"} and old("list(old.get('sales'))") == ["unsent"]

        old.stop()
        with open_new("old") as upgraded:
            until(lambda: new.get("sales") == upgraded.get("sales") == {"unsent", "later"}, SECONDS)
            until(lambda: not new.warnings(), SECONDS)
            assert not upgraded.status()["rescue"] and not new.status()["rescue"]


@pytest.mark.parametrize("role", ["member", "edge"])
def test_it_cannot_join(old: Released, role: str) -> None:
    with crdtsync.open(None, name="new", listen="127.0.0.1:0") as new:
        with pytest.raises(ReleasedError, match=f"JoinError.*{TEXT}"):
            old(f"crdtsync.open(None, name='old', role={role!r}, join={new.address!r}, join_timeout=3)")
        assert "old" not in new.members()


@pytest.mark.parametrize("role", ["member", "edge"])
def test_it_cannot_be_joined(old: Released, tmp_path: Path, role: Any) -> None:
    address = old.open(tmp_path, name="old")
    with pytest.raises(JoinError, match=TEXT):
        crdtsync.open(None, name="new", role=role, join=address, join_timeout=3)
    assert "new" not in old("node.members()")


def test_a_client_refuses_it_and_goes_on_to_an_upgraded_node(old: Released, tmp_path: Path) -> None:
    old.open(tmp_path, name="old")
    address = old("(server := crdtsync.serve(node)).address")
    with pytest.raises(NotOffered, match=r"old at .* runs crdtsync 0\.6\.0, too old.* start it with this version"):
        crdtsync.connect(address)
    with crdtsync.open(None) as node, crdtsync.serve(node) as server:
        with crdtsync.connect([address, server.address]) as client:
            client.gcounter("n").increment()
        assert node.get("n") == 1
