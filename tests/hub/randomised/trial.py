"""Runs one plan on real databases with a real hub, and holds both to the oracle."""

import itertools
import json
import re
from contextlib import ExitStack, contextmanager
from subprocess import CalledProcessError

from tests.hub.clock import clock
from tests.hub.randomised import catalogues, commands, dialects, rows, subsets
from tests.hub.randomised.application import Application
from tests.hub.randomised.claims import Claim
from tests.hub.randomised.column_types import AMOUNT, PRELUDES, TAG
from tests.hub.randomised.contention import COUNTERS, Contention
from tests.hub.randomised.dice import Dice
from tests.hub.randomised.events.registry import EVENTS
from tests.hub.randomised.ids import Ids
from tests.hub.randomised.incidents import Incidents
from tests.hub.randomised.journal import Journal, shortened
from tests.hub.randomised.processes import processes
from tests.hub.randomised.questions import FOLLOW_DROPS, SAVED, Questions
from tests.hub.randomised.readers import Readers
from tests.hub.randomised.schema import Column, Table
from tests.hub.randomised.setups import MARIADB, SQLITE
from tests.hub.randomised.sites import empty_site
from tests.hub.randomised.statements import Insert, Update
from tests.hub.randomised.virtual.runtime import simulation
from tests.hub.whole_databases.databases import ERRORS, Database, init

LOG_LINES = 40
NOTICE_SECONDS = 2  # within which a running hub has to notice an incident
HIDDEN_SECONDS = 20  # of virtual time, for which the same rows may be wrong under a healthy status
HIDDEN = "Rows are wrong under a healthy status."
BUG = re.compile(r"Traceback|\w+ at \S+\.py:\d+ in .*")
# After an outage, or on a busy machine, this warning is true for a minute or two although nothing waits any more.
PAST_LATENCY = re.compile(r"is degraded\. Changes take \S+ s to arrive \(p95\)")


@contextmanager
def trial_of(plan, folder, server_of, patience):
    """Yield a trial with empty databases.

    `server_of(kind)` returns the shared server of that kind, and `server_of(MARIADB, offset)` one that interleaves.
    """
    setup, offsets = plan.setup, itertools.count(1)

    def shared_server(kind):
        return server_of("mysql" if setup.uses_mysql and kind == MARIADB else kind)

    def server_of_site(kind):
        return server_of(kind, next(offsets)) if setup.is_interleaved and kind == MARIADB else shared_server(kind)

    with ExitStack() as stack:
        oracle = stack.enter_context(empty_site("oracle", setup.source, folder, shared_server))
        sites = [
            stack.enter_context(empty_site(name, kind, folder, server_of_site))
            for name, kind in zip(("source", "copy", "third"), setup.kinds, strict=False)
        ]
        for site in sites:
            site.is_interleaved = setup.is_interleaved
        runtime = stack.enter_context((simulation if setup.is_virtual else processes)(plan, folder, sites))
        trial = Trial(plan, folder, oracle, sites, runtime, patience)
        stack.callback(trial.contention.release_rows)
        stack.callback(trial.end_reports)
        stack.callback(trial.readers.stop)
        yield trial


