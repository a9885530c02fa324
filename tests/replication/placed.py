"""A virtual cluster whose members hold different buckets."""

from __future__ import annotations

from .cluster import Cluster, Node


def placed(settings: dict[str, object] | None = None, **members: list[str] | None) -> tuple[Cluster, list[Node]]:
    """Start members with these patterns, all joining through the first, and wait until nothing is loading."""
    cluster = Cluster(**(settings or {}))
    nodes: list[Node] = []
    for name, patterns in members.items():
        nodes.append(join(cluster, name, patterns, nodes[0] if nodes else None))
    settle(cluster)
    return cluster, nodes


def join(cluster: Cluster, name: str, patterns: list[str] | None, seed: Node | None) -> Node:
    """Start an empty node, and wait until it is a member."""
    node = cluster.node(name, buckets=tuple(patterns or ()), join=(seed.address,) if seed else ())
    node.stays = True
    node.start()
    cluster.until(lambda: node.engine.state == "member")
    return node


def hold(node: Node, patterns: list[str] | None, force: bool = False) -> None:
    node.engine.set_buckets(patterns, force, node.cluster.now)
    node.cluster.settle(node)


def leave(node: Node, force: bool = False) -> None:
    node.engine.leave(node.cluster.now, force)
    node.cluster.settle(node)


def evict(node: Node, victim: str) -> None:
    node.engine.evict(victim, True, node.cluster.now)
    node.cluster.settle(node)


def restart(node: Node, **settings: object) -> None:
    node.store.flush()
    node.kill()
    node.start(**settings)


def isolate(node: Node) -> None:
    for other in node.cluster.nodes.values():
        if other is not node:
            node.cluster.cut(node.machine, other.machine)


def is_settled(cluster: Cluster) -> bool:
    """Return whether the running members agree on the list and on each bucket, and none is loading or dropping."""
    nodes = [node for node in cluster.up() if node.engine.state != "left"]
    if any(node.engine.state != "member" for node in nodes):
        return False
    holdings = [node.engine.ctx.replica.holding() for node in nodes]
    if any(holding is not None and holding.wanted != holding.ready for holding in holdings):
        return False
    if len({node.engine.ctx.replica.roster().digest for node in nodes}) > 1:
        return False
    for bucket in {name for node in nodes for name in node.store.buckets.names()}:
        clocks = [node.store.buckets.clock(bucket) for node in nodes if node.engine.access(bucket) == "held"]
        if any(clock != clocks[0] for clock in clocks):
            return False
    return True


def settle(cluster: Cluster, seconds: float = 60.0) -> None:
    cluster.until(lambda: is_settled(cluster), seconds)


def contents(node: Node) -> dict[str, list[str]]:
    """Return the live elements of every local bucket."""
    return {bucket: node.live(bucket) for bucket in node.store.buckets.names()}


def report(node: Node) -> dict[str, object]:
    return node.engine.status()["placement"]
