"""Numbers the rows of a table without a primary key, on a server that wants one in each table.

Hosted services either refuse such a table, or add the invisible column `my_row_id`.  The hub adds an invisible column
of its own instead, which it can tell from a column of the model.  `Tables` describes the table without it, so that
nothing else reads, writes or copies it.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from crdtsync.hub.connectors.mysql.database import Database, table_name, unavailable_on_error
from crdtsync.hub.connectors.mysql.guards import lexicon_of
from crdtsync.hub.connectors.sql.tokens import Token, tokens

COLUMN = "crdtsync_row"
VISIBLE_KEY = f"{COLUMN} BIGINT AUTO_INCREMENT PRIMARY KEY"  # for a table that no application uses
KEY_SETTINGS = """
    SHOW GLOBAL VARIABLES
    WHERE Variable_name IN ('sql_require_primary_key', 'sql_generate_invisible_primary_key', 'innodb_force_primary_key')
"""
LINE = re.compile(rf"^  `{COLUMN}` [^\n]* INVISIBLE\b[^\n]*,\n", re.MULTILINE)
# The group has the key's own columns.  Those of the table's partitioning may follow.
KEY_LINE = re.compile(rf",\n  PRIMARY KEY \(((?:`[^\n]*`,)?`{COLUMN}`)(?:,`[^\n]*`)?\)[^,\n]*")


class InvisibleKey(NamedTuple):
    columns: str  # in SQL
    is_auto_increment: bool  # whether `COLUMN` is


def are_wanted(db: Database) -> bool:
    """Return whether the server refuses or changes a new table that has no primary key."""
    with unavailable_on_error():
        return "ON" in dict(db.texts(KEY_SETTINGS)).values()


def key_for(db: Database, creation: str) -> InvisibleKey | None:
    """Return the invisible key that a CREATE TABLE needs, if any.

    AUTO_INCREMENT would change the application's LAST_INSERT_ID(), so the column has a computed default where that
    works.  But MySQL stores 0 in its place for an INSERT without column names.  There, the key needs an AUTO_INCREMENT
    column, which is the model's if that has one, since a table cannot have two.
    """
    found = tokens(creation, lexicon_of(""))
    if any(token.word == "PRIMARY" for token in found) or not are_wanted(db):
        return None
    if db.server.is_mariadb:
        return InvisibleKey(COLUMN, is_auto_increment=False)
    if numbered := _numbered_column(creation, found):
        return InvisibleKey(f"{numbered}, {COLUMN}", is_auto_increment=False)
    return InvisibleKey(COLUMN, is_auto_increment=True)


def with_key(db: Database, creation: str) -> str:
    """Add the invisible key to a CREATE TABLE that needs it."""
    if (key := key_for(db, creation)) is None:
        return creation
    numbering = "AUTO_INCREMENT" if key.is_auto_increment else "DEFAULT (UUID_SHORT())"
    lines = f"  {COLUMN} BIGINT UNSIGNED NOT NULL {numbering} INVISIBLE,\n  PRIMARY KEY ({key.columns}),\n"
    return creation.replace(" (\n", f" (\n{lines}", 1)


def _numbered_column(creation: str, found: Sequence[Token]) -> str:
    """Return the AUTO_INCREMENT column in SQL, or an empty string.  Each column begins a line."""
    for attribute in (token for token in found if token.word == "AUTO_INCREMENT"):
        line_start = creation.rfind("\n", 0, attribute.start)
        return next(token.text for token in found if token.start > line_start)
    return ""


def without_key(definition: str) -> str:
    """Take the invisible key out of what SHOW CREATE TABLE says."""
    rest, count = LINE.subn("", definition) if COLUMN in definition else (definition, 0)
    return KEY_LINE.sub("", rest) if count else definition


def key_of(db: Database, table: str) -> str:
    """Return the own columns of a table's invisible key in SQL, or an empty string if it has none."""
    with unavailable_on_error():
        definition = db.texts(f"SHOW CREATE TABLE {table_name(table)}")[0][1]
    return found[1] if LINE.search(definition) and (found := KEY_LINE.search(definition)) else ""


def is_key(column: str, extra: str) -> bool:
    """Return whether a column of information_schema is the invisible key."""
    return column == COLUMN and "INVISIBLE" in extra
