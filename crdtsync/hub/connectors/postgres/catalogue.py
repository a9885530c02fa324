"""Describes the tables of a PostgreSQL database in the terms of `crdtsync.hub.kit.catalogue`, and creates tables."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from typing import Any

from psycopg2.errors import InsufficientPrivilege

from crdtsync.hub.connectors.postgres import details, guards, migrations, rules
from crdtsync.hub.connectors.postgres.alterations import PostgresAlterations
from crdtsync.hub.connectors.postgres.database import Database, unavailable_on_error
from crdtsync.hub.connectors.postgres.relations import OTHER_KINDS, column_names_sql, table_name, tree_sql
from crdtsync.hub.connectors.postgres.schema import extensions, queries, reading
from crdtsync.hub.connectors.postgres.schema.entries import PostgresObject
from crdtsync.hub.connectors.postgres.schema.writing import SchemaWriter
from crdtsync.hub.connectors.postgres.sequences import PostgresSequences
from crdtsync.hub.connectors.sql import ddl, literal, quote
from crdtsync.hub.connectors.sql.closest import closest
from crdtsync.hub.connectors.sql.formula_reader import NoCounterpart
from crdtsync.hub.kit.catalogue import (
    LARGE_OBJECTS,
    OWN_PREFIXES,
    Catalogue,
    Closest,
    Column,
    ColumnKind,
    ForeignKey,
    ObjectId,
    SchemaObject,
    SchemaRefused,
    TableDefinition,
)
from crdtsync.hub.kit.migrations import Identities, TableIdentity
from crdtsync.hub.kit.rules import Formula, Rule

KINDS: dict[str, ColumnKind] = {
    **dict.fromkeys(("int2", "int4", "int8", "oid"), "integer"),
    **dict.fromkeys(("float4", "float8"), "float"),
    **dict.fromkeys(("text", "varchar", "bpchar", "name", "citext"), "text"),
    **dict.fromkeys(("timestamp", "timestamptz"), "datetime"),
    **dict.fromkeys(("json", "jsonb"), "json"),
    "numeric": "decimal",
    "bool": "boolean",
    "bytea": "bytes",
    "date": "date",
    "time": "time",
    "uuid": "uuid",
}
BYTES = {"int2": 2, "int4": 4, "int8": 8, "oid": 8, "float4": 4, "float8": 8}
TYPES = {
    "boolean": "boolean",
    "bytes": "bytea",
    "date": "date",
    "time": "time",
    "duration": "interval",
    "uuid": "uuid",
    "json": "jsonb",
}
ACTIONS = {"a": "NO ACTION", "r": "RESTRICT", "c": "CASCADE", "n": "SET NULL", "d": "SET DEFAULT"}
POINTERS = ("oid", "_oid", "_lo")  # types.  `lo` is a domain over `oid`, and the others are their arrays
ENUM_LABEL_MAX = 63
INDEXED_CHARACTERS = 600  # of four bytes each, that always fit into an index
# The type citext, and whether the role could create it.  Unlike a collation that ignores case, it works with LIKE.
CITEXT = """
    SELECT has_type, NOT has_type AND has_database_privilege(current_database(), 'CREATE') AND EXISTS (
        SELECT FROM pg_available_extensions WHERE name = 'citext' AND installed_version IS NULL)
    FROM (SELECT to_regtype('citext') IS NOT NULL) found (has_type)
