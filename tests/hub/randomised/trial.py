"""Runs one plan on real databases with a real hub, and holds both to the oracle."""

import json
import re
import time
from contextlib import ExitStack, contextmanager

from tests.hub.careless.hub import Hub
from tests.hub.randomised import catalogues, dialects, rows
from tests.hub.randomised.application import Application
from tests.hub.randomised.claims import Claim
from tests.hub.randomised.column_types import AMOUNT, PRELUDES, TAG
from tests.hub.randomised.dice import Dice
from tests.hub.randomised.events.registry import EVENTS
from tests.hub.randomised.journal import Journal, shortened
from tests.hub.randomised.schema import Column, Table
from tests.hub.randomised.setups import SQLITE
from tests.hub.randomised.sites import empty_site
from tests.hub.randomised.statements import Insert, Update
from tests.hub.whole_databases.databases import ERRORS, init

LOG_LINES = 40
BUG = re.compile(r"Traceback|\w+ at \S+\.py:\d+ in .*")
# After an outage, or on a busy machine, this warning is true for a minute or two although nothing waits any more.
PAST_LATENCY = re.compile(r"is degraded\. Changes take \S+ s to arrive \(p95\)")


@contextmanager
def trial_of(plan, folder, server_of, patience):
    """Yield a trial with empty databases.  `server_of(kind)` returns the shared server of that kind."""
    names = ["oracle", "source", "copy", "third"]
    with ExitStack() as stack:
        oracle, *sites = (
            stack.enter_context(empty_site(name, kind, folder, server_of))
            for name, kind in zip(names, (plan.setup.source, *plan.setup.kinds), strict=False)
        )
        trial = Trial(plan, folder, oracle, sites, patience)
        stack.callback(trial.hub.kill)
        yield trial


