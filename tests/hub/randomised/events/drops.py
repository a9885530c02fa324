"""Dropped columns and tables, and the answers that an operator gives at the next agreement."""

from tests.hub.randomised.dialects import quoted
from tests.hub.randomised.events.preparation import migration, plain_columns, try_rows
from tests.hub.randomised.events.registry import event
from tests.hub.randomised.statements import Delete


@migration(lambda trial, table: plain_columns(table))
def drop_column(trial, dice, table, column):
    if not table.key:  # its rows are known by their values
        trial.claim(("table", table.name))
    if not column.is_nullable:
        trial.reserve(("defaults", table.name))
    trial.questions.expect_about_drop(table, column)
    del table.columns[column.name]
    trial.migrate([f"ALTER TABLE {quoted(table.name)} DROP COLUMN {quoted(column.name)}"])


@migration(lambda trial, table: [table] * (table.is_spare and trial.schema.with_descendants(table) == [table]))
def drop_table(trial, dice, table, _):
    """The source then deletes some of its parents, which the foreign keys of a kept copy would notice."""
    parents = [trial.schema[each.parent] for each in table.references if each.parent != table.name]
    trial.reserve(*(("table", each.name) for each in parents))
    trial.questions.expect_about_drop(table)
    del trial.schema[table.name]
    trial.migrate([f"DROP TABLE {quoted(table.name)}"])
    for parent in parents:
        try_rows(trial, dice, parent, lambda tag, parent=parent: Delete(parent, [tag]), 2)


@event()
def answer_to_follow(trial, dice):
    trial.questions.answer = "follow"


@event()
def answer_to_keep(trial, dice):
    trial.questions.answer = "keep"


@event()
def answer_for_always(trial, dice):
    trial.questions.answer = "always"
