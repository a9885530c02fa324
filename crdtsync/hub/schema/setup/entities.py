"""Makes an entity of each table of the source, and chooses how its ids are kept."""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import dataclass, field

from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.schema.setup.addresses import Address
from crdtsync.hub.schema.setup.names import NAME_LENGTH_MAX, Names, plain_name
from crdtsync.hub.spec import Entity, HubConfig, Ids, LooseKey


@dataclass
class Subject:
    """A table of the source, as an entity."""

    name: str
    table: TableDefinition
    key: tuple[str, ...]  # empty if it has none, and is a multiset of rows
    ids: Ids = "shared"  # call `link` after a change
    foreign_keys: dict[str, str] = field(default_factory=dict)  # column -> entity
    loose_keys: dict[str, LooseKey] = field(default_factory=dict)  # by column; see `references`
    ask_above: int | None = 0  # None: the source wins wherever rows differ at the first start
    is_one_way: bool = False  # also with --two-way

    @property
    def has_local_ids(self) -> bool:
        return self.ids == "local"

    @property
    def keeps_ids_apart(self) -> bool:
        """Whether its ids are the same everywhere, and the databases generate different ones."""
        return self.ids in ("ranges", "interleaved")

    @property
    def is_numbered(self) -> bool:
        """Whether it can have local ids: its key is one generated column, which refers to nothing."""
        if not (self.key and self.table.has_transactions):
            return False
        (first, *others), referring = _columns(self.table, self.key), (key.columns for key in self.table.foreign_keys)
        return first.generated and not others and not any(first.name in columns for columns in referring)


def obstacle(table: TableDefinition) -> str:
    """Why a table cannot be an entity, or an empty string."""
    if table.unsupported:
        return table.unsupported
    if not all(column.name.isprintable() and 0 < len(column.name.encode()) <= 255 for column in table.columns):
        return "the name of one of its columns is empty, too long or not printable"
    return "it has no columns that hold data" if all(column.computed for column in table.columns) else ""


def subjects(tables: Sequence[TableDefinition], *, two_way: bool, ids: Ids = "local") -> list[Subject]:
    """Make subjects of tables that have no obstacle.  `ids` are those of two-way tables; see `interleaving`."""
    names, found = Names(NAME_LENGTH_MAX), {}
    referenced = {key.table: key.referenced for table in tables for key in table.foreign_keys}
    for table in tables:
        # In a multiset, an update is a deletion and an insert, which would reach the rows that refer to it.
        key = _key_of(table) or referenced.get(table.name, ())
        subject = found[table.name] = Subject(names.take(plain_name(table.name, "table")), table, key)
        if two_way and (ids != "local" or subject.is_numbered):
            subject.ids = ids
    link(list(found.values()))
    return list(found.values())


def keep_local_ids(subjects: Sequence[Subject], source: str, earlier: HubConfig | None, paired: Container[str]) -> None:
    """A table that has had local ids keeps them and its references, whatever the direction and the systems are now.

    `earlier` is the file that is being replaced.  `paired` are the tables whose ids a hub has recorded in the source.
    """
    before = {flow.resource: earlier.entities[flow.entity] for flow in earlier.flows_of(source)} if earlier else {}
    for subject in subjects:
        entity = before.get(subject.table.name, Entity())
        if subject.is_numbered and (entity.ids == "local" or subject.table.name in paired):
            subject.ids = "local"
    link(subjects)
    local = {subject.name for subject in subjects if subject.has_local_ids}
    for subject in subjects:
        entity = before.get(subject.table.name, Entity())
        declared = {column: LooseKey(entity=parent) for column, parent in entity.foreign_keys.items()}
        for column, key in (declared | entity.loose_keys).items():
            parents = {each for each in (key.entity, *key.entities.values()) if each}
            if subject.table.column(column) and column not in subject.foreign_keys and parents <= local:
                subject.loose_keys[column] = key
    link(subjects)


def ranged_systems(addresses: Sequence[Address], earlier: HubConfig | None, *, two_way: bool) -> list[str]:
    """The systems that need `ids = "ranges"`, so that their ids are equal beside a database with local ids.

    The first address is the source's.
    """
    names = [address.name for address in addresses if address.type == "postgres"]
    had_ranges = earlier is not None and any(system.ids == "ranges" for system in earlier.systems.values())
    is_mixed = two_way and addresses[0].name in names and 1 < len(names) < len(addresses)
    return names if had_ranges or is_mixed else []


def link(subjects: Sequence[Subject]) -> None:
    """Set the `foreign_keys` of each, which depend on the `ids` of all."""
    found = {subject.table.name: subject for subject in subjects}
    for subject in subjects:
        parents = {column.name: _parent(subject, column.name, found, set()) for column in subject.table.columns}
        subject.foreign_keys = {name: parent.name for name, parent in parents.items() if parent is not None}
        subject.foreign_keys |= {name: key.entity for name, key in subject.loose_keys.items() if key.entity}


def _parent(subject: Subject, column: str, by_table: dict[str, Subject], seen: set[tuple[str, str]]) -> Subject | None:
    """The entity whose key a column holds.  Local ids are followed to the table that generates them."""
    seen.add((subject.name, column))
    found = []
    for key in subject.table.foreign_keys:
        if column in key.columns and (parent := by_table.get(key.table)):
            referenced = key.referenced[key.columns.index(column)]
            if parent.key == (referenced,):
                found.append(parent)
            if (parent.name, referenced) not in seen and (further := _parent(parent, referenced, by_table, seen)):
                found.append(further)
    return min(found, key=lambda each: not each.has_local_ids, default=None)


def _key_of(table: TableDefinition) -> tuple[str, ...]:
    keys = (key for key in table.keys if key == table.primary_key or _is_filled(table, key))
    return next((key for key in keys if all(each.kind != "json" for each in _columns(table, key))), ())


def _is_filled(table: TableDefinition, key: tuple[str, ...]) -> bool:
    return not any(column.nullable for column in _columns(table, key))


def _columns(table: TableDefinition, names: tuple[str, ...]) -> list[Column]:
    return [column for name in names if (column := table.column(name))]
