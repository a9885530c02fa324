"""Migrations that add, rename and remove the values of an enum."""

from tests.hub.randomised.column_types import enum
from tests.hub.randomised.dialects import column_definition, create_enum, literal, quoted
from tests.hub.randomised.events.preparation import migration, try_rows
from tests.hub.randomised.setups import POSTGRES, SQLITE
from tests.hub.randomised.statements import Update


def _has_enums(setup):
    return setup.reshapes and setup.source != SQLITE


def _enum_columns(trial, table):
    return [each for each in table.columns.values() if each.type.enum]


@migration(_enum_columns, when=_has_enums)
def add_enum_value(trial, dice, table, column):
    trial.reserve(("column", table.name, column.name))
    labels, new = column.type.samples, dice.name("value")
    at = dice.choice((0, 1, len(labels), len(labels)))
    place = f" BEFORE {literal(labels[at], POSTGRES)}" if at < len(labels) else ""
    column.type = enum(column.type.enum, (*labels[:at], new, *labels[at:]))
    _redefine(trial, table, column, f"ALTER TYPE {column.type.enum} ADD VALUE '{new}'{place}")
    _use(trial, dice, table, column, new)


@migration(_enum_columns, is_exclusive=True, when=_has_enums)
def rename_enum_value(trial, dice, table, column):
    """PostgreSQL logs no changed row.  MariaDB needs both values for a moment."""
    trial.claim(("table", table.name))
    name, labels = column.type.enum, column.type.samples
    old, new = dice.choice(labels), dice.name("value")
    if trial.source.kind != POSTGRES:
        column.type = enum(name, (*labels, new))
        _redefine(trial, table, column)
        _replace_in_rows(trial, table, column, old, new)
    column.type = enum(name, tuple(new if each == old else each for each in labels))
    _redefine(trial, table, column, f"ALTER TYPE {name} RENAME VALUE {literal(old, POSTGRES)} TO '{new}'")
    _use(trial, dice, table, column, new)


@migration(_enum_columns, is_exclusive=True, when=_has_enums)
def remove_enum_value(trial, dice, table, column):
    """PostgreSQL needs a new type for that, which takes the name of the old one."""
    trial.claim(("table", table.name))
    name, old, field = column.type.enum, dice.choice(column.type.samples), quoted(column.name)
    column.type = enum(name, tuple(each for each in column.type.samples if each != old))
    _replace_in_rows(trial, table, column, old, column.type.samples[0])
    statements = [
        f"ALTER TYPE {name} RENAME TO {name}_old",
        create_enum(column.type),
        f"ALTER TABLE {quoted(table.name)} ALTER {field} TYPE {name} USING {field}::text::{name}",
        f"DROP TYPE {name}_old",
    ]
    _redefine(trial, table, column, "; ".join(statements))


def _redefine(trial, table, column, postgres=None):
    kind = trial.source.kind
    mariadb = f"ALTER TABLE {quoted(table.name)} MODIFY {column_definition(column, kind)}"
    trial.migrate([postgres if kind == POSTGRES else mariadb])


def _replace_in_rows(trial, table, column, old, new):
    trial.questions.allow_about_type(table, column)
    tags = sorted({row["tag"] for row in trial.oracle.read(table, ["tag", column.name]) if row[column.name] == old})
    with trial.application.transaction(trial.source) as transaction:
        assert transaction.run(Update(table, tags, {column.name: new})) or not tags


def _use(trial, dice, table, column, label):
    try_rows(trial, dice, table, lambda tag: Update(table, [tag], {column.name: label}), 2)
