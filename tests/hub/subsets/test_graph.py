"""The graph's members, after any series of changes, are those of a computation from nothing."""

from random import Random

import pytest

from crdtsync.hub.rules.subsets.graph import Graph, Node

KEYS = list("abcdefghijkl")


def members_of(nodes):
    parents = {key: [each for each in node.references if each[0] in nodes] for key, node in nodes.items()}
    followed = {key: {parent for parent, follows in some if follows} for key, some in parents.items()}
    found = {key for key, node in nodes.items() if node.matches or (node.is_local and not followed[key])}
    for _ in nodes:
        found |= {key for key in nodes if followed[key] & found}
    found |= {key for key, node in nodes.items() if node.is_whole}
    for _ in nodes:
        found |= {parent for key in found for parent, _ in parents[key]}
    return found


def random_node(random, key):
    references = [(parent, random.random() < 0.7) for parent in random.sample(KEYS, random.choice([0, 1, 1, 2]))]
    flags = (random.random() < chance for chance in (0.1, 0.15, 0.03))
    return Node(*flags, [key], references) if random.random() < 0.85 else None


@pytest.mark.parametrize("seed", range(3))
def test_the_moves_lead_to_the_right_members(seed):
    random, graph, nodes, stored = Random(seed), Graph(), {}, set()
    for _ in range(500):
        changed = {key: random_node(random, key) for key in random.sample(KEYS, random.randint(1, 3))}
        graph.update("row", changed)
        nodes = {key: node for key, node in (nodes | changed).items() if node}
        if random.random() < 0.7:
            graph.note_moves(moves := graph.moves(len(KEYS)))
            stored ^= {move.key for move in moves}
            assert stored == members_of(nodes)


def steps_beside(rows):
    """Return SQLite's work for a new child, and for the move of another parent, beside a parent of so many rows."""
    graph, steps = Graph(), []
    child = Node(False, False, False, [], [("large", True), ("small", False)])
    graph.update("parent", {name: Node(False, False, False, [name], []) for name in ("large", "other")})
    graph.update("child", dict.fromkeys(map(str, range(rows)), child))
    graph._db.set_progress_handler(lambda: steps.append(1), 1)
    graph.update("child", {"new": child})
    for matches in True, False:
        graph.update("parent", {"other": Node(matches, False, False, ["other"], [])})
        assert graph.has_departures() != matches
        graph.note_moves(graph.moves(10))
    return len(steps)


def test_a_change_costs_no_more_in_a_large_graph():
    assert steps_beside(1000) < 1.2 * steps_beside(10)