"""
CAST = re.compile(r"::[\w .\"]+$")
# The snapshot changes whenever a transaction that has written ends, anywhere on the server.  A restore restarts that.
DATA_VERSION = "SELECT extract(epoch FROM pg_postmaster_start_time())::text || '/' || pg_current_snapshot()::text"


def _resource(oid: str) -> str:
    """SQL for the shortest resource that names a table."""
    return f"""(
        SELECT CASE WHEN pg_table_is_visible(r.oid) AND strpos(relname, '.') = 0 THEN relname::text
            ELSE nspname || '.' || relname END
        FROM pg_class r JOIN pg_namespace s ON s.oid = r.relnamespace WHERE r.oid = {oid})"""


# A column of a domain is described by the type at the bottom of the domain.  Without OFFSET, the planner reads all of
# pg_type for each column.
TABLES = f"""
    SELECT {_resource("c.oid")}, relname, CASE WHEN pg_table_is_visible(c.oid) THEN '' ELSE nspname END, relkind,
        relpersistence = 'p',
        has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE'),
        (SELECT json_agg(json_build_object(
                'name', attname, 'declared', format_type(base.oid, base.modifier), 'type', typname,
                'built_in', typnamespace = 'pg_catalog'::regnamespace, 'enum', typtype = 'e',
                'array', typcategory = 'A', 'not_null', {queries.HAS_NO_NULLS}, 'identity', attidentity != '',
                'computed', attgenerated != '', 'default', pg_get_expr(adbin, adrelid)) ORDER BY attnum)
            FROM pg_attribute LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum, LATERAL (
                WITH RECURSIVE chain (oid, modifier, depth) AS (
                    SELECT atttypid, atttypmod, 0 UNION ALL
                    SELECT typbasetype, typtypmod, depth + 1
                    FROM chain, LATERAL (SELECT * FROM pg_type WHERE oid = chain.oid AND typtype = 'd' OFFSET 0) d)
                SELECT * FROM chain ORDER BY depth DESC LIMIT 1) base JOIN pg_type t ON t.oid = base.oid
            WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped),
        (SELECT json_agg(json_build_array(indisprimary, {column_names_sql("c.oid", "indkey[:indnkeyatts - 1]")})
                ORDER BY indexrelid)
            FROM pg_index WHERE indrelid = c.oid AND indisunique AND indisvalid
                AND indpred IS NULL AND indexprs IS NULL),
        (SELECT json_agg(json_build_array(
                {column_names_sql("conrelid", "conkey")}, {_resource("confrelid")},
                {column_names_sql("confrelid", "confkey")}, confdeltype, confupdtype, condeferrable,
                convalidated AND conrelid = c.oid) ORDER BY conrelid != c.oid, f.oid)
            FROM pg_constraint f WHERE contype = 'f' AND conrelid = ANY (CASE relkind
                WHEN 'p' THEN ARRAY(SELECT oid FROM ({tree_sql("c.oid")}) tree) ELSE ARRAY[c.oid] END)
            AND (conparentid = 0 OR conrelid = c.oid) AND NOT EXISTS (
                SELECT FROM pg_constraint whole WHERE whole.oid = f.conparentid AND whole.conrelid = c.oid))
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p', 'v', 'm', 'f')
"""
USERS_OWN = """
    AND NOT relispartition AND nspname != 'information_schema' AND nspname !~ '^pg_'
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')
    ORDER BY 1
