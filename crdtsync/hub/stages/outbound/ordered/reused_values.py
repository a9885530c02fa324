"""Keeps a parent's deletion from cascading to the children of the record that takes over its unique value.

The next owner is refused while the old row has the value, so the rows that mean the next owner refer to the old row.

- New rows are written after the deletion, in the same transaction.
- If the deletion would still reach rows, it is left to the flow's mover, which spares them; see `staying_rows.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.outbound.batches import Part
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.items import item_for
from crdtsync.hub.stages.outbound.ordered.tables import Tables, texts_of

VALUE_IS_REUSED = Result(
    "rejected",
    "Through a foreign key, the deletion would change rows that may belong to the next owner of its unique value.",
    curable=True,
)
AWAITS_NEXT_OWNER = Result("rejected", "It refers to a unique value that its parent has yet to get.", curable=True)


def held_new_rows(flow: str, items: Sequence[Item], parts: Mapping[str, Part], tables: Tables) -> dict[str, Result]:
    """Refuse the new rows whose parent was refused, until the deletions in the parent's table have been tried."""
    held: dict[str, Result] = {}
    for reference in tables[flow].references:
        if (flow, reference) not in tables[reference.parent].cascades_by_value or reference.parent not in parts:
            continue
        parent = parts[reference.parent]
        if any(item.write.deleted and item.write.key not in parent.results for item in parent.items):
            wanted = {texts_of(write, reference.referenced) for write in refused_writes(parent)} - {None}
            new = (item.write for item in items if item.write.is_new and item.write.key not in parts[flow].repeated)
            held |= {write.key: AWAITS_NEXT_OWNER for write in new if texts_of(write, reference.columns) in wanted}
    return held


def refused_writes(part: Part) -> list[Write]:
    """Return the writes of a part that have failed so far, other than deletions."""
    failed = {key for key, result in part.results.items() if not result.is_written}
    return [item.write for item in part.items if item.write.key in failed and not item.write.deleted]


def waiting_rows(delivery: Delivery, unwritten: Iterable[str]) -> Iterator[Write]:
    """Yield the rows that these records should have, and those of the records that wait for a move."""
    store = delivery.worker.context.store
    places = Places(Work(store), delivery.route)
    for keys in chunks(dict.fromkeys([*unwritten, *(places.all_keys() if places.any else ())])):
        for record in Work(store).records(delivery.flow.entity, keys):
            yield from (item.write for item in creation_of(delivery, record.key, record.merged))


def creation_of(delivery: Delivery, key: str, merged: Merged) -> list[Item]:
    """Return the item that would create a record's row, if there is one."""
    mapper = delivery.route.mapper
    values = mapper.select(merged.values)
    item = item_for(mapper, key, merged, values, values) if merged.exists else None
    return [item] if item is not None and not item.error else []
