"""Extensions: which a database can get, and the rows that users keep in their configuration tables.

Of those rows, only PostGIS's spatial reference systems are copied, as objects of the schema: columns and their values
need them.  An extension may act on any other, as pg_cron runs a job, and would then do so in both databases.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.connectors.postgres.advice import Advisor
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.schema import queries
from crdtsync.hub.connectors.sql import literal

# `condition` is the WHERE clause that leaves out the rows which the extension has brought itself, or is empty.
TABLES = """
    FROM pg_extension x, unnest(extconfig, extcondition) config (relation, condition)
        JOIN pg_class c ON c.oid = relation AND relkind IN ('r', 'p')
    WHERE has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')
        AND (extname = 'postgis' AND relname = 'spatial_ref_sys') ="""
COPIED = f"""
    SELECT {queries.ADDRESS}, format('%s.%I', relnamespace::regnamespace, relname) AS name, condition {TABLES} true"""
NOT_COPIED = f"SELECT extname, {queries.resource_name('c')}, c.oid::regclass::text, condition {TABLES} false ORDER BY 2"
REFERENCE_SYSTEMS = """
    SELECT 'srid/' || srid AS address, 'spatial reference system' AS kind, srid::text AS name, {owner} AS owner,
        ARRAY[format('INSERT INTO %s (srid, %s) VALUES (%s, %s) ON CONFLICT DO NOTHING', relation, names, srid, given)]
            AS create,
        ARRAY[format('UPDATE %s SET (%s) = (%s) WHERE srid = %s', relation, names, given, srid)] AS replace
    FROM (SELECT * FROM {table} {condition}) added, text({table_literal}) relation,
        text('auth_name, auth_srid, srtext, proj4text') names,
        format('%L, %L, %L, %L', auth_name, auth_srid, srtext, proj4text) given
    ORDER BY srid"""
MISSING = """
    SELECT name, e.name IS NOT NULL, superuser AND NOT trusted
    FROM unnest(%s::name[]) wanted (name) LEFT JOIN pg_available_extensions e USING (name)
        LEFT JOIN (SELECT name, version AS default_version, superuser, trusted FROM pg_available_extension_versions) v
            USING (name, default_version)
    WHERE name NOT IN (SELECT extname FROM pg_extension) ORDER BY name"""


def query_of_rows(address: str, name: str, condition: str) -> str:
    """For a row of COPIED, return a query like those of `queries`, whose objects are the table's rows."""
    return REFERENCE_SYSTEMS.format(
        owner=literal(address), table=name, table_literal=literal(name), condition=condition
    )


def version_of_rows(db: Database, tables: Sequence[str]) -> str:
    """Return a text that changes whenever the rows of these tables do."""
    return "".join(db.one(f"SELECT concat(':', count(*), ':', sum(xmin::text::int8)) FROM {each}") for each in tables)


def tables_with_other_rows(db: Database) -> dict[str, str]:
    """Return the extension of each table that has users' rows which are not copied, by the table's resource."""
    return {
        resource: extension
        for extension, resource, table, condition in db.query(NOT_COPIED)
        if db.one(f"SELECT true FROM (SELECT FROM {table} {condition}\n) added LIMIT 1")
    }


def names(db: Database) -> list[str]:
    return [name for (name,) in db.query(f"SELECT extname FROM pg_extension x WHERE {queries.IS_USERS} ORDER BY oid")]


def obstacles(db: Database, wanted: Sequence[str]) -> dict[str, str]:
    """Return what a person has to do for each extension that is missing, and that the role cannot create."""
    found = {}
    for name, is_available, needs_superuser in db.query(MISSING, list(wanted)) if wanted else ():
        advisor = Advisor(db.catalog)
        if not is_available:
            found[name] = "Install it on the server before the first start."
        elif needs_superuser and advisor.administrator and not advisor.service:  # a service has rules of its own
            found[name] = "Have a superuser create it before the first start, in the same schema as there."
    return found
