"""What the writers of shipments, cancellations and notes share: each write is about one order, which is read first."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from crdtsync.hub.connectors.shopify.api import Api, Node
from crdtsync.hub.connectors.shopify.documents import Lookup
from crdtsync.hub.connectors.shopify.mutations import CALLS_PER_REQUEST, Task
from crdtsync.hub.connectors.shopify.records import gid, is_id, text
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.spec import Flow

NAMESPACE = "crdtsync"  # of the metafields in which an order keeps what the hub has done to it


@dataclass(eq=False)
class OrderTask(Task):
    order: Node = field(default_factory=dict)

    def text(self, name: str) -> str | None:
        return text((text(self.write.data.get(name)) or "").strip())

    def mark(self, flow: Flow) -> str:
        """Identifies the record in the shop, for every hub that has the same file."""
        return f"{flow.system}/{flow.entity}/{self.write.key}"


def is_true(value: Any) -> bool:
    return str(value).lower() not in ("none", "", "0", "false", "f", "no", "n")


def with_orders(api: Api, lookup: Lookup, tasks: Sequence[OrderTask]) -> Iterator[list[OrderTask]]:
    """The valid tasks in groups, each with its order as it is now.  A group has at most one task for an order."""
    rounds: list[list[tuple[OrderTask, str]]] = []
    seen = Counter[str]()
    for task in tasks:
        if task.write.deleted:  # what has happened to an order cannot be taken back
            continue
        if not is_id(given := task.text("order_id")):
            task.fail("rejected", f"`order_id` must be the id of an order in Shopify, not {given!r:.80}. Map it.")
            continue
        id = gid("Order", given)
        if seen[id] == len(rounds):
            rounds.append([])
        rounds[seen[id]].append((task, id))
        seen[id] += 1
    for group in (group for each in rounds for group in chunks(each, CALLS_PER_REQUEST)):
        for (task, _), order in zip(group, api.lookup(lookup, [id for _, id in group]), strict=True):
            if order:
                task.order = order
            else:
                reason = f"Shopify has no order {task.text('order_id')}, or it is older than 60 days"
                task.fail("rejected", f"{reason} and the app lacks the scope read_all_orders.")
        yield [task for task, _ in group if task.ok]
