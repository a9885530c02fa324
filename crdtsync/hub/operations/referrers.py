"""Names the records that refer to one that `hub forget` erases, over any number of steps.

It erases none of them.  An invoice refers to its customer just as a customer does to their account manager, so only a
person can say whose data a record has.  The search includes what the change log has of deleted records and former
references, since a history keeps their values, and since the erasure itself can cascade.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from graphlib import CycleError, TopologicalSorter
from itertools import chain

from crdtsync.errors import BucketNotHeld
from crdtsync.hub.config.lineage import closure
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.kit.shares import partition_of
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.partitions import partition_state
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.operations.relations import Relations
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.rules.privacy import joins
from crdtsync.hub.rules.privacy.joins import KEY, Join
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.state import State

STEPS_MAX = 25  # each reads its entities again
RECORDS_MAX = 50_000  # of one entity
KEYS_IN_ADVICE = 100

Rows = dict[str, list[joins.Row]]  # by key, the states in which a record was found


def named(store: State, hub: Description, entity: str, key: str) -> list[Row]:
    """Return rows for the result of `forget`, with `keys` and `advice`.  Children come before their parents."""
    search = _Search(store, hub, entity, key)
    search.run()
    rows = []
    for name in search.children_first():
        personal = [field for field, each in search.relations.entities[name].fields.items() if each.pii]
        by_kind = grouped(reversed(search.found[name]), partial(search.kind, name))
        rows += [_row(name, keys, kind, entity, personal) for kind, keys in sorted(by_kind.items())]
    for name, reason in search.gaps.items():
        detail = f"The hub cannot tell all of its records that refer to the person, since {reason}."
        advice = f"Look for them in the source of {name}, and erase each with: crdtsync hub forget {name} KEY"
        rows.append({"place": name, "flow": "", "status": "manual", "detail": detail, "keys": [], "advice": advice})
    return rows


def _row(entity: str, keys: list[str], kind: str, forgotten: str, personal: list[str]) -> Row:
    if kind == "person":
        detail = "Other people's records that refer to the person"
        advice = f"These records of {entity} stay. If a foreign key holds up the erasure, change it in their source."
    elif kind == "shared":
        detail = f"Records that may also belong to another {forgotten}"
        advice = (
            f"These records of {entity} may have another person's data: {listed(keys, KEYS_IN_ADVICE)}. Empty this "
            f"person's fields in their source. To erase a whole record, run: crdtsync hub forget {entity} KEY"
        )
    else:
        detail = "Records that refer to the person"
        advice = (
            f"If these records of {entity} have this person's data, empty those fields in their source. To erase the "
            f"whole records instead, with their earlier versions, run: {_command(entity, keys)}"
        )
    detail += f": {listed(keys, 5)}." + (f" Personal fields: {listed(personal)}." if personal else "")
    return {"place": entity, "flow": "", "status": "manual", "detail": detail, "keys": keys, "advice": advice}


def _command(entity: str, keys: list[str]) -> str:
    if len(keys) > KEYS_IN_ADVICE:
        return f"crdtsync hub forget {entity} KEY..., with the {len(keys):,} keys that `-o json` lists here"
    end_of_options = ["--"] if any(key.startswith("-") for key in keys) else []
    return shlex.join(["crdtsync", "hub", "forget", entity, *end_of_options, *keys])


def _part(row: joins.Row, fields: set[str]) -> joins.Row:
    """The search keeps only these, so that its memory does not grow with the size of the records."""
    return {name: row[name] for name in fields if name in row}


class _Search:
    def __init__(self, store: State, hub: Description, entity: str, key: str) -> None:
        self._store, self._partitions, self._entity, self._key = store, hub.partitions, entity, key
        self.relations = Relations(store, hub)
        self._person: list[joins.Row] = [joins.row_of(self.relations.key_fields(entity), key, {})]
        self.found: dict[str, Rows] = defaultdict(dict)  # by entity
        self._shared: dict[str, set[str]] = defaultdict(set)  # likewise, the keys of those that may be another's too
        self.gaps: dict[str, str] = {}  # by entity, why some of its records may be missing

    def run(self) -> None:
        if any(join.parent == self._entity and not join.values_of(self._person) for join in self.relations.joins):
            self._person += self._rows_of_person()
        parents = {self._entity: self._person}
        for step in range(STEPS_MAX + 1):
            due = [join for join in self.relations.joins if parents.get(join.parent)]
            children = grouped((join for join in due if self._can_follow(join, step)), lambda join: join.child)
            parents = {name: self._take(name, some, parents) for name, some in children.items()}
        self._find_shared()

    def kind(self, entity: str, key: str) -> str:
        return "person" if self._has_people(entity) else "shared" if key in self._shared[entity] else "related"

    def _has_people(self, entity: str) -> bool:
        """Whether its records are people in their own right, so that what refers to them is theirs."""
        spec = self.relations.entities[entity]
        return entity == self._entity or bool(spec.consent or spec.regions)

    def _rows_of_person(self) -> list[joins.Row]:
        """For the references to other columns than the key.  The source may have deleted the row already."""
        number = partition_of(self._key, self._partitions.get(self._entity, 1))
        try:
            store = self._stores(self._entity)[number]
            logged = (each.change for each in ChangeLog(store).entries(self._entity, mentioning=[self._key]))
            deleted = [each.old for each in logged if (each.key, each.kind) == (self._key, "delete") and each.old]
            values = load_published(store, self._entity, [self._key])[0].values or next(reversed(deleted), {})
        except BucketNotHeld:
            return []
        return [joins.row_of(self.relations.key_fields(self._entity), self._key, values)]

    def _can_follow(self, join: Join, step: int) -> bool:
        if not self.relations.can_follow(join):
            self.gaps[join.child] = f"their reference by {listed(join.fields)} is encrypted or not read"
        elif step == 0 and not join.values_of(self._person):
            self.gaps[join.child] = f"it no longer has the person's {listed(join.referenced)}"
        elif step == STEPS_MAX:
            self.gaps[join.child] = f"it follows only {STEPS_MAX} references in a row"
        else:
            return True
        return False

    def _take(self, entity: str, due: list[Join], parents: dict[str, list[joins.Row]]) -> list[joins.Row]:
        """Add the entity's records that refer to the `parents`.  Return those whose own children have to be found."""
        wanted = {join: join.values_of(parents[join.parent]) for join in due}
        found, news, needed = self.found[entity], list[str](), self.relations.fields_in_joins(entity)
        for row, present in self._rows(entity, due):
            is_person = (entity, key := row[KEY]) == (self._entity, self._key)
            if is_person or not any(join.values_in(row) in values for join, values in wanted.items()):
                continue
            if key not in found:
                if len(found) == RECORDS_MAX:
                    self.gaps[entity] = f"they are more than {RECORDS_MAX:,}"
                    break
                found[key] = [_part(present, needed)]
                news.append(key)
            found[key] += [] if (state := _part(row, needed)) in found[key] else [state]
        return [] if self._has_people(entity) else [row for key in news for row in found[key]]

    def _find_shared(self) -> None:
        """Find those with a reference that can lead to a person, and does not lead to this one alone."""
        usable = [join for join in self.relations.joins if self.relations.can_follow(join)]
        children = grouped(usable, lambda join: join.parent)
        changed = closure(self._entity, lambda name: (join.child for join in children.get(name, ())))
        while changed:
            parent = changed.pop()
            own = [
                row for key, rows in self.found[parent].items() if self.kind(parent, key) == "related" for row in rows
            ]
            for join in children.get(parent, ()):
                allowed = {None, *join.values_of(self._person if parent == self._entity else own)}
                records = self.found[join.child].items()
                shared = {key for key, rows in records if not allowed.issuperset(map(join.values_in, rows))}
                if not shared <= self._shared[join.child]:
                    self._shared[join.child] |= shared
                    changed.append(join.child)

    def _stores(self, entity: str) -> list[State]:
        numbers = range(self._partitions.get(entity, 0))
        return [partition_state(self._store, number) for number in numbers] or [self._store]

    def _rows(self, entity: str, due: list[Join]) -> Iterator[tuple[joins.Row, joins.Row]]:
        """Yield (row, present row) for each record as it is, and as it was before a change of its references."""
        names, fields = self.relations.key_fields(entity), set(chain.from_iterable(join.fields for join in due))
        for store in self._stores(entity):
            try:
                yield from ((row, row) for row in joins.stored_rows(store, entity, names))
                for change in (entry.change for entry in ChangeLog(store).entries(entity)):
                    if change.old and not fields.isdisjoint(change.old):
                        (record,) = load_published(store, entity, [change.key])
                        present = joins.row_of(names, change.key, record.values)
                        yield {**present, **change.old}, present
            except BucketNotHeld:
                self.gaps[entity] = "this node does not hold all its partitions"

    def children_first(self) -> list[str]:
        """Return the entities in the order in which foreign keys let their records be deleted, if there is one."""
        names = [name for name, some in self.found.items() if some]
        order = TopologicalSorter[str](dict.fromkeys(names, ()))
        for join in self.relations.joins:
            if join.child != join.parent != self._entity and join.child in names and join.parent in names:
                order.add(join.parent, join.child)
        try:
            return list(order.static_order())
        except CycleError:
            return names[::-1]
