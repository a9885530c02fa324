"""The incidents after which a log cannot tell what has happened.  Each surrounds the events that it affects."""

from contextlib import contextmanager


@contextmanager
def restored_hub(trial):
    """The hub is left stopped, so that further events can happen before it starts from its backup."""
    trial.site.back_up()
    yield
    trial.agree()
    trial.note("the hub is restored")
    trial.site.restore()


@contextmanager
def restored_database(trial):
    """The hub has read all that the database loses, and the application waits for the recovery."""
    backup = trial.tables.back_up()
    yield
    trial.agree()
    trial.note("the database is restored")
    trial.site.stop()
    trial.tables.restore(backup)
    trial.recover()


@contextmanager
def lost_log(trial):
    trial.site.stop()
    yield
    trial.note("the log is lost")
    trial.tables.lose_log()


INCIDENTS = (restored_hub, lost_log, restored_hub, restored_database)
