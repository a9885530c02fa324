"""Renames, and tables that take the place of others."""

from tests.hub.randomised import alterations, dialects, shapes
from tests.hub.randomised.dialects import quoted
from tests.hub.randomised.events.preparation import migration
from tests.hub.randomised.schema import PERIOD
from tests.hub.randomised.setups import MARIADB, POSTGRES, SQLITE

FIXED_NAMES = ("id", "tag", "order", PERIOD)  # the test's own statements have them


@migration(lambda trial, table: [table])
def rename_table(trial, dice, table, _):
    """A write to one of its descendants may look up an id in it."""
    old, new = table.name, dice.name(dice.weighted(shapes.TABLE_PREFIXES))
    trial.reserve(*(("table", each.name) for each in trial.schema.with_descendants(table)))
    trial.schema.rename(table, new)
    trial.application.claims.rename(old, new)
    trial.migrate([f"ALTER TABLE {quoted(old)} RENAME TO {quoted(new)}"])


@migration(lambda trial, table: [c for c in table.columns.values() if c.name not in FIXED_NAMES and not c.is_filled])
def rename_column(trial, dice, table, column):
    old, new = column.name, dice.name(dice.weighted(shapes.COLUMN_PREFIXES))
    trial.reserve(("column", table.name, old))
    table.rename_column(column, new)
    trial.application.claims.rename(old, new)
    clause = f"RENAME COLUMN {quoted(old)} TO {quoted(new)}"
    if trial.source.kind == MARIADB and column.type.declared(MARIADB) == "json":  # the server can lose its check's name
        clause = f"CHANGE {quoted(old)} {dialects.column_definition(column, MARIADB)}"
    trial.migrate([f"ALTER TABLE {quoted(table.name)} {clause}"])


@migration(lambda trial, table: [table] * (trial.schema.is_leaf(table) and not table.partitions), is_exclusive=True)
def swap_table(trial, dice, table, _):
    """Put a new table in its place.  After a nightly reload, that has other values and lacks a row."""
    trial.claim(("table", table.name))
    tags = dice.some(trial.application.rows[table.name], 3) if dice.chance(0.6) else []

    def edits(name):
        deletions = [f"DELETE FROM {name} WHERE tag = '{tag}'" for tag in tags[:1]]
        return [*deletions, *(f"""UPDATE {name} SET "order" = 77 WHERE tag = '{tag}'""" for tag in tags[1:])]

    if tags:
        # The row's key and its parents are free for the other sites only once they have lost the row.
        trial.claim(*(("table", each.parent) for each in table.references))
    if trial.source.kind == SQLITE:
        alterations.rebuild(trial, table, edits=edits)
    else:
        trial.questions.note_replaced(table)
        swap = _postgres_swap if trial.source.kind == POSTGRES else _mariadb_swap
        trial.migrate(swap(trial, dice, table, edits))


def _postgres_swap(trial, dice, table, edits):
    """Return one transaction.  The keys keep the names that they have got in the new table."""
    staging = dice.name("staging")
    old, new, names = quoted(table.name), quoted(staging), quoted(*alterations.stored_columns(table))
    statements = [
        f"LOCK TABLE {old}",
        f"CREATE TABLE {new} (LIKE {old} INCLUDING ALL)",
        *(f"ALTER TABLE {new} ADD {dialects.foreign_key(each, trial.schema)}" for each in table.references),
        f"INSERT INTO {new} ({names}) OVERRIDING SYSTEM VALUE SELECT {names} FROM {old}",
        *edits(new),
    ]
    if table.has_generated_key:
        ((sequence, is_serial),) = trial.oracle.run(
            f"SELECT pg_get_serial_sequence('{old}', 'id'), attidentity = '' FROM pg_attribute "
            f"WHERE attrelid = '{old}'::regclass AND attname = 'id'"
        )
        continuation = f"SELECT setval(pg_get_serial_sequence('{new}', 'id'), nextval('{sequence}'))"
        statements.append(f"ALTER SEQUENCE {sequence} OWNED BY {new}.id" if is_serial else continuation)
        if not is_serial:  # LIKE makes it a bigint with the old bounds, which even a restored dump does not reproduce
            statements.append(f"ALTER SEQUENCE {staging}_id_seq AS {table.columns['id'].type.declared(POSTGRES)}")
    statements += [f"DROP TABLE {old}", f"ALTER TABLE {new} RENAME TO {old}", *alterations.triggers_of(trial, table)]
    return ["; ".join(statements)]


def _mariadb_swap(trial, dice, table, edits):
    """Return the statements, with the names of pt-online-schema-change."""
    name, new, old = quoted(table.name), quoted(f"_{table.name}_new"), quoted(f"_{table.name}_old")
    names = quoted(*alterations.stored_columns(table))
    return [
        f"CREATE TABLE {new} LIKE {name}",
        *(f"ALTER TABLE {new} ADD {dialects.foreign_key(each, trial.schema)}" for each in table.references),
        f"INSERT INTO {new} ({names}) SELECT {names} FROM {name}",
        *edits(new),
        f"RENAME TABLE {name} TO {old}, {new} TO {name}",
        f"DROP TABLE {old}",
        *alterations.triggers_of(trial, table),
    ]
