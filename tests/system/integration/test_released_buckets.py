"""Emptied buckets and a recounted ledger in one cluster with a node of 0.2.0."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import crdtsync
from crdtsync.errors import ValueTooLarge
from tests.node.test_emptied_buckets import use_and_empty
from tests.system.integration.released import Released, unpack_release
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long


@pytest.fixture
def old(tmp_path: Path) -> Iterator[Released]:
    released = Released(unpack_release(tmp_path, "25300da8"))
    yield released
    released.stop()


def test_emptied_buckets_count_while_it_is_a_member(tmp_path: Path, old: Released) -> None:
    with crdtsync.open(None, name="new", listen="127.0.0.1:0", buckets_max=2) as node:
        old.open(tmp_path / "old", name="old", join=[node.address], join_timeout=60.0, buckets_max=2)
        with pytest.raises(ValueTooLarge, match="upgrade any member"):
            use_and_empty(node, range(3))
        node.bucket("day-1").pncounter("sold").increment(5)
        until(lambda: old("node.bucket('day-1').get('sold')") == 5, 60)


def test_it_agrees_on_a_recount_that_replaces_a_count_from_the_future(tmp_path: Path, old: Released) -> None:
    with crdtsync.open(None, name="new", listen="127.0.0.1:0") as node:
        old.open(tmp_path / "old", name="old", join=[node.address], join_timeout=60.0)
        old(f"node.ledger('tea').count(100, at={time.time() + 86_400})")
        old("node.ledger('tea').post('before', -1)")
        until(lambda: node.ledger("tea").value == 99, 60)
        node.ledger("tea").count(50)
        until(lambda: old("node.ledger('tea').value") == 50, 60)
        old("node.ledger('tea').post('after', -2)")
        until(lambda: node.ledger("tea").value == 48, 60)
        assert old("node.ledger('tea').value") == 48


def test_its_edge_node_links_to_a_server_with_many_emptied_buckets(tmp_path: Path, old: Released) -> None:
    with crdtsync.open(None, name="new", listen="127.0.0.1:0", buckets_max=3) as node:
        use_and_empty(node, range(10))
        node.bucket("today").pncounter("sold").increment(5)
        settings = {"name": "till", "role": "edge", "join": [node.address], "buckets_max": 3}
        old(f"bool(node := crdtsync.open({str(tmp_path / 'old')!r}, **{settings!r}))")
        old("node.sync_now(timeout=30)")
        assert old("node.bucket('today').get('sold')") == 5
        old("node.bucket('day-1').pncounter('sold').increment(2)")
        until(lambda: node.bucket("day-1").get("sold") == 2, 60)
        node.bucket("day-2").pncounter("sold").increment(7)
        until(lambda: old("node.bucket('day-2').get('sold')") == 7, 60)
