"""What `crdtsync hub check` finds in a PostgreSQL system.  A finding ends with the SQL that fixes it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple
from uuid import UUID

import psycopg2
from psycopg2.extras import LogicalReplicationConnection

from crdtsync.hub.connector import Problem
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.postgres.database import Database, Relation, table_name
from crdtsync.hub.connectors.postgres.ids import sequence_problems
from crdtsync.hub.connectors.postgres.publication import Publication, identity_fix, obstacles
from crdtsync.hub.connectors.postgres.visibility import hidden_rows
from crdtsync.hub.connectors.sql import checks, quote, quoted
from crdtsync.hub.connectors.sql.tables import MissingTable, NotATable
from crdtsync.hub.spec import Flow

TYPES = checks.Types(text="text", key="text", serial="bigserial", moment="timestamptz", now="now()")
REPLICATION = """
    SELECT current_setting('wal_level'), current_setting('max_replication_slots')::int,
        (SELECT count(*) FROM pg_replication_slots), current_setting('max_slot_wal_keep_size') = '-1',
        rolsuper OR rolreplication
            OR EXISTS (SELECT FROM pg_roles r WHERE r.rolname = 'rds_replication' AND pg_has_role(r.oid, 'USAGE'))
    FROM pg_roles WHERE rolname = current_user
"""
REQUIRED = """
    SELECT attname FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
    WHERE attrelid = %s::oid AND attnum > 0 AND attnotnull AND NOT atthasdef AND attidentity = '' AND typdefault IS NULL
        AND NOT attisdropped AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = attrelid AND NOT tgisinternal)
    ORDER BY attnum
"""
MAY_PUBLISH = """
    SELECT pg_has_role(relowner, 'USAGE') AND coalesce(
        (SELECT pg_has_role(pubowner, 'USAGE') FROM pg_publication WHERE pubname = %s),
        has_database_privilege(current_database(), 'CREATE'))
    FROM pg_class WHERE oid = %s::oid
"""


class Service(NamedTuple):
    """How a server's settings are changed.  Managed services allow no ALTER SYSTEM, and each has a role of its own."""

    place: str = ""  # where its settings are; empty for a server that takes ALTER SYSTEM
    logical: tuple[str, str] = ("wal_level", "logical")  # the setting that turns logical decoding on
    grant: str = "ALTER ROLE {user} REPLICATION;"

    def change(self, name: str, value: object, then: str) -> str:
        """Advice.  `then` is "Restart" or "Reload"."""
        if not self.place:
            return f"{then} the server after you run: ALTER SYSTEM SET {name} = {value};"
        return f"Set {name} = {value} in {self.place}" + (", and restart the server." if then == "Restart" else ".")


BY_ROLE = {
    "rds_superuser": Service(
        "the parameter group (for Aurora, the cluster's)",
        ("rds.logical_replication", "1"),
        "GRANT rds_replication TO {user};",
    ),
    "cloudsqlsuperuser": Service("the instance's database flags", ("cloudsql.logical_decoding", "on")),
    "azure_pg_admin": Service("the server parameters"),
}


def service_of(db: Database) -> Service:
    role = db.one("SELECT min(rolname::text) FROM pg_roles WHERE rolname = ANY (%s)", list(BY_ROLE))
    return BY_ROLE.get(role, Service())


def check(db: Database, publication: Publication, flows: Sequence[Flow]) -> Iterator[Problem]:
    user, published = quote(db.one("SELECT current_user")), {}
    if publication.flows:
        yield from _replication(db, publication, user)
    for flow in flows:
        try:
            table = db.table(flow.resource)
        except MissingTable as error:
            yield from _creation(db, flow, user) if flow.table_like else ()
            fix = f"CREATE TABLE {table_name(flow.resource)} {checks.new_table(flow, TYPES, quote)};"
            yield Problem(f"{error} Choose the types, then run: {fix}", flow, "resource")
            continue
        except NotATable as error:
            yield Problem(str(error), flow, "resource")
            continue
        except psycopg2.errors.InsufficientPrivilege:
            grant = f"GRANT USAGE ON SCHEMA {quote(flow.resource.partition('.')[0])} TO {user};"
            yield Problem(f"The role cannot use the schema of {flow.resource}. Run: {grant}", flow, "resource")
            continue
        yield from _privileges(db, flow, table, user)
        yield from checks.server_column_problems(flow, table, TYPES, [row[0] for row in db.query(REQUIRED, table.oid)])
        yield from sequence_problems(db, flow) if flow.outbound and flow.options.mode != "history" else ()
        for reason in hidden_rows(db, table, flow, flows) if flow.options.mode != "outbox" or flow.backfill else ():
            yield Problem(reason, flow, "resource", warning=not (flow.inbound and flow.backfill))
        if set(sql.key_columns(flow)) <= table.columns.keys():
            yield from _key(flow, table)
            yield from _identity(db, flow, table) if flow.inbound else ()
        if flow.inbound:
            published[table.oid] = table
            if obstacle := publication.generated_obstacle(table):
                yield Problem(obstacle, flow, "resource")
    yield from _publication(db, publication, list(published.values()))


