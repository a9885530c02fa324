"""The graph's members, after any series of changes, are those of a computation from nothing."""

from random import Random

import pytest

from crdtsync.hub.rules.subsets.graph import EVERY_SITE, Graph, Node
from crdtsync.hub.rules.subsets.moves import Moves

SITES, KEYS = "AB", list("abcdefghijkl")


def members_of(nodes, site):
    def named(address):
        return {key for key, node in nodes.items() if address in node.addresses}

    followed = {
        key: {parent for name, follows in node.references if follows for parent in named(name)}
        for key, node in nodes.items()
    }
    found = {key for key, node in nodes.items() if site in node.matches or (node.creator == site and not followed[key])}
    for _ in nodes:
        found |= {key for key in nodes if followed[key] & found}
    if site == EVERY_SITE:
        found = {key for key, node in nodes.items() if EVERY_SITE in node.matches}
    else:
        found |= members_of(nodes, EVERY_SITE)
    for _ in nodes:
        needed = {name for key in found for name, _ in nodes[key].references if (name, site) not in nodes[key].bars}
        found |= {parent for name in needed for parent in named(name)}
    return found


def random_changes(random):
    """Yield some rows by key, and all rows with them."""

    def node(key):
        matches = random.choice([(), (), (), (), (), (), ("A",), ("B",), ("A", "B"), (EVERY_SITE,)])
        references = [(parent, random.random() < 0.7) for parent in random.sample(KEYS, random.choice([0, 1, 1, 2]))]
        bars = tuple((name, site) for name, _ in references for site in SITES if random.random() < 0.2)
        return Node(matches, random.choice(["", "", *SITES]), [random.choice([key] * 30 + KEYS)], references, bars)

    nodes = {}
    for _ in range(200):
        changed = {
            key: node(key) if random.random() < 0.85 else None for key in random.sample(KEYS, random.randint(1, 3))
        }
        nodes = {key: each for key, each in (nodes | changed).items() if each}
        yield changed, nodes


@pytest.mark.parametrize("seed", range(3))
def test_each_site_gets_its_members_and_hears_of_each_move(seed):
    graph, before = Graph(), {site: set() for site in SITES}
    for changed, nodes in random_changes(Random(seed)):
        moves = graph.update("row", changed)
        for site in SITES:
            members = {key for _, key in graph.members(site)}
            assert members == members_of(nodes, site)
            assert members ^ before[site] <= {key for (_, key), each in moves.items() if each & {site, EVERY_SITE}}
            before[site] = members


@pytest.mark.parametrize("seed", range(3))
def test_the_moves_lead_to_the_right_members(seed):
    random, moves, stored = Random(seed), Moves("A", Graph()), set()
    for changed, nodes in random_changes(random):
        moves.update("row", changed)
        if random.random() < 0.7:
            moves.note_moves(unstored := moves.unstored(len(KEYS)))
            stored ^= {move.key for move in unstored}
            assert stored == members_of(nodes, "A")


def steps_beside(rows):
    """Return SQLite's work for a new child, and for the move of another parent, beside a parent of so many rows."""
    moves, steps = Moves("A", Graph()), []
    child = Node((), "", [], [("large", True), ("small", False)])
    moves.update("parent", {name: Node((), "", [name], []) for name in ("large", "other")})
    moves.update("child", dict.fromkeys(map(str, range(rows)), child))
    for database in moves._db, moves._graph._db:
        database.set_progress_handler(lambda: steps.append(1), 1)
    moves.update("child", {"new": child})
    for matches in ("A",), ():
        moves.update("parent", {"other": Node(matches, "", ["other"], [])})
        assert moves.has_departures() != bool(matches)
        moves.note_moves(moves.unstored(10))
    return len(steps)


def test_a_change_costs_no_more_in_a_large_graph():
    assert steps_beside(1000) < 1.2 * steps_beside(10)
