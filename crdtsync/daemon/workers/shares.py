"""Which worker is to hold which partition, and the next step towards that. These are functions of the holdings alone.

RULE: a worker keeps a partition until the worker that is to have it has a complete copy.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypeVar

P = TypeVar("P")  # a partition


def sizes(partitions: int, workers: int) -> dict[int, int]:
    """Return the size of each worker's share. The first get the smaller ones: worker 1 also reads the systems."""
    size, larger = divmod(partitions, workers)
    return {number: size + (number > workers - larger) for number in range(1, workers + 1)}


def divide(partitions: Sequence[P], workers: int, wanted: Mapping[int, Sequence[P]]) -> dict[int, list[P]]:
    """Return even shares that move as few partitions as possible. `wanted` is what each worker holds or is copying."""
    room = sizes(len(partitions), workers)
    shares: dict[int, list[P]] = {number: [] for number in room}
    holders = {each: [number for number in sorted(wanted) if each in wanted[number]] for each in partitions}
    left = []
    # Those that are being moved come last. Their old holder is full by then, so the move is not undone.
    for partition in sorted(partitions, key=lambda each: len(holders[each])):
        keeper = next((number for number in holders[partition] if room.get(number)), None)
        if keeper is None:
            left.append(partition)
        else:
            shares[keeper].append(partition)
            room[keeper] -= 1
    places = [number for number, free in room.items() for _ in range(free)]
    for partition, number in zip(left, places, strict=True):
        shares[number].append(partition)
    return shares


def next_step(
    shares: Mapping[int, Sequence[P]], wanted: Mapping[int, Sequence[P]], served: Mapping[int, Sequence[P]]
) -> dict[int, list[P]]:
    """Return what each worker of `wanted` is to hold now. `served` is what each has a complete copy of and keeps."""
    on_their_way = [each for number, share in shares.items() for each in share if each not in served[number]]
    step = {}
    for number, held in wanted.items():
        share = shares.get(number, ())
        step[number] = [*share, *(each for each in held if each in on_their_way and each not in share)]
    return step
