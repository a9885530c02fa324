"""Which addresses a node keeps dialing.

It dials departed nodes rarely, but does not stop, because they may have no other way to find it. In a large cluster it
dials a few members, and rotates among them.
"""

from __future__ import annotations

import msgspec
import pytest

from crdtsync.membership.records import EVICTED, LEFT
from crdtsync.replication import messages as m
from crdtsync.replication.context import NEVER
from tests.replication.cluster import SPARSE, Cluster, Node, linked
from tests.replication.test_eviction import evict
from tests.replication.test_gossip import mesh
from tests.replication.test_memory_bounds import fill, parts_slowly

pytestmark = pytest.mark.slow

PATIENCE = 120.0  # seconds; a departed node is dialed at least once a minute


def components(nodes: list[Node]) -> list[set[str]]:
    """Return the connected components, as sets of node names."""
    found: list[set[str]] = []
    for node in nodes:
        near = {node.name} | {peer.node for peer in node.engine.ctx.ready_peers()}
        found = [part for part in found if not part & near] + [near.union(*(part for part in found if part & near))]
    return found


def leave(cluster: Cluster, node: Node) -> None:
    node.engine.leave(cluster.now)
    cluster.settle(node)
    cluster.until(lambda: node.engine.state == LEFT)


def restart(cluster: Cluster, node: Node, join: tuple[str, ...] = ()) -> None:
    node.kill()
    cluster.run(1.0)
    node.start(join=join)


@pytest.mark.parametrize("evicted", [False, True])
@pytest.mark.long
def test_departed_node_is_dialed_rarely(evicted: bool) -> None:
    """This also holds after a resync, and if the departed node is recorded as evicted (seeds 10006378, 9996055)."""
    cluster, nodes = mesh(3)
    cluster.cut("n0", "n2")
    nodes[0].engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(nodes[0])
    cluster.until(lambda: nodes[0].engine.state == "member")
    assert nodes[2].address in nodes[0].engine.dialer.hints  # a hint from its sponsor
    leave(cluster, nodes[2])
    cluster.until(lambda: nodes[0].store.identity.members()["n2"].state == LEFT)
    if evicted:
        record = nodes[0].store.identity.members()["n2"]
        nodes[0].engine.membership.merge((msgspec.structs.replace(record, epoch=record.epoch + 1, state=EVICTED),))
        cluster.settle(nodes[0])
    cluster.heal()
    cluster.run(10.0)
    nodes[0].dialled.clear()
    cluster.run(600.0)
    assert 10 <= len(nodes[0].dialled) <= 20
    nodes[0].dialled.clear()
    nodes[0].engine.join([nodes[2].address], cluster.now)
    cluster.settle(nodes[0])
    cluster.run(1.0)
    assert nodes[0].dialled == [nodes[2].address]  # an explicit join dials immediately


@pytest.mark.long
@pytest.mark.parametrize("both", [False, True])
def test_mutually_evicted_halves_meet_after_one_leaves_and_rejoins(both: bool) -> None:
    cluster, (n0, n1) = mesh(2)  # n1 has n0 as its seed
    cluster.cut("n0", "n1")
    evict(n0, n1, force=True)
    if both:
        evict(n1, n0, force=True)
    p, k = cluster.node("p"), cluster.node("k")
    p.start(join=(n0.address,))
    k.start(join=(n1.address,))
    for pair in (("p", "n1"), ("p", "k"), ("n0", "k")):
        cluster.cut(*pair)
    cluster.until(lambda: p.engine.state == k.engine.state == "member")
    cluster.run(3.0)
    leave(cluster, n0)
    cluster.heal()
    cluster.run(10.0)  # n1 dials n0 and learns that it has left
    n0.engine.join([p.address], cluster.now)
    cluster.settle(n0)
    cluster.until(lambda: n0.engine.state == "member")
    cluster.until(lambda: linked(n0, n1) or linked(p, k), PATIENCE)


