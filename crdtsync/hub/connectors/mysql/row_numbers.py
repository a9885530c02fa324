"""Numbers the rows of a table without a primary key, on a server that wants one in each table.

Hosted services either refuse such a table, or add the invisible column `my_row_id`.  The hub adds an invisible column
of its own instead, which it can tell from a column of the model.  `Tables` describes the table without it, so that
nothing else reads, writes or copies it.
"""

from __future__ import annotations

import re

from crdtsync.hub.connectors.mysql.database import Database, table_name, unavailable_on_error
from crdtsync.hub.connectors.mysql.guards import lexicon_of
from crdtsync.hub.connectors.sql.tokens import tokens

COLUMN = "crdtsync_row"
VISIBLE_KEY = f"{COLUMN} BIGINT AUTO_INCREMENT PRIMARY KEY"  # for a table that no application uses
KEY_SETTINGS = """
    SHOW GLOBAL VARIABLES
    WHERE Variable_name IN ('sql_require_primary_key', 'sql_generate_invisible_primary_key', 'innodb_force_primary_key')
"""
LINE = re.compile(rf"^  `{COLUMN}` [^\n]* INVISIBLE\b[^\n]*,\n", re.MULTILINE)
KEY_LINE = re.compile(rf",\n  PRIMARY KEY \(`{COLUMN}`\)[^,\n]*")


def are_wanted(db: Database) -> bool:
    """Return whether the server refuses or changes a new table that has no primary key."""
    with unavailable_on_error():
        return "ON" in dict(db.texts(KEY_SETTINGS)).values()


def with_key(db: Database, creation: str) -> str:
    """Add the invisible key to a CREATE TABLE that needs it.  A table can have only one AUTO_INCREMENT."""
    words = {token.word for token in tokens(creation, lexicon_of(""))}
    if "PRIMARY" in words or not are_wanted(db):
        return creation
    numbering = "DEFAULT (UUID_SHORT())" if "AUTO_INCREMENT" in words else "AUTO_INCREMENT"
    return creation.replace(" (\n", f" (\n  {COLUMN} BIGINT UNSIGNED NOT NULL {numbering} INVISIBLE PRIMARY KEY,\n", 1)


def without_key(definition: str) -> str:
    """Take the invisible key out of what SHOW CREATE TABLE says."""
    rest, count = LINE.subn("", definition) if COLUMN in definition else (definition, 0)
    return KEY_LINE.sub("", rest) if count else definition


def has_key(db: Database, table: str) -> bool:
    """Return whether a table has the invisible key."""
    with unavailable_on_error():
        return LINE.search(db.texts(f"SHOW CREATE TABLE {table_name(table)}")[0][1]) is not None


def is_key(column: str, extra: str) -> bool:
    """Return whether a column of information_schema is the invisible key."""
    return column == COLUMN and "INVISIBLE" in extra
