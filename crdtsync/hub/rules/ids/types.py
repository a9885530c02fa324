"""Finds the entity that a reference names in each row, where that depends on a type column.

The type is a text such as `Order` or `App\\Models\\Order`.  Or it refers to a table of types, whose row gives the text,
such as `shop.order`.  That table is read for each page, since its ids can be local too.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import cached_property
from typing import Any, NamedTuple

from crdtsync.hub.config.ids import IdColumns, TypedColumn, column_of, holds_rows, is_local, path_of
from crdtsync.hub.connectors.numbering import Numbering
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.rules.ids.keys import as_id
from crdtsync.hub.rules.ids.undeclared import spellings
from crdtsync.hub.spec import HubConfig


class TableNames:
    """Finds a table by the name of its class, as the frameworks do."""

    def __init__(self, tables: Mapping[str, Collection[str]]) -> None:
        """`tables` has the names of each under the value to return."""
        self._found: dict[str, set[str]] = defaultdict(set)
        for value, names in tables.items():
            for name in names:
                self._found[_letters(name.rpartition(".")[2])].add(value)

    def of(self, type_name: str) -> str:
        """Empty unless exactly one fits.  A namespace of PHP is no part of a table's name."""
        for name in spellings(_letters(type_name.rpartition("\\")[2])):
            if found := self._found.get(name):
                return min(found) if len(found) == 1 else ""
        return ""


def _letters(name: str) -> str:
    return re.sub(r"[\W_]", "", name).casefold()


def type_names(db: Numbering, resource: str, key: str, columns: Sequence[str], ids: Collection[int]) -> dict[int, str]:
    """By id, the names in a table of types."""
    select = f"SELECT {', '.join(map(db.quote, (key, *columns)))} FROM {db.table(resource)} WHERE {db.quote(key)}"
    rows = (row for some in chunks(ids) for row in db.query(f"{select} IN ({', '.join(map(str, some))})"))
    return {int(id): ".".join(map(str, parts)) for id, *parts in rows}


class Parents(NamedTuple):
    """What the type columns of one row say."""

    entities: tuple[tuple[str, str], ...] = ()  # (column, entity) for each local id
    problem: str = ""  # why one of them is unknown


class Types:
    """Reads the type columns of one database."""

    def __init__(self, config: HubConfig, system: str, db: Numbering) -> None:
        self._config, self._system, self._db = config, system, db

    def parents(self, table: IdColumns, rows: Sequence[Mapping[str, Any]]) -> list[Parents]:
        """The type columns of the rows have the database's own values."""
        found = [Parents()] * len(rows)
        for column, typed in table.typed.items():
            values = [None if row.get(column) is None else row.get(typed.type_column) for row in rows]
            names = self._names(typed, {str(value) for value in values if value not in (None, "")})
            parents = {value: self._parent(table, column, name) for value, name in names.items()}
            for place, value in enumerate(values):
                if value is not None and (more := parents.get(str(value))):
                    found[place] = Parents(found[place].entities + more.entities, found[place].problem or more.problem)
        return found

    def _names(self, typed: TypedColumn, values: set[str]) -> dict[str, str]:
        """A type that the table of types lacks has its id for a name."""
        names = {value: value for value in values}
        if typed.key.type_names and values:
            flows = self._config.flows_about(typed.types)
            flow = next(each for each in flows if each.system == self._system and holds_rows(self._config, each))
            columns = [column_of(path_of(self._config, flow, name)) for name in typed.key.type_names]
            ids = {id for value in values if (id := as_id(value)) is not None}
            found = type_names(self._db, flow.resource, column_of(flow.key_paths[0]), columns, ids)
            names |= {str(id): name for id, name in found.items()}
        return names

    def _parent(self, table: IdColumns, column: str, name: str) -> Parents:
        typed = table.typed[column]
        entity = typed.key.entities.get(name, self._table_names.of(name))
        if entity is False or (entity and not is_local(self._config, str(entity))):
            return Parents()
        if entity:
            return Parents(((column, str(entity)),))
        place = f"`entities` of foreign_keys.{typed.field} in [entities.{table.flow.entity}]"
        return Parents(
            problem=f"{column} refers to the type {name!r}, whose entity the hub does not know. Add the type to "
            f"{place}, with `false` if its ids need no translation."
        )

    @cached_property
    def _table_names(self) -> TableNames:
        """The same for all systems, whatever they call their tables."""
        names: dict[str, set[str]] = defaultdict(set)
        for flow in self._config.flows:
            if holds_rows(self._config, flow):
                names[flow.entity] |= {flow.entity, flow.resource}
        return TableNames(names)
