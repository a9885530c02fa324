"""Adds notes to orders.

The API cannot comment on an order's timeline, and its `note` is the buyer's and has no compare-and-set.  So the notes
go into a metafield.  A second one lists the records that have been added, and one compare-and-set writes both.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

import msgspec

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.connectors.shopify import metafields
from crdtsync.hub.connectors.shopify.api import Api, Node
from crdtsync.hub.connectors.shopify.documents import Lookup
from crdtsync.hub.connectors.shopify.orders.tasks import NAMESPACE, OrderTask, is_true, with_orders
from crdtsync.hub.spec import Flow

NOTES, MARKS = metafields.Name(NAMESPACE, "notes"), metafields.Name(NAMESPACE, "note_marks")
ORDER = Lookup("Order", f"id {NOTES.select('notes')} {MARKS.select('marks')}")
SEPARATOR = "\n---\n"


def write_notes(api: Api, flow: Flow, writes: Sequence[Write]) -> list[Result]:
    tasks = [OrderTask(write) for write in writes]
    for group in with_orders(api, ORDER, tasks):
        metafields.SET.run(api, [([task], {"metafields": inputs}) for task in group if (inputs := _inputs(task, flow))])
    return [task.result for task in tasks]


def _inputs(task: OrderTask, flow: Flow) -> list[Node]:
    """Empty if the note is there already, or is refused."""
    order, text, mark = task.order, task.text("text") or "", task.mark(flow)
    digest = hashlib.sha256(text.encode()).hexdigest()[:16]
    try:
        marks = msgspec.json.decode(order["marks"]["value"], type=dict[str, str]) if order["marks"] else {}
    except msgspec.DecodeError:
        task.fail("rejected", f"Somebody has edited the order's metafield {MARKS}. Restore or delete it in Shopify.")
        return []
    if mark in marks:
        if marks[mark] != digest:
            task.fail("rejected", "This note is in Shopify already, with its earlier text. Add a new note instead.")
    elif not text:
        task.fail("rejected", "The note has no `text`. Map a field to it.")
    elif is_true(task.write.data.get("to_customer")):
        task.fail("rejected", "Shopify cannot send a note to the customer. Write to them, or clear `to_customer`.")
    else:
        notes = order["notes"]["value"] + SEPARATOR + text if order["notes"] else text
        return [
            NOTES.input(order["id"], "multi_line_text_field", notes, order["notes"]),
            MARKS.input(order["id"], "json", msgspec.json.encode(marks | {mark: digest}).decode(), order["marks"]),
        ]
    return []
