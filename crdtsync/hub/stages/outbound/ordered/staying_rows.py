"""Spares the rows that a parent's removal or move would take along, although their records have another parent.

Their own flows cannot be relied on for that.  The target may have refused a write.  Or there is none to make, since the
record refers to the same key or unique value as before, and means its next owner.  So the target is asked which rows
still refer to the parent, and each is compared with its record.  Before a removal:

| the record's parent                                         | what happens                                         |
|-------------------------------------------------------------|------------------------------------------------------|
| is deleted, and the record has no dead letter               | the cascade takes the row                            |
| has a row, under whichever key                              | the row refers to that, and follows it to its key    |
| has none, and waits for a key or this row's unique value    | that parent gets this row, which is not removed      |
| is any other, or the row could not be spared                | the removal is refused, and is tried again           |

A row of a table without a key cannot be followed, so it is deleted and inserted again.  That also precedes a move.

A move is refused if it would cascade into the keys of a one-way flow that hold only a part of the parent's key.  Those
keys do not say which rows the move takes along, so the flow's waiting writes would reach the wrong ones.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from crdtsync.hub.config.ids import field_of
from crdtsync.hub.connector import Result, Write
from crdtsync.hub.kit.batching import chunks, grouped
from crdtsync.hub.kit.spelling import key_text
from crdtsync.hub.mapping.pages import Invalid, Item
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.outbound.batches import Dues
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.dues import RowRecipient
from crdtsync.hub.stages.outbound.ordered.keyless_children import KeylessChildren
from crdtsync.hub.stages.outbound.ordered.moving_parents import MovingParents, parent_keys
from crdtsync.hub.stages.outbound.ordered.reused_values import creation_of, waiting_rows
from crdtsync.hub.stages.outbound.ordered.tables import Reference, Tables, texts_of
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Steps

Data = dict[str, Any]
Referrer = tuple[str, Write]  # the key of the row that a row refers to, and its own values in the target


class _Row(NamedTuple):
    """Describes a row that is to stay, and refers to one that is about to leave."""

    child: Delivery
    reference: Reference
    leaving: str  # the key of the row that it refers to
    key: str  # its own, as the target spells it
    record: str
    parent: str  # the record that it should refer to.  Empty if only its own flow or a person can settle that


class StayingRows:
    """Serves the movers of one turn."""

    def __init__(self, store: State, tables: Tables, deliveries: Sequence[Delivery], dues: Dues) -> None:
        """`deliveries` are all flows into the database."""
        self._store, self._tables, self._parents = store, tables, MovingParents(store, tables, deliveries)
        self._deliveries, self._dues = {each.flow.name: each for each in deliveries}, dues
        self._keyless = KeylessChildren(store, tables, self._deliveries, dues)

    def holds_move(self, flow: str, item: Item) -> bool:
        """Parents move first, unless a removal keeps them waiting."""
        is_early = any(self._deliveries[name].has_waiting_removals for name in self._tables[flow].ancestors)
        return is_early and bool(self._parents.held(flow, [item]))

    def delivered_below(self, flow: str) -> float:
        reached = self._tables.reached_by_deletions(flow)
        return min((self._deliveries[name].delivered_until for name in reached), default=math.inf)

    def keyless_deleted_until(self, flow: str) -> float:
        return self._keyless.deleted_until(flow)

    def make_way(self, flow: str, batch: Mapping[str, Item]) -> Steps[Mapping[str, RowRecipient | Result]]:
        parent, table = self._deliveries[flow], self._tables[flow]
        writes = {key: item.write for key, item in batch.items() if not (item.error or item.write.erase)}
        refused = self._untraceable_moves(flow, writes)
        writes = {key: write for key, write in writes.items() if key not in refused}
        followers = (each for each in table.followers if each not in table.cascades_by_value)
        if keyless := [each for each in followers if self._deliveries[each[0]].flow.is_keyless]:
            moves = {key: write.previous for key, write in writes.items() if write.previous}
            self._before_moves(parent, keyless, moves)
        removals = {key: write.key_data for key, write in writes.items() if write.deleted}
        if not (rows := self._find(parent, table.cascades, removals)):
            return refused
        parents = self._rows_of(parent, {row.parent for row in rows if row.parent})
        without_parent_row = [row for row in rows if row.parent and row.parent not in parents]
        recipients = self._recipients(parent, without_parent_row, removals)
        for (child, _), some in grouped(rows, lambda row: (row.child, row.reference)).items():
            if child.flow.is_keyless:
                self._withdraw(child, [row for row in some if row.parent])
            else:
                yield from self._redirect(child, [row for row in some if row.parent in parents], parents, removals)
        left = self._find(parent, table.cascades, removals)
        return {**refused, **{row.leaving: _refusal(row) for row in left}, **recipients}

    def _untraceable_moves(self, flow: str, writes: Mapping[str, Write]) -> dict[str, Result]:
        """Return the refusals of the moves that would carry rows which `CarriedRows` cannot follow."""
        refused, followed = dict[str, Result](), self._tables.key_holders(flow)
        for column in self._tables[flow].key:
            holders = (self._deliveries[name] for name in self._tables.key_holders(flow, (column,)))
            for child in (each.flow for each in holders if not each.route.two_way and each.flow.name not in followed):
                reason = (
                    f"A foreign key would also change keys of {child.resource}, and the hub cannot tell which. Give "
                    "both flows the same `tier` and `schedule` and no `rate`, and remove whatever keeps foreign keys "
                    "on, which `crdtsync hub check` names."
                )
                for key, write in writes.items():
                    if write.previous and write.previous.get(column) != write.key_data.get(column):
                        refused[key] = Result("rejected", reason, curable=True)
        return refused

    def _before_moves(self, parent: Delivery, keyless: list[tuple[str, Reference]], moves: Mapping[str, Data]) -> None:
        """A row that the target's own application has added means the parent that it has there."""
        work = Work(self._store)
        reused = {key: data for key, data in moves.items() if work.record(parent.flow.entity, key).merged.exists}
        for child, rows in grouped(self._find(parent, keyless, reused), lambda row: row.child).items():
            winners = (work.record(child.flow.entity, row.record).merged.winners.get(EXISTS) for row in rows)
            are_own = (winner is not None and winner.system == child.flow.system for winner in winners)
            self._withdraw(child, [row for row, is_own in zip(rows, are_own, strict=True) if row.parent and not is_own])

    # -- finding the rows

    def _find(self, parent: Delivery, children: list[tuple[str, Reference]], leaving: Mapping[str, Data]) -> list[_Row]:
        """Ask the target which rows of `children` refer to the `leaving` rows, and return those that are to stay.

        `leaving` has each parent's key columns, by its key.  A connector without `referring_rows` yields no rows.
        """
        writes, rows = [Write(key, data, {}, {}) for key, data in leaving.items()], list[_Row]()
        for name, reference in children if writes else ():
            child, found = self._deliveries[name], dict[str, Referrer]()
            columns = dict(zip(reference.columns, reference.referenced, strict=True))
            with suppress(NotImplementedError):
                for key, data in parent.worker.connector.referring_rows(parent.flow, writes, child.flow, columns):
                    with suppress(Invalid):
                        if (own := child.route.mapper.key(data)) and not (child is parent and own in leaving):
                            found[own] = key, Write(own, {}, data, {})
            rows += self._staying(child, reference, found) if found else ()
        return rows

    def _staying(self, child: Delivery, reference: Reference, found: Mapping[str, Referrer]) -> Iterator[_Row]:
        """Yield those of the rows, which are by their keys, that the cascade must not take."""
        lettered, fields = set(child.failures.lettered()), [field_of(child.flow, name) for name in reference.columns]
        owners = self._next_owners(reference) if self._is_by_value(child, reference) else None
        for keys in chunks(found):
            work = Work(self._store)
            for key in keys:
                if (record := Places(work, child.route).record_key(key)) is None:
                    continue
                merged = work.record(child.flow.entity, record).merged
                is_disputed = any(merged.open_conflict(name) for name in fields if name)
                (leaving, row), items = found[key], creation_of(child, record, merged)
                if owners is None:
                    parent, has_left = self._parent_by_key(work, reference, items), False
                else:
                    value = texts_of(items[0].write, reference.columns) if items else None
                    parent = owners.get(value or (), "")
                    has_left = value not in (None, texts_of(row, reference.columns))
                if parent or has_left or is_disputed or record in lettered:
                    yield _Row(child, reference, leaving, key, record, "" if is_disputed else parent)

    def _is_by_value(self, child: Delivery, reference: Reference) -> bool:
        return (child.flow.name, reference) in self._tables[reference.parent].cascades_by_value

    def _parent_by_key(self, work: Work, reference: Reference, items: list[Item]) -> str:
        """Return the record that the items refer to, provided that it exists."""
        parent = self._deliveries[reference.parent]
        keys = (each for _, each in parent_keys(items, reference, parent))
        return next((each for each in keys if work.record(parent.flow.entity, each).merged.exists), "")

    def _next_owners(self, reference: Reference) -> dict[tuple[str, ...], str]:
        """Return the parents that have yet to be written, by their values in the referenced columns."""
        parent = self._deliveries[reference.parent]
        rows = waiting_rows(parent, [*parent.failures.lettered(), *self._dues[parent].keys])
        return {value: row.key for row in rows if (value := texts_of(row, reference.referenced))}

    def _rows_of(self, parent: Delivery, records: set[str]) -> dict[str, Data]:
        """Return the rows of those records that have one in the target."""
        work, mapper = Work(self._store), parent.route.mapper
        places, spellings = Places(work, parent.route), Spellings(work, parent.route)
        located = ((record, places.system_key(record)) for record in sorted(records))
        return _look_up(parent, {record: mapper.key_data(spellings.of(key)) for record, key in located if key})

    def _recipients(self, parent: Delivery, rows: list[_Row], removals: Mapping[str, Data]) -> dict[str, RowRecipient]:
        """Return the records that get the rows to be removed.  The parents of `rows` have no row."""
        work, recipients = Work(self._store), dict[str, RowRecipient]()
        wanted = grouped(rows, lambda row: row.leaving)
        for key, data in _look_up(parent, {key: removals[key] for key in wanted}).items():
            taken = {recipient.key for recipient in recipients.values()}
            for record in sorted({row.parent for row in wanted[key]} - taken, key=lambda each: (each != key, each)):
                by_key = (row for row in wanted[key] if not self._is_by_value(row.child, row.reference))
                can_move = record == key or all(row.reference.follows_key for row in by_key)
                if can_move and self._needs_row(work, parent, record, data):
                    recipients[key] = RowRecipient(record, data)
                    break
        return recipients

    def _needs_row(self, work: Work, parent: Delivery, key: str, data: Data) -> bool:
        """Return whether a record without a row may be unable to get one before the row with this data has gone."""
        route, record = parent.route, work.record(parent.flow.entity, key)
        places = Places(work, route)
        if (location := places.system_key(key)) is not None and places.get(location).move is not None:
            return False  # its row may be on the way
        if route.two_way and (route.mapper.fields.ledgers or work.link(record, route.link_prefix).exists):
            return False  # its link would need more than the row's values
        row, unique_keys = Write("", {}, data, {}), self._tables[parent.flow.name].unique_keys
        return places.get(key).is_taken or any(
            texts_of(row, columns) is not None and texts_of(row, columns) == texts_of(item.write, columns)
            for item in creation_of(parent, key, record.merged)
            for columns in unique_keys
        )

    # -- sparing them

    def _redirect(
        self, child: Delivery, rows: list[_Row], parents: Mapping[str, Data], removals: Mapping[str, Data]
    ) -> Steps[None]:
        """Let rows refer to the keys or values that their parents' rows have now."""
        work, mapper, own_key = Work(self._store), child.route.mapper, set(self._tables[child.flow.name].key)
        moves, updates = dict[str, str](), defaultdict[str, Data](dict)
        for row in rows:
            present, former, reference = parents[row.parent], removals[row.leaving], row.reference
            has_moved = self._deliveries[reference.parent].route.mapper.key(present) == row.parent
            if not reference.follows_key and (self._is_by_value(child, reference) or not has_moved):
                continue  # the row would keep its parent from getting the final key or value
            values = {
                column: present[name]
                for column, name in zip(reference.columns, reference.referenced, strict=True)
                if name not in former or key_text(former[name]) != key_text(present[name])
            }
            if own_key.isdisjoint(values):
                updates[row.key] = values
            elif own_key.issuperset(values) and (to := mapper.key(mapper.key_data(row.key) | values)):
                moves[Spellings(work, child.route).key_of(row.key)] = to
        self._write(child, [row for row in rows if row.key in updates], updates)
        if moves:
            holders = self._tables.key_holders(child.flow.name).items()
            below = (self._deliveries[name].carried_rows(positions) for name, positions in holders)
            yield from child.divert_rows(moves, list(filter(None, below)))

    def _withdraw(self, child: Delivery, rows: list[_Row]) -> None:
        """Delete rows, and have their flow insert them again.  That waits until the parent's row has left its key."""
        for some in chunks(rows if child.flow.creates and child.flow.deletes else []):
            queues.put(self._store, queues.outbox(child.flow.name), {"keys": [row.record for row in some]}, len(some))
            self._store.node.sync()
            self._write(child, some, {})

    def _write(self, child: Delivery, rows: list[_Row], updates: Mapping[str, Data]) -> None:
        """Update rows by their keys, and delete those that have no update."""
        for some in chunks(rows, child.size):
            keys = {row.record: row.key for row in some}
            if isinstance(child.planner, TwoWay):
                changes = {record: _fields(child, updates.get(key)) for record, key in keys.items()}
                items = child.planner.plan_interim(changes)
            else:
                items = [_one_way_item(record, updates.get(key)) for record, key in keys.items()]
            for item in items:
                item.write.key_data = child.route.mapper.key_data(keys[item.write.key])
            child.write_interim(items)


def _fields(child: Delivery, columns: Data | None) -> Data:
    if columns is None:
        return {EXISTS: False}
    return {field_of(child.flow, name): value for name, value in columns.items()}


def _one_way_item(key: str, columns: Data | None) -> Item:
    data = columns or {}
    return Item(Write(key, {}, data, data, deleted=columns is None, only_existing=columns is not None), {})


def _look_up(delivery: Delivery, keys: Mapping[str, Data]) -> dict[str, Data]:
    found: dict[str, Data] = {}
    for writes in chunks(Write(name, data, {}, {}) for name, data in keys.items()):
        rows = zip(writes, delivery.worker.connector.look_up(delivery.flow, writes), strict=True)
        found |= {write.key: row.data for write, row in rows if row is not None}
    return found


def _refusal(row: _Row) -> Result:
    reason = (
        f"Through a foreign key, the deletion would change {row.child.flow.entity}:{row.record}, which has yet to get "
        "its new parent. Correct the dead letter or conflict of that record or its parent. If this letter stays, give "
        "the record a third parent in its source until the letter has gone."
    )
    return Result("rejected", reason, curable=True)
