"""The rules for partition buckets and workers, in a virtual cluster."""

from __future__ import annotations

import msgspec
import pytest

from crdtsync.errors import MembershipMisuse, QuorumMissing
from crdtsync.membership.placement import intersection, matches, normalized, subsumes
from crdtsync.replication.peers import Link

from .placed import contents, hold, leave, placed, restart, settle

P0, P1 = "~partition-default-0", "~partition-default-1"
X = ["s/x"]


def members(node):
    return sorted(name for name, record in node.store.identity.members().items() if record.state == "member")


def test_only_patterns_with_the_prefix_match_partitions():
    for wide in ("*", "~*", "~partition*"):
        assert not matches([wide], P0) and not subsumes([wide], "~partition-*") and not intersection([wide], [P0])
    assert normalized(["*", P0, "~x"]) == ("*", P0)
    assert normalized(["~partition-*", P0]) == ("~partition-*",) and matches(["~partition-*"], P0)


def test_partitions_move_among_members_that_hold_everything_else():
    cluster, (a, b, c) = placed(a=["*", P0, P1], b=None, c=None)
    for bucket in (P0, P1, "catalog"):
        a.add("s", bucket=bucket)
    hold(b, ["*", P1])
    settle(cluster)
    hold(a, ["*", P0])
    settle(cluster)
    restart(a, buckets=("*", "catalog", "~partition-other-0"))
    settle(cluster)
    cluster.run(5)
    assert [contents(node) for node in (a, b, c)] == [{"catalog": X, P0: X}, {"catalog": X, P1: X}, {"catalog": X}]
    assert all(node.engine.holds_all for node in (a, b, c))
    assert P0 in a.engine.placement().patterns("a")


def test_a_changed_setting_keeps_the_partitions_that_it_did_not_add():
    cluster, (a, _) = placed(a=["catalog", P1], b=["*", P0, P1])
    hold(a, ["catalog", P0, P1])
    settle(cluster)
    restart(a, buckets=("stock",))
    cluster.until(lambda: a.engine.placement().patterns("a") == ("stock", P0))


@pytest.mark.long
def test_workers_have_no_vote_and_are_evicted_with_their_node():
    workers = {f"a~worker-{number}": [P0] for number in (2, 3, 4)}
    cluster, (a, b, c, *children) = placed(a=None, b=["*", P0], c=None, **workers)
    with pytest.raises(MembershipMisuse, match="before its workers"):
        leave(a)
    with pytest.raises(MembershipMisuse, match="is a worker"):
        children[0].engine.evict("b", False, cluster.now)

    for node in (b, c):
        node.kill()
    cluster.run(30)
    with pytest.raises(QuorumMissing, match="1 of 3"):
        a.engine.evict("b", False, cluster.now)

    for node in (a, *children):
        node.kill()
    for node in (b, c):
        node.start()
    cluster.until(lambda: b.engine.reachable() == ["c"])
    b.engine.evict("a", False, cluster.now)
    cluster.settle(b)
    cluster.until(lambda: members(c) == ["b", "c"])


@pytest.mark.parametrize(("certificate", "is_accepted"), [("a", True), ("b", False), ("a~worker-2", False)])
def test_only_its_nodes_certificate_is_valid_for_a_worker(certificate, is_accepted):
    _, (c,) = placed(c=None)
    link = Link(1, "127.0.0.1:1", False, 0.0, certificate)
    hello = msgspec.structs.replace(c.engine.handshake._hello(), node="a~worker-2")
    assert (c.engine.handshake._check_identity(link, hello) is None) == is_accepted
