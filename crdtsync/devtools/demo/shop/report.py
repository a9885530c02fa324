"""Compares each system with the expected values, and prints the result."""

from __future__ import annotations

from collections.abc import Mapping

from rich import box
from rich.console import Console
from rich.table import Table

from crdtsync.devtools.demo.shop.groceries import Product

Products = Mapping[str, Product]

DIFFERENCES_SHOWN = 3  # for each system


def differences(expected: Products, found: Products) -> list[str]:
    """The SKUs that are missing or extra, or whose title, price or stock differs."""
    return [sku for sku in {**expected, **found} if expected.get(sku) != found.get(sku)]


def stock_gap(expected: Products, found: Products) -> int:
    """The units by which the stock levels are off, in all."""
    return sum(abs((found[sku].stock or 0) - (expected[sku].stock or 0)) for sku in expected.keys() & found)


def print_report(console: Console, expected: Products, systems: Mapping[str, Products]) -> bool:
    """Returns whether every system has exactly the expected products."""
    best, example = next(iter(expected.items()))
    table = Table("", box=box.SIMPLE_HEAD, pad_edge=False, collapse_padding=True)
    for heading in (
        "products",
        "units\nin stock",
        "sum of\nprices",
        "best seller\nstock, price",
        "products\ndiffering",
    ):
        table.add_column(heading, justify="right")
    wrong = {name: differences(expected, products) for name, products in systems.items()}
    for name, products in {"From the file": expected, **systems}.items():
        _, price, stock = products.get(best) or (None, None, None)
        table.add_row(
            name,
            f"{len(products):,}",
            f"{sum(product.stock or 0 for product in products.values()):,}",
            f"{sum(product.price or 0 for product in products.values()):,.2f}",
            f"{stock}, {price or 0:.2f}",
            f"{len(wrong[name]):,}" if name in wrong else "",
            style="red" if wrong.get(name) else "" if name in wrong else "bold",
        )
    console.print(table)
    console.print(f"The best seller is {best}, {example.title}.")
    for name, skus in wrong.items():
        for sku in skus[:DIFFERENCES_SHOWN]:
            console.print(f"{name}: {sku} is {_text(systems[name].get(sku))}; expected {_text(expected.get(sku))}.")
    return not any(wrong.values())


def _text(product: Product | None) -> str:
    return f"{product.title!r} at {product.price} with stock {product.stock}" if product else "absent"
