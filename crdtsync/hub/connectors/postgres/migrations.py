"""The identities of tables and columns, and the present names of the columns in an earlier part of the log."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from operator import itemgetter
from typing import NamedTuple
from weakref import WeakKeyDictionary

from psycopg2 import errors

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.reader import aspects
from crdtsync.hub.connectors.postgres.relations import table_name
from crdtsync.hub.connectors.postgres.sessions import PostgresSession
from crdtsync.hub.connectors.postgres.shapes import Attribute
from crdtsync.hub.kit.migrations import TableIdentity

# A dump that is restored elsewhere gets other numbers, which may be those of other tables and columns.
SPACE = """
    SELECT concat_ws('.', (SELECT oid FROM pg_database WHERE datname = current_database()), system_identifier)
    FROM pg_control_system()"""

_spaces = WeakKeyDictionary[PostgresSession, str]()


def _space(db: Database) -> str:
    with db.held():
        if db.session not in _spaces:
            try:
                _spaces[db.session] = db.one(SPACE)
            except errors.InsufficientPrivilege:
                _spaces[db.session] = db.server.database
        return _spaces[db.session]


def identities(db: Database, names: Sequence[str]) -> dict[str, TableIdentity]:
    space = _space(db)
    found = zip(names, db.catalog.about_each(list(map(table_name, names)), aspects.COLUMN_NUMBERS), strict=True)
    return {name: TableIdentity(space, f"{space}/{oid}", columns) for name, rows in found for oid, columns in rows}


class Logged(NamedTuple):
    """A column as the log describes it."""

    name: str
    is_key: bool


def present_names(
    logged: Sequence[Logged], attributes: Sequence[Attribute], renamed: Mapping[str, str], key: Collection[str]
) -> list[str]:
    """The log has no numbers of columns, but it lists them in that order.  So they are aligned with the `attributes`.

    It lacks those that were dropped earlier or added later, and may lack others, such as generated ones.  A column that
    has been dropped since keeps its name.  If two would get the same name, all keep theirs.  See `Flow.renamed`.
    """

    def score(column: Logged, attribute: Attribute) -> int:
        if not attribute.type:
            return 1
        if attribute.name in (column.name, renamed.get(column.name)):
            return 5
        return 2 * (column.is_key and attribute.name in key)

    best: dict[int, tuple[int, list[str]]] = {0: (0, [])}  # by the number of columns that are placed
    complete = []
    for attribute in attributes:
        following = {placed: (total - 3 * bool(attribute.type), names) for placed, (total, names) in best.items()}
        for placed, (total, names) in best.items():
            if placed < len(logged):
                name = attribute.name if attribute.type else logged[placed].name
                longer = total + score(logged[placed], attribute), [*names, name]
                following[placed + 1] = max(longer, following.get(placed + 1, longer), key=itemgetter(0))
        best = following
        complete += [best[len(logged)]] if len(logged) in best else []
    names = max(complete, key=itemgetter(0))[1] if complete else []
    return names if len(set(names)) == len(logged) else [column.name for column in logged]
