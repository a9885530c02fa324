"""Reads the catalogue of a database with plain SQL, and puts it and a plan into the same terms."""

import re

from tests.hub.whole_databases.databases import MariaDB, Postgres

# Each query gives the kind, the name and the state of some objects.
POSTGRES = (
    """SELECT CASE relkind WHEN 'v' THEN 'view' WHEN 'S' THEN 'sequence' ELSE 'table' END, relname::text, ''
        FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p', 'v', 'm', 'S')""",
    "SELECT 'sequence', sequencename::text, concat(increment_by, ' ', last_value) FROM pg_sequences",
    "SELECT 'replica identity', relname::text, relreplident FROM pg_class WHERE relkind = 'r' AND relreplident = 'f'",
    "SELECT 'trigger', tgname::text, pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal",
    """SELECT 'function', proname::text, prosrc FROM pg_proc p WHERE pronamespace = 'public'::regnamespace
        AND NOT EXISTS (SELECT FROM pg_depend WHERE objid = p.oid AND deptype = 'e')""",
    "SELECT 'type', typname::text, '' FROM pg_type WHERE typtype = 'e'",
    "SELECT 'extension', extname::text, '' FROM pg_extension",
    "SELECT 'replication slot', slot_name::text, '' FROM pg_replication_slots WHERE database = current_database()",
    "SELECT 'publication', pubname::text, '' FROM pg_publication",
    "SELECT 'published table', tablename::text, pubname FROM pg_publication_tables",
)
MARIADB = (
    """SELECT IF(table_type = 'BASE TABLE', 'table', lower(table_type)), table_name, ''
        FROM information_schema.tables WHERE table_schema = database()""",
    """SELECT 'next id', table_name, auto_increment FROM information_schema.tables
        WHERE table_schema = database() AND auto_increment IS NOT NULL""",
    """SELECT 'trigger', trigger_name, action_statement FROM information_schema.triggers
        WHERE trigger_schema = database()""",
    "SELECT lower(routine_type), routine_name, '' FROM information_schema.routines WHERE routine_schema = database()",
    """SELECT 'column', concat(table_name, '.', column_name), '' FROM information_schema.columns
        WHERE table_schema = database() AND column_name = 'crdtsync_row'""",
)
SQLITE = (
    "SELECT type, name, sql FROM sqlite_master WHERE type != 'index' AND name NOT LIKE 'sqlite%'",
    """SELECT 'next id', name, coalesce(seq, 0) FROM sqlite_master LEFT JOIN sqlite_sequence USING (name)
        WHERE type = 'table' AND sql LIKE '%AUTOINCREMENT%'""",
)
COMPARED = {"table", "view", "sequence", "trigger", "function", "type", "extension"}  # of the copied objects
COPIED = re.compile(r"(?:public\.)?([^ (]+)")


def catalogue(database):
    """Return the state of each object, by its kind and its name."""
    queries = POSTGRES if isinstance(database, Postgres) else MARIADB if isinstance(database, MariaDB) else SQLITE
    return {(kind, name): state for query in queries for kind, name, state in database.rows(query) or ()}


def differences(before, after):
    """Return the kind and name of what was created, altered or dropped.  A new table's next id is a part of it."""
    changed = {key for key in before.keys() | after.keys() if before.get(key) != after.get(key)}
    return {(kind, name) for kind, name in changed if kind != "next id" or (kind, name) in before}


def listed(system):
    """Return the same for a system's part of a plan."""
    found = {("table", each["table"]) for each in system["tables"] if each["action"] == "create"}
    for each in (each for each in system["tables"] if each["action"] == "copy" and each["kind"] in COMPARED):
        found.add((each["kind"], COPIED.match(each["object"].removeprefix(f"{each['kind']} "))[1]))
    own = (each for each in system["objects"] if each["kind"] not in ("file", "index"))
    return found | {(each["kind"], each["name"].removeprefix("public.")) for each in own}
