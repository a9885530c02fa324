"""The incidents.  A run tells its incident where it is, and the incident acts at the moment that the setting names.

| incident | before | between | after |
|---|---|---|---|
| a kill, a lost answer, a takeover | in the first copy | in the first operation's delivery | in the second's |
| a lost log | has an unrelated edit | has the first operation | has the second |
| a restore, a migration | before the first operation | between the two | once all databases agree again |

A restore goes back to a backup from the start.  The restored database is the second site's, which has no unread write.
"""

from contextlib import contextmanager

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.operations import letters, views
from crdtsync.hub.schema.tables.recopying.progress import EDITS_LEFT_OUT
from tests.hub.cases import migrations
from tests.hub.cases.dimensions import BRANCH, MIGRATIONS, OFFICE, REQUIRE_COLUMN
from tests.hub.cases.tables import BYSTANDER


class Incident:
    """Nothing happens."""

    def __init__(self, run):
        self._run, self._setting = run, run.setting

    def at(self, moment):
        """The run has come to this moment.  Return whether something has happened that the hub has to deal with."""
        return False

    @contextmanager
    def around(self, moment):
        """The first copy, the first operation and the second lead up to the three moments."""
        yield

    def on_delivery(self, system):
        """The hub has just committed a write to this database."""

    def clear_reports(self):
        """Do what the manual says about the reports that the incident is meant to cause."""

    @property
    def is_pending(self):
        """Return whether it has yet to happen, which at the end of a run is a fault of the test."""
        return False

    def _edit_bystander(self):
        site = self._run.sites[self._setting.first]
        self._run.note_write()
        site.read_schema()
        site.update(f"pair = {BYSTANDER}", {"note": "edited"})


class BrokenDelivery(Incident):
    """The hub has committed a write, and does not learn that."""

    is_pending, _victim = True, None

    @contextmanager
    def around(self, moment):
        setting = self._setting
        if moment == setting.moment:
            self._victim = {"before": BRANCH, "between": setting.second, "after": setting.first}[moment]
        yield

    def on_delivery(self, system):
        if system == self._victim and self.is_pending:
            self.is_pending = False
            self._strike(system)
            raise Unavailable("The answer to COMMIT was lost.")

    def _strike(self, system):
        pass


class Kill(BrokenDelivery):
    def _strike(self, system):
        self._run.hubs.kill(system)
        self._run.later(1, self._run.hubs.start)


class Takeover(BrokenDelivery):
    """The office's node fails with state that has not replicated, and returns after its successor has worked."""

    def _strike(self, system):
        self._run.has_gap = True
        self._run.hubs.kill(OFFICE)
        self._run.later(8, self._run.hubs.start)


class LostLog(Incident):
    def at(self, moment):
        if moment == self._setting.moment == "before":
            with self._losing(self._setting.first):
                self._edit_bystander()
        return False  # the first operation follows before the hub has noticed

    @contextmanager
    def around(self, moment):
        if moment == self._setting.moment != "before":
            with self._losing(self._setting.first if moment == "between" else self._setting.second):
                yield
        else:
            yield

    @contextmanager
    def _losing(self, name):
        with self._run.hubs.not_reading(name):
            self._run.sites[name].end_log_readers()
            yield
            self._run.sites[name].remove_log()
            self._run.has_gap = True


class Restore(Incident):
    def at(self, moment):
        if moment == "before":
            self._backup = self._back_up()
            self._edit_after_backup()
        if moment == self._setting.moment:
            self._run.has_gap = True
            self._restore(self._backup)
        return moment == self._setting.moment

    def _edit_after_backup(self):
        self._edit_bystander()
        self._run.settle()


class RestoredHub(Restore):
    def _back_up(self):
        return self._run.hubs.back_up()

    def _restore(self, backup):
        self._run.hubs.restore(backup)


class RestoredHubWithOneLog(RestoredHub):
    """One database has dropped the part of its log that the hub had read, as PostgreSQL does at once."""

    def at(self, moment):
        is_unread = moment == "between" and self._setting.overlaps
        if moment == self._setting.moment != "before" and not is_unread:
            self._shorten_log()
        return super().at(moment)

    @contextmanager
    def around(self, moment):
        """The log may have had an echo that the hub had not read, which it notices at the next change."""
        self._run.has_gap |= moment != "before"
        yield

    def _edit_after_backup(self):
        super()._edit_after_backup()
        self._shorten_log()

    def _shorten_log(self):
        self._run.sites[self._setting.order_of_logs[1]].remove_log()


class RestoredDatabase(Restore):
    def _back_up(self):
        return self._run.sites[self._setting.second].back_up()

    def _restore(self, backup):
        self._run.note_write()
        self._run.sites[self._setting.second].restore(backup)


class Migration(Incident):
    def clear_reports(self):
        self._clear_dropped_values()
        self._clear_unrepeated_edits()

    def _clear_unrepeated_edits(self):
        """Without a key, a new copy cannot tell which row the branch has edited if the office has changed it too."""
        setting, store = self._setting, self._run.hubs.store
        are_concurrent = setting.key == "keyless" and setting.overlaps and setting.moment == "between"
        for report in views.dead_letters(store, kind="report") if are_concurrent else ():
            if EDITS_LEFT_OUT in report["reason"]:
                letters.drop(store, [report["id"]])

    def _clear_dropped_values(self):
        """The branch's new rows have a value for the column that the office drops."""
        run, store = self._run, self._run.hubs.store
        for report in views.dead_letters(store, kind="report") if self._setting.incident == "drop-column" else ():
            if report["payload"] == {"spare": "spare"}:
                run.operator.note_records()
                run.listed.add(run.operator.pair_about(report))
                letters.drop(store, [report["id"]])

    def at(self, moment):
        if moment == self._setting.moment:
            self._run.note_write()
            self._run.expectations.is_migrated = True
            self._run.has_gap = self._setting.incident == "swap-table" or self._setting.swaps_table
            migrations.migrate(self._run.sites[OFFICE], self._setting.incident)
        return moment == self._setting.moment


INCIDENTS = dict.fromkeys((*MIGRATIONS, REQUIRE_COLUMN), Migration) | {
    "none": Incident, "kill": Kill, "lost-answer": BrokenDelivery, "takeover": Takeover, "lost-log": LostLog,
    "restored-hub": RestoredHub, "restored-hub-one-log": RestoredHubWithOneLog,
    "restored-database": RestoredDatabase,
}  # fmt: skip
