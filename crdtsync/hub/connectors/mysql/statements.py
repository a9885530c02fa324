"""The statements in the log, and which tables they may have changed without events for their rows."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

from crdtsync.hub.connectors.mysql.binlog import HEADER, KIND_AT, Kind, Reader, inflated
from crdtsync.hub.connectors.mysql.charsets import utf8
from crdtsync.hub.connectors.mysql.tables import QUOTED, Name

LOAD_FIELDS = 13  # further bytes in the event of LOAD DATA
SQL_MODE, AUTO_INCREMENT = 1, 3  # the codes of a session's variables in the event of a statement
ANSI_QUOTES, NO_BACKSLASH_ESCAPES = 1 << 2, 1 << 20  # within sql_mode
VARIABLE_BYTES = {0: 4, SQL_MODE: 8, 6: 0, AUTO_INCREMENT: 4}  # of the first ones; the catalog says its own length
MODIFIERS = {"OR", "REPLACE", "ONLINE", "IGNORE"}
WITHOUT_ROWS = {"GRANT", "REVOKE", "FLUSH", "ANALYZE", "OPTIMIZE", "INSTALL", "UNINSTALL", "SET"}
DEFINITIONS = {"CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE", "REPAIR"}
# After DROP or RENAME in ALTER TABLE, these words name no column.
NO_COLUMNS = {"INDEX", "KEY", "PRIMARY", "FOREIGN", "CONSTRAINT", "CHECK", "PARTITION"}
NO_COLUMN_PAIRS = (["PERIOD", "FOR"], ["PERIOD", "IF"], ["SYSTEM", "VERSIONING"])  # the first word alone names one
# The parts of ALTER TABLE that leave the values of all rows as they are.
HARMLESS = re.compile(
    r"(ADD|DROP|RENAME) (CONSTRAINT|INDEX|KEY|UNIQUE|FOREIGN|FULLTEXT|SPATIAL|CHECK)\b|ALTER .*\b(DEFAULT|VISIBLE)\b"
    r"|(AUTO_INCREMENT|COMMENT|ALGORITHM|LOCK)( =)?( \w+)?$|(ENABLE|DISABLE) KEYS$"
)
CONDITIONAL = re.compile(r"(ADD|DROP) (?:COLUMN )?IF (?:NOT )?EXISTS (`[^`]+`|[\w$]+)(?: |$)")
WHOLE_TABLE = ""  # in `Migration.ensures`, in place of a column
# The hub reserves ids so.  It changes neither the rows nor the definition.
RESERVATION = re.compile(rf"ALTER TABLE {QUOTED}\.{QUOTED} AUTO_INCREMENT = \d+")


class Statement(NamedTuple):
    database: str  # the session's default
    text: str
    sql_mode: int = 0


class Migration(NamedTuple):
    """A statement about tables."""

    verb: str  # such as "ALTER"
    tables: list[Name]  # an empty name stands for all of a database
    changes_rows: bool
    # If it only adds what is missing and drops what is there: each such column, and whether it exists afterwards.
    ensures: frozenset[tuple[str, bool]] = frozenset()


def statement_in(event: bytes) -> Statement:
    reader = Reader(event, HEADER + 8)  # after the session and the duration
    name_size = reader.number(1)
    reader.take(2)  # an error number
    variables = reader.number(2)
    reader.take(variables + (LOAD_FIELDS if event[KIND_AT] == Kind.EXECUTE_LOAD_QUERY else 0))
    database, text = reader.take(name_size + 1)[:-1], event[reader.at :]
    text = inflated(text) if event[KIND_AT] == Kind.QUERY_COMPRESSED else text
    return Statement(utf8(database), utf8(text), _variable_in(event, SQL_MODE))


def increment_offset_in(event: bytes) -> int:
    """Return the `auto_increment_offset` of a statement's session."""
    return _variable_in(event, AUTO_INCREMENT) >> 16 or 1


