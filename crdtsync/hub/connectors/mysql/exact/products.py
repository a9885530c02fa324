"""Rewrites SQL for a server of the other product or of an older version, where that has another way to say a thing."""

from __future__ import annotations

import re
from itertools import pairwise

from crdtsync.hub.connectors.mysql.database import Database, quote
from crdtsync.hub.connectors.mysql.exact import collations, constraint_names
from crdtsync.hub.connectors.mysql.exact.tables import MySQLObject
from crdtsync.hub.connectors.mysql.guards import lexicon_of
from crdtsync.hub.connectors.mysql.sessions import Server
from crdtsync.hub.connectors.mysql.tables import JSON_CHECK, QUOTED
from crdtsync.hub.connectors.sql.definitions import default_span
from crdtsync.hub.connectors.sql.tokens import ESCAPED_STRING, tokens

OF_MARIADB_ONLY = {"uuid": "CHAR(36)", "inet4": "VARCHAR(15)", "inet6": "VARCHAR(45)"}
VECTOR_STAND_IN = "blob"  # which takes the same bytes, and has room for the longest vector
NOT_ENFORCED = "/*!80016 NOT ENFORCED */"
INVISIBLE_COLUMN, INVISIBLE_INDEX = "/*!80023 INVISIBLE */", "/*!80000 INVISIBLE */"
VERSIONED = re.compile(rf"{ESCAPED_STRING}|{QUOTED}|/\*!\d+ \w+ \*/")  # texts and names too, which may look like one
INTRODUCED = re.compile(rf"(?:\b_utf8mb4)?({ESCAPED_STRING}|{QUOTED})")  # names too, which may contain a quote
COLUMN = re.compile(rf"(?:(?<=\n  )|(?<=ADD COLUMN )|(?<= MODIFY ))({QUOTED}) (\w+)([^\n]*?)(?=,?\n|$)")
TEXT_FORM = re.compile(r"^ CHARACTER SET \w+ COLLATE \w+")
PLAIN_DEFAULT = re.compile(r"NULL|\(.*|current_timestamp\(\d?\)", re.DOTALL)
CONSTANT = re.compile(r"[bx]?'.*'|[-\d.e+]+", re.DOTALL)
OTHER_MODES = ("NO_AUTO_CREATE_USER", "TIME_TRUNCATE_FRACTIONAL")  # neither changes what a program does with rows


def statement_for(db: Database, wanted: MySQLObject, statement: str) -> str:
    server, statement = db.server, _with_known_collations(db, wanted, statement)
    if not wanted.id.table or wanted.id.kind == "trigger":
        return statement
    if not has_vectors(server.is_mariadb, server.version):
        statement = COLUMN.sub(_without_vector, statement)
    if wanted.is_from_mariadb == server.is_mariadb:
        return statement
    return _for_mariadb(server, wanted, statement) if server.is_mariadb else _for_mysql(wanted, statement)


def has_vectors(is_mariadb: bool, version: tuple[int, ...]) -> bool:
    return version >= ((11, 7) if is_mariadb else (9, 0))


def sql_mode_for(server: Server, wanted: MySQLObject) -> str:
    is_own = wanted.is_from_mariadb == server.is_mariadb
    return ",".join(mode for mode in wanted.sql_mode.split(",") if is_own or mode not in OTHER_MODES)


def _with_known_collations(db: Database, wanted: MySQLObject, statement: str) -> str:
    found = [token for token in tokens(statement, lexicon_of(wanted.sql_mode)) if token.word != "="]
    named = [token for before, token in pairwise(found) if before.word == "COLLATE" and token.name]
    nearest = {name: collations.nearest_in(db, name) for name in {token.name for token in named}}
    for token in reversed(named):
        if nearest[token.name] != token.name:
            statement = statement[: token.start] + nearest[token.name] + statement[token.end :]
    return statement


def _without_vector(match: re.Match[str]) -> str:
    name, type_, rest = match.groups()
    return f"{name} {VECTOR_STAND_IN}{rest.partition(')')[2]}" if type_ == "vector" else match[0]


def _for_mariadb(server: Server, wanted: MySQLObject, statement: str) -> str:
    """MariaDB skips the comments in which MySQL puts what it has had since 5.7."""
    if wanted.id.kind == "check" and wanted.line.endswith(NOT_ENFORCED):
        # MariaDB enforces every check.  This one keeps the name, so that a change of the model can replace it.
        return statement.replace(wanted.line, f"CONSTRAINT {quote(wanted.id.name)} CHECK (1)")
    # After the name of a character set, MariaDB would store 'é' as 'xC3xA9'.
    statement = INTRODUCED.sub(lambda match: match[0] if match[0].isascii() else match[1], statement)
    spellings = {INVISIBLE_COLUMN: "INVISIBLE"} | ({INVISIBLE_INDEX: "IGNORED"} if server.version >= (10, 6) else {})
    return VERSIONED.sub(lambda match: spellings.get(match[0], match[0]), statement)


def _for_mysql(wanted: MySQLObject, statement: str) -> str:
    if wanted.id.kind == "check":
        return constraint_names.renamed(statement, wanted.id.name)
    for token in reversed(tokens(statement, lexicon_of(""))):
        if token.word == "IGNORED":  # of an index.  The server quotes every name
            statement = f"{statement[: token.start]}INVISIBLE{statement[token.end :]}"
    return COLUMN.sub(_column_for_mysql, statement)


def _column_for_mysql(match: re.Match[str]) -> str:
    """MySQL has a type for JSON, and takes most defaults only in parentheses."""
    name, type_, rest = match.groups()
    if JSON_CHECK.search(rest):
        type_, rest = "json", TEXT_FORM.sub("", JSON_CHECK.sub("", rest))
    line = f"{name} {OF_MARIADB_ONLY.get(type_, type_)}{rest}"
    if (span := default_span(line, lexicon_of(""))) is None or PLAIN_DEFAULT.fullmatch(default := line[slice(*span)]):
        return line
    if CONSTANT.fullmatch(default) and not type_.endswith(("text", "blob", "json")):
        return line
    return f"{line[: span[0]]}({default}){line[span[1] :]}"
