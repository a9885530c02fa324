"""Orders the writes of rows around the moves that give their parents new keys.

A move does not wait for its place among the other writes, and `ON UPDATE CASCADE` takes along whichever rows refer to
the old key at that moment.  So a row that means the key's next owner has to come after the move.  And a row of a table
without a key has to be deleted before it, since the deletion knows the row only by its old values.

The removal of a deleted parent that is out of place comes after the other writes, since `ON DELETE` would reach the
rows that have yet to leave it.  Meanwhile no row may come to refer to its key, whether by a write or by a move.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property

from crdtsync.hub.connector import Result
from crdtsync.hub.mapping.pages import Invalid, Item
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.outbound.batches import Dues, Piece
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.ordered.tables import Reference, Tables
from crdtsync.hub.store.state import State


class MovingParents:
    def __init__(self, store: State, tables: Tables, deliveries: Sequence[Delivery]) -> None:
        """`deliveries` are all flows into the database."""
        self._store, self._tables, self._system = store, tables, deliveries

    @cached_property
    def _deliveries(self) -> dict[str, Delivery]:
        return {each.flow.name: each for each in self._system}

    def held(self, flow: str, items: Sequence[Item]) -> dict[str, Result]:
        """By key, the refusals of the items that refer to a key which another record's row has yet to leave."""
        held: dict[str, Result] = {}
        for reference in self._tables[flow].references if items else ():
            parent = self._deliveries[reference.parent]
            if parent.route.moves_rows and (places := Places(Work(self._store), parent.route)).any:
                for item, key in parent_keys(items, reference, parent):
                    if (place := places.get(key)).records or place.doomed or place.move:
                        reason = f"It refers to {parent.flow.entity}:{key}, and another row has yet to leave that key."
                        held[item.write.key] = Result("rejected", reason, curable=True)
        return held

    def take_deletions(self, dues: Dues, renaming: Sequence[Delivery]) -> Piece:
        """Take out of `dues` the deletions that have to precede the moves of these flows."""
        work, piece = Work(self._store), Piece()
        moving = [each.flow.name for each in renaming if Places(work, each.route).among(dues[each].keys)]
        reached = self._tables.followers_of(moving)
        for each, due in dues.items():
            if each.flow.is_keyless and each.flow.name in reached:
                records = load_published(self._store, each.flow.entity, due.keys)
                exists = {key: record.exists for key, record in zip(due.keys, records, strict=True)}
                if deleted := [key for key in due.keys if not exists[key]]:
                    piece.keys[each.flow.name], due.keys = deleted, [key for key in due.keys if exists[key]]
        return piece


def parent_keys(items: Sequence[Item], reference: Reference, parent: Delivery) -> Iterator[tuple[Item, str]]:
    """Each item that sets the reference, with the key of the record that it refers to."""
    for item in items:
        is_update = item.intent is not None and not item.intent.creates
        if item.write.deleted or (is_update and item.write.changed.keys().isdisjoint(reference.columns)):
            continue
        with suppress(Invalid):
            if (target := reference.target(item.write)) and (key := parent.route.mapper.key(target)):
                yield item, key
