"""Registers the migrations that rename, drop and convert, and sees to it that each finds something to change."""

from collections.abc import Callable
from functools import wraps
from typing import NamedTuple

from tests.hub.randomised import dialects, shapes, triggers, writes
from tests.hub.randomised.events.registry import event
from tests.hub.randomised.retypings import OLD_TYPES
from tests.hub.randomised.schema import Column, Schema


class Migration(NamedTuple):
    choices: Callable
    is_exclusive: bool


MIGRATIONS = {}


def migration(choices, *, is_exclusive=False, when=lambda setup: True):
    """Register a function of a trial, dice, a table and one of `choices(trial, table)` as an event.

    A migration `is_exclusive` if a write of another site that is still under way would change its result.
    """

    def register(change):
        @wraps(change)
        def run(trial, dice):
            if _provide(trial, dice, choices) and trial.hub.file.exists():
                trial.agree()
            table = dice.one([each for each in trial.schema.open_tables if choices(trial, each)])
            if table.views and not change.__name__.startswith("rename"):  # a database would refuse most others
                views, table.views = table.views, []
                trial.questions.note_dropped_views(views)
                trial.migrate([f"DROP VIEW {name}" for name in views])
            trial.questions.note_migration(table)
            change(trial, dice, table, dice.choice(choices(trial, table)))

        MIGRATIONS[change.__name__] = Migration(choices, is_exclusive)
        return event(when=when)(run)

    return register


@event()
def create_tables_for_migrations(trial, dice):
    """No other migration relies on a table that the plan drops."""
    names = [step.event for step in trial.plan.steps if step.event in MIGRATIONS]
    _provide(trial, dice, lambda _, table: table.references)
    for name in (each for each in names if each != "drop_table"):
        _provide(trial, dice, MIGRATIONS[name].choices)
    for _ in range(names.count("drop_table")):
        _create(trial, dice, MIGRATIONS["drop_table"].choices)


def _provide(trial, dice, choices):
    """Create a table that has such choices, unless there is one.  Returns whether it has."""
    if any(choices(trial, each) for each in trial.schema.open_tables):
        return False
    if not any(each.key and not each.partitions for each in trial.schema.open_tables):
        _create(trial, dice, lambda _, table: table.key and not table.partitions)
    _create(trial, dice, choices)
    return True


def _create(trial, dice, is_suitable):
    schema, kind = trial.schema, trial.source.kind
    before = Schema(schema)
    while True:
        table = _table(trial, dice)
        schema[table.name] = table
        statements = dialects.create_with_parts(table, schema, kind, dice)
        if table.key and not table.partitions and (available := triggers.available(trial.setup)) and dice.chance(0.4):
            statements += dice.choice(available)(table, schema, kind, dice)
        table.is_spare = is_suitable is MIGRATIONS["drop_table"].choices
        if is_suitable(trial, table):
            break
        for name in schema.keys() - before.keys():
            del schema[name]
    trial.claim(*(("table", name) for name in schema.keys() - before.keys()))
    trial.migrate(statements)
    with trial.application.transaction(trial.source) as transaction:
        for count in (6, 1, 1, 2):
            writes.insert(transaction, table, dice, count)


def _table(trial, dice):
    """Return a table with a check, and with columns of the types that can change."""
    table = (shapes.unusual_table if trial.setup.reshapes else shapes.table)(trial.setup, trial.schema, dice)
    table.checks.append(dice.name("check"))
    for type in dice.sample(OLD_TYPES, 3):
        table.add(Column(dice.name(dice.weighted(shapes.COLUMN_PREFIXES)), type, is_nullable=dice.chance(0.7)))
    return table


def plain_columns(table):
    """Return the free columns that no trigger, formula or check reads."""
    return [each for each in table.free_columns if each.name != "order"]


def try_rows(trial, dice, table, statement_for, count=1):
    """Run `statement_for(tag)` in the source, for the first rows of the table at which that is allowed."""
    with trial.application.transaction(trial.source) as transaction:
        for tag in dice.some(transaction.tags(table), 10):
            if count and tag in transaction.tags(table):
                count -= transaction.run(statement_for(tag))
