"""What the tests compare of a product."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

PREFIX = "product:"
PATIENCE = 60  # seconds


class Product(NamedTuple):
    stock: int | None  # a ledger
    sold: int = 0  # a counter, in which no count can hide a lost or repeated sale


def products_of(records: Iterable[tuple[str, Mapping[str, Any]]]) -> dict[str, Product]:
    """Return the products by SKU, from pairs of key and record."""
    return {key.removeprefix(PREFIX): Product(record.get("stock"), record.get("sold") or 0) for key, record in records}
