"""How MySQL and MariaDB find the rows of one partition of the hub."""

from __future__ import annotations

from crdtsync.hub.connectors.mysql.charsets import UTF8
from crdtsync.hub.connectors.mysql.database import quote
from crdtsync.hub.connectors.mysql.tables import Column, Relation
from crdtsync.hub.connectors.mysql.values import INTEGERS
from crdtsync.hub.connectors.sql import literal
from crdtsync.hub.connectors.sql.share_filter import Dialect, KeyPart, ShareFilter
from crdtsync.hub.spec import Flow

REGULAR = ("uuid", "date")
TEXTS = ("char", "varchar", "tinytext", "text", "mediumtext", "longtext")
CHARSETS = (*UTF8, "latin1")  # the server and the hub agree on which of their characters are ASCII


def _without(text: str, characters: str) -> str:
    for character in characters:
        text = f"replace({text}, {literal(character)}, '')"
    return text


DIALECT = Dialect(
    joined=lambda texts: f"concat({', '.join(texts)})",
    matches=lambda text, pattern: f"{text} REGEXP {literal(pattern)}",
    without=_without,
    integer=lambda digits: f"CAST({digits} AS UNSIGNED)",
    digest=lambda text, digits: f"CAST(conv(left(sha2({text}, 256), {digits}), 16, 10) AS UNSIGNED)",
)


def share_filter(flow: Flow, table: Relation) -> ShareFilter:
    parts = {name: part for name, column in table.columns.items() if (part := _key_part(column))}
    return ShareFilter(flow, parts, DIALECT)


def _key_part(column: Column) -> KeyPart | None:
    value = quote(column.name)
    text = f"CONVERT({value} USING utf8mb4) COLLATE utf8mb4_bin"
    if column.type in INTEGERS and not column.is_boolean:
        return KeyPart("integer", value, text)
    if column.type in REGULAR:
        return KeyPart("regular", value, text)
    return KeyPart("text", value, text) if column.type in TEXTS and column.charset in CHARSETS else None
