"""Changes a key in a one-way copy whose foreign keys refuse that, since they lack `ON UPDATE CASCADE`.

The source has deferred its checks, or has given the children another parent for a moment.  The hub instead does what
the cascade would: in one transaction with foreign keys off, it moves the row and lets its children refer to the new
key.  The references are checked before the commit.  A repeat finds the old key empty, as for any move.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice

from crdtsync.hub.connector import BrokenReference, Result, TransactionRefused, Write
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.ordered.tables import Reference, Tables
from crdtsync.hub.stages.outbound.ordered.window import RECORDS_MAX
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import State


class LackingCascades:
    def __init__(self, store: State, tables: Tables, deliveries: Mapping[str, Delivery]) -> None:
        """`deliveries` are all flows into the database, by name."""
        self._store, self._tables, self._deliveries = store, tables, deliveries

    def can_carry(self, child: Delivery, reference: Reference) -> bool:
        """Return whether the rows of a flow can get a parent's new key from the hub.  It asks the database."""
        parent = self._deliveries[reference.parent]
        return self._is_plain(child, reference) and not parent.route.two_way and not self._obstacle(parent)

    def _is_plain(self, child: Delivery, reference: Reference) -> bool:
        """Return whether the reference is to the parent's key, and an update of it leaves the row its own key."""
        parent_key, own_key = self._tables[reference.parent].key, self._tables[child.flow.name].key
        is_by_key = set(reference.referenced) == set(parent_key)
        keeps_key = set(own_key).isdisjoint(reference.columns) and not child.flow.is_keyless
        return is_by_key and keeps_key and not child.route.two_way

    def _obstacle(self, parent: Delivery) -> str:
        """The flow's dead letters name it."""
        connector = parent.worker.connector
        if not connector.can("without_foreign_keys"):
            return "The connector cannot turn foreign keys off."
        parent.failures.obstacle = connector.mirror_obstacle([each.flow for each in self._deliveries.values()])
        return parent.failures.obstacle

    def move(self, flow: str, item: Item) -> Result | None:
        """Make a move that a foreign key has refused.  Returns None if that cannot be done.  Raises Unavailable."""
        parent = self._deliveries[flow]
        if parent.route.two_way or self._obstacle(parent):
            return None
        children, connector = list(self._children(parent, item.write)), parent.worker.connector
        for child, items in children:  # a child may mean the old key's next owner, and then has no change of its own
            for keys in chunks(item.write.key for item in items):
                queues.put(self._store, queues.outbox(child.flow.name), {"keys": keys}, len(keys))
        self._store.node.sync()
        try:
            with connector.without_foreign_keys(checks_references=True), connector.transaction():
                results = parent.writer.send([item])
                for child, items in children:
                    results += (result for some in child.calls(items) for result in child.writer.send(some))
                if any(result.status != "ok" for result in results):
                    raise BrokenReference("A row cannot follow its parent.")
        except (BrokenReference, TransactionRefused):
            return None
        return results[0]

    def _children(self, parent: Delivery, move: Write) -> Iterator[tuple[Delivery, list[Item]]]:
        """Yield the updates that let the records' rows follow.  Any other row makes the check of references fail."""
        old, work = Write(move.key, move.previous or {}, {}, {}), Work(self._store)
        for child in self._deliveries.values():
            references = (each for each in self._tables[child.flow.name].references if each.parent == parent.flow.name)
            for reference in (each for each in references if self._is_plain(child, each)):
                columns, items = dict(zip(reference.columns, reference.referenced, strict=True)), []
                values = {column: move.key_data[name] for column, name in columns.items()}
                rows = parent.worker.connector.referring_rows(parent.flow, [old], child.flow, columns)
                for _, data in islice(rows, RECORDS_MAX):
                    key = child.route.mapper.key(data) or ""
                    record = Places(work, child.route).record_key(key)
                    if record and work.record(child.flow.entity, record).merged.exists:
                        write = Write(record, child.route.mapper.key_data(key), values, values, only_existing=True)
                        items.append(Item(write, {}))
                if items:
                    yield child, items
