"""What the table of a flow with `table_like` should look like.  Nothing here calls a system."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from crdtsync.hub.config.ids import id_columns, is_database
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.catalogue import Column, ColumnKind, ForeignKey, TableDefinition
from crdtsync.hub.kit.cycles import cycles_in_need
from crdtsync.hub.rules.privacy.columns import blanked_fields
from crdtsync.hub.spec import Field, Flow, HubConfig

KINDS: dict[str, ColumnKind] = {  # by the type of a field
    "integer": "integer",
    "float": "float",
    "decimal": "decimal",
    "boolean": "boolean",
    "date": "date",
    "datetime": "datetime",
    "list": "json",
}


@dataclass
class Likeness:
    flow: Flow
    model_flow: Flow
    model: TableDefinition
    with_hub_keys: frozenset[str] = frozenset()  # the model's columns that arrive as texts such as till-7

    @staticmethod
    def of(config: HubConfig, flow: Flow, model_flow: Flow, model: TableDefinition) -> Likeness:
        """A database gets local ids of its own.  Any other system gets the hub's keys in their place."""
        if is_database(config, flow.system):
            return Likeness(flow, model_flow, model)
        ids = id_columns(config, model_flow.system, flow.entity).get(model_flow.resource)
        return Likeness(flow, model_flow, model, frozenset((ids.id, *ids.references, *ids.typed) if ids else ()))

    def names(self) -> dict[str, str]:
        """For each column of the model that is copied, its name in the flow's table."""
        ours, theirs = sql.key_columns(self.flow), sql.key_columns(self.model_flow)
        names = dict(zip(theirs, ours, strict=True)) if len(ours) == len(theirs) else {}
        for field, source in self._sources().items():
            if source not in names and (name := self._column_for(field)) and name not in (*names.values(), *ours):
                names[source] = name
        return {column.name: names[column.name] for column in self.model.columns if column.name in names}

    def declared_types(self) -> dict[str, str]:
        """The model's type of each copied column, by its name in the flow's table."""
        names = self.names()
        return {names[column.name]: column.declared for column in self.model.columns if column.name in names}

    def is_dropped(self, field: str) -> bool:
        """Whether the model lacks the column of a field.  With a `map`, the file says which columns the copy has."""
        reader = self.model_flow
        return not (self.flow.map or reader.map or self.model.column(reader.column_for(field)))

    def table(self) -> TableDefinition:
        """Without its foreign keys."""
        names, key = self.names(), tuple(sql.key_columns(self.flow))
        typed = (self._as_received(column) for column in self.model.columns if column.name in names)
        copied = [replace(column, name=names[column.name]) for column in typed]
        columns = {column.name: self._as_written(column, key) for column in copied}
        columns |= {name: Column(name, "text", nullable=False) for name in key if name not in columns}
        for field in (*self.flow.map, *self.model_flow.map, *(() if self.flow.follows_table else self.flow.fields)):
            if (name := self._column_for(field)) and name not in columns:
                columns[name] = _column_of_field(name, self.flow.fields.get(field, Field()))
        keys = [tuple(names[name] for name in each) for each in self.model.keys if set(each) <= names.keys()]
        unique = tuple(each for each in keys if set(each) != set(key))
        kept = (rule for rule in self.model.rules if rule.kind == "index" or not self.changes_values())
        rules = tuple(rule.renamed(names) for rule in kept if rule.columns() <= names.keys())
        return TableDefinition(self.flow.resource, tuple(columns.values()), key, unique, rules=rules)

    def _as_received(self, column: Column) -> Column:
        if column.name not in self.with_hub_keys:
            return column
        return Column(column.name, "text", column.declared, nullable=column.nullable)

    def changes_values(self) -> bool:
        """Then the rows need not keep to the rules of the model."""
        return bool(self.flow.transform or self.flow.transform_out or self.model_flow.transform)

    def _sources(self) -> dict[str, str]:
        """The fields that come straight from a column of the model, with that column."""
        reader, columns = self.model_flow, [column.name for column in self.model.columns]
        if not reader.map:
            named = {reader.first_name(name): name for name in columns}
            is_whole = reader.all_columns or not reader.fields
            return {field: name for field, name in named.items() if is_whole or field in reader.fields}
        paths = {field: expressions.plain_path(path) or () for field, path in reader.map.items()}
        return {field: path[0] for field, path in paths.items() if len(path) == 1 and path[0] in columns}

    def _column_for(self, field: str) -> str:
        """Empty if the flow has nothing to do with the field."""
        flow = self.flow
        is_withheld = field in flow.read_only or (field in flow.fields and flow.fields[field].pii and not flow.pii)
        if (is_withheld or field in flow.withheld) and not flow.inbound:
            return ""
        if flow.map:
            return next(iter(sql.columns_in([flow.map.get(field, "")])), "")
        is_listed = flow.all_columns or not (flow.inbound and flow.fields) or field in flow.fields
        return flow.column_for(field) if is_listed else ""

    def _as_written(self, column: Column, key: tuple[str, ...]) -> Column:
        """The hub writes the values of a computed column, which a row that is made in this table cannot have."""
        flow = self.flow
        may_lack = bool(flow.read_only) or self.changes_values()
        is_personal = any(field.pii for field in flow.fields.values()) and flow.inbound and not flow.pii
        is_personal |= self.may_be_blanked(column.name) or flow.first_name(column.name) in flow.withheld
        is_generated_there = column.computed or (column.generated and column.name not in key)
        is_optional = column.name not in key and (may_lack or is_personal or is_generated_there)
        labels = () if self.changes_values() else column.labels
        return replace(column, computed=False, labels=labels, nullable=column.nullable or is_optional)

    def may_be_blanked(self, column: str) -> bool:
        """Whether `regions` can put a null into it."""
        return any(self._column_for(name) == column for name in blanked_fields(self.flow))


