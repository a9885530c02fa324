"""Compares the schema of a database with the oracle's, without any code of the hub."""

import re

from tests.hub.exact_schemas.dumps import dump
from tests.hub.randomised.setups import ID_STEP, MARIADB, POSTGRES, SQLITE
from tests.hub.whole_databases.comparison import columns_of, references_of

MARIADB_TRIGGERS = """
    SELECT trigger_name, action_timing, event_manipulation, event_object_table, action_statement
    FROM information_schema.triggers WHERE trigger_schema = database()"""
MARIADB_GUARD = re.compile(r"BEGIN\s+IF @crdtsync_writing IS NULL THEN\s+(.*?);?\s+END IF;\s+END", re.S)
SQLITE_GUARD = re.compile(r"WHEN NOT EXISTS \(SELECT 1 FROM crdtsync_writing\)")
QUOTED_WORD = re.compile(r'"(\w+)"')  # SQLite keeps the quotes of a rename in the table's text, which changes no name
TRACES = {
    POSTGRES: """
        SELECT name FROM (
            SELECT relname::text FROM pg_class UNION SELECT proname FROM pg_proc UNION SELECT nspname FROM pg_namespace
            UNION SELECT pg_get_triggerdef(oid) FROM pg_trigger
        ) AS objects (name) WHERE name LIKE '%crdtsync%'
        UNION SELECT 'the publication ' || pubname FROM pg_publication
        UNION SELECT 'the slot ' || slot_name FROM pg_replication_slots WHERE database = current_database()
        UNION SELECT 'the increment of ' || sequencename FROM pg_sequences WHERE increment_by <> 1
        UNION SELECT 'the replica identity of ' || relname FROM pg_class
        WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace AND relreplident <> 'd'""",
    MARIADB: """
        SELECT table_name FROM information_schema.tables WHERE table_schema = database() AND table_name LIKE 'crdtsync%'
        UNION SELECT trigger_name FROM information_schema.triggers
        WHERE trigger_schema = database() AND concat(trigger_name, action_statement) LIKE '%crdtsync%'""",
    SQLITE: "SELECT name FROM sqlite_schema WHERE sql LIKE '%crdtsync%'",
}
CASCADES = {  # child and parent
    POSTGRES: """
        SELECT child.relname, parent.relname FROM pg_constraint, pg_class child, pg_class parent
        WHERE confdeltype = 'c' AND child.oid = conrelid AND parent.oid = confrelid""",
    MARIADB: """
        SELECT table_name, referenced_table_name FROM information_schema.referential_constraints
        WHERE constraint_schema = database() AND delete_rule = 'CASCADE'""",
    SQLITE: """
        SELECT t.name, f."table" FROM sqlite_schema t, pragma_foreign_key_list(t.name) f
        WHERE t.type = 'table' AND f.on_delete = 'CASCADE'""",
}


def traces(site):
    """Return the names of what a hub has created or altered, which is all that `definitions` passes over."""
    return sorted(name for (name,) in site.run(TRACES[site.kind]))


def definitions(site):
    """Return the set of the database's definitions, without the hub's own objects and the guards of triggers."""
    return {POSTGRES: _postgres, MARIADB: _mariadb, SQLITE: _sqlite}[site.kind](site)


def exact_differences(expected, site):
    """Yield a sentence for each difference from the `definitions` of a database of the same kind."""
    found = definitions(site)
    yield from (f"the schema lacks {each}" for each in sorted(expected - found))
    yield from (f"the schema should not have {each}" for each in sorted(found - expected))


def outline(site, tables):
    """Return the tables' columns, foreign keys and cascades, in words that are the same for all kinds of database."""
    parts = [(table, f"the columns {names}") for table, names in columns_of(site.database).items()]
    parts += [(table, f"a foreign key on {column}") for table, column in references_of(site.database)]
    parts += [(child, f"a cascade from {parent}") for child, parent in site.run(CASCADES[site.kind])]
    return {f"{table} with {part}" for table, part in parts if table in tables}


def outline_differences(schema, site, others):
    """Yield a sentence for each table, column and foreign key that is wrong in a copy of another kind.

    It passes over the `others`, which are the names of tables that `schema` does not describe.
    """
    columns = {name: found for name, found in columns_of(site.database).items() if name not in others}
    references = {key: found for key, found in references_of(site.database).items() if key[0] not in others}
    for name in sorted(columns.keys() | schema.keys()):
        expected = sorted(schema[name].columns) if name in schema else None
        if columns.get(name) != expected:
            yield f"{name} has the columns {columns.get(name)} instead of {expected}"
    for table in schema.values():
        for each in table.references:
            if not each.is_late and any((table.name, name) not in references for name in each.columns):
                yield f"{table.name} lacks its foreign key to {each.parent}"
    declared = [(table.name, each) for table in schema.values() for each in table.references]
    for table, column in sorted(references.keys() - {(name, one) for name, each in declared for one in each.columns}):
        yield f"{table} should not have a foreign key on {column}"
    cascades = {(name, each.parent) for name, each in declared if each.on_delete == "CASCADE"}
    for child, parent in sorted({each for each in site.run(CASCADES[site.kind]) if each[0] not in others} - cascades):
        yield f"{child} should not have a cascade from {parent}"


def _postgres(site):
    """The hub sets the replica identity of a table without a key, and the increments of interleaved ids."""
    found = {re.sub(r"\s*ALTER TABLE ONLY .* REPLICA IDENTITY FULL;", "", each) for each in dump(site.database)}
    if site.is_interleaved:
        return {each.replace(f"INCREMENT BY {ID_STEP}\n", "INCREMENT BY 1\n") for each in found}
    return found


def _mariadb(site):
    found = set()
    for name, _ in site.run("SHOW FULL TABLES"):
        if not name.startswith("crdtsync_"):
            text = re.sub(r" AUTO_INCREMENT=\d+| DEFINER=\S+", "", _create_table(site, name))
            found |= {f"{name}: {line.strip(' ,')}" for line in text.splitlines()}
    return found | {MARIADB_GUARD.sub(r"\1", " ".join(row)) for row in site.run(MARIADB_TRIGGERS)}


def _create_table(site, name):
    """A binary default need not be UTF-8."""
    site.run("SET character_set_results = binary")
    try:
        return site.run(f'SHOW CREATE TABLE "{name}"')[0][1].decode(errors="backslashreplace")
    finally:
        site.run("SET character_set_results = utf8mb4")


def _sqlite(site):
    found = set()
    own = "name NOT LIKE 'crdtsync%' AND name NOT LIKE 'sqlite%' AND tbl_name NOT LIKE 'crdtsync%'"
    for name, text in site.run(f"SELECT name, sql FROM sqlite_schema WHERE {own}"):
        unquoted = QUOTED_WORD.sub(r"\1", SQLITE_GUARD.sub("", text))
        found.add(f"{name}: {' '.join(unquoted.split())}")
    return found