def _variable_in(event: bytes, wanted: int) -> int:
    """Return one of the first variables of a statement's session, or 0 if the event lacks it."""
    reader = Reader(event, HEADER + 11)
    size = reader.number(2)
    reader.take(LOAD_FIELDS if event[KIND_AT] == Kind.EXECUTE_LOAD_QUERY else 0)
    end = reader.at + size
    while reader.at < end and (code := reader.number(1)) in VARIABLE_BYTES:
        if code == wanted:
            return reader.number(VARIABLE_BYTES[code])
        reader.take(VARIABLE_BYTES[code] or reader.number(1))
    return 0


@cache
def _token_pattern(sql_mode: int) -> re.Pattern[str]:
    """Strings and comments are skipped.  Of a comment that the server executes, only the marks are."""
    string = "Q[^Q]*Q" if sql_mode & NO_BACKSLASH_ESCAPES else r"Q(?:[^Q\\]|\\.)*Q"
    single, double = (string.replace("Q", quote) for quote in "'\"")
    # Double quotes stay a token in every mode, since the server's own statements may have them around a name.
    quoted = '"[^"]*"' if sql_mode & ANSI_QUOTES else double
    return re.compile(
        rf"/\*M?!\d*|\*/|/\*.*?\*/|(?:--\s|\#)[^\n]*|{single}"
        rf"|(`(?:[^`]|``)*`|(?:{quoted})+|[\w$\x80-\U0010ffff]+|[.,()=])",
        re.DOTALL,
    )


def _tokens(statement: Statement) -> Iterator[str]:
    pattern = _token_pattern(statement.sql_mode & (ANSI_QUOTES | NO_BACKSLASH_ESCAPES))
    return (match[1] for match in pattern.finditer(statement.text) if match[1])


def _unquoted(token: str) -> str:
    return token[1:-1].replace(token[0] * 2, token[0]) if token[0] in '`"' else token


def mentions(statement: Statement, databases: set[str]) -> bool:
    """Whether a statement that changes rows may reach one of the databases, whose names are in lower case."""
    names = (_unquoted(token).lower() for token in _tokens(statement))
    return statement.database.lower() in databases or not databases.isdisjoint(names)


def migration_in(statement: Statement) -> Migration | None:
    """None for a statement that changes rows, such as UPDATE.  One about other things has no tables."""
    tokens = list(_tokens(statement))
    words = [token.upper() for token in tokens]
    if words[:2] == ["SET", "STATEMENT"] and "FOR" in words:
        start = words.index("FOR") + 1
        tokens, words = tokens[start:], words[start:]
    verb = words[0] if words else "SET"
    if verb not in DEFINITIONS:
        return Migration(verb, [], False) if verb in WITHOUT_ROWS else None
    at = next((at for at, word in enumerate(words) if at and word not in MODIFIERS), len(words) - 1)
    subject = words[at]
    if subject in ("DATABASE", "SCHEMA") and (verb == "DROP" or "REPLACE" in words[:at]):
        return Migration("DROP", [(_names(tokens, words, [at + 1], "")[0][1], "")], True)
    if subject in ("TABLE", "TABLES"):
        at += 1
    elif verb != "TRUNCATE":
        return Migration(verb, [], False)
    if verb == "ALTER":
        return _alteration(tokens, words, at, statement.database)
    others = [place + 1 for place, word in enumerate(words) if word in (",", "TO") and verb != "CREATE"]
    ensures = frozenset([(WHOLE_TABLE, True)] if verb == "CREATE" and words[at : at + 2] == ["IF", "NOT"] else [])
    return Migration(verb, _names(tokens, words, [at, *others], statement.database), True, ensures)


class Renaming(NamedTuple):
    table: Name
    name: Name | None  # afterwards.  None if it was dropped, or replaced by a new table
    columns: dict[str, str]  # the new names by the old ones in lower case.  Empty for one that was dropped


