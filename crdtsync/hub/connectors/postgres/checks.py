"""What `crdtsync hub check` finds in a PostgreSQL system.  A finding ends with the SQL that fixes it; see `advice`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cache
from uuid import UUID

import psycopg2

from crdtsync.hub.connector import Problem
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.postgres import identity, old_rows
from crdtsync.hub.connectors.postgres.advice import Advisor, needing
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.fence import grant_for_own_table
from crdtsync.hub.connectors.postgres.ids import sequence_problems
from crdtsync.hub.connectors.postgres.publication import Publication, identity_advice, identity_fixes, obstacles
from crdtsync.hub.connectors.postgres.relations import Relation, table_name
from crdtsync.hub.connectors.postgres.sessions import IS_NOT_CHOSEN, QUIET_LOG
from crdtsync.hub.connectors.postgres.subscribers import Subscribers
from crdtsync.hub.connectors.postgres.visibility import hidden_rows
from crdtsync.hub.connectors.sql import checks, hub_marks, quote, quoted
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
WRITING = "SELECT pg_is_in_recovery(), current_setting('default_transaction_read_only')::bool, current_schema()"
LOGS_ERRORS = f"""
    SELECT current_setting('log_min_messages') NOT IN ('log', 'fatal', 'panic')
        AND {IS_NOT_CHOSEN.format("log_min_messages")}
"""


def check(db: Database, publication: Publication, flows: Sequence[Flow]) -> Iterator[Problem]:
    advisor, published, expects_more = Advisor(db.catalog), {}, False
    subscribers = replace(Subscribers.of(db), query=cache(db.query))  # all missing tables have the same questions
    if publication.flows:
        yield from _replication(db, publication, advisor)
    for flow in flows:
        try:
            table = db.table(flow.resource)
        except MissingTable as error:
            yield from _missing(db, flow, error, advisor, subscribers)
            expects_more |= flow.inbound and flow.may_create_table
            continue
        except NotATable as error:
            yield Problem(str(error), flow, "resource")
            continue
        except psycopg2.errors.InsufficientPrivilege:
            schema = flow.resource.partition(".")[0]
            grant = f"GRANT USAGE ON SCHEMA {quote(schema)} TO {advisor.user};"
            message = f"The role cannot use the schema of {flow.resource}. Run: {grant}"
            yield Problem(needing(advisor.owner("schema", schema), message), flow, "resource")
            continue
        for problem in _table(db, table, flow, flows, advisor.user):
            yield replace(problem, message=needing(advisor.table_owner(table.oid), problem.message))
        if flow.inbound:
            published[table.oid] = table
            if obstacle := publication.generated_obstacle(table):
                yield Problem(needing(advisor.owner("publication", publication.name), obstacle), flow, "resource")
    yield from _publication(db, publication, list(published.values()), advisor, expects_more=expects_more)
    if warning := identity.stopped_subscriber(db):
        yield Problem(warning, key="dsn", warning=True)


def logged_values(db: Database, flows: Sequence[Flow]) -> list[tuple[Flow, str]]:
    """Return a note if the server logs the hub's failed writes.  It is no warning: a service may allow no remedy."""
    written = next((flow for flow in flows if flow.outbound and not flow.dry_run), None)
    if written is None or not db.one(LOGS_ERRORS):
        return []
    advisor = Advisor(db.catalog)
    if db.session.server.version >= 15_0000:
        fix = f"GRANT SET ON PARAMETER {', '.join(QUIET_LOG)} TO {advisor.user};"
    else:
        fix = " ".join(f"ALTER ROLE {advisor.user} SET {name} = '{value}';" for name, value in QUIET_LOG.items())
    text = "When the server refuses a write of the hub, it logs the values of those rows, including personal data."
    return [(written, needing(advisor.administrator, f"{text} To end that at the hub's next start, run: {fix}"))]


