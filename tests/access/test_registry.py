"""The policy as replicated state: concurrent changes, restarts and joins."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

import crdtsync
from crdtsync.access import LOCAL, READ, Principal, Unauthenticated, guard_of
from crdtsync.access.actions import POLICY_BUCKET
from crdtsync.access.policy import Rule
from crdtsync.access.registry import EXPIRED_KEPT, Registry
from crdtsync.errors import Misuse
from crdtsync.testing import Cluster

RULE = Rule("read", "", "product:")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(2) as nodes:
        Registry(nodes[0]).set_enabled(True)
        yield nodes


REVOCATIONS: dict[str, Callable[[Registry, str], None]] = {
    "grant": lambda registry, name: registry.revoke(name, [name]),
    "user": lambda registry, name: registry.remove_user(name),
    "role": lambda registry, name: registry.remove_role(name),
    "rule": lambda registry, name: registry.disallow(name, [RULE]),
}


def test_a_revocation_wins_over_concurrent_grants_but_not_later_ones(cluster: Cluster) -> None:
    guards = [guard_of(node) for node in cluster]
    here, there = (guard.registry for guard in guards)

    def permit_all(registry: Registry) -> None:
        for name in REVOCATIONS:
            registry.allow(name, [RULE])
            registry.grant(name, [name])

    def permitted() -> set[bool]:
        cluster.wait_converged(60)
        users = [Principal(name, "certificate") for name in REVOCATIONS]
        return {guard.allows(who, READ, "default", "product:1") for guard in guards for who in users}

    permit_all(here)
    assert permitted() == {True}
    cluster.partition(0)
    for name, revoke in REVOCATIONS.items():
        revoke(here, name)
    permit_all(there)
    there.grant("user", ["admin"])
    token, _ = there.create_token("user")
    cluster.heal()
    assert permitted() == {False}
    permit_all(there)
    assert permitted() == {True}
    assert here.policy.users["user"] == ("user",)
    with pytest.raises(Unauthenticated):
        guards[1].authenticate(token=token)


def test_the_policy_survives_a_restart_and_holds_no_token(tmp_path: Path) -> None:
    with crdtsync.open(tmp_path) as node:
        registry = guard_of(node).registry
        registry.grant("alice", ["reader"])
        token, _ = registry.create_token("alice")
        registry.set_enabled(True)
        node.bucket(POLICY_BUCKET).orset("facts").update([7, "[]", '["from a later version", 0]', '["user", 1, 0]'])
    with crdtsync.open(tmp_path) as node:
        assert guard_of(node).enabled and guard_of(node).authenticate(token=token).name == "alice"
        assert token[-64:] not in repr(list(node.bucket(POLICY_BUCKET).items()))


def test_nothing_is_stored_while_access_control_is_unused() -> None:
    with crdtsync.open(None) as node:
        with crdtsync.serve(node) as server, crdtsync.connect(server.address, token="ignored") as client:
            client.flag("k").enable()
        assert node.local.store.buckets.names() == ["default"]


def test_a_joining_node_permits_nothing_until_the_policy_arrives() -> None:
    with crdtsync.open(None) as node:
        guard = guard_of(node)
        assert node.local.engine is not None and not guard.enabled
        node.local.engine.bootstrap.pending.add(POLICY_BUCKET)
        assert not guard.allows(Principal("alice", "certificate"), READ, "default", "k")


def test_a_new_user_does_not_inherit_the_rules_of_a_removed_namesake() -> None:
    with crdtsync.open(None) as node:
        registry = Registry(node)
        for rule in (Rule("write"), RULE):
            registry.allow("user:alice", [rule])
            registry.grant("alice", ["user:alice"])
            assert registry.policy.rules("alice") == [rule]
            registry.remove_user("alice")


def test_tokens_that_expired_long_ago_are_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.access.registry.FACTS_MAX", 4)
    with crdtsync.open(None) as node:
        registry = Registry(node)
        registry.grant("ci", [])
        kept = [registry.create_token("ci", lifetime)[1].id for lifetime in (0, -3600)]
        for _ in range(5):
            registry.create_token("ci", -EXPIRED_KEPT - 3600)
        kept.append(registry.create_token("ci", 3600)[1].id)
        assert set(registry.policy.tokens) == set(kept)


def test_a_program_that_goes_through_all_buckets_does_not_meet_the_reserved_ones() -> None:
    with crdtsync.open(None) as node, node.watch(bucket=None) as live:
        start, guard = node.token(), guard_of(node)
        guard.registry.set_enabled(True)
        guard.record(LOCAL, "act")
        guard.audit.flush()
        node.flag("k").enable()
        assert node.buckets() == ["default"]
        with node.watch(bucket=None, after=start) as resumed:
            for watcher in (live, resumed):
                assert [change.key for change in iter(partial(watcher.next, 0), None)] == ["k"]


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda r: r.allow("admin", [RULE]), "built in"),
        (lambda r: r.allow("x", [Rule("fly")]), "no action 'fly'"),
        (lambda r: r.allow("x", [Rule("hub.view", "b")]), "whole cluster"),
        (lambda r: r.allow("x", [Rule("read", POLICY_BUCKET)]), "reserved"),
        (lambda r: r.allow("x", [Rule("read", "", "~hub/dead")]), "hub's state"),
        (lambda r: r.grant("alice", ["raeder"]), "no role 'raeder'"),
        (lambda r: r.grant("", []), "is empty"),
        (lambda r: r.grant("(local)", []), "cannot start"),
        (lambda r: r.revoke("alice", ["reader"]), "no user 'alice'"),
        (lambda r: r.create_token("alice"), "no user 'alice'"),
        (lambda r: r.revoke_token("0"), "no token"),
    ],
)
def test_an_invalid_change_is_explained_and_changes_nothing(change: Callable[[Registry], None], message: str) -> None:
    with crdtsync.open(None) as node:
        with pytest.raises(Misuse, match=message):
            change(Registry(node))
        assert node.local.store.buckets.names() == []
