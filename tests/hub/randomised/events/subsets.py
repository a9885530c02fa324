"""Each branch holds only its own rows, which move while all sites write them."""

import time

from tests.hub.randomised.events.contention import PAUSE_SECONDS, TRANSACTIONS
from tests.hub.randomised.events.registry import event
from tests.hub.randomised.subsets import half_sales


def _is_open(trial):
    return trial.subsets.tables and trial.has_agreed


@event()
def create_divided_tables(trial, dice):
    trial.subsets.create_tables(dice)


@event()
def watch_sales(trial, dice):
    if _is_open(trial):
        trial.readers.start(half_sales)


@event()
def stop_watching(trial, dice):
    """What verification repairs after a gap does not arrive in whole transactions."""
    trial.readers.check()


@event()
def trade(trial, dice):
    for _ in range(dice.weighted(TRANSACTIONS) if _is_open(trial) else 0):
        trial.subsets.write(dice)
        time.sleep(4 * dice.choice(PAUSE_SECONDS))  # so that rows leave and return within a turn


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
