"""A table of records as an item of `from`. With a description, it has its database's columns and rows."""

from __future__ import annotations

from collections.abc import Container

from crdtsync.query import types
from crdtsync.query.descriptions import Description
from crdtsync.query.scopes import Compiled, Dependency, Relation
from crdtsync.query.tables import KEY, Table
from crdtsync.query.types import Type


def of_records(
    table: Table, name: str, alias: str, sql_alias: str, named: Container[str], describes: bool
) -> tuple[str, Relation]:
    """Return the SQL and the columns of a table. `named` are the columns that the query names, in lower case.

    Unless it `describes`, the table has only `_key` and the stored fields.
    """
    hidden = table.description.key_names if table.description and not describes else ()
    columns = {each: Compiled(f"{sql_alias}.{sql}", of) for each, sql, of in table.columns() if each not in hidden}
    relation = Relation(alias, list(columns.items()), name, table.empty, table.complete)
    record = {value.sql for value in columns.values()}
    relation.dependencies = [Dependency({columns[KEY].sql}, record)]
    if (description := table.description) is None or not describes:
        return table.name, relation
    sql = table.name
    if description.copies in columns and description.copies not in named:
        copies = columns.pop(description.copies).sql.removeprefix(f"{sql_alias}.")
        sql = f"(select t.* from {sql} t, json_each('[0' || replace(hex(zeroblob(t.{copies} - 1)), '00', ',0') || ']'))"
    columns = _arranged(columns, description)
    relation.columns, relation.is_described = list(columns.items()), True
    relation.key_columns = set(description.key_names)
    if len(description.key_names) == len(description.key):
        key = {columns[each].sql for each in description.key_names if each in columns}
        relation.dependencies.append(Dependency(key, record))
        if [columns[each].type for each in description.key_names if each in columns] == [types.INT]:
            relation.dependencies.append(Dependency({f"cast({columns[KEY].sql} as integer)"}, record))
    return sql, relation


def _arranged(stored: dict[str, Compiled], description: Description) -> dict[str, Compiled]:
    """Return the database's columns, then any other fields, and last the key, which programs may expect in `*`."""
    key = stored.pop(KEY)
    missing = Compiled(f"nullif({key.sql}, {key.sql})", types.NULL)  # a plain null would not belong to its subquery
    spellings = {name.lower(): name for name in stored}
    columns = {}
    for column in description.columns:
        name = column.name if column.name in stored else spellings.get(column.name.lower(), column.name)
        value = stored.get(name, missing)
        if value.type.is_decimal and value.type.scale < column.scale <= types.FIXED_SCALE_MAX:
            value = value._replace(type=Type(value.type.kinds, column.scale))
        columns[name] = value
    columns.pop(KEY, None)
    return columns | {name: value for name, value in stored.items() if name not in columns} | {KEY: key}
