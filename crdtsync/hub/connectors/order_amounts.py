"""The amounts in `order`, which have the same names and meaning in every shop.

    total = the lines' totals + the fees + shipping + tax
          = subtotal - discount + fee_total + shipping + tax

Only `total`, `tax` and what was refunded include tax.  A connector reads the parts, and `amounts` adds the sums.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, TypeVar

Part = dict[str, Any]
Key = TypeVar("Key")

ZERO = Decimal("0.00")


def total_of(parts: Iterable[Part], name: str) -> Decimal:
    return sum((part[name] for part in parts), ZERO)


def add_first_skus(lines: Iterable[Part], products: Mapping[str, Any]) -> None:
    """Give a line a `first_sku` if an earlier line has its product under another SKU.  `products` are by line.

    Staff may add a line after a change of SKU, and an ERP may have only one row for each order and product.
    """
    skus: dict[Any, str] = {}
    for line in lines:
        if (product := products.get(line["id"])) and line["sku"] != skus.setdefault(product, line["sku"]):
            line["first_sku"] = skus[product] or line["sku"]


def add_sku_holders(lines: Iterable[Part], sold: Mapping[str, tuple[str, Any]]) -> None:
    """Give a line `earlier_holders`, the number of other products that its order has had under its SKU before.

    `sold` has the SKU and the product of each line in the order of their sale, even of one that has been removed.
    """
    pairs = list(dict.fromkeys(sold.values()))
    for line in (each for each in lines if each["id"] in sold):
        sku = line.get("first_sku", line["sku"])
        holders = [product for each, product in pairs if each == sku]
        if (product := sold[line["id"]][1]) in holders[1:]:
            line["earlier_holders"] = holders.index(product)


def fee(id: str, title: str | None, amount: Decimal, tax: Decimal = ZERO) -> Part:
    return {"id": id, "title": title, "amount": amount, "tax": tax}


def discount(id: str, code: str | None, title: str | None, amount: Decimal = ZERO) -> Part:
    """`amount` is taken off the lines, and `shipping` off the shipping."""
    return {"id": id, "code": code, "title": title, "amount": amount, "shipping": ZERO}


def tax_at_rate(id: str, title: str | None, percent: Decimal | None, amount: Decimal) -> Part:
    """`amount` is that on the lines, the fees and the shipping."""
    return {"id": id, "title": title, "rate": None if percent is None else round(percent, 4), "amount": amount}


def with_refunded(taxes: list[Part], refunded: Mapping[str, Decimal]) -> list[Part]:
    """`refunded` is the tax that all refunds have paid back, by the id of an order's tax."""
    return [each | {"refunded": refunded.get(each["id"], ZERO)} for each in taxes]


def scaled(parts: Mapping[Key, Decimal], total: Decimal) -> dict[Key, Decimal]:
    """With the decimal places of `total`.  The largest part takes what rounding leaves over."""
    before = sum(parts.values())
    shares = {part: (value * total / before).quantize(total) for part, value in parts.items()}
    shares[max(shares, key=shares.__getitem__)] += total - sum(shares.values())
    return shares


def names_of(methods: Iterable[str | None]) -> str | None:
    """An order can have several methods of shipping or payment."""
    return ", ".join(dict.fromkeys(filter(None, methods))) or None


@dataclass
class Bill:
    """What a shop says about one order.  Each line has `subtotal`, `discount` and `total`."""

    order_id: str
    total: Decimal
    shipping: Decimal
    tax: Decimal
    lines: list[Part]
    discounts: list[Part] = field(default_factory=list)
    fees: list[Part] = field(default_factory=list)
    taxes: list[Part] = field(default_factory=list)

    @property
    def unexplained(self) -> Decimal:
        """By how much the total exceeds its parts."""
        return self.total - total_of(self.lines, "total") - total_of(self.fees, "amount") - self.shipping - self.tax

    def amounts(self) -> Part:
        """The fields and lists of `order`."""
        fees = self.fees + self._rounding()
        return {
            "total": self.total,
            "subtotal": total_of(self.lines, "subtotal"),
            "discount": total_of(self.lines, "discount"),
            "fee_total": total_of(fees, "amount"),
            "shipping": self.shipping,
            "tax": self.tax,
            "lines": self.lines,
            "discounts": self.discounts + self._other_discount(),
            "fees": fees,
            "taxes": self.taxes + self._other_tax(),
        }

    def _other_tax(self) -> list[Part]:
        """The tax for which the shop names no rate, such as that on duties, or a cent of rounding."""
        rest = self.tax - total_of(self.taxes, "amount")
        return [tax_at_rate(f"{self.order_id}-other", "Other", None, rest)] if rest else []

    def _rounding(self) -> list[Part]:
        """A shop may add amounts first and round each afterwards, which moves each by up to half a cent.

        A larger difference is left as it is, for the hub to report.
        """
        parts = [self.shipping, self.tax, *(each["total"] for each in self.lines), *(f["amount"] for f in self.fees)]
        cent = Decimal(1).scaleb(int(self.total.as_tuple().exponent))
        rest, most = self.unexplained, cent / 2 * sum(map(bool, [self.total, *parts]))
        return [fee(f"{self.order_id}-rounding", "Rounding", rest)] if 0 < abs(rest) < most else []

    def _other_discount(self) -> list[Part]:
        """What the lines have lost beyond the listed discounts, as when staff have lowered a price."""
        rest = total_of(self.lines, "discount") - total_of(self.discounts, "amount")
        return [discount(f"{self.order_id}-other", None, "Other", rest)] if rest else []
