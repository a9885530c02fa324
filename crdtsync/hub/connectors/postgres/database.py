"""Connections to PostgreSQL, and what its catalog says about a table."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import psycopg2
from psycopg2 import errors, extensions

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.postgres import values
from crdtsync.hub.connectors.postgres.settings import Settings
from crdtsync.hub.connectors.sql import quote

SERVER_VERSION_MIN = 14_0000  # pgoutput passes on logical messages, which mark the hub's own writes
CONNECTION_DEFAULTS = {
    "application_name": "crdtsync",
    "connect_timeout": 10,
    "keepalives_idle": 15,
    "keepalives_interval": 5,
    "keepalives_count": 3,
    "tcp_user_timeout": 30_000,
}
# The parsers in `values` depend on these formats.
SESSION = """
    SET DateStyle = ISO; SET IntervalStyle = iso_8601; SET TimeZone = UTC; SET extra_float_digits = 3;
    SET bytea_output = hex; SET standard_conforming_strings = on; SET default_transaction_isolation = 'read committed';
    SELECT set_config('synchronous_commit', 'local', false) WHERE current_setting('synchronous_commit') = 'off'
"""
AS_TEXT = dict.fromkeys(extensions.string_types, extensions.UNICODE)  # psycopg2's compiled caster, for every type
OPEN_TRANSACTION = (extensions.TRANSACTION_STATUS_INTRANS, extensions.TRANSACTION_STATUS_INERROR)

TABLE = """
    SELECT c.oid, nspname, relname, format('%I.%I', nspname, relname), relkind, relreplident, relpersistence = 'p',
        (SELECT json_agg(json_build_array(
                attname, format_type(atttypid, atttypmod), atttypid::int8, attnotnull, attgenerated != '',
                (SELECT typtype IN ('b', 'e') AND typarray != 0 AND typdelim = ',' AND typname != 'json'
                    AND (atttypmod < 0 OR typname IN ('numeric', 'timestamp', 'timestamptz', 'varchar'))
                    FROM pg_type WHERE oid = atttypid),
                CASE WHEN atttypid = 'varchar'::regtype AND atttypmod >= 0 THEN atttypmod - 4 END
            ) ORDER BY attnum)
            FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped),
        (SELECT json_agg(json_build_array(
                ARRAY(SELECT attname FROM unnest(indkey) WITH ORDINALITY k (number, rank)
                    JOIN pg_attribute ON attrelid = c.oid AND attnum = number WHERE rank <= indnkeyatts ORDER BY rank),
                indexrelid::regclass::text, indisunique AND indpred IS NULL,
                indimmediate AND (relreplident = 'd' AND indisprimary OR relreplident = 'i' AND indisreplident),
                indimmediate) ORDER BY NOT indisprimary, indexrelid)
            FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indexprs IS NULL),
        relkind = 'p' OR relhasrules OR relrowsecurity
            OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND (NOT tgisinternal OR tgfoid IN (
                '"RI_FKey_cascade_upd"'::regproc, '"RI_FKey_setnull_upd"'::regproc, '"RI_FKey_setdefault_upd"'::regproc
            )))
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE c.oid = to_regclass($1) AND relkind IN ('r', 'p')
"""


@dataclass
class Column:
    type: str  # as SQL
    parser: values.Parser | None
    not_null: bool
    generated: bool
    scalar: bool  # an array of its type takes the same texts as the column, with the exception of `length_max`
    length_max: int | None  # of a varchar


@dataclass
class Index:
    columns: list[str]
    sql: str  # its name
    unique: bool
    identity: bool  # it is the table's replica identity
    immediate: bool


@dataclass
class Relation:
    """A table."""

    oid: int
    schema: str
    name: str
    sql: str  # its qualified and quoted name
    partitioned: bool
    logged: bool
    columns: dict[str, Column]
    indexes: list[Index]  # the primary key first
    identity: list[str]  # the columns that the stream reports of a deleted row
    reactive: bool  # an insert or update may do more or less than it says: triggers, rules, policies or cascades

    @property
    def rows(self) -> str:
        """Its rows in SQL: with those of its partitions, and without those of tables that inherit from it."""
        return self.sql if self.partitioned else f"ONLY {self.sql}"

    @property
    def row_keys(self) -> list[Index]:
        """The indexes that tell all rows apart."""
        return [i for i in self.indexes if i.unique and all(self.columns[name].not_null for name in i.columns)]

    @cached_property
    def parsers(self) -> values.Columns:
        return [(name, column.parser) for name, column in self.columns.items()]


class MissingTable(Unavailable):
    """A flow's resource does not exist."""


@contextmanager
def unavailable_on_error() -> Iterator[None]:
    try:
        yield
    except psycopg2.Error as error:
        message = error.diag.message_primary or " ".join(str(error).split())
        advice = " `crdtsync hub check` shows what to change." if (error.pgcode or "")[:2] in ("42", "55") else ""
        raise Unavailable(f"PostgreSQL: {message.rstrip('.')}.{advice}") from None


def table_name(resource: str) -> str:
    """A resource, `table` or `schema.table`, in SQL."""
    return ".".join(map(quote, resource.split(".", 1)))


