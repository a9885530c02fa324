"""Orders the moves of one table's rows, so that each finds its new key free.

They go in *waves*: a row moves once its new key is free, and one row of each cycle waits under a spare key.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.spelling import plain_form


class Step(NamedTuple):
    first: str  # the row's key before all moves
    present: str
    to: str  # empty if the row is removed


def in_the_way(new_keys: Mapping[str, str]) -> dict[str, str]:
    """Return, by a row's key, that of the row which has to leave first.  The table may ignore case and padding."""
    alike = {plain_form(key): key for key in new_keys}
    holders = {key: to if to in new_keys else alike.get(plain_form(to)) for key, to in new_keys.items() if to}
    return {key: holder for key, holder in holders.items() if holder and holder != key}


def in_waves(new_keys: Mapping[str, str], spare_key: Callable[[str], str]) -> Iterator[list[Step]]:
    """`new_keys` are by the rows' present keys, and `spare_key` takes one of those."""
    if removals := [Step(key, key, "") for key, to in new_keys.items() if not to]:
        yield removals
    pending = {key: to for key, to in new_keys.items() if to}
    awaited = {key: holder for key, holder in in_the_way(new_keys).items() if holder in pending}
    waiting_for = grouped(awaited, awaited.__getitem__)
    parked = {key: spare_key(key) for key in _one_of_each_cycle(awaited)}
    free = {key: to for key, to in pending.items() if key not in awaited}
    wave = [Step(key, key, to) for key, to in (free | parked).items()]
    while wave:
        yield wave
        following = (key for step in wave for key in waiting_for.get(step.present, ()))
        wave = [Step(key, parked.get(key, key), pending[key]) for key in following]


def _one_of_each_cycle(awaited: dict[str, str]) -> Iterator[str]:
    walks: dict[str, str] = {}  # by key, the start of the walk that has reached it
    for start in (each for each in awaited if each not in walks):
        key = start
        while key in awaited and key not in walks:
            walks[key], key = start, awaited[key]
        if walks.get(key) == start:
            yield key
