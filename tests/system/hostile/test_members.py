"""Impostors and invalid membership input: handshakes, member records, announcements and removed members."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

import crdtsync
from crdtsync import Node
from crdtsync.config import Config
from crdtsync.membership.records import EVICTED, LEFT, MEMBER, MemberRecord
from crdtsync.replication import messages as m
from tests.system.hostile.checks import DEADLINE, assert_rejected, assert_working, counters, state
from tests.system.hostile.liar import Liar
from tests.system.hostile.rows import columns, presence
from tests.system.integration.waiting import until


def settings_but(liar: Liar, **changes: Any) -> dict[str, int]:
    return {**liar.hello().settings, **changes}


Lies = Callable[[Liar], dict[str, Any]]
HELLOS: list[tuple[str, str, Lies]] = [
    ("an unknown cluster", "cluster", lambda liar: {"cluster": 12345, "state": "member"}),
    ("a member of no cluster", "cluster", lambda liar: {"cluster": 0, "state": "member"}),
    ("an old protocol", "protocol", lambda liar: {"protocol_min": 0, "protocol_max": 0}),
    ("a later protocol", "protocol", lambda liar: {"protocol_min": 99, "protocol_max": 100}),
    ("different row kinds", "kinds", lambda liar: {"kinds": (0, 1, 2, 3, 4)}),
    ("no kinds", "kinds", lambda liar: {"kinds": ()}),
    ("another setting", "settings", lambda liar: {"settings": settings_but(liar, depth_max=17)}),
    ("a setting left out", "settings", lambda liar: {"settings": {}}),
    ("a live member's name, from an empty directory", "name_taken", lambda liar: {
        "node": "b", "cluster": 0, "state": "joining"}),
    ("our own name, from an empty directory", "name_taken", lambda liar: {
        "node": "a", "cluster": 0, "state": "joining"}),
    ("our own name, an earlier incarnation", "superseded", lambda liar: {"node": "a", "start": 0}),
    ("a live member's name, an earlier incarnation", "superseded", lambda liar: {
        "node": "b", "start": 0, "state": "member"}),
    ("ourselves", "myself", lambda liar: {"node": "a", "instance": liar.node.local.store.identity.instance}),
    ("our own actor", "actor", lambda liar: {"actor": liar.node.local.store.identity.actor()}),
    ("a peer's actor", "actor", lambda liar: {"actor": friends_actor(liar.node)}),
    ("an epoch of 0", "fault", lambda liar: {"members": (record("x", 0),)}),
    ("too many members", "fault", lambda liar: {
        "state": "member", "members": TOO_MANY_MEMBERS}),
    ("an address of 255 letters and no port", "", lambda liar: {"address": "x" * 255}),
]  # fmt: skip


def friends_actor(node: Node) -> int:
    """Return the actor that the honest peer has announced."""
    network = node._network
    assert network is not None
    return int(network._call(lambda engine, now, wall: engine.ctx.peers["b"].actor))


def record(name: str, epoch: int = 1, state: str = MEMBER, **fields: Any) -> MemberRecord:
    return MemberRecord(node=name, epoch=epoch, state=state, **fields)


TOO_MANY_MEMBERS = tuple(record(f"fake{number}") for number in range(Config().records_max))


@pytest.fixture
def stranger(node: Node, friend: Node, liar: Liar) -> Iterator[Liar]:
    """A peer that knows the cluster id but is not a member."""
    stranger = Liar(node, "stranger")
    stranger.ACTOR = Liar.ACTOR + 100
    stranger.members = tuple(node.local.store.identity.members().values())
    stranger.start = 5
    yield stranger
    stranger.close()


@pytest.mark.parametrize(("code", "lies"), [case[1:] for case in HELLOS], ids=[case[0] for case in HELLOS])
def test_bad_hello(node: Node, friend: Node, stranger: Liar, code: str, lies: Lies) -> None:
    until(lambda: friends_actor(node) != 0, DEADLINE)
    if not code:
        stranger.dial()
        stranger.send(stranger.hello(**lies(stranger)))
        assert_working(node)
        return
    with assert_rejected(node, f"refused_{code}"):
        stranger.dial()
        stranger.send(stranger.hello(**lies(stranger)))
        if code != "myself":
            assert stranger.expect(m.Refuse).code == code
        until(stranger.is_down, DEADLINE)
    friend.wait_for(node.token(), DEADLINE)
    until(lambda: friend.digest() == node.digest(), DEADLINE)


def test_second_instance_of_a_node_is_superseded(node: Node, liar: Liar) -> None:
    """Of two instances with the same name and incarnation, one is a copy and is refused as superseded."""
    liar.reconnect()
    clone = Liar(node, "liar")
    clone.members, clone.ACTOR = liar.members, Liar.ACTOR + 1
    try:
        with assert_rejected(node, "refused_superseded"):
            clone.dial()
            clone.send(clone.hello(start=liar.start, instance=liar.start - 1 or 0))
            assert clone.expect(m.Refuse).code == "superseded"
        assert not liar.is_down()
    finally:
        clone.close()


ANNOUNCEMENTS: list[tuple[str, str, Lies]] = [
    ("in our own name", "self_addressed", lambda liar: {"node": "a", "start": 10**9, "seq": 10**9}),
    ("in a stranger's name", "announcements_unknown", lambda liar: {"node": "nobody"}),
    ("of an earlier incarnation", "announcements_outdated", lambda liar: {"start": 0}),
    ("with an old sequence number", "announcements_outdated", lambda liar: {"seq": 1}),
    ("with events of ours that we never wrote", "bad_record", lambda liar: {"buckets": (never_written(liar),)}),
    ("relayed, with events of ours that we never wrote", "announcements_impossible", lambda liar: {
        "node": "b", "buckets": (never_written(liar),)}),
    ("that answers one which we never sent", "bad_record", lambda liar: {"answers": 2**63 - 1}),
    ("under our actor", "bad_record", lambda liar: {"actor": liar.node.local.store.identity.actor()}),
    ("with more synced than applied", "bad_record", lambda liar: {"buckets": (m.BucketClocks("b", {}, {1: 1}),)}),
    ("with an epoch of 0", "bad_record", lambda liar: {"members": (record("x", 0),)}),
    ("with too many members", "bad_record", lambda liar: {
        "members": TOO_MANY_MEMBERS}),
]  # fmt: skip


def never_written(liar: Liar) -> m.BucketClocks:
    own = liar.node.local.store.identity.actor()
    clock = {own: liar.clock()[own] + 10**12}
    return m.BucketClocks("default", clock, clock)


@pytest.mark.parametrize(("counter", "lies"), [c[1:] for c in ANNOUNCEMENTS], ids=[c[0] for c in ANNOUNCEMENTS])
def test_bad_announcement(node: Node, liar: Liar, counter: str, lies: Lies) -> None:
    liar.ready()
    with assert_rejected(node, counter):
        liar.announce(**lies(liar))
    until(lambda: liar.is_down() or counter != "bad_record", DEADLINE)  # or the next test would use a closing link


@pytest.mark.long
def test_announcing_too_many_buckets_closes_the_link(node: Node, liar: Liar) -> None:
    """The state kept for a peer stays bounded."""
    liar.reconnect()
    with assert_rejected(node, "bad_record"):
        for first in range(0, 34_000, 8500):
            if liar.is_down():
                break
            clocks = tuple(m.BucketClocks(f"b{n}", {1: 1}, {}, whole=False) for n in range(first, first + 8500))
            announcement = m.Announce(
                node=liar.name, start=liar.start, actor=liar.ACTOR, wall_ms=0, seq=10**6 + first, members=liar.members,
                buckets=clocks,
            )  # fmt: skip
            liar.transport.send(liar.link, announcement)
        until(liar.is_down, DEADLINE)
    liar.reconnect()


STRANGE_ADDRESSES = [
    "198.51.100.1:80", "192.0.2.1:1", "unix:/dev/null/x", "no port", "127.0.0.1:99999", "127.0.0.1:1\nlog: injected",
    "http://127.0.0.1:1", "[::1", "127.0.0.1:0", ":1", "a" * 250 + ":1",
]  # fmt: skip


@pytest.fixture
def lone() -> Iterator[Node]:
    """A separate node, for tests that change its state permanently."""
    limits = {"members_max": 4, "actors_per_part_max": 16, "buckets_max": 4}
    with crdtsync.open(None, name="lone", listen="127.0.0.1:0", **limits) as lone:
        lone.orset("s").add("x")
        yield lone


@pytest.fixture
def guest(lone: Node) -> Iterator[Liar]:
    guest = Liar(lone).join()
    yield guest
    guest.close()


@pytest.mark.parametrize("address", STRANGE_ADDRESSES)
def test_unsafe_member_address_is_not_dialled(lone: Node, guest: Liar, address: str) -> None:
    """The member record is accepted, but dialling its address is refused and counted."""
    guest.send(m.MembersUpdate(members=(record("elsewhere", address=address),)))
    until(lambda: "elsewhere" in lone.members(), DEADLINE)
    until(lambda: counters(lone).get("insecure_address", 0) + counters(lone).get("config_error", 0) > 0, DEADLINE)
    assert "links_opened" not in counters(lone) or counters(lone)["links_opened"] == 1, "no other link is opened"
    assert_working(lone)


def test_member_limit_holds_across_updates(lone: Node, guest: Liar) -> None:
    for number in range(14):
        guest.send(m.MembersUpdate(members=(record(f"fake{number}"),)))
    until(lambda: len(lone.members()) == 16, DEADLINE)
    with assert_rejected(lone, "bad_record"):
        guest.send(m.MembersUpdate(members=(record("one too many"),)))
        assert guest.expect(m.Refuse).code == "fault"


def test_push_beyond_the_actor_limit_is_rejected(lone: Node, guest: Liar) -> None:
    target = dict.fromkeys(range(1, 14), 1)
    assert isinstance(guest.push(target=target), m.Credit)
    with assert_rejected(lone, "bad_transfer"):
        answer = guest.push(base={}, target=dict.fromkeys(range(100, 103), 1))
        assert isinstance(answer, m.Abort) and answer.code == "bad"


def test_push_beyond_the_bucket_limit_is_rejected(lone: Node, guest: Liar) -> None:
    for number in range(lone.local.config.bucket_names_max - 1):
        assert isinstance(guest.push(target={Liar.ACTOR: 1}, bucket=f"b{number}"), m.Credit)
    with assert_rejected(lone, "too_many_buckets"):
        answer = guest.push(target={Liar.ACTOR: 1}, bucket="one too many")
        assert isinstance(answer, m.Abort) and answer.code == "busy"


def test_rejected_push_creates_no_bucket(lone: Node, guest: Liar) -> None:
    row = (b"s\0o\xa1x", presence([(0, 1)], []))
    with assert_rejected(lone, "bad_transfer"):
        answer = guest.push(columns([row, row], (Liar.ACTOR,)), {Liar.ACTOR: 1}, bucket="new")
        assert isinstance(answer, m.Abort) and answer.code == "bad"
    assert "new" not in lone.local.store.core.named


def test_disconnected_non_members_are_forgotten(lone: Node) -> None:
    """Non-members connect under distinct names, and none stays in memory after it disconnects."""
    stranger = Liar(lone, "stranger")
    try:
        before = state(lone)
        for number in range(50):
            stranger.name = f"stranger {number}"
            stranger.dial()
            stranger.send(stranger.hello())
            until(lambda: stranger.name in lone.status()["peers"], DEADLINE)
            stranger.send(m.Bye(reason="closing"))
        until(lambda: len(lone.status()["peers"]) <= 1, DEADLINE)
        assert state(lone) == before
    finally:
        stranger.close()


@pytest.mark.parametrize("how", [EVICTED, LEFT])
def test_evicted_or_departed_member_is_refused(lone: Node, guest: Liar, how: str) -> None:
    if how == EVICTED:
        lone.evict(guest.name, force=True)
        assert guest.expect(m.Refuse).code == "evicted"
    else:
        guest.send(m.Bye(reason="leaving", epoch=guest.epoch(), start=guest.start))
        until(lambda: lone.members()[guest.name]["state"] == LEFT, DEADLINE)
    until(lambda: guest.is_down() or how == LEFT, DEADLINE)
    with assert_rejected(lone, f"refused_{how}"):
        guest.dial()
        guest.send(guest.hello())
        assert guest.expect(m.Refuse).code == how
    with assert_rejected(lone, f"refused_{how}"):
        guest.dial()
        guest.send(guest.hello())
        guest.transport.send(guest.link, guest.part(target={Liar.ACTOR: 7}))
        until(guest.is_down, DEADLINE)
    assert guest.members
    assert lone.members()[guest.name]["state"] == how
