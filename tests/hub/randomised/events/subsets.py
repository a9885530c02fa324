"""Each branch holds only its own rows, which move while all sites write them."""

from tests.hub.clock import clock
from tests.hub.randomised.events.contention import PAUSE_SECONDS, TRANSACTIONS
from tests.hub.randomised.events.registry import event


def _is_open(trial):
    return trial.subsets.tables and trial.has_agreed


@event()
def create_divided_tables(trial, dice):
    trial.subsets.create_tables(dice)


@event()
def trade(trial, dice):
    for _ in range(trial.setup.share_of(dice.weighted(TRANSACTIONS)) if _is_open(trial) else 0):
        trial.subsets.write(dice)
        clock.sleep(4 * dice.choice(PAUSE_SECONDS))  # so that rows leave and return within a turn


@event()
def move_clients(trial, dice):
    for _ in range(5 if _is_open(trial) else 0):
        trial.subsets.move(trial.source, dice)


@event()
def rename_dividing_column(trial, dice):
    if _is_open(trial):
        trial.subsets.rename_column()


@event()
def add_divided_table(trial, dice):
    if _is_open(trial):
        trial.subsets.add_coupons(dice)
