"""Writes customers, and puts them back as they were.

Email addresses and phone numbers are unique in a shop, so a repeat finds the one it created.  Only a customer whom the
hub has deleted is created again, with a new id.  Shopify may have erased any other on request.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypedDict

from crdtsync.hub.connector import Event, Result, Write
from crdtsync.hub.connectors.shopify import extras
from crdtsync.hub.connectors.shopify.api import InvalidInput, Node
from crdtsync.hub.connectors.shopify.mutations import Call, Mutation, Task
from crdtsync.hub.connectors.shopify.reader import Reader
from crdtsync.hub.connectors.shopify.records import CUSTOMER_FIELDS, gid, is_id, text
from crdtsync.hub.kit.whole_rows import WholeRow

DELETE = Mutation("customerDelete", {"input": "CustomerDeleteInput!"})


def saving(name: str, fields: str) -> Mutation:
    return Mutation(name, {"input": "CustomerInput!"}, f"customer {{ {fields} }}")


class Content(TypedDict):
    """This is the content of a customer's `WholeRow`."""

    data: Node
    written: list[str]  # the fields that the write may have changed
    deleted: Node | None  # what a deletion takes along


@dataclass(eq=False)
class Customer(Task):
    by_contact: bool = False  # it was found by its email address or phone number, not by its id

    @property
    def id(self) -> str | None:
        given = self.write.ref or self.write.key_data.get("id")
        return gid("Customer", given) if is_id(given) else None

    @property
    def values(self) -> Node:
        given = self.write.key_data | self.write.data
        return {name: text(given[name]) for name in CUSTOMER_FIELDS if name in given}

    @property
    def contact(self) -> tuple[str, str] | None:
        """What identifies the customer without an id."""
        email, phone = self.values.get("email"), self.values.get("phone")
        return ("emailAddress", email.strip().lower()) if email else ("phoneNumber", phone) if phone else None


class CustomerWriter:
    def __init__(self, reader: Reader) -> None:
        self._reader, self._api = reader, reader.api

    def write(self, writes: Sequence[Write], *, creates: bool) -> list[Result]:
        customers = todo = [Customer(write) for write in writes]
        while todo:  # of several new records with one email address, the later ones find the first
            first = {each.id or each.contact or each: each for each in reversed(todo)}
            now = set(first.values())
            self._write([each for each in todo if each in now], creates)
            todo = [each for each in todo if each not in now]
        return [each.result for each in customers]

    def _write(self, customers: list[Customer], creates: bool) -> None:
        self._locate(customers)
        new: list[Call[Customer]] = []
        changed: list[Call[Customer]] = []
        deleted: list[Call[Customer]] = []
        for each in customers:
            event = each.result.event
            if not each.ok or (event and event.deleted):
                continue
            if each.write.deleted:
                deleted += [([each], {"input": {"id": event.ref}})] if event else []
            elif event:
                if changes := _changes(each, event):
                    changed.append(([each], {"input": {"id": event.ref, **_input(changes)}}))
            elif creates and each.contact:
                values = {name: value for name, value in each.values.items() if value}
                new.append(([each], {"input": _input(values)}))
            elif creates:
                each.fail("rejected", "A new customer needs an `email` or a `phone`, by which a repeat can find it.")
        for name, calls in (("customerCreate", new), ("customerUpdate", changed)):
            for (each,), payload in saving(name, self._reader.customers.by_id.fields).run(self._api, calls):
                each.result.event = self._reader.customer(payload["customer"])
        for (each,), _ in DELETE.run(self._api, deleted):
            assert each.result.event
            each.result.event = self._reader.gone("customers", each.result.event.ref)

    def _locate(self, customers: list[Customer]) -> None:
        """One that has an id and is gone is not created again: Shopify may have erased it on request."""
        known = {each: each.id for each in customers if each.id}
        found = self._api.lookup(self._reader.customers.by_id, list(known.values()))
        for (each, id), node in zip(known.items(), found, strict=True):
            each.result.event = self._reader.customer(node) if node else self._reader.gone("customers", id)
            if not node and not each.write.deleted:
                reason = f"Shopify has no customer {id}. It may be deleted."
                each.fail("stale" if each.write.ref else "rejected", reason)
        for each in customers:
            if each not in known and each.contact:
                try:
                    data = self._api.query(self._reader.customers.by_contact, contact=dict([each.contact]))
                except InvalidInput:
                    each.fail("rejected", "Shopify does not accept the customer's email address or phone number.")
                    continue
                if node := data["customerByIdentifier"]:
                    each.result.event, each.by_contact = self._reader.customer(node), True

    def look_up(self, writes: Sequence[Write]) -> list[WholeRow | None]:
        customers, rows = [Customer(write) for write in writes], {}
        self._locate(customers)
        found = {each: event for each in customers if (event := each.result.event) and not event.deleted}
        deleted = extras.read(self._api, extras.CUSTOMER, [found[each].ref for each in found if each.write.deleted])
        for each, event in found.items():
            written = [name for name in each.values if name in each.write.changed]
            rows[each] = WholeRow(event.data, Content(data=event.data, written=written, deleted=deleted.get(event.ref)))
        return [rows.get(each) for each in customers]

    def put_back(self, content: Content) -> Result:
        data, deleted = content["data"], content["deleted"]
        if deleted is None:
            values = {name: data.get(name) for name in content["written"]}
            (result,) = self.write([Write(data["id"], {"id": data["id"]}, values, values)], creates=False)
            return Result(result.status, result.reason)
        values = {name: data[name] for name in CUSTOMER_FIELDS if data.get(name)}
        by_id, by_contact = (Customer(Write(data["id"], key, values, values)) for key in ({"id": data["id"]}, {}))
        self._locate([by_id, by_contact])
        present = [event.ref for each in (by_id, by_contact) if (event := each.result.event) and not event.deleted]
        input = _input(values) | {"note": data.get("note"), "tags": deleted["tags"]}
        input |= {"taxExempt": deleted["taxExempt"]} | ({"id": present[0]} if present else {})
        mutation = saving("customerUpdate" if present else "customerCreate", "id")
        for _, payload in mutation.run(self._api, [([by_contact], {"input": input})]):
            extras.set_metafields(self._api, by_contact, payload["customer"]["id"], deleted)
        return Result(by_contact.result.status, by_contact.result.reason)


def _changes(customer: Customer, event: Event) -> Node:
    """Empty if the shop has an edit that the hub has not seen.  A match by contact never clears a field."""
    changes, known = {}, customer.write.known
    for name, value in customer.values.items():
        present = event.data.get(name)
        if name not in customer.write.changed or value == present or (customer.by_contact and value is None):
            continue
        if name in known and text(known[name]) != present:
            customer.fail("stale", f"The customer's {name} was changed in Shopify.")
            return {}
        changes[name] = value
    return changes


def _input(values: Node) -> Node:
    return {CUSTOMER_FIELDS[name]: value for name, value in values.items()}
