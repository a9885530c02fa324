"""Finds the references between entities, in the hub file and in the foreign keys of their tables."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.rules.privacy.joins import KEY, Join, key_fields, stored_rows, texts
from crdtsync.hub.spec import Entity, Flow, LooseKey
from crdtsync.hub.store.state import State


class References:
    def __init__(
        self,
        store: State | None,
        entities: Mapping[str, Entity],
        flows: Sequence[Flow],
        tables: Sequence[tuple[Flow, TableDefinition]],
    ) -> None:
        """`tables` are those that the flows read.  Only a reference through a table of types needs the `store`."""
        self._store, self.entities = store, entities
        self._keys = {name: key_fields(some) for name, some in grouped(flows, lambda flow: flow.entity).items()}
        self._unread: set[Join] = set()
        self.joins = list(dict.fromkeys([*self._declared(), *self._enforced(tables)]))

    def key_fields(self, entity: str) -> list[str]:
        return self._keys.get(entity, [])

    def can_follow(self, join: Join) -> bool:
        """Whether the hub has the values on both sides, and in clear text."""
        sides = ((join.child, (*join.fields, join.type_field)), (join.parent, join.referenced))
        fields = (self.entities.get(entity, Entity()).fields.get(name) for entity, names in sides for name in names)
        return join not in self._unread and not any(field.pii for field in fields if field)

    def _declared(self) -> Iterator[Join]:
        for name, entity in self.entities.items():
            parents = {field: each.references for field, each in entity.fields.items() if each.references}
            yield from (Join(name, (field,), parent) for field, parent in (parents | entity.foreign_keys).items())
            for field, key in entity.loose_keys.items():
                for parent in sorted({each for each in key.entities.values() if isinstance(each, str)}):
                    yield Join(name, (field,), parent, (KEY,), key.type_column, self._types(entity, key, parent))

    def _types(self, entity: Entity, key: LooseKey, parent: str) -> frozenset[str]:
        """Return the values of a type column that stand for the parent."""
        names = {name for name, each in key.entities.items() if each == parent}
        if not key.type_names:
            return frozenset(names)
        table = entity.foreign_keys.get(key.type_column, "")
        rows = stored_rows(self._store, table, self.key_fields(table)) if table and self._store else ()
        return frozenset(row[KEY] for row in rows if ".".join(texts(row, key.type_names) or ()) in names)

    def _enforced(self, tables: Sequence[tuple[Flow, TableDefinition]]) -> Iterator[Join]:
        """A file cannot state a foreign key of several columns, or one to other columns than the parent's key."""
        by_name = grouped(tables, lambda each: (each[0].system, each[1].name))
        for child, table in tables:
            for key in table.foreign_keys:
                for parent, _ in by_name.get((child.system, key.table), ()):
                    yield self._join(child, key.columns, parent, key.referenced)

    def _join(self, child: Flow, columns: Sequence[str], parent: Flow, referenced: Sequence[str]) -> Join:
        ours, theirs = (
            [self._field(child, each) for each in columns],
            [self._field(parent, each) for each in referenced],
        )
        fields = tuple(field or column for field, column in zip(ours, columns, strict=True))
        is_key = len(referenced) == 1 and list(referenced) == [each.strip('"') for each in parent.key_paths]
        join = Join(child.entity, fields, parent.entity, (KEY,) if is_key else tuple(theirs))
        if not all([*ours, *join.referenced]):
            self._unread.add(join)
        return join

    def _field(self, flow: Flow, column: str) -> str:
        """Return the name under which a flow's records have a column.  Empty if the flow does not read it."""
        mapped = (field for field, path in flow.map.items() if expressions.plain_path(path) == (column,))
        name = flow.first_name(column)
        is_unmapped = not flow.map and (flow.all_columns or not flow.fields or name in flow.fields)
        return next(mapped, name if is_unmapped or name in self.key_fields(flow.entity) else "")
