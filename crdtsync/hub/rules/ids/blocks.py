"""Stores the pairs of neighbouring ids in one row of the pair table.

The hub mostly inserts many rows at once, and their ids then follow their keys at a fixed distance: 0 in a first copy.
Ids and the numbers of keys are divided into *blocks* of `SIZE`.  One row holds pairs that have the same block of ids,
the same block of keys and the same distance, so either index of the table finds it by equality:

| column    | holds                                                                                       |
|-----------|---------------------------------------------------------------------------------------------|
| `id`      | the first id of the block                                                                   |
| `hub_key` | the first key of the block of keys, and a plus sign: `150+` or `till-150+`                  |
| `since`   | a negative number: a bit for each id that is paired, and above those how the blocks overlap |

Such a row means exactly what its pairs would mean, each with `since` 0.  It never covers an id that has no pair.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from crdtsync.hub._native import split_keys

SIZE = 50  # the stored rows depend on it, and `since` has to fit 63 bits in SQLite
PAIRS_MIN = 4  # fewer get a row each, so that looking up one id reads few rows
SINCE_MAX = -(1 << SIZE)  # of such a row.  The marks are above it

Row = tuple[int, int, str]  # `id`, `since` and `hub_key`


class Block(NamedTuple):
    """One such row.  An id has the key `prefix` followed by the id plus `distance`."""

    first_id: int
    bits: int
    prefix: str
    distance: int

    @classmethod
    def of(cls, row: Row) -> Block:
        first_id, since, name = row
        prefix, dash, first_number = name[:-1].rpartition("-")
        overlap, bits = divmod(-since, 1 << SIZE)
        return cls(first_id, bits, prefix + dash, int(first_number) + overlap - SIZE - first_id)

    def ids(self, among: Sequence[int] | None = None) -> Sequence[int]:
        """Those that it pairs.  `among` are some of its block, sorted."""
        first_id, bits = self.first_id, self.bits
        among = range(first_id, first_id + SIZE) if among is None else among
        lowest = bits & -bits
        if (bits + lowest) & bits:  # it has gaps
            return [id for id in among if bits >> (id - first_id) & 1]
        first, end = first_id + lowest.bit_length() - 1, first_id + bits.bit_length()
        return among[bisect_left(among, first) : bisect_left(among, end)]

    def claims(self, keys: Iterable[tuple[str, int]]) -> list[tuple[str, int]]:
        """(key, id) for those that it pairs.  `keys` are some of its block of keys, with their numbers."""
        first_id, bits, _, distance = self
        first = first_id + distance
        return [(key, number - distance) for key, number in keys if number >= first and bits >> (number - first) & 1]

    def key(self, id: int) -> str:
        return f"{self.prefix}{id + self.distance}"


def ids_by_block(ids: Iterable[int]) -> dict[int, list[int]]:
    """By the first id of their block, all in ascending order."""
    found, ordered, at = {}, sorted(ids), 0
    while at < len(ordered):
        start = ordered[at] - ordered[at] % SIZE
        end = bisect_left(ordered, start + SIZE, at)
        found[start], at = ordered[at:end], end
    return found


def keys_by_block(keys: Collection[str]) -> dict[str, list[tuple[str, int]]]:
    """By the `hub_key` of the rows that may have them, the keys that have a number, with that."""
    found = defaultdict(list)
    for key, prefix, number in zip(keys, *split_keys(keys), strict=True):
        found[prefix, number // SIZE].append((key, number))
    return {f"{prefix}{block * SIZE}+": some for (prefix, block), some in found.items() if block >= 0}


def packed(ids: Mapping[str, int]) -> list[Row]:
    """The rows for pairs that hold from the start.  `ids` are by key."""
    groups: dict[tuple[str, int, int, int], dict[str, int]] = defaultdict(dict)
    for (key, id), prefix, number in zip(ids.items(), *split_keys(ids), strict=True):
        groups[prefix, id // SIZE, number // SIZE, number - id][key] = id
    rows = []
    for (prefix, id_block, key_block, distance), some in groups.items():
        if len(some) < PAIRS_MIN or id_block < 0 or key_block < 0:
            rows += [(id, 0, key) for key, id in some.items()]
            continue
        first_id, first_number = id_block * SIZE, key_block * SIZE
        overlap = first_id + distance - first_number + SIZE  # from 1 to 2 * SIZE - 1
        bits = sum([1 << (id - first_id) for id in some.values()])
        rows.append((first_id, -(overlap << SIZE | bits), f"{prefix}{first_number}+"))
    return rows
