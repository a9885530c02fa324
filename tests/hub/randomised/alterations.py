"""The statements with which each kind of source alters a table.  The names of rules come from the oracle."""

from tests.hub.randomised.dialects import quoted
from tests.hub.randomised.setups import MARIADB, POSTGRES, SQLITE

RULES = {  # the name and the kind of each rule of a table, with each of its columns
    POSTGRES: """
        SELECT conname, CASE contype WHEN 'p' THEN 'PRIMARY KEY' WHEN 'u' THEN 'UNIQUE' ELSE 'FOREIGN KEY' END, attname
        FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
        WHERE contype IN ('p', 'u', 'f') AND conrelid = '"{table}"'::regclass""",
    MARIADB: """
        SELECT constraint_name, CASE WHEN referenced_table_name IS NOT NULL THEN 'FOREIGN KEY'
            WHEN constraint_name = 'PRIMARY' THEN 'PRIMARY KEY' ELSE 'UNIQUE' END, column_name
        FROM information_schema.key_column_usage WHERE table_schema = database() AND table_name = '{table}'""",
}
TRIGGERS = {
    POSTGRES: """
        SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal AND tgrelid = '"{table}"'::regclass""",
    MARIADB: """
        SELECT concat_ws(' ', 'CREATE TRIGGER', trigger_name, action_timing, event_manipulation,
            'ON "{table}" FOR EACH ROW', action_statement)
        FROM information_schema.triggers WHERE trigger_schema = database() AND event_object_table = '{table}'""",
    SQLITE: "SELECT sql FROM sqlite_schema WHERE tbl_name = '{table}' AND type != 'table' AND sql NOT NULL",
}


def alter(trial, table, *, postgres, mariadb, sqlite, values=None):
    """Change a table as `schema` already reflects.

    `postgres` and `mariadb` are clauses of ALTER TABLE.  `sqlite` is a part of the table's definition and its
    replacement, or "" and a further constraint.  `values` has expressions by column for the table that SQLite builds.
    """
    if trial.source.kind == SQLITE:
        rebuild(trial, table, sqlite, values)
    else:
        trial.migrate([f"ALTER TABLE {quoted(table.name)} {postgres if trial.source.kind == POSTGRES else mariadb}"])


def dropping(trial, table, kind, columns):
    """Return the clause that drops a PRIMARY KEY, UNIQUE or FOREIGN KEY in the source, unless that is SQLite."""
    if trial.source.kind == SQLITE:
        return ""
    rules = trial.oracle.run(RULES[trial.source.kind].format(table=table.name))
    name = next(name for name, its_kind, column in rules if (its_kind, column) == (kind, columns[0]))
    if trial.source.kind == POSTGRES:
        return f"DROP CONSTRAINT {quoted(name)}"
    return "DROP PRIMARY KEY" if kind == "PRIMARY KEY" else f"DROP {kind.replace('UNIQUE', 'INDEX')} {quoted(name)}"


def triggers_of(trial, table):
    """Return the statements that create the table's triggers, and in SQLite its indexes."""
    return sorted(text for (text,) in trial.oracle.run(TRIGGERS[trial.source.kind].format(table=table.name)))


def stored_columns(table):
    return [each.name for each in table.columns.values() if not each.formula]


def rebuild(trial, table, change=("", ""), values=None, edits=lambda name: []):
    """Replace a table of SQLite, as its manual says.  `edits` returns statements for the new one, given its name."""
    old, new, names = quoted(table.name), quoted(f"new__{table.name}"), stored_columns(table)
    ((definition,),) = trial.oracle.run(f"SELECT sql FROM sqlite_schema WHERE name = '{table.name}'")
    definition = definition if table.key else definition.removesuffix(" WITHOUT ROWID")
    selected = ", ".join((values or {}).get(name, quoted(name)) for name in names)
    trial.questions.note_replaced(table)
    trial.migrate(
        [
            "PRAGMA foreign_keys = OFF",
            "BEGIN IMMEDIATE",
            _edited(definition, *change).replace(old, new, 1),
            f"INSERT INTO {new} ({quoted(*names)}) SELECT {selected} FROM {old}",
            *edits(new),
            f"DROP TABLE {old}",
            f"ALTER TABLE {new} RENAME TO {old}",
            *triggers_of(trial, table),
            "COMMIT",
            "PRAGMA foreign_keys = ON",
        ]
    )


def _edited(definition, part, replacement):
    if part:
        assert part in definition, f"{part} is not in {definition}"
        return definition.replace(part, replacement, 1)
    start, _, options = definition.rpartition(")")
    return f"{start}, {replacement}){options}" if replacement else definition
