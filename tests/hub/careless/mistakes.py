"""The administrator's mistakes.  Each begins with all systems equal, lasts until the hub asks, and is corrected.

None of them changes the model: whatever is deleted or overwritten because of one, the trial reports.
"""

import time
from contextlib import closing

from tests.hub.careless.databases import COLUMNS, insert_rows, read_rows
from tests.hub.careless.hub import hub_file
from tests.hub.careless.model import DELETES_MAX
from tests.system.integration.waiting import until

PATIENCE = 90  # s for the hub to ask
LASTS = 1.0  # s after that
LOOK_PAUSE = 0.25


class Mistakes:
    """`writing()` is a context in which the application writes, and `settle()` waits until all systems are equal."""

    def __init__(self, schedule, model, systems, hub, *, writing, settle):
        self._schedule, self._model, self._systems, self._hub = schedule, model, systems, hub
        self._writing, self._settle = writing, settle

    def _questions(self, kind):
        time.sleep(LOOK_PAUSE)
        return {conflict["id"] for conflict in self._hub.conflicts() if conflict["kind"] == kind}

    def _is_noticed(self, kind):
        until(lambda: self._questions(kind), PATIENCE)
        self._stays_unhealthy()

    def _stays_unhealthy(self):
        end = time.monotonic() + LASTS
        while time.monotonic() < end:
            assert not self._hub.strict_status()[0], "`status --strict` passes while the mistake lasts."
            time.sleep(LOOK_PAUSE)

    def _run_with(self, kind, *, systems=None, flows=None, wrong_table=None):
        """A wrong hub file, until the hub has opened a conflict of that kind.  That has to lapse without an answer.

        The hub may then ask about the application's deletions in a table that it has not watched meanwhile.
        """
        with self._writing():
            right = self._hub.restart_with(hub_file(self._schedule, self._systems | (systems or {}), flows))
            self._is_noticed(kind)
            asked = self._questions(kind)
            self._hub.restart_with(right)
        until(lambda: not asked & self._questions(kind), PATIENCE)
        if wrong_table:
            self._hub.remove_leftovers(wrong_table)
        self._settle(decides=kind == "changed")

    # -- addresses

    def swap_addresses(self, step):
        self._run_with("identity", systems={step.system: self._systems["mirror"], "mirror": self._systems[step.system]})

    def name_another_database(self, step):
        """It has the same tables, and other rows under the same keys."""
        with closing(self._systems[step.system].another()) as other:
            with other.transaction() as run:
                for entity in other.entities:
                    insert_rows(run, entity, self._other_rows(entity))
            before = other.everything()
            self._run_with("identity", systems={step.system: other})
            assert other.everything() == before, "The hub has changed a database that is not its own."

    def _other_rows(self, entity):
        with self._model.lock:
            return {key: self._model.new_row() for key in list(self._model.rows[entity])[: DELETES_MAX + 4]}

    # -- flows

    def mistype_where(self, step):
        where = {"in the name": "nmae != null", "in the value": "starts_with(name, 'nmae')"}[step.how]
        self._run_with("deletions" if step.table.is_read else "removals", flows={step.table: {"where": where}})

    def name_another_key(self, step):
        self._run_with("changed", flows={step.table: {"key": "serial"}})

    def name_another_table(self, step):
        """In a target, the hub cannot know that new records do not belong there.  But it changes no row."""
        database, archive, rows = self._systems[step.system], f"{step.entity}_archive", self._other_rows(step.entity)
        with self._model.lock, database.transaction() as run:
            run(f"CREATE TABLE {archive} ({COLUMNS})")
            insert_rows(run, archive, rows)
        kind = "changed" if step.table.is_read else "existing"
        self._run_with(kind, flows={step.table: {"resource": archive}}, wrong_table=archive)
        with self._model.lock:
            lost = rows.items() - database.rows(archive).items()
        assert not lost, f"The hub has changed or deleted rows of {archive}: {sorted(lost)}"

    # -- the hub's own state

    def restore_hub(self, step):
        """The hub may ask about the deletions that it has forgotten, and about edits whose order it cannot tell.

        Nobody writes to the rows that are newer than the copy.  If one went, a target's row would count as foreign.
        """
        model = self._model
        known = {entity: set(rows) for entity, rows in model.rows.items()}
        with self._writing():
            self._hub.back_up()
            time.sleep(LASTS)
        self._settle()
        self._hub.restore()
        model.resting = {entity: rows.keys() - known[entity] for entity, rows in model.rows.items()}
        with self._writing():
            self._hub.start()
            time.sleep(LASTS)
        self._settle()
        model.resting = {entity: set() for entity in model.rows}

    # -- tables

    def reload_slowly(self, step):
        """Nobody writes to the rows meanwhile, since the load would revert that."""
        table, database, model = step.table, self._systems[step.system], self._model
        with model.lock, database.unwatched(table.entity) as run:
            rows = list(read_rows(run, table.entity).items())
            model.resting[table.entity] = {key for key, _ in rows}
            database.truncate(run, table.entity, is_read=True)
        with self._writing():
            self._is_noticed("deletions")
            for batch in (rows[3:], rows[:3]):  # the last few wait for `reload_wait`
                self._stays_unhealthy()
                with model.lock, database.transaction(table.entity) as run:
                    insert_rows(run, table.entity, dict(batch))
        self._settle(decides=False)
        model.resting[table.entity] = set()

    def reconcile(self, step):
        """It is no answer to the conflict that waits about the system."""
        done = self._hub.command("reconcile", self._hub.file, step.system, "--fix")
        assert "Traceback" not in done.err, done.err
        self._stays_unhealthy()
