"""Migrations that add, attach, detach and drop partitions.  No log shows the rows that come or go with one."""

from copy import deepcopy

from tests.hub.randomised import writes
from tests.hub.randomised.column_types import periods
from tests.hub.randomised.dialects import add_partition_to, partition_bounds, quoted
from tests.hub.randomised.events.preparation import migration
from tests.hub.randomised.schema import PERIOD
from tests.hub.randomised.setups import POSTGRES, SQLITE


def _has_partitions(setup):
    return setup.reshapes and setup.source != SQLITE


def _next_period(trial, table):
    return [max(table.partitions) + 1] if table.partitions else []


def _past_periods(trial, table):
    return sorted(table.partitions)[:-1]


@migration(_next_period, when=_has_partitions)
def add_partition(trial, dice, table, period):
    trial.reserve(("table", table.name))
    _set_partitions(table, table.partitions | {period: dice.name("part")})
    trial.migrate([add_partition_to(table, period, trial.source.kind)])
    _insert(trial, dice, table, period)


@migration(_next_period, when=_has_partitions)
def attach_partition(trial, dice, table, period):
    """A table is filled, and then becomes a partition.  Sometimes the hub has copied it by then."""
    kind, name, parent = trial.source.kind, dice.name("part"), quoted(table.name)
    loaded = trial.schema[name] = _on_its_own(table, name, period)
    trial.claim(("table", name))
    if kind == POSTGRES:
        trial.migrate([f"CREATE TABLE {name} (LIKE {parent} INCLUDING ALL)"])
    else:
        trial.migrate([f"CREATE TABLE {name} LIKE {parent}", f"ALTER TABLE {name} REMOVE PARTITIONING"])
    _insert(trial, dice, loaded, period)
    if dice.chance(0.3):
        trial.agree()
    trial.reserve(("table", table.name))
    del trial.schema[name]
    _set_partitions(table, table.partitions | {period: name})
    change = f"ATTACH PARTITION {name}" if kind == POSTGRES else f"CONVERT TABLE {name} TO PARTITION {name}"
    trial.migrate([f"ALTER TABLE {parent} {change} {partition_bounds(period, kind)}"])
    _insert(trial, dice, table, period)


@migration(_past_periods, is_exclusive=True, when=_has_partitions)
def detach_partition(trial, dice, table, period):
    """The partition stays as a table of its own."""
    name = _give_up(trial, table, period)
    trial.claim(("table", name))
    trial.schema[name] = _on_its_own(table, name, period)
    is_postgres = trial.source.kind == POSTGRES
    change = f"DETACH PARTITION {name}" if is_postgres else f"CONVERT PARTITION {name} TO TABLE {name}"
    trial.migrate([f"ALTER TABLE {quoted(table.name)} {change}"])


@migration(_past_periods, is_exclusive=True, when=_has_partitions)
def drop_partition(trial, dice, table, period):
    name, is_postgres = _give_up(trial, table, period), trial.source.kind == POSTGRES
    trial.migrate([f"DROP TABLE {name}" if is_postgres else f"ALTER TABLE {quoted(table.name)} DROP PARTITION {name}"])


def _give_up(trial, table, period):
    """Take a partition out of the test's schema, and return its name."""
    trial.claim(("table", table.name))
    trial.questions.note_lost_rows(table)
    name = table.partitions.pop(period)
    _set_partitions(table, table.partitions)
    return name


def _set_partitions(table, partitions):
    table.partitions, table.columns[PERIOD].type = partitions, periods(partitions)


def _on_its_own(table, name, period):
    """Return an ordinary table with the columns of a partitioned one."""
    made = deepcopy(table)
    made.name, made.partitions, made.former_names, made.columns[PERIOD].type = name, {}, [], periods([period])
    made.views = []
    return made


def _insert(trial, dice, table, period):
    with trial.application.transaction(trial.source) as transaction:
        writes.insert(transaction, table, dice, 3, {PERIOD: period})
