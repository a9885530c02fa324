"""What has expired at a node that was cut off does not return when another node uses the key again."""

import pytest

from crdtsync.datatypes import expiry
from crdtsync.errors import Overloaded
from crdtsync.kernels import row_dead
from tests.node.test_renewals import QUICK, is_swept, quick_rounds, rows_of, set_ahead  # noqa: F401
from tests.system.integration.waiting import until


def cut_off(crdtsync_cluster, way, **settings):
    """Return a cluster, a member, and another node that has added to the key "k" since it was cut off."""
    if way in ("edge", "replay"):
        cluster = crdtsync_cluster(1, **QUICK, **settings)
        cluster.add_edge(lease=0.2 if way == "replay" else 1000)
    else:
        cluster = crdtsync_cluster(2, **QUICK, **settings, transfer_bytes_max=1 if way == "snapshot" else 2**26)
    home, away = cluster
    away.map("k").pncounter("hits").increment(2)
    away.expire("k", 100)
    cluster.wait_converged()
    cluster.partition(0)
    away.map("k").pncounter("hits").increment(5)
    away.map("k").lwwregister("old").set(1)
    if way == "snapshot":
        home.update_many({f"other{number}": {"text": "x" * 15_000} for number in range(100)})
    return cluster, home, away


def pass_time(cluster, monkeypatch):
    for node in cluster:
        set_ahead(node, monkeypatch, 200)


def heal(cluster):
    cluster.heal()
    cluster.wait_converged(30)


@pytest.mark.parametrize("way", ["delta", "snapshot", "edge", "replay"])
@pytest.mark.parametrize("has_own_deadline", [False, True])
def test_a_key_that_starts_afresh_gets_nothing_that_expired_elsewhere(
    crdtsync_cluster, monkeypatch, way, has_own_deadline
):
    cluster, home, away = cut_off(crdtsync_cluster, way)
    if has_own_deadline:
        away.expire("k", 150)
    pass_time(cluster, monkeypatch)
    home.map("k").pncounter("hits").increment()
    if way == "replay":
        home.flag("deleted").enable()
        home.delete("deleted")
        until(lambda: is_swept(home) and not rows_of(home).scan(b"deleted"), 30)
    # Each change is one record of the WAL, so these are also the states that a crash can leave.
    states, before = [], rows_of(away)
    away.local.store.core.on_change.append(lambda *_: states.append(away.local.read("default").scan(b"k\0mold")))
    heal(cluster)
    assert home.get("k") == away.get("k") == {"hits": 1} and away.ttl("k") is None
    assert states and all(row_dead(image) for rows in states for _, image in rows)
    assert (rows_of(away) is not before) == (way in ("snapshot", "replay"))


@pytest.mark.parametrize("is_early", [False, True])
def test_a_deletion_does_not_make_expired_rows_permanent(crdtsync_cluster, monkeypatch, is_early):
    cluster, home, away = cut_off(crdtsync_cluster, "delta")
    set_ahead(home, monkeypatch, 0 if is_early else 200)
    home.delete("k")
    pass_time(cluster, monkeypatch)
    heal(cluster)
    assert "k" not in home and "k" not in away


@pytest.mark.parametrize("is_renewed", [False, True])
def test_a_replay_brings_expired_rows_only_into_a_key_that_was_renewed(crdtsync_cluster, monkeypatch, is_renewed):
    cluster, home, away = cut_off(crdtsync_cluster, "replay")
    if is_renewed:
        home.expire("k", 9000)
    home.lwwregister("control").set(1, ttl=150)
    pass_time(cluster, monkeypatch)
    until(lambda: not rows_of(home).scan(b"control"), 30)
    heal(cluster)
    assert home.get("k") == away.get("k") == ({"hits": 7, "old": 1} if is_renewed else None)


def test_large_keys_end_in_steps_on_both_sides(crdtsync_cluster, monkeypatch):
    monkeypatch.setattr(expiry, "SETTLED_MAX", 5)
    cluster, home, away = cut_off(crdtsync_cluster, "delta")
    home.map("k").orset("many").update(range(6))
    away.map("k").orset("many").update(range(2500))
    pass_time(cluster, monkeypatch)
    with pytest.raises(Overloaded):
        home.map("k").orset("many").add(1)
    until(lambda: not rows_of(home).expiring, 30)
    home.map("k").orset("many").add(1)
    heal(cluster)
    assert home.get("k") == away.get("k") == {"many": {1}}


def test_an_old_deadline_that_arrives_first_does_not_hide_the_new_write(crdtsync_cluster, monkeypatch):
    cluster, home, away = cut_off(crdtsync_cluster, "edge")
    away.expire("k", 150)
    pass_time(cluster, monkeypatch)
    home.map("k").update({"new": 1})
    away.local.store.leftovers.may_write = lambda bucket: False  # as if it had gone offline after its push
    heal(cluster)
    assert home.get("k")["new"] == 1


def test_a_restart_spares_a_later_deadline_that_was_renewed(crdtsync_cluster, monkeypatch):
    cluster, home, away = cut_off(crdtsync_cluster, "delta")
    away.expire("k", 300)
    pass_time(cluster, monkeypatch)
    home.map("k").update({"new": 1}, ttl=9000)
    pass_time(cluster, monkeypatch)
    heal(cluster)
    assert home.get("k") == away.get("k") == {"hits": 5, "old": 1, "new": 1}


def test_a_node_without_leftovers_writes_nothing(crdtsync_cluster, monkeypatch):
    cluster = crdtsync_cluster(1, **QUICK)
    home, away = cluster[0], cluster.add_edge()
    home.pncounter("k").increment(5)
    home.expire("k", 100)
    cluster.wait_converged()
    cluster.partition(0)
    pass_time(cluster, monkeypatch)
    home.pncounter("k").increment()
    heal(cluster)
    assert away.get("k") == 1 and away.local.store.core.own_actor is None
