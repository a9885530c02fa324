"""The application's writes, and the pause in which the databases come to agree."""

from contextlib import contextmanager
from itertools import cycle, islice

from crdtsync.hub.schema.new_tables.review import QUIET_SECONDS
from tests.hub.clock import clock
from tests.hub.randomised import writes
from tests.hub.randomised.events.registry import event
from tests.hub.randomised.setups import SQLITE
from tests.hub.randomised.statements import Insert

FLOOD_TRANSACTIONS, FLOOD_ROWS = 24, 170  # in each, so that pages end within transactions
NOTICE_SECONDS = 2.5  # within which a hub sees a migration.  It is less than QUIET_SECONDS
STEADY_RATE = 25  # transactions a second
MANY_ROWS = {150: 6, 1100: 3, 5200: 1}  # a statement of the hub has up to 100 rows, and a page 1,000 or 5,000


@event()
def fill(trial, dice):
    """Give each table some rows."""
    with trial.application.transaction(trial.source) as transaction:
        for table in writes.usable_tables(transaction):
            for count in (dice.randint(3, 8), 1, 1, 2):
                writes.insert(transaction, table, dice, count)


@event(weight=1, when=lambda setup: setup.has_bulk)
def load(trial, dice):
    """Insert many rows at once, and update many."""
    with trial.application.transaction(dice.choice(trial.writers)) as transaction:
        if table := dice.one(writes.usable_tables(transaction)):
            writes.insert(transaction, table, dice, dice.weighted(MANY_ROWS) if table.key else 80)
            writes.update(transaction, table, dice, 130 if table.key else 10)


@event()
def write(trial, dice, sites=None):
    """Run a few transactions of any kind, without a pause."""
    for _ in range(4):
        with trial.application.transaction(dice.choice(sites or trial.writers)) as transaction:
            for _ in range(dice.weighted({1: 5, 2: 2, 6: 2})):
                if table := dice.one(writes.usable_tables(transaction)):
                    dice.weighted(writes.WRITES)(transaction, table, dice)
            if dice.chance(0.08):
                transaction.roll_back()


@event()
def write_in_source(trial, dice):
    write(trial, dice, [trial.source])


@event()
def write_steadily(trial, dice, sites=None):
    """Keep the hub busy for a second with small transactions, so that whatever it does meets a change under way."""
    rate = trial.setup.share_of(STEADY_RATE)
    for _ in range(rate):
        due = clock.monotonic() + 1 / rate
        write_one_row(trial, dice, sites)
        clock.sleep(max(0, due - clock.monotonic()))


@event()
def write_steadily_in_source(trial, dice):
    write_steadily(trial, dice, [trial.source])


def write_one_row(trial, dice, sites=None):
    with trial.application.transaction(dice.choice(sites or trial.writers)) as transaction:
        if table := dice.one(writes.usable_tables(transaction)):
            dice.choice((writes.insert, writes.update))(transaction, table, dice, 1)


@event()
def flood(trial, dice):
    """Give the hub a backlog of several pages from each writer, at the moment when it follows the last migration.

    The hub is frozen after it has seen the migration, and until that has been quiet for long enough.  No later write
    touches these rows, so none can make up for one that is lost.
    """
    writers = trial.writers if trial.has_agreed else [trial.source]
    clock.sleep(max(0, trial.migrated_at + NOTICE_SECONDS - clock.monotonic()))
    trial.journal.note("", "-- the hub is frozen")
    with _frozen_without_locks(trial.hub, writers):
        until = clock.monotonic() + QUIET_SECONDS
        for site in islice(cycle(writers), FLOOD_TRANSACTIONS):
            rows = [{"tag": dice.name("flood")} for _ in range(FLOOD_ROWS)]
            statement = Insert(trial.schema["marker"], rows).sql(site)
            trial.journal.note(site.name, statement)
            site.run(statement)
            trial.oracle.run(statement)
        clock.sleep(max(0, until - clock.monotonic()))


@contextmanager
def _frozen_without_locks(hub, sites):
    """A SQLite file has one writer at a time, so the hub must not be frozen in the middle of a write to one."""
    files = [site for site in sites if site.kind == SQLITE]
    for site in files:
        site.run("BEGIN EXCLUSIVE")
    with hub.frozen():
        for site in files:
            site.run("COMMIT")
        yield


@event()
def start_readers(trial, dice):
    """They read until the next agreement."""
    if trial.has_agreed:
        trial.readers.start()


@event()
def agree(trial, dice):
    trial.agree()