@pytest.mark.long
def test_departed_seed_rejoins_at_its_address_after_the_others_moved() -> None:
    cluster, (n0, n1, n2) = mesh(3)
    seed = n0.address
    leave(cluster, n0)
    for node in (n1, n2):
        restart(cluster, node, join=(seed,))
        cluster.run(10.0)
    assert linked(n1, n2)
    n0.stays = True
    restart(cluster, n0)
    assert (n0.address, n0.engine.state) == (seed, "joining")
    cluster.until(lambda: n0.engine.state == "member", PATIENCE)


def test_hinted_member_unknown_to_the_sponsor_is_found() -> None:
    cluster, (n0, n1) = mesh(2)
    cluster.cut("n0", "n1")
    evict(n1, n0, force=True)  # n0 does not learn of it
    x, j = cluster.node("x"), cluster.node("j")
    cluster.cut("x", "n0")
    x.start(join=(n1.address,))
    cluster.until(lambda: x.engine.state == "member")
    cluster.cut("x", "j")
    cluster.lose = lambda one, two, message: isinstance(message, m.Part)
    j.start(join=(n0.address, n1.address))
    j.engine.bootstrap.through = "n0"
    cluster.until(lambda: j.engine.bootstrap.sponsor == "n0" and x.address in j.engine.dialer.hints)
    n1.kill()  # permanently
    cluster.run(1.0)
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: j.engine.state == "member")
    assert "x" not in j.store.identity.members()
    cluster.heal()
    cluster.until(lambda: linked(j, x), PATIENCE)


@pytest.mark.long
def test_peers_back_off_when_every_link_hits_the_same_fault() -> None:
    """Each link is briefly established, which must not reset the backoff."""
    cluster, (n0, n1) = mesh(2)
    n0.stays = n1.stays = True
    n1.kill()
    n1.start(actors_per_part_max=1)
    restart(cluster, n0)
    n0.add("k", "under a second actor")
    cluster.run(10.0)
    assert n1.engine.ctx.counters["refused_fault"] > 5
    for node in (n0, n1):
        node.dialled.clear()
    cluster.run(20.0)
    assert 10 <= len(n0.dialled) + len(n1.dialled) <= 40  # reconnect_max is 2 s
    n1.kill()
    n1.start(actors_per_part_max=2)
    cluster.until(cluster.equal, 5.0)


def test_rejoined_node_is_dialed_promptly_again() -> None:
    cluster, (n0, n1, n2) = mesh(3)
    restart(cluster, n0, join=(n2.address,))
    cluster.cut("n0", "n2")
    leave(cluster, n2)
    cluster.heal()
    cluster.run(10.0)
    waits = n0.engine.dialer.targets[n2.address].next_at - cluster.now
    assert waits > 2 * n0.config.reconnect_max
    cluster.cut("n0", "n2")
    n2.engine.join([n1.address], cluster.now)
    cluster.settle(n2)
    cluster.until(lambda: n2.engine.state == "member" and n0.store.identity.members()["n2"].state == "member")
    cluster.run(0.1)
    assert n0.engine.dialer.targets[n2.address].next_at - cluster.now <= n0.config.reconnect_max


@pytest.mark.long
def test_moved_node_does_not_dial_its_old_address() -> None:
    cluster, nodes = mesh(3)
    nodes[2].kill()
    fresh = cluster.node("n2")  # its disk is lost
    fresh.start(join=(nodes[0].address,))
    cluster.until(lambda: fresh.engine.state == "member")
    assert fresh.address != nodes[2].address
    cluster.run(10.0)
    fresh.dialled.clear()
    cluster.run(60.0)
    assert fresh.dialled == []