def mark_problems(db: Database) -> Iterator[Problem]:
    ((is_standby, is_read_only, schema),) = db.query(WRITING)
    if is_standby:
        return
    advisor, create = Advisor(db.catalog), identity.creation(db)
    with db.held() as connection:
        fix = grant_for_own_table(connection.cursor(), hub_marks.TABLE, create)
    if fix:
        oid = db.oid_of(hub_marks.TABLE)
        who = advisor.table_owner(oid) if oid else advisor.owner("schema", schema or "public")
        yield Problem(needing(who, f"{hub_marks.UNMARKED} Run: {fix}"), key="dsn")
    if is_read_only:
        fix = f"ALTER ROLE {advisor.user} SET default_transaction_read_only = off;"
        yield Problem(needing(advisor.administrator, f"{hub_marks.UNMARKED} Run: {fix}"), key="dsn")


def _missing(
    db: Database, flow: Flow, error: MissingTable, advisor: Advisor, subscribers: Subscribers
) -> Iterator[Problem]:
    schema = _schema_of(db, flow)
    grant = advisor.schema_grant(schema, "tables")
    if grant and flow.may_create_table:
        yield Problem(grant, flow, "table_like")
    elif flow.may_create_table and (objection := subscribers.objection([flow.resource])):
        yield Problem(objection, flow, "table_like")
    fix = f"CREATE TABLE {table_name(flow.resource)} {checks.new_table(flow, TYPES, quote)};"
    who = advisor.owner("schema", schema) if grant and schema else ""
    yield Problem(needing(who, f"{error} Choose the types, then run: {fix}"), flow, "resource")


def _table(db: Database, table: Relation, flow: Flow, flows: Sequence[Flow], user: str) -> Iterator[Problem]:
    """What the table's owner can correct."""
    yield from _privileges(db, flow, table, user)
    yield from checks.server_column_problems(flow, table, TYPES, db.catalog.access(table.oid).required)
    yield from sequence_problems(db, flow) if flow.outbound and flow.options.mode != "history" else ()
    for reason in hidden_rows(db, table, flow, flows) if flow.options.mode != "outbox" or flow.backfill else ():
        yield Problem(reason, flow, "resource", warning=not (flow.inbound and flow.backfill))
    if set(sql.key_columns(flow)) <= table.columns.keys():
        yield from _key(flow, table)
        yield from _identity(db, flow, table) if flow.inbound else ()


def _replication(db: Database, publication: Publication, advisor: Advisor) -> Iterator[Problem]:
    ((level, slots_max, slots, unlimited, may_replicate),) = db.query(REPLICATION)
    if level != "logical":
        yield Problem(f"wal_level is {level}. {advisor.logical_decoding()}", key="dsn")
    if not may_replicate:
        yield Problem(f"The role cannot read changes. {advisor.replication()}", key="dsn")
    else:
        try:
            with db.replication():
                pass
        except psycopg2.OperationalError as error:
            reason = " ".join(str(error).split())
            fix = "Connect without a pooler, or have the server's administrator admit the connection."
            yield Problem(f"A replication connection failed: {reason}. {fix}", key="dsn")
    state = publication.slot_state()
    if state is None and slots >= slots_max:
        fix = advisor.setting("max_replication_slots", slots_max + 10, needs_restart=True)
        yield Problem(f"The server has no free replication slot. {fix}", key="dsn")
    if state and state.lost:
        message = f"The slot {publication.slot} has lost its log. The hub will replace it and read the tables again."
        yield Problem(message, key="slot", warning=True)
    if unlimited and not (advisor.service and advisor.service.limits_log):
        fix = advisor.setting("max_slot_wal_keep_size", 10240, needs_restart=False, unit="megabytes")
        yield Problem(f"While the hub is stopped, its slot retains log without limit. {fix}", key="dsn", warning=True)


def _publication(
    db: Database, publication: Publication, tables: Sequence[Relation], advisor: Advisor, *, expects_more: bool
) -> Iterator[Problem]:
    """`expects_more`: the hub will create tables, and publish them too."""
    other_owner = advisor.owner("publication", publication.name)
    if omission := publication.omissions(tables):
        yield Problem(needing(other_owner, omission), key="publication")
    members = publication.memberships(tables)
    missing = [table for table in tables if table.oid not in members]
    if not (missing or expects_more):
        return
    if foreign := [table for table in missing if advisor.table_owner(table.oid)]:
        yield Problem(_publishing_by_hand(db, publication, missing, foreign[0], advisor), key="publication")
    elif other_owner and not publication.state().has_all_tables:
        fix = f"ALTER PUBLICATION {quote(publication.name)} OWNER TO {advisor.user};"
        message = f"The role cannot add tables to the publication {publication.name}. Run: {fix}"
        yield Problem(needing(advisor.administrator, message), key="publication")
    elif not (publication.oid() or db.one("SELECT has_database_privilege(current_database(), 'CREATE')")):
        message = f"The role cannot create a publication. Run: {advisor.database_grant}"
        yield Problem(advisor.on_database(message), key="publication")


