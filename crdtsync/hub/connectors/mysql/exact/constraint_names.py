"""Renames a copied constraint if another table of the database already has one of that name.

MySQL wants the names of checks and foreign keys to be unique in a database.  MariaDB wants that only of foreign keys,
and from 12.1 on not at all: it calls those of each table `1`, `2` and so on.  The copy's name then gets a suffix, which
is no part of the object's id or definition, so that the copy still matches its model.  A name that has no
room for the suffix is shortened, and `MySQLObject.recognised` gives the copy its whole name back.
"""

from __future__ import annotations

import re

from xxhash import xxh32_hexdigest

from crdtsync.hub.connectors.mysql.database import Database, quote, text_literal, unavailable_on_error
from crdtsync.hub.connectors.mysql.details import CONSTRAINT, unquoted
from crdtsync.hub.connectors.mysql.tables import QUOTED
from crdtsync.hub.kit.catalogue import OWN_PREFIXES, ObjectId

KINDS = ("check", "foreign key")
NAME_MAX = 64  # characters
STEM_MAX = NAME_MAX - len("_crdtsync_12345678")
SUFFIX = re.compile(r"_crdtsync_[0-9a-f]{8}(?=` $)")
HOLDERS = """
    SELECT table_name FROM information_schema.table_constraints
    WHERE constraint_schema = DATABASE() AND constraint_type = {kind} AND constraint_name = {name}
"""


def name_in(line: str) -> str:
    """Return the name in a constraint's line of its table's SQL."""
    return unquoted(re.findall(QUOTED, line)[0])


def without_suffix(line: str) -> str:
    """Return a constraint's line as its model has it."""
    return CONSTRAINT.sub(lambda match: SUFFIX.sub("", match[0]), line, count=1)


def with_suffix(id: ObjectId) -> str:
    """Return the name that a constraint gets if its own is taken."""
    return f"{stem_of(id.name)}_crdtsync_{xxh32_hexdigest(id.table.encode())}"


def stem_of(name: str) -> str:
    """Return what stands for a name before the suffix."""
    ending = f"_{xxh32_hexdigest(name.encode())}"
    return name if len(name) <= STEM_MAX else name[: STEM_MAX - len(ending)] + ending


def is_available(db: Database, id: ObjectId) -> bool:
    """Return whether the name fits and is free.  A table of the hub's, such as a replaced copy, is soon gone."""
    if len(id.name) > NAME_MAX:  # as one that was made from a long name of a table
        return False
    with unavailable_on_error():
        holders = db.texts(HOLDERS.format(kind=text_literal(id.kind.upper()), name=text_literal(id.name)))
    return all(table == id.table or table.startswith(OWN_PREFIXES) for (table,) in holders)


def renamed(statement: str, name: str) -> str:
    """Change the name of the constraint that a statement adds."""
    return re.sub(rf"(?<= ADD CONSTRAINT ){QUOTED}", lambda _: quote(name), statement, count=1)
