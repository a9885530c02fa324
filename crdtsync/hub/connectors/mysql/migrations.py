"""The identities of tables and columns, which MySQL does not have.  They are traced through the statements in the log.

The catalogue is ahead of the stream.  So when names have changed, the rest of the log is read for its statements.
The renames that the stream has yet to pass are kept, and give its earlier rows their present names.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from hashlib import sha256
from typing import Any

import msgspec
from msgspec import Struct

from crdtsync.hub.connectors.mysql import gtids, horizon, statements
from crdtsync.hub.connectors.mysql.binlog import KIND_AT, BinaryLog, Kind, NotInLog
from crdtsync.hub.connectors.mysql.gtids import GtidSet
from crdtsync.hub.connectors.mysql.position import Position
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.transactions import BEGINNINGS, beginning_of
from crdtsync.hub.connectors.sql.switching import REPLACED
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.kit.migrations import Identities, TableIdentity

STEPS_MAX = 2000  # that are kept.  Earlier rows keep their names, and the gap of their migration brings them


class Step(Struct, array_like=True):
    """What a statement has done to the names of one table."""

    at: int  # the count of transactions with it
    table: str  # its resource
    name: str  # afterwards.  Empty if it was dropped
    columns: dict[str, str]  # likewise, by their earlier names in lower case
    is_followed: bool = False  # the table was renamed, and no other has taken its place


class Mark(Struct):
    gtids: str  # the statements in these have been traced
    space: str
    steps: list[Step] = []


def is_replaced(name: tuple[str, str] | None) -> bool:
    """Return whether the hub has put a new copy in this table's place.  Its earlier rows are not that copy's."""
    return name is not None and name[1].startswith(REPLACED)


def steps_in(mark: Any) -> list[Step]:
    return msgspec.convert(mark, Mark).steps if mark else []


def present_names(steps: Sequence[Step], done: int, table: str, columns: Sequence[str]) -> tuple[str, list[str]]:
    """The names now of a table and columns as they were after `done` transactions.  What has gone keeps its name."""
    name, names = table, list(columns)
    for step in steps:
        if step.at > done and step.table == name:
            if step.name.rpartition(".")[2].startswith(REPLACED):
                return step.name, list(columns)
            if step.name != name and not step.is_followed:
                return table, list(columns)
            name, names = step.name, [step.columns.get(each.lower(), each) for each in names]
    names = [new or old for new, old in zip(names, columns, strict=True)]
    return name, names if len(set(names)) == len(names) else list(columns)


def identities(
    schema: Schema, stored: Any, tables: Mapping[str, TableDefinition], known: Mapping[str, TableIdentity], earlier: Any
) -> Identities:
    """`stored` is the stream's position, and `earlier` the mark of the `known` identities."""
    names = {name: [column.name for column in table.columns] for name, table in tables.items()}
    has_logged_rename, schema.has_logged_rename = schema.has_logged_rename, False
    if earlier and not has_logged_rename and all(list(known[name].columns) == names.get(name) for name in known):
        mark, traced = msgspec.convert(earlier, Mark), dict(known)
    else:
        mark, traced = _traced(schema, stored, known, earlier, set(names))
    found, seen = {}, sha256(mark.gtids.encode()).hexdigest()[:12]  # with its name, that identifies what is new
    for name, columns in names.items():
        table = traced.get(name) or TableIdentity(mark.space, f"{name}@{seen}", {})
        by_name = {column.lower(): identity for column, identity in table.columns.items()}
        ids = {column: by_name.get(column.lower()) or f"{column}@{seen}" for column in columns}
        found[name] = TableIdentity(mark.space, table.table, ids)
    return Identities(found, msgspec.to_builtins(mark))


def _traced(
    schema: Schema, stored: Any, known: Mapping[str, TableIdentity], earlier: Any, present: set[str]
) -> tuple[Mark, dict[str, TableIdentity]]:
    """Without the log, no identity is left."""
    end, mark = horizon.logged(schema.db), msgspec.convert(earlier, Mark) if earlier else None
    position = Position.load(stored) if stored else None
    unknown = Mark(str(end), sha256(str(end).encode()).hexdigest()[:12]), dict[str, TableIdentity]()
    if mark is None or (position and position.is_mariadb != schema.db.server.is_mariadb):
        return unknown
    starts = [gtids.parse(each.gtids, is_mariadb=schema.db.server.is_mariadb) for each in (mark, position or mark)]
    passed, done = starts[1].count if position else 0, max(starts, key=lambda each: each.count)
    try:
        if not horizon.has_applied(schema.db, done):
            return unknown
        steps = list(_steps(schema, done)) if done.count < end.count else []
    except NotInLog:
        return unknown
    traced, paths = dict(known), {name: (name, list[Step]()) for name in known}
    for step in steps:
        table, (first, path) = traced.pop(step.table, None), paths.pop(step.table, ("", []))
        if table is not None and step.name:
            columns = {step.columns.get(name.lower(), name): each for name, each in table.columns.items()}
            traced[step.name], paths[step.name] = (
                msgspec.structs.replace(table, columns=columns),
                (first, [*path, step]),
            )
    for name, (first, path) in paths.items():
        for step in path if first not in present and name not in known else ():
            step.is_followed = True
    pending = [step for step in (*mark.steps, *steps) if step.at > passed]
    return Mark(str(done), mark.space, pending[-STEPS_MAX:]), traced


def _steps(schema: Schema, done: GtidSet) -> Iterator[Step]:
    """From `done` to the end of the log.  It adds the transactions that it passes."""

    def resource(name: tuple[str, str] | None) -> str:
        return schema.tables.resource_of(schema.tables.folded(name)) if name else ""

    with closing(BinaryLog(schema.db, done, follows=False)) as log:
        for event in log.to_the_end():
            if event[KIND_AT] in BEGINNINGS:
                done.add(beginning_of(event).gtid)
            elif event[KIND_AT] in (Kind.QUERY, Kind.QUERY_COMPRESSED) and not event.endswith(b"\0BEGIN"):
                for table, name, columns in statements.renames_in(statements.statement_in(event)):
                    yield Step(done.count, resource(table), resource(name), columns, is_replaced(name))
