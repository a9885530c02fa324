"""All sites write the same rows, while lines fail, policies change and reports hold a copy's tables."""

from crdtsync.hub.tasks.lifecycle.conditions import COPY_SCHEMA
from tests.hub.clock import clock
from tests.hub.randomised import commands
from tests.hub.randomised.dialects import quoted
from tests.hub.randomised.events.registry import event
from tests.hub.randomised.jobs import Job

TRANSACTIONS = {8: 1, 40: 3}  # in a turn.  A short turn leaves the results of earlier ones in place
PAUSE_SECONDS = (0, 0, 0.005, 0.03)


def _can_contend(trial):
    return "accounts" in trial.schema and trial.has_agreed


@event()
def create_contended_tables(trial, dice):
    trial.contention.create_tables(dice)


@event()
def contend(trial, dice):
    """Run the transactions of one turn."""
    if _can_contend(trial):
        for pause in _turn(trial, dice):
            clock.sleep(pause)


def _turn(trial, dice):
    """Yield the pauses between the transactions."""
    yield trial.contention.begin_turn(dice)
    for _ in range(trial.setup.share_of(dice.weighted(TRANSACTIONS))):
        trial.contention.write(dice)
        yield dice.choice(PAUSE_SECONDS)


@event()
def cut_line(trial, dice):
    """The hub loses one database, whose application goes on."""
    if site := dice.one(trial.lines):
        trial.journal.note(site.name, "-- the line is cut")
        trial.lines[site].cut()
        if _can_contend(trial) and site in trial.writers and dice.chance(0.5):
            trial.contention.remove_customer(dice, site)


@event()
def mend_lines(trial, dice):
    trial.journal.note("", "-- the lines work")
    trial.mend_lines()


@event()
def answer_about_counters(trial, dice):
    """The operator does not wait for a quiet moment."""
    if trial.hub.is_running:
        trial.questions.attend()


@event()
def switch_counter(trial, dice):
    """Make `accounts.points` a counter, or a plain number again, while the sites add to it."""
    if not _can_contend(trial):
        return
    was_counter, trial.contention.counts_points = trial.contention.counts_points, False
    if was_counter:  # additions that are concurrent and still unread would rightly be lost
        trial.agree()
    contend(trial, dice)
    if was_counter:
        document = commands.read_file(trial)
        document["entities"]["accounts"]["fields"]["points"] = {"merge": "lww"}
        commands.write_file(trial, document)
    else:
        commands.edit_with_init(trial, "--counters", "accounts.points")
    job = Job(commands.applying(trial, dice))

    def turns():
        while not job.is_done:
            yield from _turn(trial, dice)

    trial.runtime.run_beside(job, turns())
    trial.contention.counts_points = not was_counter


@event()
def begin_report(trial, dice):
    """A long transaction reads the ordinary tables of each copy.  The hub can then write them, but not alter them."""
    for site in (each for each in trial.sites[1:] if each.server and trial.has_agreed):
        trial.journal.note(site.name, "-- a report begins")
        trial.reports.append(site.database.connect())
        cursor = trial.reports[-1].cursor()
        cursor.execute("BEGIN")
        for table in trial.schema.open_tables:
            cursor.execute(f"SELECT count(*) FROM {quoted(table.name)}")


@event()
def end_report(trial, dice):
    """The rows that need a migration must wait until their copy has followed it."""

    def wrong():
        letters = [each for each in trial.dead_letters() if not trial.questions.stranded_edits.explain(each)]
        assert not letters, f"The hub has written rows to a copy that has yet to follow a migration: {letters}"
        reasons = (flow.get("waiting_for") or {} for flow in trial.hub.strict_status()[1]["flows"])
        is_waiting = any(each.get("condition") == COPY_SCHEMA.name for each in reasons)
        return [] if is_waiting else ["no flow waits for the migration of its copy"]

    if trial.reports and trial.hub.is_running and not trial.has_followed_migrations:
        trial.await_none(wrong)
    trial.end_reports()
