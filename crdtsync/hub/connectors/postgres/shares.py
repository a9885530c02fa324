"""How PostgreSQL finds the rows of one partition of the hub."""

from __future__ import annotations

from crdtsync.hub.connectors.postgres.database import Relation
from crdtsync.hub.connectors.sql import literal, quote
from crdtsync.hub.connectors.sql.share_filter import Dialect, KeyPart, ShareFilter
from crdtsync.hub.spec import Flow

INTEGERS = ("smallint", "integer", "bigint")
REGULAR = ("uuid", "date")
TEXTS = ("text", "character varying", "character", "citext")  # as text, a char(n) loses its padding, as in the hub

DIALECT = Dialect(
    joined=lambda texts: f"({' || '.join(texts)})",
    matches=lambda text, pattern: f"{text} ~ {literal(pattern)}",
    without=lambda text, characters: f"translate({text}, {literal(characters)}, '')",
    integer=lambda digits: f"{digits}::int8",
    digest=lambda text, digits: (
        f"('x' || left(encode(sha256(convert_to({text}, 'UTF8')), 'hex'), {digits}))::bit({4 * digits})::int8"
    ),
)


def share_filter(flow: Flow, table: Relation) -> ShareFilter:
    """Its condition is about a row `t`."""
    parts = {}
    for name, column in table.columns.items():
        type_, value = column.type.partition("(")[0], f"t.{quote(name)}"
        if type_ in INTEGERS + REGULAR + TEXTS:
            text = f'{value}::text COLLATE "C"'
            parts[name] = KeyPart(
                "integer" if type_ in INTEGERS else "text" if type_ in TEXTS else "regular", value, text
            )
    return ShareFilter(flow, parts, DIALECT)
