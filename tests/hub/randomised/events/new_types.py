"""Migrations that give a column another type, or its values another meaning."""

from tests.hub.randomised.alterations import alter
from tests.hub.randomised.column_types import BIG_ID, DATE, ID, Sql
from tests.hub.randomised.dialects import column_definition, quoted
from tests.hub.randomised.events.preparation import migration, plain_columns, try_rows
from tests.hub.randomised.retypings import CONVERTED, NARROWER, ROUNDING, WIDER, Retyping
from tests.hub.randomised.setups import MARIADB, POSTGRES, SQLITE
from tests.hub.randomised.statements import Update


def _choices(retypings, *, keeps_defaults=False):
    def choices(trial, table):
        columns = [each for each in plain_columns(table) if keeps_defaults or each.default is None]
        return [(column, each) for column in columns for each in retypings if column.type is each.old]

    return choices


def _widenings(trial, table):
    """MariaDB widens no key to which a foreign key leads, and SQLite's generated keys have one type."""
    found, kind = _choices(WIDER, keeps_defaults=True)(trial, table), trial.source.kind
    is_possible = kind == POSTGRES or (kind == MARIADB and trial.schema.is_leaf(table))
    if is_possible and table.has_generated_key and table.columns["id"].type is ID:
        found.append((table.columns["id"], Retyping(ID, BIG_ID)))
    return found


@migration(_widenings)
def widen_type(trial, dice, table, choice):
    column, retyping = choice
    trial.reserve(("column", table.name, column.name))
    _retype(trial, table, column, retyping.new)
    for value in retyping.new.samples[-2:] if not column.is_filled else ():
        try_rows(trial, dice, table, lambda tag, value=value: Update(table, [tag], {column.name: value}))


@migration(_choices(NARROWER), is_exclusive=True)
def narrow_type(trial, dice, table, choice):
    _convert(trial, dice, table, *choice)


@migration(_choices(CONVERTED), is_exclusive=True)
def convert_values(trial, dice, table, choice):
    _convert(trial, dice, table, *choice)


def _convert(trial, dice, table, column, retyping):
    trial.await_others(("table", table.name))
    trial.claim(("column", table.name, column.name) if table.key else ("table", table.name))
    name = quoted(column.name)
    formula = retyping.formula.format(name)
    may_lose = retyping.is_lost and not (retyping.is_one_type_in_sqlite and trial.source.kind == SQLITE)
    if retyping.old is DATE and trial.source.kind == SQLITE:
        _retype(trial, table, column, retyping.new, f"{name} || ' 00:00:00'")
    elif not formula:
        _retype(trial, table, column, retyping.new)
    elif (trial.source.kind != MARIADB or retyping is ROUNDING) and dice.chance(0.6):
        if may_lose:
            trial.questions.expect_about_type(table, column, retyping.is_lost)
        _retype(trial, table, column, retyping.new, formula)
    elif retyping.is_update_first:
        trial.questions.allow_about_type(table, column)
        if may_lose:
            trial.questions.note_values_made_to_fit(table)
        _update_all(trial, table, column, formula)
        _retype(trial, table, column, retyping.new)
    else:
        _retype(trial, table, column, retyping.new)
        _update_all(trial, table, column, formula)


def _update_all(trial, table, column, formula):
    with trial.application.transaction(trial.source) as transaction:
        tags = list(trial.application.rows[table.name])
        assert transaction.run(Update(table, tags, {column.name: Sql(formula)})) or not tags


def _retype(trial, table, column, type, formula=""):
    kind, name = trial.source.kind, quoted(column.name)
    before, old = column_definition(column, kind), column.type
    column.type = type
    after, declared = column_definition(column, kind), type.declared(kind)
    is_cast = formula or (old, type) in [each[:2] for each in CONVERTED]
    if not table.rules:  # its rows are known by their values
        trial.questions.note_new_key(table)
    alter(
        trial,
        table,
        postgres=f"ALTER {name} TYPE {declared}" + (f" USING ({formula or name})::{declared}" if is_cast else ""),
        mariadb=f"MODIFY {after}" + (" AUTO_INCREMENT" if column.is_filled else ""),
        sqlite=(before, after),
        values={column.name: formula or name},
    )
