"""Partial replication beside a node of the first release, over gRPC."""

from __future__ import annotations

from pathlib import Path

import pytest

from crdtsync.errors import JoinError, UnsupportedByMember
from tests.system.integration.released import Released, ReleasedError
from tests.system.integration.test_mixed_versions import old, opened, source

pytestmark = pytest.mark.long

__all__ = ["old", "source"]  # fixtures


def test_nobody_narrows_while_the_first_release_is_a_member(tmp_path: Path, old: Released) -> None:
    address = old.open(tmp_path / "old", name="old")
    with opened(tmp_path / "a", address) as a:
        with pytest.raises(UnsupportedByMember, match="version of 'old'"):
            a.set_buckets(["catalog"])
        with pytest.raises(JoinError, match="must hold every bucket"):
            opened(tmp_path / "b", address, buckets=["catalog"])


def test_the_first_release_cannot_join_a_cluster_that_uses_placement(tmp_path: Path, old: Released) -> None:
    with opened(tmp_path / "a", buckets=["catalog"]) as a, opened(tmp_path / "b", a.address) as b:
        with pytest.raises(ReleasedError, match=r"JoinError.*upgrade crdtsync"):
            old.open(tmp_path / "old", name="old", join=[b.address], join_timeout=3)
        assert sorted(b.status()["members"]) == ["a", "b"]
