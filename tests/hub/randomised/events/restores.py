"""Incidents after which no log can tell what has happened: a lost log, a restored database and a restored hub."""

from tests.hub.randomised import backups, commands
from tests.hub.randomised.events.contention import contend
from tests.hub.randomised.events.registry import event
from tests.hub.randomised.events.subsets import trade
from tests.hub.randomised.events.traffic import write


@event()
def work(trial, dice):
    """The sites write the invented tables, the contended ones and those with subsets."""
    write(trial, dice)
    contend(trial, dice)
    trade(trial, dice)


@event()
def lose_logs(trial, dice):
    """One or more databases lose what the hub has not read."""
    if trial.has_agreed:
        for site in dice.some(trial.writers, dice.choice((1, 1, 3))):
            trial.journal.note(site.name, "-- the log is removed")
            backups.remove_log(site, commands.system_of(trial, site))
        trial.incidents.begin()


@event()
def back_up_hub(trial, dice):
    """A copy of a killed hub's directory is like a snapshot of its disk."""
    if trial.has_agreed:
        if dice.chance(0.5):
            trial.hub.kill()
        trial.hub.back_up()
        trial.backups[trial.hub] = True


@event()
def restore_hub(trial, dice):
    if trial.backups.pop(trial.hub, False):
        trial.hub.restore()
        trial.incidents.begin(is_of_hub=True)


@event()
def back_up_database(trial, dice):
    """The databases agree, so the oracle's backup has the same rows."""
    if not trial.backups:
        trial.agree()
        trial.backups |= {site: backups.dump(site) for site in (dice.choice(trial.sites), trial.oracle)}


@event()
def restore_database(trial, dice):
    """The operator either wants all systems to go back with it, or wants it to get back what it has lost.

    The hub has read all of that, since nothing else could bring it back.  A branch with a subset cannot take all
    systems back, since its backup says nothing about the other rows.
    """
    if not (site := next((each for each in trial.sites if each in trial.backups), None)):
        return
    trial.agree()
    if is_down := dice.chance(0.6):
        dice.choice((trial.hub.stop, trial.hub.kill))()
    goes_back = trial.writers == [site] or (site in trial.writers and dice.chance(0.3))
    goes_back &= site is trial.source or not trial.setup.has_subsets
    trial.journal.note(site.name, "-- it is restored" + ", and all others are to follow" * goes_back)
    backups.restore(site, trial.backups.pop(site), in_place=is_down and dice.chance(0.5))
    if trial.setup.is_interleaved and site in trial.writers and site is not trial.source:
        _advance_ids_of_divided_tables(trial, site)
    of_oracle = trial.backups.pop(trial.oracle)
    if goes_back:
        backups.restore(trial.oracle, of_oracle, in_place=True)
        trial.migrate([])
    trial.ids.note_restore(trial.sites if goes_back else [site], trial.schema)
    if site is trial.source:
        trial.questions.note_loaded(*trial.schema.values())
    trial.incidents.begin(restored=site, goes_back=goes_back)
    if not goes_back:
        _work_before_the_answer(trial, dice, site)


def _advance_ids_of_divided_tables(trial, branch):
    """The guide asks for this after a restore.  With interleaved ids, the hub does not do it.

    A row that has left the subset does not come back, so the branch would give its id to another row.  The other
    tables keep their restored sequences, so that lost ids are still used again there.
    """
    trial.journal.note(branch.name, *["-- its sequences are advanced"] * bool(trial.subsets.tables))
    for table in trial.subsets.tables:
        ((highest,),) = trial.source.run(f"SELECT coalesce(max(id), 0) FROM {table}")
        backups.advance_ids(branch, table, int(highest))


def _work_before_the_answer(trial, dice, restored):
    """The restored site sells again once the hub has noticed.  Its other statements would meet outdated rows.

    A one-way copy sells nothing, and the hub repairs it without a question.
    """
    everyone, trial.writers = trial.writers, [each for each in trial.writers if each is not restored]
    if dice.chance(0.7):
        work(trial, dice)
    trial.writers = everyone
    if restored in everyone and "accounts" in trial.schema and dice.chance(0.6):
        trial.start_hub()
        trial.await_none(lambda: [] if trial.incidents.conflicts() else ["the hub does not ask about the restore"])
        for _ in range(12):
            trial.contention.sell(dice)
