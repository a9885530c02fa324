"""The graph of all subsets agrees with that of each single one."""

import random

import pytest

from crdtsync.hub.relay.graph import EVERY_SITE, Graph, Node
from crdtsync.hub.rules.subsets import graph as single

SITES, KEYS = "ab", [str(number) for number in range(12)]


def random_node(chance, key):
    matches = chance.choice([(), (), (), (), ("a",), ("b",), ("a", "b"), (EVERY_SITE,)])
    references = [(chance.choice(KEYS), chance.random() < 0.6) for _ in range(chance.randrange(3))]
    return Node(matches, chance.choice(["", "", *SITES]), [chance.choice([key, key, key, *KEYS])], references)


def members_alone(nodes, site):
    graph = single.Graph()
    rows = {
        key: single.Node(site in each.matches, each.creator == site, EVERY_SITE in each.matches, *each[2:])
        for key, each in nodes.items()
        if each is not None
    }
    graph.update("row", rows)
    return {move.key for move in graph.moves(len(KEYS))}


@pytest.mark.parametrize("seed", range(5))
def test_each_site_gets_the_members_of_its_own_graph_and_hears_of_each_move(seed):
    chance, graph, nodes, before = random.Random(seed), Graph(), {}, {site: set() for site in SITES}
    for _ in range(100):
        keys = chance.sample(KEYS, chance.randint(1, 3))
        changes = {key: random_node(chance, key) if chance.random() < 0.85 else None for key in keys}
        nodes |= changes
        moves = graph.update("row", changes)
        for site in SITES:
            members = {key for _, key in graph.members(site)}
            assert members == members_alone(nodes, site)
            assert members ^ before[site] <= {key for (_, key), each in moves.items() if each & {site, EVERY_SITE}}
            before[site] = members