@pytest.mark.long
def test_few_survivors_of_a_large_cluster_find_each_other() -> None:
    """A node must rotate its targets, because the few that it picked first may all be down."""
    cluster, nodes = mesh(13, **SPARSE)
    for node in nodes:
        node.stays = True
        node.kill()
    left = [nodes[3], nodes[9]]
    left[0].start(join=())
    cluster.run(60.0)
    assert set(left[0].dialled) >= {node.address for node in nodes if node is not left[0]}
    # no more dials at once than links wanted
    assert len(left[0].dialled) < 4 * 60.0 / (left[0].config.reconnect_max / 2)
    left[1].start(join=())
    cluster.until(lambda: linked(*left))


@pytest.mark.long
@pytest.mark.parametrize("moved", [False, True])
def test_halves_of_a_large_cluster_meet_although_all_have_enough_links(moved: bool) -> None:
    cluster, nodes = mesh(13, **SPARSE)
    halves = nodes[::2], nodes[1::2]
    for node in nodes:
        node.kill()
    for one in halves[0]:
        for two in halves[1]:
            cluster.cut(one.name, two.name)
    for node in nodes:
        node.stays = not moved or node in halves[1]
        node.start(join=())
    cluster.run(15.0)
    assert len(components(nodes)) > 1
    cluster.heal()
    cluster.until(lambda: len(components(nodes)) == 1)


@pytest.mark.long
def test_joiner_of_a_large_cluster_dials_few_members_and_no_old_addresses() -> None:
    """It must stop dialing the addresses that its sponsor gave as hints."""
    cluster, nodes = mesh(9, **SPARSE)
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.until(lambda: joiner.engine.state == "member")
    cluster.run(1.0)
    assert len(joiner.engine.reachable()) < 7
    for node in nodes[1:]:
        node.kill()
        node.start()
    cluster.run(5.0)
    joiner.dialled.clear()
    cluster.run(10.0)
    assert joiner.dialled == []


@pytest.mark.long
def test_joiner_reconnects_to_its_sponsor_in_a_large_cluster() -> None:
    """Otherwise every broken link would restart its bootstrap from the beginning."""
    cluster, nodes = mesh(13, **SPARSE)
    cluster.lose = lambda one, two, message: (
        (two == "j" and isinstance(message, m.Part)) or (two == "n0" and isinstance(message, m.JoinRequest))
    )
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.until(lambda: joiner.engine.bootstrap.sponsor != "" and len(joiner.engine.ctx.ready_peers()) >= 4)
    link = joiner.engine.ctx.peers[joiner.engine.bootstrap.sponsor].link
    assert link is not None
    cluster.close(link.number)
    cluster.run(1.0)
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: joiner.engine.state == "member")
    assert joiner.engine.ctx.counters["sponsors_lost"] == 0


@pytest.mark.long
@pytest.mark.parametrize("how", ["sought", "alone"])
def test_address_that_leads_to_a_connected_peer_is_dialed_rarely(how: str) -> None:
    """An address can move with a service. Redialing it would keep replacing a working link."""
    cluster, (n0, n1, n2) = mesh(3)
    cluster.cut("n0", "n2")
    cluster.listening[n2.address] = n1
    n0.dialled.clear()
    cluster.run(1.0)
    assert n0.dialled == [n2.address]
    cluster.run(50.0)
    assert n0.dialled == [n2.address]
    assert linked(n0, n1)
    cluster.run(400.0)
    assert len(n0.dialled) == 4  # less and less often, but it does not stop
    n0.dialled = [n2.address]
    cluster.listening[n2.address] = n2  # the address moves back, but n2 cannot dial n0
    del cluster.listening[n0.address]
    cluster.heal()
    cluster.run(10.0)
    assert n0.dialled == [n2.address]
    if how == "sought":
        assert not n0.engine.dialer.seek("n2")
        cluster.settle(n0)
    else:
        n1.kill()
    cluster.until(lambda: linked(n0, n2), 5.0)


