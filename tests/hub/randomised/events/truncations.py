"""TRUNCATE, after which a table stays empty or gets other rows."""

from tests.hub.randomised import writes
from tests.hub.randomised.dialects import quoted
from tests.hub.randomised.events.preparation import migration
from tests.hub.randomised.setups import POSTGRES, SQLITE


@migration(lambda trial, table: [table] * trial.schema.is_leaf(table), is_exclusive=True, when=lambda s: s.reshapes)
def truncate_table(trial, dice, table, _):
    """New rows may get the generated ids of the old ones.  SQLite has only DELETE."""
    trial.claim(("table", table.name), *(("table", each.parent) for each in table.references))
    trial.questions.note_lost_rows(table)
    kind = trial.source.kind
    statement = f"{'DELETE FROM' if kind == SQLITE else 'TRUNCATE'} {quoted(table.name)}"
    trial.migrate([statement + " RESTART IDENTITY" * (kind == POSTGRES and dice.chance(0.5))])
    if dice.chance(0.7):
        with trial.application.transaction(trial.source) as transaction:
            writes.insert(transaction, table, dice, dice.choice((3, 12)))