def _replication(db: Database, publication: Publication, user: str) -> Iterator[Problem]:
    ((level, slots_max, slots, unlimited, may_replicate),) = db.query(REPLICATION)
    service = service_of(db)
    if level != "logical":
        yield Problem(f"wal_level is {level}. {service.change(*service.logical, 'Restart')}", key="dsn")
    if not may_replicate:
        yield Problem(f"The role cannot read changes. Run: {service.grant.format(user=user)}", key="dsn")
    else:
        try:
            db.connect(LogicalReplicationConnection).close()
        except psycopg2.OperationalError as error:
            reason = " ".join(str(error).split())
            yield Problem(f"A replication connection failed: {reason}. Connect without a pooler.", key="dsn")
    state = publication.slot_state()
    if state is None and slots >= slots_max:
        fix = service.change("max_replication_slots", slots_max + 10, "Restart")
        yield Problem(f"The server has no free replication slot. {fix}", key="dsn")
    if state and state.lost:
        message = f"The slot {publication.slot} has lost its log. The hub will replace it and read the tables again."
        yield Problem(message, key="slot", warning=True)
    if unlimited:
        limit = "10240 (megabytes)" if service.place else "'10GB'"
        fix = service.change("max_slot_wal_keep_size", limit, "Reload")
        yield Problem(f"While the hub is stopped, its slot retains log without limit. {fix}", key="dsn", warning=True)


def _publication(db: Database, publication: Publication, tables: Sequence[Relation]) -> Iterator[Problem]:
    if omission := publication.omissions(tables):
        yield Problem(omission, key="publication")
    missing = [table for table in tables if publication.membership(table) is None]
    if not all(db.one(MAY_PUBLISH, publication.name, table.oid) for table in missing):
        safe = [
            table for table in missing if not any([*obstacles(db, table, ()), publication.generated_obstacle(table)])
        ]
        steps = [*([] if publication.oid() else [publication.create_sql]), *map(publication.add_sql, safe)]
        advice = f"As their owner, run: {' '.join(steps)}" if safe else "Fix their replica identity, and check again."
        yield Problem(f"The role cannot publish the tables. {advice}", key="publication")


def _privileges(db: Database, flow: Flow, table: Relation, user: str) -> Iterator[Problem]:
    query = "SELECT has_table_privilege(%s::oid, %s)"
    if lacking := ", ".join(name for name in checks.privileges(flow) if not db.one(query, table.oid, name)):
        grant = f"GRANT {lacking} ON {table.sql} TO {user};"
        yield Problem(f"The role lacks privileges on {table.name}. Run: {grant}", flow, "resource")


def _creation(db: Database, flow: Flow, user: str) -> Iterator[Problem]:
    """Whether the role may create the flow's table."""
    schema = flow.resource.partition(".")[0] if "." in flow.resource else db.one("SELECT current_schema()")
    allowed = db.one("SELECT has_schema_privilege(oid, 'CREATE') FROM pg_namespace WHERE nspname = %s", schema)
    if allowed is False:
        fix = f"GRANT CREATE ON SCHEMA {quote(schema)} TO {user};"
        yield Problem(f"The role cannot create tables in {schema}. Run: {fix}", flow, "table_like")
    elif allowed is None and not (schema and db.one("SELECT has_database_privilege(current_database(), 'CREATE')")):
        fix = f"CREATE SCHEMA {quote(schema) if schema else user} AUTHORIZATION {user};"
        yield Problem(f"The role has no schema for the tables. Run: {fix}", flow, "table_like")


def _key(flow: Flow, table: Relation) -> Iterator[Problem]:
    index = f"INDEX ON {table.sql} ({quoted(sql.key_columns(flow))});"
    orders_rows = bool(table.key) and table.columns[table.key[0]].parser is not UUID
    return checks.server_key_problems(flow, table, f"CREATE UNIQUE {index}", f"CREATE {index}", orders_rows=orders_rows)


def _identity(db: Database, flow: Flow, table: Relation) -> Iterator[Problem]:
    keys = [flow.options.id_column] if flow.options.mode == "outbox" else sql.key_columns(flow)
    yield from (Problem(obstacle, flow, "resource") for obstacle in obstacles(db, table, keys))
    if table.identity and flow.options.mode != "outbox" and not set(keys) <= set(table.identity):
        fixes = " ".join(identity_fix(part, keys) for part in (table, *db.partitions(table)))
        message = (
            f"The replica identity of {table.name} does not cover the key, so the hub must store an alias for each "
            f"row and cannot delete the record of a row that it never read. Run: {fixes}"
        )
        yield Problem(message, flow, "key", warning=True)
