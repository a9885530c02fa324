"""The product exports of Shopify and WooCommerce, recognized by their columns.

Shopify writes a product as consecutive rows with one handle.  The first has the product's own columns, and each row may
add a variant and an image.  WooCommerce gives each variation a row with its own ID, so its rows need no joining.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from crdtsync.files.table import EVERYTHING, Layout, Reading, Row, Table, folded

HANDLES = ("handle", "urlhandle")
IMAGE = re.compile(r"imagesrc|productimageurl|imageposition|imagealttext")
VARIANT = re.compile(
    r"variant.*|option\dvalue|sku|barcodes?|(compareat)?price(/.*)?|costperitem|chargetax|taxcode|unitprice.*"
    r"|inventory.*|continuesellingwhenoutofstock|weight(value|unit).*|requiresshipping|fulfillmentservice"
    r"|googleshopping/(mpn|manufacturerpartnumber.*)"
)
CODE = re.compile(r"(variant)?(sku|barcodes?)")
PRODUCT_ROWS = 8  # a product may be as large as this many of the largest rows


def as_shop_export(table: Table, layout: Layout) -> Table:
    """The table as its shop means it, or unchanged if it is not such an export."""
    names = {folded(name): name for name in table.columns or ()}
    handle = next((names[name] for name in HANDLES if name in names), None)
    if handle and ({"variantsku", "variantprice"} & names.keys() or {"option1value", "price"} <= names.keys()):
        return ShopifyTable(table, layout, handle)
    if {"id", "type", "sku", "parent", "regularprice"} <= names.keys():
        table.key_advice = "WooCommerce does not require a SKU, but every product and variation has an ID."
        table.not_a_number = "parent"  # the stock of a variation that draws on that of its product
    return table


class ShopifyTable(Table):
    """One row for each product if the handle is the key, and otherwise one for each variant."""

    def __init__(self, table: Table, layout: Layout, handle: str) -> None:
        self._table, self._handle, self._limit = table, handle, PRODUCT_ROWS * layout.row_max
        self._by_product = list(layout.required) == [handle]
        self.format, self.unit, self.total = table.format, table.unit, table.total
        self.decimal_point = table.decimal_point
        self.key_advice = f"Shopify does not require a SKU, but every product has a {handle}."
        names = table.columns or []
        self._image = [name for name in names if IMAGE.fullmatch(folded(name))]
        self._variant = [name for name in names if VARIANT.fullmatch(folded(name))]
        self._codes = [name for name in names if CODE.fullmatch(folded(name))]
        self._product = [name for name in names if name not in (*self._image, *self._variant)]
        self.columns = [*names, "images", *(["variants"] if self._by_product else [])]

    def rows(self, reading: Reading = EVERYTHING) -> Iterator[Row]:
        group: list[Row] = []
        size = 0
        for row in self._table.rows(Reading(on_skip=reading.on_skip)):
            if row.error:
                yield row
                continue
            handle = row.data[self._handle]
            if group and (handle is None or handle != group[0].data[self._handle]):
                yield from self._joined(group, size)
                group, size = [], 0
            size += row.size + 50 * len(row.data)
            if size <= self._limit or not group:
                group.append(row)
        if group:
            yield from self._joined(group, size)

    def _joined(self, group: list[Row], size: int) -> Iterator[Row]:
        first = group[0]
        for row in group:  # Shopify writes '0123 so that a spreadsheet keeps the zero
            row.data.update({name: row.data[name][1:] for name in self._codes if str(row.data[name]).startswith("'")})
        if len(group) == 1 and size <= self._limit:
            yield first
            return
        if size > self._limit:
            yield first._replace(error=f"The rows of this product take more than {self._limit:,} bytes.")
            return
        variants = [row for row in group if _filled(row.data, self._variant)] or [first]
        images = [image for row in group if (image := _filled(row.data, self._image))]
        product = _filled(first.data, self._product)
        if not self._by_product:
            for row in variants:
                data = {**row.data, **product, **_filled(row.data, self._product), "images": images or None}
                yield row._replace(data=data, size=row.size + first.size + len(str(images)))
            return
        data = {**first.data, "images": images or None}
        if len(variants) > 1:  # no single price or quantity is the product's
            data.update(dict.fromkeys(self._variant))
        data["variants"] = [
            _filled(row.data, self._variant)
            | {name: cell for name, cell in _filled(row.data, self._product).items() if cell != product.get(name)}
            for row in variants
        ]
        yield first._replace(data=data, size=size, mark=group[-1].mark)

    def warnings(self) -> list[str]:
        return self._table.warnings()

    def notes(self) -> list[str]:
        unit = "product" if self._by_product else "variant"
        return [
            *self._table.notes(),
            f"Read as a Shopify product export, with its rows joined into one for each {unit}.",
        ]


def _filled(data: dict[str, Any], names: list[str]) -> dict[str, Any]:
    return {name: data[name] for name in names if data[name] is not None}