class Trial:
    """What an event works with.  `patience` is for how many seconds a wrong state may last without any change."""

    def __init__(self, plan, folder, oracle, sites, patience):
        self.setup, self.oracle, self.sites, self.source = plan.setup, oracle, sites, sites[0]
        self.writers = sites if plan.setup.is_two_way else sites[:1]
        self.journal, self.hub = Journal(), Hub(folder, "")
        self.hub.file.unlink()  # `hub init` writes it
        self.application = Application(oracle, self.journal)
        self.schema = self.application.schema
        self._plan, self._folder, self._patience = plan, folder, patience
        self._agreements, self.migrated_at = 0, 0.0
        self._definitions = None  # the oracle's, until the next migration
        self._has_right_schema = set()  # the sites, until the next migration

    @property
    def has_agreed(self):
        return self._agreements > 0

    def run(self):
        self._prepare(Dice(self._plan.seed))
        for step in self._plan.steps:
            self.journal.note("", f"-- step {step.number}: {step.event}")
            EVENTS[step.event].run(self, Dice(self._plan.seed, step.number))
        self.journal.note("", "-- the end")
        self.agree()
        self._verify()
        self._has_right_schema.clear()
        self._await_nothing_wrong()
        assert not (bug := BUG.search(self.hub.log.read_text())), f"The hub has logged a bug of its own: {bug[0]}"

    def claim(self, *things):
        """Keep the other sites from using these until the next agreement.  If one has used any, agree first."""
        claim = Claim(changes=set(things))
        if not self.application.claims.allow(self.source, claim):
            self.agree()
        self.application.claims.take(self.source, claim)

    def migrate(self, statements):
        """Change the source's schema, as `schema` already reflects."""
        self.application.migrate(self.source, statements)
        self._definitions, self.migrated_at = None, time.monotonic()
        self._has_right_schema.clear()

    def start_hub(self):
        """Start the hub unless it runs.  Before its first start, `hub init` writes its file."""
        if not self.hub.file.exists():
            databases = (site.database for site in self.sites)
            done = init(self._folder, *databases, options=["--two-way"] if self.setup.is_two_way else [])
            assert done.code == 0, f"`hub init` has failed:\n{done.out}{done.err}"
        self.hub.start()

    def agree(self):
        """Wait until all databases equal the oracle and the status is healthy.  Then any site may write anything.

        Equal rows alone would not show that the hub has read a change that was taken back.  So each writer ends with
        a change of its row in the table `marker`.
        """
        self.start_hub()
        if not self._agreements:
            self._await_nothing_wrong()
            self.application.claims.release()
        self._agreements += 1
        for site in self.writers:
            with self.application.transaction(site) as transaction:
                assert transaction.run(Update(self.schema["marker"], [site.name], {"count": self._agreements}))
        self._await_nothing_wrong()
        self.application.claims.release()

    def await_repair(self):
        """Have the hub verify until all is right again.  It passes over rows whose delivery may be under way."""
        self._await_nothing_wrong(remedy=lambda: self.hub.command("verify"))

    def report(self, error):
        """Return what has happened.  The trial's folder gets the error, and the statements at their full length."""
        (self._folder / "error.log").write_text(f"Seed {self._plan.seed}: {self.setup}\n{error!r:.100}\n{error}\n")
        path = self._folder / "statements.log"
        path.write_text("\n".join(self.journal.lines(is_whole=True)))
        log = self.hub.log.read_text().splitlines()[-LOG_LINES:]
        parts = [f"Statements, also in {path}:", *self.journal.lines(is_whole=False), "", f"The end of {self.hub.log}:"]
        return "\n".join([*parts, *map(shortened, log)])

    def _prepare(self, dice):
        marker = self.schema["marker"] = Table("marker", key=("tag",), is_open=False)
        marker.add(Column("tag", TAG, is_nullable=False))
        marker.add(Column("count", AMOUNT))
        kind = self.source.kind
        statements = ["PRAGMA journal_mode = WAL"] if kind == SQLITE and dice.chance(0.7) else PRELUDES.get(kind, [])
        self.migrate([*statements, dialects.create_table(marker, self.schema, kind, dice)])
        with self.application.transaction(self.source) as transaction:
            transaction.run(Insert(marker, [{"tag": site.name, "count": 0} for site in self.writers]))

    def _await_nothing_wrong(self, remedy=lambda: None):
        expected = rows.read(self.oracle, self.schema)
        began = changed = time.monotonic()
        last = None
        while True:
            looked = time.monotonic()
            assert self.hub.is_running, "The hub has ended by itself."
            if not (wrong := self._wrong(expected)):
                return
            if wrong != last:
                last, changed = wrong, looked
            if looked > min(changed + self._patience, began + 4 * self._patience):
                wrong = dict.fromkeys([*wrong, *self._wrong_rows(expected), *self._wrong_status()])
                verdict = "" if any(self._wrong_status()) else " The status says that all is well."
                raise AssertionError("\n".join([f"The databases do not come to agree.{verdict}", *wrong]))
            remedy()
            # The looks get rarer, and leave the hub most of a busy machine.
            time.sleep(min(max(0.1, 2 * (time.monotonic() - looked), (looked - began) / 8), 2))

    def _wrong(self, expected):
        """Return what is wrong, from the cheapest check that finds anything."""
        return (
            list(self._wrong_markers())
            or list(self._wrong_rows(expected))
            or list(self._wrong_schemas())
            or list(self._wrong_status())
        )

    def _wrong_markers(self):
        for site in self.sites if self._agreements else ():
            for row in site.read(self.schema["marker"], ["tag", "count"], [each.name for each in self.writers]):
                if str(row["count"]) != str(self._agreements):
                    yield f"{site.name}: the last change of {row['tag']} has not arrived"

    def _wrong_rows(self, expected):
        schema, source = self.schema, None
        for site in self.sites:
            try:
                found = rows.read(site, schema)
            except ERRORS as error:  # a table or a column is still missing
                yield f"{site.name}: {str(error).splitlines()[0]}"
                continue
            source = source or found
            is_exact = site.kind == self.oracle.kind and self.setup.has_one_kind_of_writer
            wrong = list(rows.differences(schema, expected, found, is_exact=is_exact))
            wrong = wrong or rows.copy_differences(schema, source, found, has_same_ids=not self.setup.has_local_ids)
            yield from (f"{site.name}: {each}" for each in wrong)

    def _wrong_schemas(self):
        for site in self.sites:
            if site in self._has_right_schema:
                continue
            if site.kind == self.oracle.kind:
                self._definitions = self._definitions or catalogues.definitions(self.oracle)
                wrong = list(catalogues.exact_differences(self._definitions, site))
            else:
                wrong = list(catalogues.outline_differences(self.schema, site))
            yield from (f"{site.name}: {each}" for each in wrong)
            if not wrong:
                self._has_right_schema.add(site)

    def _wrong_status(self):
        passes, status = self.hub.strict_status()
        complaints = [*status["problems"], *status["warnings"]]
        yield from (f"status: {each}" for each in complaints if not PAST_LATENCY.search(each))
        if status["open_conflicts"]:
            yield from (f"conflict: {shortened(json.dumps(each))}" for each in self.hub.conflicts())
        if status.get("dead_letters"):
            yield f"dead letters: {shortened(json.dumps(json.loads(self.hub.command('dlq', 'list').out)))}"
        yield from (f"status: {flow['name']} has a backlog" for flow in status["flows"] if flow["lag"])
        if passes == bool(complaints or status["open_conflicts"]):
            yield f"status: `--strict` {'passes' if passes else 'fails'}"

    def _verify(self):
        """The databases are right, so the hub's own comparison must find nothing."""
        done = self.hub.command("verify")
        flows = json.loads(done.out)["flows"] if done.out else []
        wrong = [each for each in flows if (each["state"], each["repaired"], each["foreign"]) != ("verified", 0, 0)]
        assert done.code == 0 and not wrong, f"`hub verify` finds fault with equal databases: {wrong} {done.err}"
