"""The mutations of customers."""

from __future__ import annotations

import re
from typing import Any

from crdtsync.testing.shopify.model import Customer, number
from crdtsync.testing.shopify.mutations import refused
from crdtsync.testing.shopify.nodes import customer_node
from crdtsync.testing.shopify.paging import Node
from crdtsync.testing.shopify.shop import Shop

FIELDS = {"email": "email", "phone": "phone", "firstName": "first_name", "lastName": "last_name"}
DETAILS = {"note": "note", "tags": "tags", "taxExempt": "tax_exempt"}
PATTERNS = {"email": r"[^@\s]+@[^@\s]+\.[^@\s]+", "phone": r"\+\d{7,15}"}


def _details(input: Node) -> Node:
    return {name: input[key] for key, name in DETAILS.items() if key in input}


class CustomerMutations:
    def __init__(self, shop: Shop) -> None:
        self.shop = shop

    def customerCreate(self, _: Any, input: Node) -> Node:
        try:
            values = dict.fromkeys(FIELDS.values()) | self._values(input, None)
        except ValueError as error:
            return refused(str(error), "input")
        if not any(values.values()):
            return refused("Customer must have a name, phone number or email address")
        customer = self.shop.new_customer(**values)
        vars(customer).update(_details(input))
        return {"customer": customer_node(customer), "userErrors": []}

    def customerUpdate(self, _: Any, input: Node) -> Node:
        if not (customer := self.shop.customers.get(number(input.get("id") or ""))):
            return refused("Customer does not exist", "id")
        try:
            self.shop.edit_customer(customer, self._values(input, customer) | _details(input))
        except ValueError as error:
            return refused(str(error), "input")
        return {"customer": customer_node(customer), "userErrors": []}

    def customerDelete(self, _: Any, input: Node) -> Node:
        if not (customer := self.shop.customers.get(number(input["id"]))):
            return refused("Customer can't be found", "id")
        if customer.orders:
            return refused("Customer can't be deleted because they have associated orders", "id")
        self.shop.delete_customer(customer)
        return {"userErrors": []}

    def _values(self, input: Node, customer: Customer | None) -> Node:
        """Attributes of a Customer, in Shopify's form.  Raises ValueError."""
        values = {name: (input[key] or "").strip() or None for key, name in FIELDS.items() if key in input}
        for name, pattern in PATTERNS.items():
            if given := values.get(name):
                contact = values[name] = re.sub(r"[ ()-]", "", given) if name == "phone" else given.lower()
                if not re.fullmatch(pattern, contact):
                    raise ValueError(f"{name.title()} is invalid")
                if self.shop.contacts.get(contact, customer) is not customer:
                    raise ValueError(f"{name.title()} has already been taken")
        return values