def test_joiner_dials_a_dead_members_address_only_once() -> None:
    """Another member answers there, and each new link would replace the one that carries the bootstrap."""
    cluster, (n0, n1, n2) = mesh(3)
    n2.kill()
    cluster.run(3.0)
    cluster.listening[n2.address] = n1
    joiner = cluster.node("j")
    joiner.start(join=(n2.address,))
    cluster.until(lambda: joiner.engine.state == "member", 5.0)
    cluster.run(10.0)
    assert sorted(joiner.dialled) == [n0.address, n2.address]


@pytest.mark.long
@pytest.mark.parametrize("count", [2, 3])
def test_node_is_found_at_its_address_after_another_answered_there(count: int) -> None:
    """The others have moved, so it cannot dial them. With two nodes, the address led the other node to itself."""
    cluster, nodes = mesh(count)
    away = nodes.pop()
    away.kill()
    away.stays = True
    for node in nodes:
        restart(cluster, node)
        cluster.run(3.0)
    cluster.listening[away.address] = nodes[-1]
    cluster.run(20.0)
    away.start(join=())
    away.add("k", "written by who was away")
    cluster.until(cluster.equal, 120.0)


def test_node_that_restarts_where_another_answered_is_dialed_at_once() -> None:
    """The others learn of the restart from the first node that it reaches."""
    cluster, (n0, n1, n2) = mesh(3)
    n2.kill()
    n2.stays = True
    cluster.listening[n2.address] = n1
    cluster.run(10.0)
    assert n0.dialled.count(n2.address) == 1
    del cluster.listening[n0.address]  # n2 cannot dial it
    n2.start(join=())
    cluster.until(lambda: linked(n0, n2), 5.0)


def test_nodes_that_swap_addresses_find_each_other() -> None:
    """Each node's recorded address now belongs to the other."""
    cluster, nodes = mesh(2)
    addresses = [node.address for node in nodes]
    for node in nodes:
        node.kill()
        node.stays = True
    for node, address in zip(nodes, reversed(addresses), strict=True):
        node.address = address
        node.start(join=())
    cluster.until(lambda: linked(*nodes), 5.0)


def test_simultaneous_dials_are_not_repeated() -> None:
    """The node whose link is dropped must not redial, which would replace the link that was kept."""
    cluster, nodes = mesh(2)
    for node in nodes:
        node.kill()
        node.stays = True
        node.dialled.clear()
    for node, other in zip(nodes, reversed(nodes), strict=True):
        node.start(join=(other.address,))
    cluster.run(10.0)
    assert [len(node.dialled) for node in nodes] == [1, 1]


def test_departed_node_schedules_no_dials() -> None:
    """A dial that stays due would make it spin."""
    cluster, nodes = mesh(2)
    leave(cluster, nodes[1])
    cluster.run(1.0)
    assert nodes[1].engine.dialer.due() == NEVER


def test_copy_of_a_single_node_does_not_dial_the_original() -> None:
    """That would supersede the original, which could then admit no joiners."""
    cluster = Cluster()
    node = cluster.node("n0")
    node.start()
    node.engine.found(cluster.now)  # as its first backup does
    cluster.settle(node)
    copy = cluster.copy("n0", "copy")
    copy.boots = 7
    copy.start()
    cluster.run(10.0)
    assert copy.dialled == []
    assert node.engine.state == "member"


def route(cluster: Cluster, address: str, **to: list[Node]) -> None:
    """Route each caller's dials of `address` to its listed nodes in turn, and then always to the last."""
    dial = cluster.dial

    def by_turns(caller: Node, called: str) -> None:
        if called == address:
            cluster.listening[address] = to[caller.name].pop(0) if len(to[caller.name]) > 1 else to[caller.name][0]
        dial(caller, called)

    cluster.dial = by_turns  # type: ignore[method-assign]


SERVICE = "127.0.0.1:9999"  # a service address that can lead to any node


