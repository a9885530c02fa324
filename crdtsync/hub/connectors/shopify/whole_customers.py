"""Customers as they are before the hub changes or deletes them, and putting them back.

Only a customer whom the hub has deleted is created again, with a new id.  Shopify may have erased any other on request.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypedDict

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.connectors.shopify import extras
from crdtsync.hub.connectors.shopify.api import Node
from crdtsync.hub.connectors.shopify.customers import Customer, CustomerWriter, customer_input, saving
from crdtsync.hub.connectors.shopify.reader import Reader
from crdtsync.hub.connectors.shopify.records import CUSTOMER_FIELDS
from crdtsync.hub.kit.whole_rows import WholeRow


class Content(TypedDict):
    data: Node
    written: list[str]  # the fields that the write may have changed
    deleted: Node | None  # what a deletion takes along


def look_up(reader: Reader, writes: Sequence[Write]) -> list[WholeRow | None]:
    customers = [Customer(write) for write in writes]
    CustomerWriter(reader).locate(customers)
    found = {each: event for each in customers if (event := each.result.event) and not event.deleted}
    deleted = extras.read(reader.api, extras.CUSTOMER, [found[each].ref for each in found if each.write.deleted])
    rows = {
        each: WholeRow(event.data, Content(data=event.data, written=_written(each), deleted=deleted.get(event.ref)))
        for each, event in found.items()
    }
    return [rows.get(each) for each in customers]


def _written(customer: Customer) -> list[str]:
    return [name for name in customer.values if name in customer.write.changed]


def put_back(reader: Reader, contents: Sequence[Any]) -> list[Result]:
    return [_put(reader, content) for content in contents]


def _put(reader: Reader, content: Content) -> Result:
    data, deleted, writer = content["data"], content["deleted"], CustomerWriter(reader)
    if deleted is None:
        values = {name: data.get(name) for name in content["written"]}
        (result,) = writer.write([Write(data["id"], {"id": data["id"]}, values, values)], creates=False)
        return Result(result.status, result.reason)
    values = {name: data[name] for name in CUSTOMER_FIELDS if data.get(name)}
    by_id, by_contact = (Customer(Write(data["id"], key, values, values)) for key in ({"id": data["id"]}, {}))
    writer.locate([by_id, by_contact])
    present = [event.ref for each in (by_id, by_contact) if (event := each.result.event) and not event.deleted]
    input = customer_input(values) | {"note": data.get("note"), "tags": deleted["tags"]}
    input |= {"taxExempt": deleted["taxExempt"]} | ({"id": present[0]} if present else {})
    mutation = saving("customerUpdate" if present else "customerCreate", "id")
    for _, payload in mutation.run(reader.api, [([by_contact], {"input": input})]):
        extras.set_metafields(reader.api, by_contact, payload["customer"]["id"], deleted)
    return Result(by_contact.result.status, by_contact.result.reason)