def _publishing_by_hand(
    db: Database, publication: Publication, missing: Sequence[Relation], example: Relation, advisor: Advisor
) -> str:
    """Only a role that owns both a table and the publication can add the one to the other."""
    problem = (
        f"The role cannot publish the tables, such as {example.name}. Make it a member of "
        f"{advisor.table_owner(example.oid)}, or publish them by hand."
    )
    safe = [table for table in missing if not any([*obstacles(db, table, ()), publication.generated_obstacle(table)])]
    if not safe:
        return f"{problem} First fix their replica identity, and check again."
    steps = [*([] if publication.oid() else [publication.create_sql]), *map(publication.add_sql, safe)]
    right = "the publication" if publication.oid() else "may create in the database"
    return needing(f"a role that owns them and {right}", f"{problem} Run: {' '.join(steps)}")


def _privileges(db: Database, flow: Flow, table: Relation, user: str) -> Iterator[Problem]:
    granted = db.catalog.access(table.oid).privileges
    if lacking := ", ".join(name for name in checks.privileges(flow) if name not in granted):
        grant = f"GRANT {lacking} ON {table.sql} TO {user};"
        yield Problem(f"The role lacks privileges on {table.name}. Run: {grant}", flow, "resource")


def _schema_of(db: Database, flow: Flow) -> str | None:
    schema: str | None = (
        flow.resource.partition(".")[0] if "." in flow.resource else db.catalog.one("SELECT current_schema()")
    )
    return schema


def _key(flow: Flow, table: Relation) -> Iterator[Problem]:
    index = f"INDEX ON {table.sql} ({quoted(sql.key_columns(flow))});"
    orders_rows = bool(table.key) and table.columns[table.key[0]].parser is not UUID
    return checks.server_key_problems(flow, table, f"CREATE UNIQUE {index}", f"CREATE {index}", orders_rows=orders_rows)


def _sets_identity(db: Database, table: Relation) -> bool:
    return bool(db.settings.set_replica_identity and table.logged and db.catalog.access(table.oid).is_owner)


def _old_rows(db: Database, flow: Flow, table: Relation) -> Iterator[Problem]:
    if refusal := old_rows.refusal(db, table, flow):
        yield Problem(refusal, flow, "resource")
    elif (parts := old_rows.lacking_parts(db, table, flow)) and (obstacle := old_rows.obstacle(db, table, parts)):
        message = (
            f"The log lacks the old values of the counters in {table.name}, so those should not change until the hub "
            f"has read the table once. {obstacle}"
        )
        yield Problem(message, flow, "resource", warning=True)


def _identity(db: Database, flow: Flow, table: Relation) -> Iterator[Problem]:
    yield from _old_rows(db, flow, table)
    keys = [flow.options.id_column] if flow.options.mode == "outbox" else sql.identifying_columns(flow, table.columns)
    if _sets_identity(db, table) and (needed := identity_fixes(db, table, flow)):
        message = f"The table {table.name} needs a replica identity. The hub will run: {' '.join(needed)}"
        yield Problem(message, flow, "resource", warning=True)
        return
    yield from (Problem(each, flow, "resource") for each in obstacles(db, table, keys, is_keyless=flow.is_keyless))
    if (
        table.identity
        and not flow.is_keyless
        and flow.options.mode != "outbox"
        and not set(keys) <= set(table.identity)
        and not sql.level_columns(flow)  # `_old_rows` has dealt with it
    ):
        advice = identity_advice(db, [table, *db.catalog.partitions(table)], keys)
        message = (
            f"The replica identity of {table.name} does not cover the key, so the hub must store an alias for each "
            f"row and cannot delete the record of a row that it never read. {advice}"
        )
        yield Problem(message, flow, "key", warning=True)
