"""A server of the first release gives an edge node nothing, with or without an edge certificate."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import crdtsync
from crdtsync.errors import CrdtsyncError, JoinError
from tests.security.support import edge_pair, node_pair, settings, write
from tests.system.integration.released import Released, unpack_release

pytestmark = pytest.mark.long


@pytest.fixture
def old(tmp_path: Path) -> Iterator[Released]:
    released = Released(unpack_release(tmp_path))
    yield released
    released.stop()


def test_it_takes_an_edge_certificate_for_nobody(tmp_path: Path, old: Released) -> None:
    edge = settings(write(tmp_path / "edge", edge_pair("t1", "till")))
    address = old.open(tmp_path / "old", **settings(write(tmp_path / "files", node_pair("old"))))
    served = old("(server := crdtsync.serve(node)).address")
    with pytest.raises(CrdtsyncError, match="must have one URI"), crdtsync.connect(served, **edge) as client:
        client.gcounter("n").increment()
    while not old("node.status()['links'] or node.status()['counters'].get('bad_identity', 0) > 1"):
        with pytest.raises(JoinError):
            crdtsync.open(None, role="edge", join=address, join_timeout=0.5, **edge)
    assert old("[node.status()['counters'].get('links_opened', 0), node.gcounter('n').value]") == [0, 0]


def test_it_does_not_take_an_edge_node_for_a_member(tmp_path: Path, old: Released) -> None:
    address = old.open(tmp_path / "old", name="old")
    with pytest.raises(JoinError, match="refuses this edge node"):
        crdtsync.open(None, name="till", role="edge", join=address)
    assert "till" not in old("node.members()")
