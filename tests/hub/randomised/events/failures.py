"""Kills, restarts and damage.  A hub that is down stays so until a later step, or the next agreement, starts it."""

from tests.hub.randomised.events.registry import event
from tests.hub.randomised.statements import Update


def _has_outages(setup):
    return setup.has_outages


@event()
def start_hub(trial, dice):
    trial.start_hub()


@event(weight=4, aftermath=0, when=_has_outages)
def kill_hub(trial, dice):
    trial.hub.kill()


@event(weight=1, aftermath=0, when=_has_outages)
def stop_hub(trial, dice):
    trial.hub.stop()


@event(weight=3, when=_has_outages)
def kill_and_start_hub(trial, dice):
    trial.hub.kill()
    trial.start_hub()


@event(weight=4, when=lambda setup: setup.has_outages and setup.has_servers)
def restart_server(trial, dice):
    """Crash a server or shut it down, and start it again.  That hits all databases of its kind."""
    site, is_crash = dice.choice([each for each in trial.all_sites if each.server]), dice.chance(0.6)
    trial.journal.note(site.name, f"-- the server {'crashes' if is_crash else 'shuts down'}")
    for each in (trial.oracle, *trial.all_sites):
        each.disconnect()
    if is_crash:
        site.server.kill()
    else:
        site.server.stop()
    site.server.start()


@event(weight=5, aftermath=0, when=lambda setup: not setup.is_two_way)
def damage_copy(trial, dice):
    """Change one value in each table of a one-way copy, which only the hub's verification can notice."""
    trial.agree()
    site = dice.choice(trial.sites[1:])
    for table in trial.schema.open_tables:
        if table.key and (tags := dice.some(trial.application.rows[table.name], 1)):
            column = dice.one(table.free_columns)
            statement = Update(table, tags, {column.name: dice.choice(column.type.samples)}).sql(site)
            trial.journal.note(site.name, statement)
            site.run(statement)
    trial.await_repair()
