"""Compares each system with the expected values, and prints the result."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

from rich import box
from rich.console import Console
from rich.table import Table

from crdtsync.devtools.demo.shop.groceries import Product
from crdtsync.devtools.demo.shop.orders import OrderBook, count_orders

Products = Mapping[str, Product]

DIFFERENCES_SHOWN = 3  # for each system


def differences(expected: Products, found: Products) -> list[str]:
    """The SKUs that are missing or extra, or whose title, price or stock differs."""
    return [sku for sku in {**expected, **found} if expected.get(sku) != found.get(sku)]


def stock_gap(expected: Products, found: Products) -> int:
    """The units by which the stock levels are off, in all."""
    return sum(abs((found[sku].stock or 0) - (expected[sku].stock or 0)) for sku in expected.keys() & found)


def print_products(console: Console, expected: Products, systems: Mapping[str, Products]) -> bool:
    """Returns whether every system has exactly the expected products."""
    best, example = next(iter(expected.items()))
    table = _table("products", "units\nin stock", "sum of\nprices", "best seller\nstock, price", "products\ndiffering")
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


def print_orders(console: Console, books: Mapping[str, OrderBook], customers: Sequence[str]) -> bool:
    """`customers` are the ERP's.  Returns whether each customer, order and shipment has arrived exactly once."""
    table = _table(
        *("orders\nplaced", "in the\nERP", "orders\ndiffering"),
        *("shipments\nsent", "in the\nshop", "partial\nones", "shipments\ndiffering"),
    )
    faults = []
    for name, book in books.items():
        of_orders, of_shipments = book.order_faults(), book.shipment_faults()
        numbers = [len(book.placed), len(book.in_erp), count_orders(of_orders)]
        numbers += [len(book.sent), len(book.in_shop), book.partial_shipments, len(of_shipments)]
        table.add_row(name, *(f"{number:,}" for number in numbers), style="red" if of_orders or of_shipments else "")
        shown = of_orders[:DIFFERENCES_SHOWN] + of_shipments[:DIFFERENCES_SHOWN]
        faults += [f"{name}: {fault.text}." for fault in shown]
    console.print(table)
    buyers = {order.customer for book in books.values() for order in book.placed}
    console.print(f"{len(buyers):,} households have ordered, and the ERP has {len(customers):,} customers.")
    if Counter(buyers) != Counter(customers):
        faults.append("The ERP's customers are not those households.")
    for fault in faults:
        console.print(fault)
    return not faults


def _table(*headings: str) -> Table:
    table = Table("", box=box.SIMPLE_HEAD, pad_edge=False, collapse_padding=True)
    for heading in headings:
        table.add_column(heading, justify="right")
    return table


def _text(product: Product | None) -> str:
    return f"{product.title!r} at {product.price} with stock {product.stock}" if product else "absent"
