"""Keys, values and key distributions, generated from a seed before anything is timed."""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator
from itertools import accumulate, islice

Record = dict[str, str]
ShortRecord = dict[str, str | int | float]

PREFIX = "user:"
FIELDS = tuple(f"field{number}" for number in range(10))
VALUE_BYTES = 100
SHORT_FIELDS = ("sku", "name", "category", "price", "stock", "status", "barcode", "updated")
DISTINCT = 10_007  # records whose values a large load uses in turn; a million distinct ones would take gigabytes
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


def short_record(rng: random.Random) -> ShortRecord:
    """Return a product with the fields SHORT_FIELDS, whose values have about 100 bytes in all."""
    sku, name, category, barcode = (rng.randbytes(size).hex() for size in (5, 12, 6, 7))
    price, stock, status = rng.randrange(10**6) / 100, rng.randrange(1000), rng.choice(("active", "draft"))
    updated = f"2026-{rng.randint(1, 12):02}-{rng.randint(1, 28):02}T{rng.randrange(24):02}:{rng.randrange(60):02}:00Z"
    return dict(zip(SHORT_FIELDS, (sku, name, category, price, stock, status, barcode, updated), strict=True))


def short_records(rng: random.Random, count: int) -> Iterator[tuple[str, ShortRecord]]:
    """Yield (key, record) in key order. The values repeat after DISTINCT records."""
    values = [short_record(rng) for _ in range(min(DISTINCT, count))]
    return ((key_of(number), values[number % len(values)]) for number in range(count))


def in_pages(records: Iterable[tuple[str, ShortRecord]], size: int) -> Iterator[dict[str, ShortRecord]]:
    """Yield the records in dicts of up to `size`."""
    rest = iter(records)
    while page := dict(islice(rest, size)):
        yield page


def zipfian(count: int, theta: float = THETA) -> list[float]:
    """Return the cumulative weights of `count` ranks, for `random.choices`. A `theta` of 0 is uniform."""
    return list(accumulate(1 / (rank + 1) ** theta for rank in range(count)))