"""


class PostgresDialect(ddl.Dialect):
    name = "postgres"
    numbering = "GENERATED BY DEFAULT AS IDENTITY"
    refers_ahead = False
    table_name = staticmethod(table_name)
    new_uuid = "gen_random_uuid()"
    advice_on_case = ", since the extension citext is missing and the role may not create it"

    def __init__(self, *, can_ignore_case: bool = False) -> None:
        self.can_ignore_case = can_ignore_case

    def has_enum(self, column: Column, table: TableDefinition) -> bool:
        """Each column has a type of its own, which a foreign key could not compare with another."""
        fits = all(len(label.encode()) <= ENUM_LABEL_MAX for label in column.labels)
        return bool(column.labels) and fits and not ddl.is_in_a_key(column, table)

    def default_of(self, column: Column) -> str:
        if column.kind in ("date", "datetime") and column.default.startswith(f"'{ddl.ZERO_DATE}"):
            return "'-infinity'"  # see `kit/stand_ins.py`
        is_array = column.dialect == self.name and column.declared.endswith("[]")
        return "'{}'" if is_array else super().default_of(column)

    def length_checks(self, table: TableDefinition) -> list[Rule]:
        found = []
        for column in table.columns:
            if column.size and self.type_of(column, table) == "citext":
                length = Formula("CHAR_LENGTH", (Formula.column(column.name),))
                condition = Formula("<=", (length, Formula("number", value=str(column.size))))
                found.append(Rule("check", f"{column.name}_length", condition=condition))
        return found

    def _index(self, name: str, rule: Rule, table: TableDefinition) -> str:
        """An ordinary index would make the table refuse a row with a long text."""
        texts = [column for column in table.columns if column.name in rule.columns()]
        if not (rule.has_prefix and rule.kind == "index" and any(map(_is_long, texts))):
            return super()._index(name, rule, table)
        if len(rule.plain_columns) != 1:
            raise NoCounterpart("it has only the beginnings of long values")
        return f"CREATE INDEX {name} ON {table_name(table.name)} USING hash ({quote(rule.plain_columns[0])})"

    def _stamp(self, name: str, column: Column, table: TableDefinition) -> str:
        function, stamp = rules.beside(table.name, name[1:-1].replace('""', '"')), quote(column.name)
        body = literal(f"BEGIN NEW.{stamp} := now(); RETURN NEW; END")
        is_due = f"(OLD.* *<> NEW.* AND OLD.{stamp} IS NOT DISTINCT FROM NEW.{stamp})"
        trigger = f"CREATE TRIGGER {name} BEFORE UPDATE ON {table_name(table.name)} FOR EACH ROW WHEN {is_due}"
        return f"CREATE OR REPLACE FUNCTION {function}() RETURNS trigger LANGUAGE plpgsql AS {body}; " + guards.guarded(
            f"{trigger} EXECUTE FUNCTION {function}()"
        )

    def type_of(self, column: Column, table: TableDefinition) -> str:
        if column.dialect == self.name:
            return column.declared
        if self.has_enum(column, table):
            return rules.beside(table.name, ddl.name_of(Rule("enum", column.name), table))
        if column.ignores_case and self.can_ignore_case:
            return "citext"
        if column.kind == "integer":
            needed = (column.size or 8) + column.unsigned
            if needed > 8 and not column.generated:
                return "numeric(20)"
            return "smallint" if needed <= 2 else "integer" if needed <= 4 else "bigint"
        if column.kind == "float":
            return "double precision"
        if column.kind == "decimal":
            return f"numeric({column.size}, {column.scale or 0})" if column.size else "numeric"
        if column.kind == "datetime":
            digits = "" if column.scale is None or column.scale >= 6 else f"({column.scale})"
            return ("timestamptz" if column.has_zone else "timestamp") + digits
        if column.kind == "text" and column.size and column.size <= 10 << 20:
            return f"varchar({column.size})"
        return TYPES.get(column.kind, "text")


def _is_long(column: Column) -> bool:
    return column.kind in ("text", "bytes") and (column.size is None or column.size > INDEXED_CHARACTERS)


class PostgresCatalogue(Catalogue):
    def __init__(self, db: Database, own_identities: Callable[[], list[int]] = list) -> None:
        self._db, self._schema, self._own_identities = db, SchemaWriter(db), own_identities

    def sequences(self) -> PostgresSequences:
        return PostgresSequences(self._db)

    def tables(self) -> list[TableDefinition]:
        with unavailable_on_error():
            rows = self._db.query(TABLES + USERS_OWN)
        return [_table(*row) for row in rows if not row[1].startswith(OWN_PREFIXES)]

    def table(self, name: str) -> TableDefinition | None:
        with unavailable_on_error():
            rows = self._db.prepared("crdtsync_definition", f"{TABLES} AND c.oid = to_regclass($1)", table_name(name))
        return _table(*rows[0]) if rows else None

    def data_version(self) -> str:
        with unavailable_on_error():
            return str(self._db.one(DATA_VERSION))

    def create_tables(self, tables: Sequence[TableDefinition]) -> None:
        with unavailable_on_error():
            missing = [table for table in tables if self._db.oid_of(table.name) is None]
            schemas = {table.name.partition(".")[0] for table in missing if "." in table.name}
            statements = [f"CREATE SCHEMA {quote(name)}" for name in sorted(schemas) if not self._has_schema(name)]
            columns = [(column, table) for table in missing for column in table.columns]
            dialect = self._dialect_for([column for column, _ in columns], installs=True)
            statements += [statement for each in columns for statement in self._enum_type(dialect, *each)]
            statements += dialect.create_tables(missing)
            if statements:
                self._db.query("; ".join(statements))  # as one transaction

    def add_column(self, table: str, column: Column) -> None:
        found = self.table(table)
        if found is not None and found.column(column.name) is None:
            with unavailable_on_error():
                dialect = self._dialect_for([column], installs=True)
                statements = [*self._enum_type(dialect, column, found), dialect.add_column(found, column)]
            self._alter("; ".join([*statements, *dialect.set_default(found, column)]))

    def allow_null(self, table: str, column: str) -> None:
        self._alter(f"ALTER TABLE {table_name(table)} ALTER COLUMN {quote(column)} DROP NOT NULL")

    def other_data(self) -> dict[str, str]:
        with unavailable_on_error():
            tables = extensions.tables_with_other_rows(self._db)
            has_large_objects = self._db.one("SELECT true FROM pg_largeobject_metadata LIMIT 1")
        found = {name: f"the rows of {name}, a table of the extension {owner}," for name, owner in tables.items()}
        return found | ({LARGE_OBJECTS: "large objects"} if has_large_objects else {})

    def extensions(self) -> list[str]:
        with unavailable_on_error():
            return extensions.names(self._db)

    def obstacles_to_extensions(self, names: Sequence[str]) -> dict[str, str]:
        with unavailable_on_error():
            return extensions.obstacles(self._db, names)

    def identities(
        self, tables: Mapping[str, TableDefinition], known: Mapping[str, TableIdentity], mark: Any
    ) -> Identities:
        with unavailable_on_error():
            return Identities(migrations.identities(self._db, list(tables)))

    def alterations(self) -> PostgresAlterations:
        return PostgresAlterations(self._db, self._schema, PostgresDialect(), self.table)

    def schema_version(self) -> str:
        with unavailable_on_error():
            return reading.version(self._db)

    def schema_objects(self) -> list[SchemaObject]:
        with unavailable_on_error():
            return list(reading.read_objects(self._db, self._own_identities()))

    def create_object(self, wanted: SchemaObject) -> None:
        self._schema.create(wanted)

    def update_object(self, wanted: SchemaObject, present: SchemaObject) -> None:
        self._schema.update(wanted, present)

    def interrupt(self) -> None:
        self._schema.interrupt()

    def one_change(self) -> AbstractContextManager[None]:
        return self._schema.one_change()

    def detailed(self, table: TableDefinition) -> TableDefinition:
        with unavailable_on_error():
            return details.detailed(self._db, table)

    def closest(self, table: TableDefinition) -> Closest:
        with unavailable_on_error():
            return closest(self._dialect_for(table.columns, installs=False), table)

    def put_rule(self, table: str, rule: Rule) -> None:
        if (found := self.table(table)) is None:
            raise SchemaRefused("the table is missing")
        try:
            with unavailable_on_error():
                statements = rules.statements(self._db, PostgresDialect(), found, rule)
        except NoCounterpart as error:
            raise SchemaRefused(str(error)) from None
        self._schema.create(PostgresObject(ObjectId("rule of a model", rule.name, table), tuple(statements)))

    def fitted(self, table: TableDefinition) -> TableDefinition:
        with unavailable_on_error():
            return ddl.with_longest(table, PostgresDialect(), self._db.one)

    def _dialect_for(self, columns: Sequence[Column], *, installs: bool) -> PostgresDialect:
        """`installs`: it creates the extension that they need."""
        if not any(column.ignores_case for column in columns):
            return PostgresDialect()
        ((has_citext, may_create),) = self._db.query(CITEXT)
        if installs and may_create:
            with suppress(InsufficientPrivilege):
                self._db.query("CREATE EXTENSION IF NOT EXISTS citext")
            return PostgresDialect(can_ignore_case=self._db.query(CITEXT)[0][0])
        return PostgresDialect(can_ignore_case=has_citext or may_create)

    def _enum_type(self, dialect: PostgresDialect, column: Column, table: TableDefinition) -> list[str]:
        """It outlasts a table that is dropped."""
        name = dialect.type_of(column, table)
        if not dialect.has_enum(column, table) or self._db.one("SELECT to_regtype(%s)", name):
            return []
        return [f"CREATE TYPE {name} AS ENUM ({', '.join(map(self._db.literal, column.labels))})"]

    def _alter(self, statement: str) -> None:
        """While it waits for the table's lock, all of the table's users wait behind it."""
        with unavailable_on_error():
            self._db.query(f"SET LOCAL lock_timeout = '2s'; {statement}")

    def _has_schema(self, name: str) -> bool:
        """CREATE SCHEMA IF NOT EXISTS needs the right to create one, even if it exists."""
        return bool(self._db.one("SELECT true FROM pg_namespace WHERE nspname = %s", name))


def _table(
    resource: str,
    name: str,
    schema: str,
    kind: str,
    logged: bool,
    readable: bool,
    columns: list[dict[str, Any]] | None,
    indexes: list[Any] | None,
    foreign_keys: list[Any] | None,
) -> TableDefinition:
    primary = next((tuple(names) for is_primary, names in indexes or () if is_primary), ())
    unique = dict.fromkeys(tuple(names) for _, names in indexes or () if tuple(names) != primary)
    references: dict[object, ForeignKey] = {}  # one for all the partitions that have it
    for names, parent, referenced, on_delete, on_update, *rest in foreign_keys or ():
        key = ForeignKey(tuple(names), parent, tuple(referenced), ACTIONS[on_delete], ACTIONS[on_update], *rest)
        references.setdefault((key.columns, key.table, key.referenced), key)
    unsupported = ""
    if kind in OTHER_KINDS:
        unsupported = f"it is {OTHER_KINDS[kind]}"
    elif not logged:
        unsupported = "it is unlogged, so its changes are not in the log"
    elif not readable:
        unsupported = "the user may not read it"
    elif resource.partition(".")[2] not in ("", name):
        unsupported = "the name of its schema has a dot"
    described = tuple(map(_column, columns or ()))
    return TableDefinition(resource, described, primary, tuple(unique), tuple(references.values()), unsupported, schema)


def _default(kind: ColumnKind, expression: str, *, is_array: bool) -> str:
    if is_array:
        return "'[]'" if expression.startswith(("'{}'::", "ARRAY[]::")) else ""
    return ddl.portable_default(kind, CAST.sub("", expression.replace("'::text)", "')")))


def _column(found: dict[str, Any]) -> Column:
    type_name, default = found["type"], found["default"] or ""
    kind: ColumnKind = "json" if found["array"] else "text" if found["enum"] else KINDS.get(type_name, "other")
    column = Column(
        found["name"],
        kind,
        found["declared"],
        has_zone=type_name == "timestamptz",
        nullable=not found["not_null"],
        generated=kind == "integer" and (found["identity"] or default.startswith("nextval(")),
        computed=found["computed"],
        default="" if found["computed"] else _default(kind, default, is_array=found["array"]),
        dialect=PostgresDialect.name if found["built_in"] else "",
        is_pointer=type_name in POINTERS,
        has_default=found["identity"] or ddl.is_default(found["default"]),
    )
    modifiers = [int(number) for number in re.findall(r"(?<=[(,])-?\d+", found["declared"])]
    if found["enum"]:
        return replace(column, size=ENUM_LABEL_MAX)
    if kind in ("time", "datetime"):
        return replace(column, scale=modifiers[0] if modifiers else 6)
    if kind == "decimal" and modifiers:
        digits, scale = modifiers  # the scale may be negative, or more than the digits
        return replace(column, size=max(digits - min(scale, 0), scale), scale=max(scale, 0))
    return replace(column, size=modifiers[0] if kind == "text" and modifiers else BYTES.get(type_name))
