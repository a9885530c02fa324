"""Nodes for the tests of queries."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import crdtsync

ENDLESS = "with recursive n(x) as (select 1 union all select x + 1 from n) select count(*) from n"
PRODUCTS = {
    "product:A-1": {"name": "Kettle", "price": Decimal("29.90"), "category": "kitchen", "stock": 4},
    "product:A-2": {"name": "Mug", "price": Decimal("4.50"), "category": "kitchen", "stock": 40},
    "product:B-1": {"name": "Rake", "price": Decimal("12.10"), "category": "garden", "stock": 0},
}


@pytest.fixture
def node(tmp_path: Path) -> Iterator[crdtsync.Node]:
    with crdtsync.open(tmp_path / "node") as opened:
        yield opened


@pytest.fixture
def shop(node: crdtsync.Node) -> crdtsync.Node:
    node.update_many(PRODUCTS)
    return node


def column(rows: list[dict[str, Any]]) -> list[Any]:
    """The values of a result that has one column."""
    return [value for row in rows for (value,) in [row.values()]]