def renames_in(statement: Statement) -> list[Renaming]:
    """What a statement does to the names of tables and columns, in order."""
    if (migration := migration_in(statement)) is None or not migration.tables:
        return []
    tables = migration.tables
    if migration.verb == "RENAME":
        return [Renaming(old, new, {}) for old, new in zip(tables[::2], tables[1::2], strict=False)]
    tokens = list(_tokens(statement))
    words = [token.upper() for token in tokens]
    if migration.verb == "DROP" or (migration.verb == "CREATE" and words[1] == "OR"):
        return [Renaming(table, None, {}) for table in tables]
    if migration.verb != "ALTER":
        return []
    name, columns = tables[0], dict[str, str]()
    for at in _beginnings_of_parts(words):
        first = _after_condition(words, at + 1 + (words[at + 1 : at + 2] == ["COLUMN"]))
        names = [*map(_unquoted, tokens[first : first + 3]), "", ""]
        is_column = words[at + 1 : at + 2] == ["COLUMN"] or not NO_COLUMNS.intersection(words[at + 1 : at + 2])
        is_column &= words[at + 1 : at + 3] not in NO_COLUMN_PAIRS
        if words[at] == "CHANGE" or (words[at] == "DROP" and is_column):
            columns[names[0].lower()] = names[1] if words[at] == "CHANGE" else ""
        elif words[at : at + 2] == ["RENAME", "COLUMN"]:
            columns[names[0].lower()] = names[2]
        elif words[at] == "RENAME" and is_column:
            name = _names(tokens, words, [at + 1 + (words[at + 1] in ("TO", "AS"))], statement.database)[0]
    columns = {old: new for old, new in columns.items() if old != new}
    return [Renaming(tables[0], name, columns)] if columns or name != tables[0] else []


def _beginnings_of_parts(words: list[str]) -> Iterator[int]:
    """Yield the index of the first word of each comma-separated part of an ALTER TABLE."""
    at = _after_condition(words, words.index("TABLE") + 1)
    at += 3 if words[at + 1 : at + 2] == ["."] else 1
    at += {"WAIT": 2, "NOWAIT": 1}.get("".join(words[at : at + 1]), 0)
    depth = 0
    for place in range(at, len(words)):
        if not depth and (place == at or words[place - 1] == ","):
            yield place
        depth += (words[place] == "(") - (words[place] == ")")


def _alteration(tokens: list[str], words: list[str], start: int, database: str) -> Migration:
    """Other tables are named by RENAME, and by the exchange or the conversion of a partition."""
    others = [at + 1 for at, word in enumerate(words) if at > start and word in ("RENAME", "TO", "AS", "TABLE")]
    others = [at for at in others if words[at - 1] not in ("TO", "AS") or words[at - 2] == "RENAME"]
    start = _after_condition(words, start)
    rest = " ".join(words[start + (3 if words[start + 1 : start + 2] == ["."] else 1) :])
    count = 1
    while count:  # commas in parentheses do not end a part
        rest, count = re.subn(r"\([^()]*\)", "", rest)
    is_harmless = "IGNORE" not in words[:start] and all(HARMLESS.match(part.strip()) for part in rest.split(","))
    return Migration("ALTER", _names(tokens, words, [start, *others], database), not is_harmless, _ensured(rest))


def _ensured(parts: str) -> frozenset[tuple[str, bool]]:
    """Return `Migration.ensures` for the parts of ALTER TABLE."""
    found = [CONDITIONAL.match(part.strip()) for part in parts.split(",")]
    columns = {_unquoted(match[2]): match[1] == "ADD" for match in found if match}
    return frozenset(columns.items() if len(columns) == len(found) else ())


def _after_condition(words: list[str], at: int) -> int:
    return words.index("EXISTS", at) + 1 if words[at : at + 1] == ["IF"] else at


def _names(tokens: list[str], words: list[str], places: list[int], database: str) -> list[Name]:
    names = []
    for at in (_after_condition(words, place) for place in places):
        parts = [_unquoted(token) for token in tokens[at : at + 3]]
        if len(parts) == 3 and tokens[at + 1] == ".":
            names.append((parts[0], parts[2]))
        elif parts:
            names.append((database, parts[0]))
    # A name that a session has spelled in another character set than UTF-8 may be any.
    return [(within, table if table.isprintable() else "") for within, table in names]