class Trial:
    """What an event works with.  `patience` is for how many seconds a wrong state may last without any change.

    `sites` are those of `all_sites` that the hub's file has now, in its order, and `writers` those that the hub reads.
    """

    def __init__(self, plan, folder, oracle, sites, runtime, patience):
        self.setup, self.oracle, self.all_sites, self.source = plan.setup, oracle, sites, sites[0]
        self.sites = sites[: -1 if plan.setup.adds_database else None]
        self.writers = self.sites[: None if plan.setup.starts_two_way else 1]
        self.ids = Ids(self.sites, self.writers, are_interleaved=plan.setup.is_interleaved)
        self.departed = {}  # by site that has left the file, the schema and the rows that it had then
        self.journal, self.readers = Journal(), Readers(self)
        self.runtime, self.hub, self.lines = runtime, runtime.hub, runtime.lines
        self.application = Application(oracle, self.journal)
        self.schema = self.application.schema
        self.plan, self.questions = plan, Questions(self)
        self.contention, self.incidents = Contention(self), Incidents(self)
        self.subsets = subsets.Subsets(self)
        self.backups = {}  # by site, and under `hub` whether there is one of its directory
        self.reports = []  # the connections of long transactions, which end before an agreement
        self._folder, self._patience = folder, patience
        self._markers, self._agreed_at, self.migrated_at = 0, 0.0, 0.0
        self._is_finished = False
        self._compared = {}  # by site, the rows that it and the source had at the last look of a wait, and the result
        self._definitions = None  # the oracle's, until the next migration
        self._has_right_schema = set()  # the sites, until the next migration

    @property
    def has_agreed(self):
        return self._agreed_at > 0

    @property
    def has_followed_migrations(self):
        return self._agreed_at > self.migrated_at

    def run(self):
        self._prepare(Dice(self.plan.seed))
        for step in self.plan.steps:
            self.journal.note("", f"-- step {step.number}: {step.event}")
            EVENTS[step.event].run(self, Dice(self.plan.seed, step.number))
            self.runtime.end_step(Dice(self.plan.seed, -step.number))
        if not self._is_finished:
            self.finish()
        for log in self.hub.logs:
            assert not (bug := BUG.search(log.read_text())), f"The hub has logged a bug of its own: {bug[0]}"

    def finish(self):
        """Make the last checks that need a hub."""
        self.journal.note("", "-- the end")
        self.agree()
        self.verify()
        self._has_right_schema.clear()
        self._await_nothing_wrong()
        self._is_finished = True

    def claim(self, *things):
        """Keep the other sites from using these until the next agreement.  If one has used any, agree first."""
        self.await_others(*things)
        self.application.claims.take(self.source, Claim(changes=set(things)))

    def await_others(self, *things):
        """Agree if a site other than the source has used any of these."""
        if not self.application.claims.allow(self.source, Claim(changes=set(things))):
            self.agree()

    def reserve(self, *things):
        """Like `claim`, but what the other sites have done with these may still be under way."""
        self.application.claims.reserve(self.source, things)

    def migrate(self, statements):
        """Change the source's schema, as `schema` already reflects."""
        self.application.migrate(self.source, statements)
        self._definitions, self.migrated_at = None, clock.monotonic()
        self._has_right_schema.clear()

    def start_hub(self):
        """Start the hub unless it runs.  Before its first start, `hub init` writes its file."""
        if not self.hub.file.exists():
            counters = [COUNTERS] * ("accounts" in self.schema) + [subsets.COUNTERS] * bool(self.subsets.tables)
            options = ["--two-way"] * self.setup.starts_two_way
            options += ["--counters", ",".join(counters)] * bool(counters and self.setup.is_two_way)
            done = init(self._folder, *map(self._database_for_hub, self.sites), options=options)
            assert done.code == 0, f"`hub init` has failed:\n{done.out}{done.err}"
            self.choose_about_drops()
            self.add_subsets(self.sites)
        self.hub.start()

    def choose_about_drops(self):
        """`hub init` writes the option for each copy that it adds."""
        if self.setup.asks_about_drops:
            self.hub.file.write_text(self.hub.file.read_text().replace(FOLLOW_DROPS, ""))

    def add_subsets(self, sites):
        """Give a subset to each branch in the file, whose systems are these sites."""
        if self.subsets.tables:
            document = commands.read_file(self)
            for site, system in list(zip(sites, document["systems"].values(), strict=True))[1:]:
                system["subset"] = self.subsets.condition_for(site)
            commands.write_file(self, document)

    def _database_for_hub(self, site):
        if not self.setup.has_nodes and (line := self.lines.get(site)):
            return Database(line.through(site.database.url))
        return site.database

    def mend_lines(self):
        for line in self.lines.values():
            line.heal()

    def end_reports(self):
        while self.reports:
            self.reports.pop().close()

    def agree(self):
        """Wait until all databases equal the oracle and the status is healthy.  Then any site may write anything."""
        self.end_reports()
        self.contention.release_rows()
        self.mend_lines()
        self.start_hub()
        if not self.has_agreed:
            self._await_nothing_wrong()
            self.application.claims.release()
        if self.incidents.open:  # a marker would change what the hub has shown beside its answers
            self._await_recovery()
            self.incidents.end()
        self._write_markers()
        self._await_nothing_wrong(remedy=self.questions.attend)
        self.application.claims.release()
        self.subsets.release()
        self.readers.check()
        self.questions.note_agreement()
        self._agreed_at = clock.monotonic()

    def _await_recovery(self):
        """An incident may leave all rows equal, and the status is healthy until the hub has looked at the databases."""
        noticed_by = clock.monotonic() + NOTICE_SECONDS
        self._await_nothing_wrong(remedy=self.incidents.attend)
        if clock.monotonic() < noticed_by:
            clock.sleep(NOTICE_SECONDS)
            self._await_nothing_wrong(remedy=self.incidents.attend)

    def await_markers(self, sites=None):
        """Wait until a further change of each writer has reached all databases, which need not agree otherwise.

        With `sites`, only those count, and the nodes of the others may be down.
        """
        self._write_markers()
        self.await_none(lambda: list(self._wrong_markers(sites)), hub=sites and self.hub.of[sites[0]])

    def _write_markers(self):
        """Equal rows alone would not show that the hub has read a change that was taken back."""
        self._markers += 1
        for site in self.writers:
            with self.application.transaction(site) as transaction:
                assert transaction.run(Update(self.schema["marker"], [site.name], {"count": self._markers}))

    def wrong_databases(self):
        """Return how the rows and the schemas differ from the oracle's at this moment."""
        self._has_right_schema.clear()
        self._compared = {}
        return [*self._wrong_rows(rows.read(self.oracle, self.schema)), *self._wrong_schemas()]

    def await_repair(self):
        """Have the hub verify until all is right again.  It passes over rows whose delivery may be under way."""
        self._await_nothing_wrong(remedy=lambda: self.hub.command("verify"), is_known=False)

    def report(self, error):
        """Return what has happened.  The trial's folder gets the error, and the statements at their full length."""
        (self._folder / "error.log").write_text(f"Seed {self.plan.seed}: {self.setup}\n{error!r:.100}\n{error}\n")
        path = self._folder / "statements.log"
        path.write_text("\n".join(self.journal.lines(is_whole=True)))
        parts = [f"Statements, also in {path}:", *self.journal.lines(is_whole=False)]
        for log in self.hub.logs:
            parts += ["", f"The end of {log}:", *map(shortened, log.read_text().splitlines()[-LOG_LINES:])]
        return "\n".join(parts)

    def _prepare(self, dice):
        marker = self.schema["marker"] = Table("marker", key=("tag",), is_open=False)
        marker.add(Column("tag", TAG, is_nullable=False))
        marker.add(Column("count", AMOUNT))
        kind = self.source.kind
        statements = ["PRAGMA journal_mode = WAL"] if kind == SQLITE and dice.chance(0.7) else PRELUDES.get(kind, [])
        self.migrate([*statements, dialects.create_table(marker, self.schema, kind, dice)])
        with self.application.transaction(self.source) as transaction:
            writers = self.all_sites[: len(self.setup.writers)]
            transaction.run(Insert(marker, [{"tag": site.name, "count": 0} for site in writers]))

    def _await_nothing_wrong(self, remedy=lambda: None, *, is_known=True):
        """`is_known` says whether the hub has had the means to notice all that is wrong."""
        expected, self._compared = rows.read(self.oracle, self.schema), {}
        since = {}  # by each wrong row of the last look, when it was first seen

        def attend():
            nonlocal since
            now = clock.monotonic()
            if self.incidents.owes_corrections:  # the operator's own answer has left rows wrong
                since = {}
            elif self.setup.is_virtual and is_known and now > began + HIDDEN_SECONDS / 4:
                since = {each: since.get(each, now) for each in self._wrong_rows(expected)}
                lasting = [each for each, time in since.items() if now > time + HIDDEN_SECONDS]
                assert not lasting or any(self.wrong_status()), "\n".join([HIDDEN, *lasting])
            remedy()

        began = clock.monotonic()
        self.await_none(lambda: self._wrong(expected), attend, details=lambda: self._wrong_rows(expected))

    def await_none(self, find_wrong, remedy=lambda: None, details=list, hub=None):
        """Wait until `find_wrong()` returns no sentences.  A failure also shows `details()` and the status."""
        began = changed = clock.monotonic()
        last = None
        while True:
            looked = clock.monotonic()
            assert (hub or self.hub).is_running, "The hub has ended by itself."
            if not (wrong := find_wrong()):
                return
            if wrong != last:
                last, changed = wrong, looked
            if looked > min(changed + self._patience, began + 4 * self._patience):
                wrong = dict.fromkeys([*wrong, *details(), *self.wrong_status(hub)])
                verdict = "" if any(self.wrong_status(hub)) else " The status says that all is well."
                raise AssertionError("\n".join([f"The databases do not come to agree.{verdict}", *wrong]))
            remedy()
            # The looks get rarer, and leave the hub most of a busy machine.
            clock.sleep(min(max(0.2, 2 * (clock.monotonic() - looked), (looked - began) / 5), 2))

    def _wrong(self, expected):
        """Return what is wrong, from the cheapest check that finds anything."""
        return (
            list(self._wrong_markers())
            or list(self.questions.outstanding())
            or list(self.incidents.outstanding())
            or list(self._wrong_rows(expected))
            or list(self._wrong_schemas())
            or list(self.wrong_status())
        )

    def _wrong_markers(self, sites=None):
        writers = [each.name for each in sites or self.writers]
        for site in (sites or self.sites) if self._markers and not self.incidents.open else ():
            try:
                found = site.read(self.schema["marker"], ["tag", "count"], writers)
            except ERRORS as error:  # it has just been added
                yield f"{site.name}: {str(error).splitlines()[0]}"
                continue
            for row in found:
                if str(row["count"]) != str(self._markers):
                    yield f"{site.name}: the last change of {row['tag']} has not arrived"

    def _wrong_rows(self, expected):
        schema, source = self.schema, None
        for site in self.sites:
            try:
                found = rows.read(site, schema)
                yield from (f"{site.name}: {each}" for each in self.subsets.wrong_rows(site))
            except ERRORS as error:  # a table or a column is still missing
                yield f"{site.name}: {str(error).splitlines()[0]}"
                continue
            source = source or found
            if self._compared.get(site, ())[:2] != (source, found):
                self._compared[site] = source, found, self._differences(site, expected, source, found)
            yield from (f"{site.name}: {each}" for each in self._compared[site][2])
        for site, (former_schema, had) in self.departed.items():
            wrong = rows.differences(former_schema, had, rows.read(site, former_schema), is_exact=True)
            yield from (f"{site.name}, which has left: {each}" for each in wrong)

    def _differences(self, site, expected, source, found):
        schema, is_exact = self.schema, site.kind == self.oracle.kind and self.setup.has_one_kind_of_writer
        wrong = list(rows.differences(schema, expected, found, is_exact=is_exact))
        wrong = wrong or rows.copy_differences(schema, source, found, has_same_ids=site in self.ids.equal)
        return [*wrong, *self.ids.changes(site, schema, found)]

    def _wrong_schemas(self):
        try:
            yield from self._differences_of_schemas()
        except ERRORS as error:  # the hub has dropped a table since it was listed
            yield f"the schemas cannot be compared: {str(error).splitlines()[0]}"
        except CalledProcessError as error:  # the same, in pg_dump
            yield f"the schemas cannot be compared: {error.stderr}"

    def _differences_of_schemas(self):
        divided = self.subsets.tables
        for site in self.sites:
            if site in self._has_right_schema:
                continue
            if site.kind == self.oracle.kind:
                self._definitions = self._definitions or catalogues.definitions(self.oracle)
                wrong = list(catalogues.exact_differences(self._definitions, site))
            else:
                wrong = list(catalogues.outline_differences(self.schema, site, divided))
                wrong += sorted(catalogues.outline(self.oracle, divided) ^ catalogues.outline(site, divided))
            if any(map(SAVED.search, wrong)):
                self.questions.discard_saved()
            yield from (f"{site.name}: {each}" for each in wrong)
            if not wrong:
                self._has_right_schema.add(site)

    def wrong_status(self, hub=None):
        hub = hub or self.hub
        passes, status = hub.strict_status()
        complaints = [*status["problems"], *status["warnings"]]
        yield from (f"status: {each}" for each in complaints if not PAST_LATENCY.search(each))
        if status["open_conflicts"]:
            yield from (f"conflict: {shortened(json.dumps(each))}" for each in hub.conflicts())
        if status.get("dead_letters"):
            yield f"dead letters: {shortened(json.dumps(self.dead_letters()))}"
        yield from (f"status: {flow['name']} has a backlog" for flow in status["flows"] if flow["lag"])
        if status["open_conflicts"] and status.get("state") == "healthy":
            raise AssertionError(f"The status is healthy, but a conflict is open: {hub.conflicts()}")
        if passes == bool(complaints or status["open_conflicts"]):
            yield f"status: `--strict` {'passes' if passes else 'fails'}"

    def dead_letters(self):
        return json.loads(self.hub.command("dlq", "list").out)

    def verify(self):
        """The databases are right, so the hub's own comparison must find nothing."""
        done = self.hub.command("verify")
        flows = json.loads(done.out)["flows"] if done.out else []
        wrong = [each for each in flows if (each["state"], each["repaired"], each["foreign"]) != ("verified", 0, 0)]
        assert done.code == 0 and not wrong, f"`hub verify` finds fault with equal databases: {wrong} {done.err}"
