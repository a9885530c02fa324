"""Partitions are divided evenly, few of them move, and each has a complete copy at every step."""

import random

import pytest

from crdtsync.daemon.workers.shares import divide, next_step, sizes


def test_the_node_gets_the_smaller_share():
    assert sizes(8, 3) == {1: 2, 2: 3, 3: 3}


@pytest.mark.long
def test_moves_in_any_order_end_at_even_shares_and_keep_a_copy():
    rng = random.Random(1)
    for _ in range(300):
        partitions = list(range(rng.randint(4, 9)))
        wanted = {number: [] for number in (1, 2, 3, 4)}
        for partition in partitions:
            wanted[rng.randint(1, 4)].append(partition)
        served, count, copies = {number: list(held) for number, held in wanted.items()}, rng.randint(1, 4), 0
        room = sizes(len(partitions), count)
        needed = sum(max(room[number] - len(wanted[number]), 0) for number in room)
        for _ in range(200):
            number = rng.randint(1, 4)
            if rng.random() < 0.5:  # it gets its order
                order = next_step(divide(partitions, count, wanted), wanted, served)[number]
                copies += len(set(order) - set(wanted[number]))
                wanted[number], served[number] = order, [each for each in served[number] if each in order]
            elif copying := [each for each in wanted[number] if each not in served[number]]:
                served[number].append(rng.choice(copying))
            assert {each for held in served.values() for each in held} == set(partitions)
        assert {number: len(held) for number, held in served.items() if held} == room
        assert copies == needed
