"""Recovers the characters of a text's default that the server's catalogue garbles, because it is in utf8mb3.

| an emoji in the default of         | information_schema   | SHOW CREATE TABLE |
|------------------------------------|----------------------|-------------------|
| MariaDB's CHAR or VARCHAR          | `?`                  | `?`               |
| MariaDB's TEXT                     | `????`               | intact            |
| MySQL's CHAR or VARCHAR            | `?`                  | in hexadecimal    |
| MySQL's TEXT, or other expressions | its bytes as Latin-1 | `????`            |

An enum's default is left alone.  It has to be one of the labels, which are garbled in the same way.
"""

from __future__ import annotations

import re

from crdtsync.hub.connectors.mysql.charsets import Charsets
from crdtsync.hub.connectors.mysql.database import quote, text_literal
from crdtsync.hub.connectors.mysql.queries import Name, qualified
from crdtsync.hub.connectors.mysql.reader import Reader
from crdtsync.hub.connectors.sql.tokens import ESCAPED_STRING

BEYOND_UTF8MB3 = re.compile("[\U00010000-\U0010ffff]")


def shown_in(definition: str, column: str) -> re.Match[str] | None:
    """Find a column's default in its table's SQL.  Group 1 is a text, or the line from an expression on."""
    return re.search(rf"\n  {re.escape(quote(column))} [^'\n]*? DEFAULT ({ESCAPED_STRING}|0x\w+|\(.*)", definition)


def of_mariadb(reader: Reader, table: Name, column: str, shown: str) -> str:
    """Return the default as SQL."""
    if BEYOND_UTF8MB3.search(shown):
        return shown
    # DEFAULT() needs a row.  A join with the table itself would give NULL for a column that is NOT NULL.
    rows = f"(SELECT 1) one LEFT JOIN (SELECT {quote(column)} FROM {qualified(table)} LIMIT 0) t ON FALSE"
    value = reader.fresh_rows([f"SELECT DEFAULT(t.{quote(column)}) FROM {rows}"])[0][0][0]
    return text_literal(value).replace('\\"', '"') if BEYOND_UTF8MB3.search(value or "") else shown


def of_mysql_constant(reader: Reader, charset: str, shown: str) -> str:
    """Return the bare value of a default that is shown in hexadecimal."""
    return str(Charsets(reader.db).decoder(charset)(bytes.fromhex(shown[2:])))


def of_mysql_expression(listed: str, shown: str) -> tuple[str, str]:
    """Return what information_schema should have listed, and what SHOW CREATE should have shown."""
    try:
        listed = listed.encode("latin-1").decode()
    except UnicodeError:  # it is not garbled, or is in another character set
        return listed, shown
    expression = re.sub(r"\\(['\\])", r"\1", listed)
    return listed, shown.replace(BEYOND_UTF8MB3.sub("????", expression), expression, 1)
