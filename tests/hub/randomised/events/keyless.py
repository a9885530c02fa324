"""Migrations of tables that have no key, or only a unique index."""

from collections import Counter

from tests.hub.randomised import writes
from tests.hub.randomised.alterations import alter, dropping
from tests.hub.randomised.column_types import ID
from tests.hub.randomised.dialects import create_unique_index, quoted
from tests.hub.randomised.events import drops, new_types, renames, truncations
from tests.hub.randomised.events.preparation import MIGRATIONS, migration
from tests.hub.randomised.schema import Column
from tests.hub.randomised.setups import MARIADB
from tests.hub.randomised.statements import Delete

ORDINARY = (
    drops.drop_column,
    new_types.widen_type,
    new_types.convert_values,
    renames.rename_column,
    renames.rename_table,
    truncations.truncate_table,
)


def _migration_of(is_suitable):
    """Register a function of a trial, dice and a table for which `is_suitable(trial, table)` holds."""

    def register(change):
        def run(trial, dice, table, _):
            trial.claim(("table", table.name), *(("table", each.parent) for each in table.references))
            key = _identifying_columns(table)
            change(trial, dice, table)
            if _identifying_columns(table) != key:
                trial.questions.note_new_key(table)
            with trial.application.transaction(trial.source) as transaction:
                for write in (writes.insert, writes.update, writes.delete):
                    write(transaction, table, dice)

        def choices(trial, table):
            return [table] if is_suitable(trial, table) else []

        run.__name__ = change.__name__
        return migration(choices, is_exclusive=True, when=lambda setup: setup.reshapes)(run)

    return register


def _identifying_columns(table):
    """Return the columns by which the hub knows the rows, as objects, so that a rename changes nothing."""
    return [table.columns[name] for name in table.rules[0]] if table.rules else []


@_migration_of(lambda trial, table: not table.rules)
def alter_keyless_table(trial, dice, table):
    _make_one_of((*ORDINARY, renames.swap_table), trial, dice, table)


@_migration_of(lambda trial, table: table.unique_index and not table.key)
def alter_table_with_unique_index(trial, dice, table):
    _make_one_of(ORDINARY, trial, dice, table)


def _make_one_of(migrations, trial, dice, table):
    choices = {each.__wrapped__: MIGRATIONS[each.__name__].choices(trial, table) for each in migrations}
    change = dice.choice([each for each in choices if choices[each]])
    change(trial, dice, table, dice.choice(choices[change]))


@_migration_of(lambda trial, table: not table.key)
def add_id_column(trial, dice, table):
    """The source numbers the rows that it has."""
    _delete_duplicates(trial, table)
    table.add(Column("id", ID, is_nullable=False, ids_of=table.name, is_filled=True))
    table.key = ("id",)
    alter(
        trial,
        table,
        postgres='ADD "id" serial PRIMARY KEY',
        mariadb='ADD "id" int AUTO_INCREMENT PRIMARY KEY',
        sqlite=_before_the_rules(table, '"id" INTEGER PRIMARY KEY'),
        values={"id": "NULL"},
    )


@_migration_of(lambda trial, table: not table.key)
def add_primary_key(trial, dice, table):
    """The key takes the place of the unique index, if there is one."""
    _delete_duplicates(trial, table)
    candidates = [names for names in table.uniques if not any(table.columns[name].is_nullable for name in names)]
    table.key = dice.choice([("tag",), *candidates])
    key = f"PRIMARY KEY ({quoted(*table.key)})"
    alter(trial, table, postgres=f"ADD {key}", mariadb=f"ADD {key}", sqlite=_before_the_rules(table, key))
    if table.unique_index:
        _drop_index(trial, table)


@_migration_of(lambda trial, table: not table.rules)
def add_unique_index(trial, dice, table):
    _delete_duplicates(trial, table)
    table.unique_index, table.uniques = dice.name("index"), [("tag",)]
    trial.migrate([create_unique_index(table)])


@_migration_of(lambda trial, table: table.unique_index and not table.key)
def drop_unique_index(trial, dice, table):
    _drop_index(trial, table)


def _can_lose_key(trial, table):
    """MariaDB may need the key's index for a foreign key.  The test's triggers and formulas need a key too."""
    is_referring = any(set(each.columns) & set(table.key) for each in table.references)
    is_needed = is_referring or table.partitions or any(each.is_filled for each in table.columns.values())
    return table.key and not (is_needed or table.triggers) and trial.schema.is_leaf(table)


@_migration_of(_can_lose_key)
def drop_primary_key(trial, dice, table):
    """PostgreSQL would refuse to update a published table that has no replica identity."""
    clause, line = dropping(trial, table, "PRIMARY KEY", table.key), f", PRIMARY KEY ({quoted(*table.key)})"
    table.key = ()
    alter(trial, table, postgres=f"{clause}, REPLICA IDENTITY FULL", mariadb=clause, sqlite=(line, ""))


def _before_the_rules(table, line):
    """Return the change for `alter` that puts a line after the columns of a SQLite table that has had no key."""
    rules = ["UNIQUE ("] * bool(table.uniques and not table.unique_index)
    rules += [f"CONSTRAINT {name} " for name in table.checks]
    rules += ["FOREIGN KEY (" for each in table.references if not each.is_late]
    return (rules[0], f"{line}, {rules[0]}") if rules else ("", line)


def _drop_index(trial, table):
    name, table.unique_index, table.uniques = table.unique_index, "", []
    trial.migrate([f"DROP INDEX {name}" + f" ON {quoted(table.name)}" * (trial.source.kind == MARIADB)])


def _delete_duplicates(trial, table):
    copies = Counter(row["tag"] for row in trial.oracle.read(table, ["tag"]))
    with trial.application.transaction(trial.source) as transaction:
        for tag in sorted((copies - Counter(copies.keys())).elements()):
            assert transaction.run(Delete(table, [tag], is_one_copy=True))
