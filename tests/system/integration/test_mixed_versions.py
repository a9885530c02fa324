"""Clusters of this version and the first release, over gRPC."""

from __future__ import annotations

import datetime
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import JoinError, UnsupportedByMember
from tests.system.integration.released import Released, ReleasedError, unpack_release
from tests.system.integration.waiting import until

SECONDS = 60.0
DATE = datetime.date(2024, 2, 29)


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_release(tmp_path_factory.mktemp("released"))


@pytest.fixture
def old(source: Path) -> Iterator[Released]:
    released = Released(source)
    try:
        assert Path(released("crdtsync.__file__")).is_relative_to(source)
        yield released
    finally:
        released.stop()


def opened(path: Path, *join: str, **settings: Any) -> crdtsync.Node:
    return crdtsync.open(path, name=path.name, listen="127.0.0.1:0", join=list(join), **settings)


def lacking(node: crdtsync.Node) -> list[str]:
    return [name for name, member in node.status()["members"].items() if member["missing_features"]]


def test_mixed_cluster_replicates_and_accepts_new_values_after_an_upgrade(tmp_path: Path, old: Released) -> None:
    address = old.open(tmp_path / "old", name="old")
    old("node.pncounter('n').increment(1)")
    with opened(tmp_path / "a", address) as a, opened(tmp_path / "b", a.address) as b:
        a.pncounter("n").increment(2)
        b.lwwregister("title").set("text")
        until(lambda: old("[node.pncounter('n').value, node.lwwregister('title').value]") == [3, "text"], SECONDS)
        old("node.pncounter('n').increment(4)")
        until(lambda: a.pncounter("n").value == b.pncounter("n").value == 7, SECONDS)
        until(lambda: lacking(a) == lacking(b) == ["old"], SECONDS)
        for write in (b.lwwregister("title").set, b.orset("days").add, b.mvregister("day").set):
            with pytest.raises(UnsupportedByMember, match="member 'old' cannot read a date value"):
                write(DATE)
        with pytest.raises(UnsupportedByMember, match="member 'old' cannot read the type ledger in key 'stock'"):
            b.ledger("stock").post("delivery", 5)
        with pytest.raises(UnsupportedByMember, match="feature 'expiry'"):
            b.lwwregister("title").set("brief", ttl=60)
        with pytest.raises(UnsupportedByMember), b.batch():
            b.pncounter("n").increment(100)
            b.map("order").lwwregister("due").set({"after": datetime.timedelta(days=3)})
        assert b.pncounter("n").value == 7

        digest = "node._net()._engine.core.replica.roster().digest"
        until(lambda: old(digest) == a._net()._engine.ctx.replica.roster().digest, SECONDS)
        assert "peer_faults" not in old("node.status()['counters']")
        old("node.close()")
        with opened(tmp_path / "old", a.address) as upgraded:
            until(lambda: not (lacking(a) or lacking(b) or lacking(upgraded)), SECONDS)
            b.lwwregister("title").set(DATE)
            upgraded.ledger("stock").post("delivery", 5)
            until(lambda: (upgraded.lwwregister("title").value, a.ledger("stock").value) == (DATE, 5), SECONDS)


@pytest.mark.long
def test_a_member_is_downgraded_from_an_empty_directory_and_leaves(tmp_path: Path, old: Released) -> None:
    with opened(tmp_path / "a") as a:
        with opened(tmp_path / "b", a.address) as b:
            b.gcounter("n").increment(5)
        assert a.gcounter("n").value == 5 and not lacking(a)
        old.open(tmp_path / "empty", name="b", join=[a.address])
        assert old("node.gcounter('n').value") == 5 and lacking(a) == ["b"]
        old("node.leave()")
        a.lwwregister("day").set(DATE)


@pytest.mark.long
def test_old_node_gets_the_reason_why_it_cannot_join(tmp_path: Path, old: Released) -> None:
    with opened(tmp_path / "a") as a:
        a.orset("days").add(DATE)
        with pytest.raises(ReleasedError, match=r"JoinError.*holds a date value in key 'days'.*upgrade crdtsync"):
            old.open(tmp_path / "old", name="old", join=[a.address], join_timeout=3.0)
        assert "old" not in a.members()
        a.lwwregister("day").set(DATE)


@pytest.mark.long
def test_new_rows_enter_a_mixed_cluster_neither_by_a_join_nor_from_a_backup(tmp_path: Path, old: Released) -> None:
    address = old.open(tmp_path / "old", name="old")
    with opened(tmp_path / "private") as private:
        private.bucket("a").gcounter("n").increment()
        private.bucket("z").lwwregister("day").set(DATE)
        with pytest.raises(JoinError, match="member 'old' cannot read a date value in key 'day'"):
            private.join(address)
        private.lwwregister("still private").set(DATE)
    with pytest.raises(JoinError, match="member 'old' cannot read a date value"):
        opened(tmp_path / "private", address)
    assert old("node.members()") == {}
    with opened(tmp_path / "private") as private:
        private.backup(tmp_path / "backup")
    with opened(tmp_path / "a", address) as a:
        with pytest.raises(UnsupportedByMember, match="Nothing was changed"):
            a.restore(tmp_path / "backup")
        assert a.bucket("a").gcounter("n").value == 0


@pytest.mark.long
def test_rescue_file_with_new_rows_replays_only_after_the_old_member_leaves(tmp_path: Path, old: Released) -> None:
    with opened(tmp_path / "a") as a:
        with opened(tmp_path / "b", a.address) as b:
            b.lwwregister("at once").set(DATE)  # right after the join, on both sides
            a.lwwregister("at once").set(DATE)
            until(lambda: a.digest() == b.digest(), SECONDS)
            a.lwwregister("at once").set("text")
        with crdtsync.open(tmp_path / "b") as b:
            b.lwwregister("day").set(DATE)
        a.evict("b", force=True)
        old.open(tmp_path / "old", name="old", join=[a.address])
        with opened(tmp_path / "b", a.address) as b:
            until(lambda: b.state == "member" and bool(b.rescue.names()), SECONDS)
            (name,) = b.rescue.names()
            with pytest.raises(UnsupportedByMember, match="'old'"):
                b.rescue.replay(name)
            old("node.leave()")
            until(lambda: a.lwwregister("day").value == DATE, SECONDS)


@pytest.mark.parametrize("dials_old", [False, True])
def test_spokes_replicate_and_collect_beside_the_release(tmp_path: Path, old: Released, dials_old: bool) -> None:
    address = old.open(tmp_path / "old", name="old")
    old("node.orset('tags').add('gone')")
    with (
        opened(tmp_path / "office", address) as office,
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
