"""Keys, values and key distributions, generated from a seed before anything is timed."""

from __future__ import annotations

import random
from itertools import accumulate

Record = dict[str, str]

PREFIX = "user:"
FIELDS = tuple(f"field{number}" for number in range(10))
VALUE_BYTES = 100
THETA = 0.99  # the skew of YCSB's zipfian distribution


def key_of(number: int) -> str:
    """Return the key of a record."""
    return f"{PREFIX}{number:09}"


def keys(rng: random.Random, count: int) -> list[str]:
    """Return distinct keys in random order."""
    return [key_of(number) for number in rng.sample(range(count), count)]


def value(rng: random.Random) -> str:
    """Return random text, so that no system can skip a write as unchanged."""
    return rng.randbytes(VALUE_BYTES // 2).hex()


def records(rng: random.Random, count: int) -> dict[str, Record]:
    """Return YCSB records by key, in random key order. Each has ten fields of 100 bytes."""
    return {key: {field: value(rng) for field in FIELDS} for key in keys(rng, count)}


def zipfian(count: int) -> list[float]:
    """Return the cumulative weights of `count` ranks, for `random.choices`."""
    return list(accumulate(1 / (rank + 1) ** THETA for rank in range(count)))
