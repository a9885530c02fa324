"""Replaces the row of a merged duplicate with the one that is kept; see `runtime/duplicates/`.

The three writes need each other: the kept row needs the duplicate's unique value, the duplicate can go only after its
children, and those need the kept row.  So all of them have to be in one transaction, although they may have been
refused in different ones.  The kept row then takes a detour, or else they are written together as a cycle is.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice

from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.duplicates import forward_of, has_forwards
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.outbound.batches import Part
from crdtsync.hub.stages.outbound.ordered.cycles import Group
from crdtsync.hub.stages.outbound.ordered.moving_parents import parent_keys
from crdtsync.hub.stages.outbound.ordered.tables import Tables
from crdtsync.hub.stages.outbound.ordered.window import RECORDS_MAX

Parts = Mapping[str, Part]
Items = Mapping[str, Sequence[Item]]  # by flow


def waiting_keys(parts: Parts, tables: Tables, refused: Items) -> dict[str, list[str]]:
    """Return by flow the dead letters that the refused writes may need, if a related table has a merged duplicate."""
    found: dict[str, list[str]] = {}
    relatives = tables.relatives(refused) if refused else set()
    related = [name for name in parts if name in relatives]
    merged = [name for name in related if _has_duplicates(parts[name])]
    room = RECORDS_MAX
    for name in (each for each in related if each in merged or not tables[each].ancestors.isdisjoint(merged)):
        planned = {item.write.key for item in parts[name].items}
        keys = (key for key in parts[name].delivery.failures.lettered() if key not in planned)
        found[name] = list(islice(keys, room))
        room -= len(found[name])
    return {name: keys for name, keys in found.items() if keys}


def replacements(parts: Parts, tables: Tables, refused: Items) -> Iterator[Group]:
    """Yield for each duplicate whose deletion is refused the writes of its children, that deletion and the kept row."""
    for flow, items in refused.items():
        delivery, by_key = parts[flow].delivery, {item.write.key: item for item in items}
        work = Work(delivery.worker.context.store)
        for deletion in (item for item in items if item.write.deleted):
            forward = forward_of(work, delivery.flow.entity, deletion.write.key)
            if forward is not None and forward.kept in by_key:
                children = [
                    (name, item)
                    for name, some in refused.items()
                    for reference in (each for each in tables[name].references if each.parent == flow)
                    for item, key in parent_keys(some, reference, delivery)
                    if key == forward.kept and not item.write.deleted
                ]
                yield [*children, (flow, deletion), (flow, by_key[forward.kept])]


def may_delete_duplicate(part: Part) -> bool:
    return any(item.write.deleted for item in part.items) and _has_duplicates(part)


def _has_duplicates(part: Part) -> bool:
    return has_forwards(part.delivery.worker.context.store, part.delivery.flow.entity)
