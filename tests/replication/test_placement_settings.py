"""The `buckets` setting beside `set_buckets`, stores that wrote alone, and versions without placement."""

from __future__ import annotations

import pytest

from crdtsync.errors import DiskFull, LastHolder, MembershipMisuse
from crdtsync.membership.records import LEFT, Holding, MemberRecord

from .cluster import Cluster
from .placed import contents, hold, isolate, placed, report, restart, settle

X = ["s/x"]


def patterns(node):
    return node.engine.placement().patterns(node.name)


def refusals(node):
    return [details["text"] for event, details in node.events if event == "refused"]


def test_the_last_change_wins_between_the_setting_and_set_buckets():
    cluster, (a, b) = placed(a=None, b=["x"])
    for bucket in "xyz":
        a.add("s", bucket=bucket)
    hold(b, ["y"])
    settle(cluster)
    for unchanged in (("x",), (), ("x",)):
        restart(b, buckets=unchanged)
        cluster.run(2)
        assert patterns(b) == ("y",) and contents(b) == {"y": X}
    restart(b, buckets=("z",))
    assert b.engine.access("z") == "loading"
    cluster.until(lambda: contents(b) == {"z": X})
    restart(b, buckets=("*",))
    settle(cluster)
    assert b.engine.holds_all and contents(b) == contents(a)
    restart(b)
    settle(cluster)
    assert not a.engine.placement().partial


def test_a_narrower_setting_keeps_the_buckets_that_no_other_member_holds():
    cluster, (a, b) = placed(a=None, b=["x"])
    a.add("s", bucket="x")
    a.add("s", bucket="y")
    isolate(a)
    restart(a, buckets=("z",))
    cluster.run(2)
    assert not a.engine.holds_all and a.engine.access("x") == "held" and report(a)["setting_problem"]
    cluster.heal()
    cluster.until(lambda: contents(a) == {"y": X})
    assert patterns(a) == ("y", "z") and contents(b) == {"x": X} and not report(a)["setting_problem"]


def test_a_setting_that_cannot_be_saved_is_retried_after_a_pause(monkeypatch):
    cluster, (_, b) = placed(a=None, b=None)
    restart(b, buckets=("x",))
    attempts = []

    def refuse(patterns):
        attempts.append(patterns)
        assert len(attempts) < 20
        raise DiskFull("no room")

    with monkeypatch.context() as patch:
        patch.setattr(b.store.holdings, "save_patterns", refuse)
        cluster.run(5)
    assert attempts
    cluster.until(lambda: b.store.holdings.saved_patterns().get("setting") == ("x",))


def test_a_store_that_wrote_alone_keeps_its_buckets_when_it_joins():
    cluster, (a, b) = placed(a=["x"], b=["y"])
    b.add("gone", bucket="y")
    b.remove("gone", bucket="y")
    cluster.until(lambda: not b.rows("y"))
    c = cluster.node("c")
    c.start()
    for bucket in "xyz":
        c.add("s", bucket=bucket)
    restart(c, buckets=("w",), join=(a.address,))
    settle(cluster)
    restart(c)
    cluster.run(2)
    assert patterns(c) == ("w", "x", "y", "z") and contents(c) == {"x": X, "y": X, "z": X}
    assert (contents(a), contents(b)) == ({"x": X}, {"y": X})


def test_a_store_without_a_cluster_remembers_its_patterns_and_deletes_nothing():
    a = Cluster().node("a", buckets=("x",))
    a.start()
    a.add("s", bucket="x")
    assert a.engine.access("y") == "absent"
    with pytest.raises(LastHolder):
        hold(a, ["y"])
    with pytest.raises(MembershipMisuse, match="belongs to no cluster"):
        hold(a, ["y"], force=True)
    hold(a, ["x", "y"])
    restart(a)
    assert [a.engine.access(bucket) for bucket in "xyz"] == ["held", "held", "absent"]


@pytest.mark.parametrize("bad", ["x", [""], ["a*b"], ["x" * 65], [7], ["\0"], [str(n) for n in range(257)]])
def test_bad_patterns_change_nothing(bad):
    _, (a,) = placed(a=None)
    with pytest.raises(ValueError, match="pattern"):
        hold(a, bad)
    assert a.engine.holds_all


@pytest.mark.long
def test_patterns_that_would_overfill_the_member_list_are_refused():
    cluster, (a, b) = placed(a=None, b=None)
    many = tuple(f"{number:064}" for number in range(256))
    a.store.identity.put_members(MemberRecord(f"gone{n}", 1, LEFT, holding=Holding(many, ())) for n in range(126))
    with pytest.raises(MembershipMisuse, match="member list too large"):
        hold(a, list(many))
    b.kill()
    c = cluster.node("c", buckets=many, join=(a.address,))
    c.start()
    cluster.until(lambda: any("member list too large" in text for text in refusals(c)))