def _column_of_field(name: str, field: Field) -> Column:
    kind = KINDS.get({"ledger": "integer", "union": "list"}.get(field.merge, field.type), "text")
    return Column(name, kind, has_zone=kind == "datetime")


def new_tables(
    missing: Sequence[Likeness], others: Sequence[Likeness], existing: Mapping[str, TableDefinition]
) -> list[TableDefinition]:
    """The tables to create in a system.  `others` are its tables that are `existing`, by their resource."""
    planned = {each.flow.resource: each.table() for each in missing}
    for likeness in missing:
        name = likeness.flow.resource
        keys = foreign_keys_for(likeness, [*missing, *others], {**existing, **planned})
        planned[name] = replace(planned[name], foreign_keys=tuple(keys))
    planned |= _with_deferrable_cycles(planned)
    tables = {**existing, **planned}
    return [
        replace(table, columns=tuple(typed_like_parent(column, table, tables) for column in table.columns))
        for table in planned.values()
    ]


def _with_deferrable_cycles(tables: Mapping[str, TableDefinition]) -> dict[str, TableDefinition]:
    """The tables that need each other.  They could get no row if their foreign keys were checked at once."""

    def is_required(table: TableDefinition, key: ForeignKey) -> bool:
        return not any(column.nullable for column in table.columns if column.name in key.columns)

    def deferred(key: ForeignKey) -> ForeignKey:
        """RESTRICT is never deferred."""
        return replace(key, deferrable=True, on_delete="NO ACTION" if key.on_delete == "RESTRICT" else key.on_delete)

    needs = {name: [(key.table, is_required(each, key)) for key in each.foreign_keys] for name, each in tables.items()}
    found = {}
    for cycle in cycles_in_need(needs):
        for name in cycle:
            keys = [deferred(key) if key.table in cycle else key for key in tables[name].foreign_keys]
            found[name] = replace(tables[name], foreign_keys=tuple(keys))
    return found


def foreign_keys_for(
    child: Likeness, parents: Sequence[Likeness], tables: Mapping[str, TableDefinition]
) -> Iterator[ForeignKey]:
    names = child.names()
    for key in (each for each in child.model.foreign_keys if each.is_enforced and not each.obstacle):
        for parent in (each for each in parents if _is_parent(each, child, key)):
            theirs, resource = parent.names(), parent.flow.resource
            referenced = tuple(theirs.get(name, "") for name in key.referenced)
            if set(key.columns) <= names.keys() and set(referenced) in map(set, tables[resource].keys):
                columns = tuple(names[name] for name in key.columns)
                yield replace(key, columns=columns, table=resource, referenced=referenced)
                break


def _is_parent(parent: Likeness, child: Likeness, key: ForeignKey) -> bool:
    """Whether it is the table that a foreign key refers to, and has every row that the child's table may need."""
    is_meant = (parent.flow.table_like, parent.model.name) == (child.flow.table_like, key.table)
    return is_meant and has_every_parent(parent, child)


def has_every_parent(parent: Likeness, child: Likeness) -> bool:
    """Whether a foreign key between their models holds between their tables too."""
    is_filtered = any(flow.where or flow.transform or not flow.backfill for flow in (parent.flow, parent.model_flow))
    if (theirs := parent.flow.restriction) and theirs.purposes:
        ours = child.flow.restriction
        is_filtered |= not (ours and parent.flow.entity in ours.parents and {*theirs.purposes} <= {*ours.purposes})
    return parent.flow.creates and not is_filtered and child.flow.deletes and child.model_flow.deletes


def typed_like_parent(column: Column, table: TableDefinition, tables: Mapping[str, TableDefinition]) -> Column:
    """MySQL and PostgreSQL refuse a foreign key between types that differ too much."""
    origin, owner, seen = column, table, set()
    while (owner.name, origin.name) not in seen:
        seen.add((owner.name, origin.name))
        key = next((key for key in owner.foreign_keys if origin.name in key.columns), None)
        parent = key and tables.get(key.table)
        if key and parent and (referenced := parent.column(key.referenced[key.columns.index(origin.name)])):
            origin, owner = referenced, parent
    default = column.default if origin.kind == column.kind else ""
    kept = replace(origin, name=column.name, nullable=column.nullable, computed=False, default=default)
    if origin is column:
        return kept
    # A generated key of eight bytes is signed in a database that has no unsigned numbers.
    return replace(
        kept,
        generated=False,
        labels=column.labels,
        unsigned=origin.unsigned and not (origin.generated and origin.size == 8),
    )