def test_joiner_may_reach_itself_first_through_a_service_address() -> None:
    """It must retry the address promptly, or the join times out."""
    cluster, (n0, _) = mesh(2)
    joiner = cluster.node("j")
    route(cluster, SERVICE, j=[joiner, joiner, n0])
    joiner.start(join=(SERVICE,))
    cluster.until(lambda: joiner.engine.state == "member", 5.0)


def test_joiners_may_reach_each_other_first_through_a_service_address() -> None:
    """They then reach themselves, and must keep dialing instead of waiting for each other."""
    cluster, (n0, _) = mesh(2)
    one, two = cluster.node("i"), cluster.node("j")
    route(cluster, SERVICE, i=[two, one, one, n0], j=[one, two, two, n0])
    one.start(join=(SERVICE,))
    two.start(join=(SERVICE,))
    cluster.until(lambda: one.engine.state == two.engine.state == "member", 25.0)


@pytest.mark.long
def test_resyncing_nodes_may_reach_each_other_first_through_a_service_address() -> None:
    """The only member, which notified them of their eviction, has moved since."""
    cluster, (n0, n1, n2) = mesh(3)
    for node in (n1, n2):
        node.kill()
    cluster.run(10.0)
    for node in (n1, n2):
        evict(n0, node, force=True)
        cluster.run(2.0)
    first, second = [n0], [n0]
    route(cluster, SERVICE, n1=first, n2=second)
    for node in (n1, n2):
        node.start(join=(SERVICE,))
    cluster.until(lambda: n1.engine.state == n2.engine.state == "starting_over")
    n0.kill()
    first[:], second[:] = [n2, n1, n0], [n1, n2, n0]
    cluster.run(5.0)
    n0.start()
    cluster.until(lambda: n1.engine.state == n2.engine.state == "member", 60.0)


@pytest.mark.long
def test_components_meet_through_a_service_address_after_all_moved() -> None:
    """Two nodes are down while the others move, and restart together. They must not remain an isolated pair."""
    cluster, nodes = mesh(5)
    rest, (n3, n4) = nodes[:3], nodes[3:]
    for node in (n3, n4):
        node.kill()
    for node in rest:
        restart(cluster, node)
        cluster.run(5.0)
    route(cluster, SERVICE, n3=[n4, nodes[0]])
    n4.start()
    n3.start(join=(SERVICE,))
    cluster.run(5.0)
    n3.add("k", "written in one part")
    cluster.until(cluster.equal, 300.0)


@pytest.mark.long
def test_node_with_enough_links_stops_dialing_a_service_address() -> None:
    """Each dial would replace a working link or add an unneeded one."""
    cluster, nodes = mesh(13, **SPARSE)
    for node in nodes:
        node.kill()
    route(cluster, SERVICE, **{node.name: [other] for node, other in zip(nodes, nodes[1:] + nodes[:1], strict=True)})
    for node in nodes:
        node.start(join=(SERVICE,))
        cluster.run(0.5)
    cluster.run(10.0)
    for node in nodes:
        node.dialled.clear()
    cluster.run(70.0)
    assert sum(node.dialled.count(SERVICE) for node in nodes) < 5


@pytest.mark.long
def test_bootstrap_link_is_not_replaced_during_a_long_join() -> None:
    """A dead member's address also leads to the sponsor, and would otherwise be retried every minute."""
    cluster, (n0, n1, n2) = mesh(3, part_bytes=1024)
    fill(n0, 200)
    cluster.until(cluster.equal)
    n2.kill()
    cluster.run(3.0)
    cluster.listening[n2.address] = n1
    parts_slowly(cluster, "j")
    joiner = cluster.node("j")
    cluster.cut("n0", "j")
    joiner.start(join=(n1.address,))
    cluster.run(20.0)
    made = joiner.engine.ctx.counters["links_ready"]
    cluster.run(65.0)
    assert joiner.engine.ctx.counters["links_ready"] == made
    assert joiner.engine.state == "joining"
    cluster.until(lambda: joiner.engine.state == "member", 60.0)
