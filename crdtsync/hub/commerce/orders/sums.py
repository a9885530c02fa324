"""Checks that the amounts which a file maps of a shop's order add up to its total, and reports an order that fails.

It adds the mapped values, so it finds both an amount that the shop does not explain and a list that the file lacks.
The order is stored all the same.  Its report is a dead letter of the kind `report`, which ends once the order adds up.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any, NamedTuple

from crdtsync.hub.commerce import shops
from crdtsync.hub.commerce.orders.states import Document, digest_of
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import dead_letters

Records = Mapping[str, Sequence[Mapping[str, Any]]]  # by the name of a flow, what it has read of one order
HALF_A_CENT = Decimal("0.005")  # a price of one unit has more decimals, and need not multiply exactly

# The ways to map each part of the sum, the best first: a list ("" for the order), and the paths to multiply in it.
WAYS: dict[str, list[tuple[str, ...]]] = {
    "total": [("", "order.total")],
    "shipping": [("", "order.shipping")],
    "tax": [("", "order.tax")],
    "discounted lines": [("order.lines", "total")],
    "lines": [("order.lines", "subtotal"), ("order.lines", "price", "quantity"), ("", "order.subtotal")],
    "discounts": [("order.discounts", "amount"), ("order.lines", "discount"), ("", "order.discount")],
    "fees": [("order.fees", "amount"), ("fee_lines", "total"), ("", "order.fee_total")],
}


class _Term(NamedTuple):
    """A part of the sum, as the file maps it."""

    flow: Flow
    fields: list[str]

    def value(self, records: Records) -> Decimal:
        """Raises KeyError and ArithmeticError."""
        total = Decimal("0.00")
        for record in records[self.flow.name]:
            product = Decimal(1)
            for name in self.fields:
                product *= Decimal(str(record[name]))
            total += product
        return total


def _term(flows: Sequence[Flow], ways: list[tuple[str, ...]]) -> _Term | None:
    for each, *paths in ways:
        for flow in flows:
            fields = {path: name for name, path in flow.map.items()}
            if (flow.each or "") in (each, [each]) and all(path in fields for path in paths):
                return _Term(flow, [fields[path] for path in paths])
    return None


class SumCheck:
    """Checks the flows that read one kind of document, but only if they map total, lines, shipping and tax."""

    def __init__(self, config: HubConfig, flows: Sequence[Flow]) -> None:
        is_order = flows[0].resource == "orders" and shops.is_shop(config, flows[0].system)
        terms = {name: term for name, ways in WAYS.items() if is_order and (term := _term(flows, ways))}
        self._is_discounted = "discounted lines" in terms
        if self._is_discounted:
            terms["lines"] = terms.pop("discounted lines")
            terms.pop("discounts", None)
        self._terms = terms if terms.keys() >= {"total", "lines", "shipping", "tax"} else {}
        self._flow = flows[0]

    def judge(self, work: Work, document: Document, key: str, records: Records, order: Any) -> None:
        """Begin, change or end the report.  `records` lacks a list that was not sent.  `order` is the shop's own."""
        try:
            reason = self._reason(key, records, order) if self._terms else ""
        except (KeyError, ArithmeticError):  # a list was not sent, or a transform has replaced an amount
            return
        self._report(work, document, key, reason)

    def withdraw(self, work: Work, document: Document, key: str) -> None:
        """The order is deleted, or left out."""
        self._report(work, document, key, "")

    def _report(self, work: Work, document: Document, key: str, reason: str) -> None:
        """The document remembers its report, so one that a person has dropped returns only with other amounts."""
        digest = digest_of(reason) if reason and not self._flow.dry_run else ""
        if digest != document.reported:
            document.reported = digest
            letter = dead_letters.report(work.clock.time(), self._flow, key, reason)
            work.late[state.DEAD_LETTERS + letter["id"]] = letter if digest else None

    def _reason(self, key: str, records: Records, order: Any) -> str:
        """Empty if it adds up."""
        values = {name: term.value(records) for name, term in self._terms.items()}
        total = values.pop("total")
        if "discounts" in values:
            values["discounts"] = 0 - values["discounts"]
        if abs(rest := total - sum(values.values())) < HALF_A_CENT:
            return ""
        names = [name for name in ("lines", "discounts", "fees", "shipping", "tax") if name in values]
        parts = ", ".join(f"{name} {values[name]}" for name in names)
        return (
            f"{self._flow.entity}:{key} does not add up. Its total in {self._flow.system} is {total}, and its parts "
            f"make {total - rest} ({parts}). {self._advice(order)}"
        )

    def _advice(self, order: Any) -> str:
        missing = []
        if order["discount"] and not (self._is_discounted or "discounts" in self._terms):
            missing.append('its discounts, with each = "order.discounts"')
        if order["fee_total"] and "fees" not in self._terms:
            missing.append('its fees, with each = "order.fees"')
        if missing:
            return f"Have the hub file read {', and '.join(missing)}."
        if (
            order["total"]
            == order["subtotal"] - order["discount"] + order["fee_total"] + order["shipping"] + order["tax"]
        ):
            return (
                "The shop's own amounts agree. Map the lines' `total`, keep the decimals of all amounts, and let no "
                "`where` leave out a line or a fee."
            )
        return (
            "The shop's own amounts differ too, as after an edit without a recalculation, or with a gift card of an "
            "extension. Correct the order there, or book the difference yourself and drop this report."
        )