class Database:
    """One connection in autocommit mode, opened on first use."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._opened: list[Any] = []
        self._parsers: dict[int, values.Parser | None] = dict(values.PARSERS)
        self._prepared: bool | None = None  # whether the session has the query TABLE; None: not yet tried

    def connect(self, factory: Any = None) -> Any:
        """Another connection, which `close` closes too."""
        given: dict[str, Any] = {**CONNECTION_DEFAULTS, **extensions.parse_dsn(self.settings.dsn)}
        given |= {"password": self.settings.password} if self.settings.password else {}
        connection = psycopg2.connect(connection_factory=factory, **{**given, "client_encoding": "UTF8"})
        self._opened.append(connection)
        if connection.server_version < SERVER_VERSION_MIN:
            raise Unavailable(f"The server is PostgreSQL {connection.server_version // 10_000}. Use 14 or later.")
        if factory is None:  # a replication connection is always in autocommit mode
            connection.autocommit = True
        connection.cursor().execute(f"SET statement_timeout = {int(self.settings.timeout * 1000)}; {SESSION}")
        return connection

    @cached_property
    def connection(self) -> Any:
        return self.connect()

    def close(self) -> None:
        self.__dict__.pop("connection", None)
        self._prepared = None
        while self._opened:
            self._opened.pop().close()

    def query(self, statement: str, *parameters: Any, as_text: bool = False) -> list[Any]:
        """The rows of a statement.  One that holds users' names takes `literal` values, because a name may have a %."""
        with self.connection.cursor() as cursor:
            if as_text:
                cursor.string_types = AS_TEXT
            cursor.execute(statement, parameters or None)
            rows: list[Any] = cursor.fetchall() if cursor.description else []
            return rows

    def one(self, statement: str, *parameters: Any) -> Any:
        rows = self.query(statement, *parameters)
        return rows[0][0] if rows else None

    def literal(self, value: Any) -> str:
        with self.connection.cursor() as cursor:
            return str(cursor.mogrify("%s", (value,)).decode())

    def lsn(self) -> int:
        """How far the server has flushed its write-ahead log."""
        return int(self.one("SELECT pg_current_wal_flush_lsn() - '0/0'"))

    def parser(self, oid: int) -> values.Parser | None:
        """The parser of a type; None if its values stay text."""
        if oid not in self._parsers:
            query = "SELECT typbasetype, typelem, typinput = 'array_in'::regproc AND typdelim = ',' FROM pg_type"
            base, element, is_array = next(iter(self.query(f"{query} WHERE oid = %s", oid)), (0, 0, False))
            if base:
                self._parsers[oid] = self.parser(base)
            else:
                self._parsers[oid] = values.array_of(self.parser(element)) if is_array else None
        return self._parsers[oid]

    def table(self, resource: str) -> Relation:
        return self._describe(table_name(resource), resource)

    def partitions(self, table: Relation) -> list[Relation]:
        query = "SELECT relid::text FROM pg_partition_tree(%s::oid) WHERE isleaf"
        return [self._describe(name, name) for (name,) in self.query(query, table.oid)] if table.partitioned else []

    def _describe(self, name_sql: str, shown: str) -> Relation:
        if not (rows := self._catalog_rows(name_sql)):
            raise MissingTable(f"The database has no table {shown!r}. Create it, or correct `resource`.")
        oid, schema, name, sql, kind, identity, logged, attributes, index_rows, reactive = rows[0]
        columns = {name: Column(type_, self.parser(oid), *rest) for name, type_, oid, *rest in attributes or ()}
        indexes = [Index(*row) for row in index_rows or ()]
        reported = list(columns) if identity == "f" else next((i.columns for i in indexes if i.identity), [])
        return Relation(oid, schema, name, sql, kind == "p", logged, columns, indexes, reported, reactive)

    def _catalog_rows(self, name_sql: str) -> list[Any]:
        """Every batch asks, and planning the query costs several times as much as running it.  So it is prepared."""
        argument = self.literal(name_sql)
        if self._prepared is not False:
            prepare = "" if self._prepared else f"PREPARE crdtsync_table (text) AS {TABLE};"
            try:
                self._prepared = True
                return self.query(f"{prepare} EXECUTE crdtsync_table ({argument})")
            except (errors.InvalidSqlStatementName, errors.DuplicatePreparedStatement):
                self._prepared = False  # a pooler gives each transaction another session
        return self.query(TABLE.replace("$1", argument))


class Transaction:
    """A context that commits at its end, or rolls back.  Statements without a result share a later round trip."""

    def __init__(self, db: Database) -> None:
        self._db, self._unsent = db, ["BEGIN"]

    def __enter__(self) -> Transaction:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None:
                self.query("COMMIT")
        finally:
            if self._db.connection.info.transaction_status in OPEN_TRANSACTION:
                self._db.query("ROLLBACK")

    def add(self, statement: str) -> None:
        """Run a statement before the next query, which raises its error."""
        self._unsent.append(statement)

    def query(self, statement: str, *, as_text: bool = False) -> list[Any]:
        statements, self._unsent = [*self._unsent, statement], []
        return self._db.query("; ".join(statements), as_text=as_text)
