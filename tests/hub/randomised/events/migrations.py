"""Additions to the source's schema."""

from dataclasses import replace

from tests.hub.randomised import dialects, shapes, triggers, writes
from tests.hub.randomised.application import DELETIONS_MAX
from tests.hub.randomised.dialects import literal, quoted
from tests.hub.randomised.events.registry import event
from tests.hub.randomised.setups import KINDS, MARIADB, POSTGRES, SQLITE


def _addition(*, when=lambda setup: True, **options):
    return event(when=lambda setup: setup.grows and when(setup), **options)


def _can_alter_columns(setup):
    return setup.is_one_kind and setup.source != SQLITE


@event()
def create_table(trial, dice):
    kind, schema = trial.source.kind, trial.schema
    known, table = set(schema), shapes.table(trial.setup, schema, dice)
    schema[table.name] = table
    statements = [dialects.create_table(table, schema, kind, dice)]
    if table.key and (available := triggers.available(trial.setup)) and dice.chance(0.4):
        statements += dice.choice(available)(table, schema, kind, dice)
    trial.claim(*(("table", name) for name in schema.keys() - known))
    trial.migrate(statements)
    return table


@_addition(weight=12, aftermath=6)
def add_table(trial, dice):
    table = create_table(trial, dice)
    with trial.application.transaction(trial.source) as transaction:
        writes.insert(transaction, table, dice, 4)


@_addition(weight=6, aftermath=3)
def add_column(trial, dice):
    if table := dice.one(trial.schema.open_tables):
        column = shapes.value_column(trial.setup, dice)
        column.is_nullable |= column.default is None
        if not table.key and column.default is not None:  # all rows change, since they are known by their values
            if len(trial.application.rows[table.name]) > DELETIONS_MAX:
                return
            trial.claim(("table", table.name))
        trial.claim(("column", table.name, column.name))
        trial.questions.note_migration(table)
        definition = dialects.column_definition(table.add(column), trial.source.kind)
        trial.migrate([f"ALTER TABLE {quoted(table.name)} ADD {definition}"])


@_addition(weight=3, aftermath=6, when=lambda setup: setup.has_one_kind_of_writer)
def add_reference(trial, dice):
    """Add a column with a foreign key.  A copy of another kind gets only the column."""
    tables = trial.schema.open_tables
    pairs = {f"{child.name} {to.name}": (child, to) for at, child in enumerate(tables) for to in tables[:at]}
    pairs = {name: pair for name, pair in pairs.items() if not pair[0].partitions}  # MariaDB would refuse those
    if chosen := dice.one([name for name, (_, parent) in pairs.items() if len(parent.key) == 1]):
        table, parent = pairs[chosen]
        reference = shapes.reference(table, parent, dice, "SET NULL", is_nullable=True, is_late=True)
        (name,), kind = reference.columns, trial.source.kind
        definition = dialects.column_definition(table.columns[name], kind)
        definition += f", ADD FOREIGN KEY ({quoted(name)})" if kind == MARIADB else ""
        statement = f"ALTER TABLE {quoted(table.name)} ADD {definition} {dialects.reference_target(reference, parent)}"
        trial.claim(("column", table.name, name))
        trial.migrate([statement])


@_addition(weight=2, aftermath=2)
def add_index(trial, dice):
    if table := dice.one(trial.schema.open_tables):
        index = "UNIQUE INDEX" if table.key and not table.partitions and dice.chance(0.5) else "INDEX"
        columns = quoted(*dice.choice([("tag",), ("order", "tag")]))
        trial.migrate([f"CREATE {index} {dice.name('index')} ON {quoted(table.name)} ({columns})"])


@_addition(weight=1, aftermath=2, when=lambda setup: setup.source != SQLITE)
def add_check(trial, dice):
    """A table that has lost a check may have rows that a new one would refuse."""
    table, query = dice.one(trial.schema.open_tables), f'SELECT 1 FROM {{}} WHERE "order" >= {dialects.CHECKED_MAX}'
    if table and not trial.oracle.run(query.format(quoted(table.name))):
        trial.migrate([f"ALTER TABLE {quoted(table.name)} ADD {dialects.check(dice.name('check'))}"])


@_addition(weight=1)
def add_view(trial, dice):
    if table := dice.one(trial.schema.open_tables):
        table.views.append(dice.name("view"))
        trial.migrate([f'CREATE VIEW {table.views[-1]} AS SELECT tag, "order" FROM {quoted(table.name)}'])


@_addition(weight=4, aftermath=3, when=_can_alter_columns)
def widen_column(trial, dice):
    kind, place = trial.source.kind, KINDS.index(trial.source.kind)
    table = dice.one(trial.schema.open_tables)
    if column := table and dice.one([each for each in table.free_columns if each.type.wider[place]]):
        column.type = replace(column.type, declarations=column.type.wider)
        if kind == POSTGRES:
            change = f"ALTER {quoted(column.name)} TYPE {column.type.declared(kind)}"
        else:
            change = f"MODIFY {dialects.column_definition(column, kind)}"
        trial.migrate([f"ALTER TABLE {quoted(table.name)} {change}"])


@_addition(weight=3, aftermath=2, when=lambda setup: setup.has_one_kind_of_writer and setup.source != SQLITE)
def change_default(trial, dice):
    table = dice.one(trial.schema.open_tables)
    if column := table and dice.one([each for each in table.free_columns if each.type.has_defaults]):
        trial.claim(("defaults", table.name))
        column.default = dice.choice(column.type.samples)
        change = f"ALTER {quoted(column.name)} SET DEFAULT {literal(column.default, trial.source.kind)}"
        trial.migrate([f"ALTER TABLE {quoted(table.name)} {change}"])
