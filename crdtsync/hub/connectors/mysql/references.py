"""Changes the type of a column that foreign keys connect with others, which the server refuses while they exist."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from crdtsync.hub.connectors.mysql import details, values
from crdtsync.hub.connectors.mysql.alterations import alter
from crdtsync.hub.connectors.mysql.database import Database, quote, unavailable_on_error
from crdtsync.hub.connectors.mysql.tables import FOREIGN_KEY, Name, Reference, Relation, Tables
from crdtsync.hub.kit.catalogue import SchemaRefused


def foreign_key_lines(table: Relation) -> Iterator[tuple[str, str, Reference]]:
    """(its name in SQL, its line, the key)."""
    lines = [line for line in details.lines_of(table) if FOREIGN_KEY.match(f"  {line}")]
    for line, reference in zip(lines, table.references, strict=True):
        name = details.CONSTRAINT.match(line)
        assert name is not None
        yield name[1], line, reference


def modify_column(db: Database, table: Relation, column: str, declared: str, line: str) -> None:
    """Give a column the definition `line`, in which its type is `declared`.  Integers in a key must be alike."""
    with unavailable_on_error():
        catalogue = Tables(db)
        names = catalogue.reader.kinds(db.address.database) if table.columns[column].declared != declared else ()
        tables = {each.full_name: each for each in catalogue.listed(names).values()}
    connected, keys = _connected(tables, (table.full_name, column))
    changes = [f"ALTER TABLE {table.sql} MODIFY {line}"]
    for name, other in connected[1:] if table.columns[column].type in values.INTEGERS else ():
        old = f"{quote(other)} {tables[name].columns[other].declared}"
        new = details.column_line(tables[name], other).replace(old, f"{quote(other)} {declared}", 1)
        changes.append(f"ALTER TABLE {tables[name].sql} MODIFY {new}")
    try:
        alter(db, [*(f"ALTER TABLE {child} DROP FOREIGN KEY {name}" for child, name in keys), *changes])
    finally:
        for (child, _), key in keys.items():
            with suppress(SchemaRefused):  # as when it has not been dropped
                alter(db, ["SET foreign_key_checks = 0", f"ALTER TABLE {child} ADD {key}"])


def _connected(
    tables: dict[Name, Relation], start: tuple[Name, str]
) -> tuple[list[tuple[Name, str]], dict[tuple[str, str], str]]:
    """The columns that foreign keys connect with one, and the lines of those keys by their tables and names in SQL."""
    found, keys = [start], {}
    for column in found:  # which grows
        for child in tables.values():
            for name, line, key in foreign_key_lines(child) if child.references else ():
                for ours, theirs in zip(key.columns, key.referenced, strict=True):
                    ends = (child.full_name, ours), (key.table, theirs)
                    if column in ends and key.table in tables:
                        keys[child.sql, name] = line
                        found += [end for end in ends if end not in found]
    return found, keys
