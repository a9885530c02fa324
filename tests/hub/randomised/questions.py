"""The questions that the hub must or may ask about a migration or a number, and what an operator does about them.

The operator answers only those, and each once.  Any other stays open, so that the databases do not come to agree.
Until the answer, the copy must still have the values that are at stake.
"""

import json
import re
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import product

from crdtsync.devtools.hub_sim.held import side_by_tags
from crdtsync.hub.recovery.source import NEWCOMER
from tests.cli.running import call
from tests.hub.randomised import commands
from tests.hub.randomised.bare_updates import BareUpdates
from tests.hub.randomised.contention import IS_COUNTER
from tests.hub.randomised.dialects import quoted
from tests.hub.randomised.moved_rows import MovedRows
from tests.hub.randomised.schema import Column, Table
from tests.hub.randomised.setups import SQLITE
from tests.hub.randomised.sites import Site
from tests.hub.randomised.stranded import StrandedEdits
from tests.hub.whole_databases.comparison import columns_of
from tests.hub.whole_databases.databases import ERRORS

SAVED = re.compile(r"_saved_[0-9a-f]{6}")
FOLLOW_DROPS = "follow_drops = true"  # with this option, a copy saves what it would lose, and the hub does not ask
WORDS = {  # by topic, those of its question
    "column": "has dropped a column",
    "table": "has dropped a table",
    "type": "that do not fit it",
}


def names_of(thing):
    """Return all names that a table or a column has had."""
    return [thing.name, *thing.former_names]


def _mention(text, thing):
    return re.search(rf"\b({'|'.join(map(re.escape, names_of(thing)))})\b", text)


@dataclass
class Question:
    site: Site
    topic: str
    table: Table
    column: Column | None = None
    values: dict = field(default_factory=dict)  # by tag, those that the copy would lose
    read: object = str  # the `read` of their type
    is_required: bool = False
    answered: str = ""  # the id of its conflict
    is_kept: bool = False  # the operator has yet to drop the column or the table
    saved: str = ""  # the end of the name of a table that the hub has promised, and the operator has yet to drop

    @property
    def is_drop(self):
        return self.topic in ("column", "table")

    def __str__(self):
        return f"{self.site.name}: the {self.topic} {(self.column or self.table).name}"


class Questions:
    """`answer` is what the operator chooses from now on: "follow", "keep" or "always"."""

    def __init__(self, trial):
        self.answer, self._trial = "follow", trial
        self.stranded_edits = StrandedEdits(trial)
        self.bare_updates, self.moved_rows = BareUpdates(trial), MovedRows(trial)
        self._expected, self._replaced, self._unexplained = [], [], []  # since the last agreement
        self._covered = []  # since then, the questions that an answer for always rules out so far
        self._migrated_again = []  # since then, the tables that a migration has changed after they had lost rows
        self._causes = set()  # of the questions about lost rows that have been answered since then
        self._copied = set()  # (table, column) for all that the copies had at the last agreement
        self._rekeyed = []  # the tables that have got another key since then
        self._fitted = []  # the tables whose values an UPDATE has made fit a new type since then
        self._had_rows = []  # (table, tags) at the last agreement, and at each change of key since then
        self._has_saved_whole = False  # before then; see `_is_saved_whole`
        self._views = []  # that the source has dropped since the last agreement, and the hub leaves to a person
        self._always = set()  # (site, topic)
        self._loaded = []  # the tables that have ever been replaced or restored in the source
        self._numbers = dict(IS_COUNTER) if trial.setup.is_contended else {}  # that the hub may still ask about

    # -- for the migrations, which call before they change anything

    def expect_about_drop(self, table, column=None):
        self.stranded_edits.note_drop_in(table)
        at_stake = column or table.columns["order"]
        is_copied = not self._copied.isdisjoint(product(names_of(table), names_of(at_stake)))
        values = self._values(table, at_stake) if is_copied and table.key else {}
        self._expect("column" if column else "table", table, column, values, at_stake.type.read, is_copied)

    def expect_about_type(self, table, column, is_lost):
        """`is_lost` says whether a value does not fit the new type.  No logged change replaces those."""
        is_copied = not self._copied.isdisjoint(product(names_of(table), names_of(column)))
        values = self._values(table, column) if is_copied and table.key else {}
        lost = {tag: value for tag, value in values.items() if value is not None and is_lost(value)}
        self._expect("type", table, column, lost, column.type.read)

    def allow_about_type(self, table, column):
        """An UPDATE has made the values fit, but a table that was just replaced may have hidden some from the hub.

        So may one that was just renamed, if SQLite then builds it again.  The hub cannot know it for the same table.
        """
        is_renamed = table.former_names and all(name != table.name for name, _ in self._copied)
        if any(each is table for each in self._replaced) or (is_renamed and self._trial.source.kind == SQLITE):
            self._expect("type", table, column)

    def note_values_made_to_fit(self, table):
        """A table that is copied again is held at once, so the UPDATE may never reach the copy's old table."""
        self._fitted.append(table)

    def note_new_key(self, table):
        self._rekeyed.append(table)
        self._had_rows.append((table, self._tags(table)))

    def _tags(self, table):
        """Count the rows by tag.  Equal rows of a table without a key share one, and may be deleted one by one."""
        if table.name not in self._trial.application.rows:
            return Counter()
        return Counter(row["tag"] for row in self._trial.oracle.read(table, ["tag"]))

    def note_dropped_views(self, names):
        if not self._follows_drops():
            self._views += names

    def note_replaced(self, table):
        """The hub cannot tell a rename in such a table from a drop and an addition."""
        self._replaced.append(table)
        self.note_loaded(table)
        self.note_lost_rows(table)

    def note_loaded(self, *tables):
        """Expect questions about these tables, since for a day the hub cannot tell a drop from an older dump.

        That includes what was dropped just before, because the hub may notice the drop and the load together.
        """
        self._loaded += tables
        self._expected += filter(self._may_be_asked, self._covered)
        self._covered = [each for each in self._covered if not self._may_be_asked(each)]

    def note_lost_rows(self, table):
        """The table may lose rows whose deletion is not in the log."""
        self._unexplained.append(table)

    def note_migration(self, table):
        """The hub may notice it only after an answer about lost rows, which then no longer holds.

        A rename also changes the definitions of the tables that refer to this one.
        """
        for each in {id(each): each for each in self._unexplained}.values():
            if each is table or any(reference.parent == table.name for reference in each.references):
                self._migrated_again.append(each)

    def _follows_drops(self):
        return self._trial.hub.file.exists() and FOLLOW_DROPS in self._trial.hub.file.read_text()

    def _expect(self, topic, table, *details):
        if self._follows_drops():
            return
        for site in self._trial.sites[1:]:
            question = Question(site, topic, table, *details)
            (self._expected if self._may_be_asked(question) else self._covered).append(question)

    def _may_be_asked(self, question):
        may_be_dump = any(each is question.table for each in self._loaded)
        return may_be_dump or (question.site, question.topic) not in self._always

    def _values(self, table, column):
        rows = self._trial.oracle.read(table, ["tag", column.name])
        return {row["tag"]: None if row[column.name] is None else column.type.read(row[column.name]) for row in rows}

    # -- for an agreement

    def note_agreement(self):
        self.stranded_edits.note_agreement()
        self.moved_rows.note_agreement()
        self._has_saved_whole |= self._may_save_whole()
        self._rekeyed, self._had_rows = [], [(table, self._tags(table)) for table in self._trial.schema.values()]
        self._expected, self._replaced, self._unexplained, self._views = [], [], [], []
        self._covered, self._migrated_again, self._causes, self._fitted = [], [], set(), []
        self._copied = {(table.name, name) for table in self._trial.schema.values() for name in table.columns}

    def outstanding(self):
        """Yield a sentence for each thing that has yet to happen."""
        for each in self._expected:
            is_required = each.is_required or (
                each.topic == "type" and each.site.kind != SQLITE and self._at_stake(each)
            )
            if (
                is_required
                and not (each.answered or self._is_saved_whole(each))
                and (each.site, each.topic) not in self._always
            ):
                yield f"{each} has not been asked about"
            if each.is_kept or each.saved:
                yield f"{each} has been answered, but the hub has not acted on that"

    def _is_saved_whole(self, question):
        """A table that is copied again is saved without a question.  That covers its columns."""
        return question.column is not None and self._is_copied_again(question.table)

    def _is_copied_again(self, table):
        return not table.rules or any(each is table for each in self._rekeyed)

    def _may_save_whole(self):
        """The old table is also saved if it has more rows than its source, which the migration may have lost."""
        rekeyed = ((table, tags) for table, tags in self._had_rows if any(each is table for each in self._rekeyed))
        has_lost_rows = any(tags - self._tags(table) for table, tags in rekeyed)
        has_unfit_values = any(map(self._is_copied_again, self._fitted))
        return has_lost_rows or has_unfit_values or any(map(self._is_saved_whole, self._expected))

    def discard_saved(self):
        """Discard the tables that the hub lists as saved, if it has had a reason to save any without a question."""
        is_unasked = self._trial.setup.reshapes or not self._trial.setup.asks_about_drops
        if is_unasked or self._has_saved_whole or self._may_save_whole():
            hub = self._trial.hub
            names = {row["table"] for row in json.loads(hub.command("discard").out)}
            if saved := sorted(filter(SAVED.search, names)):
                hub.command("discard", *saved, "--yes")

    def attend(self):
        """Answer the open questions, and clear away what earlier answers have left in the copies."""
        for each in self._expected:
            if each.is_kept:
                self._drop_kept(each)
            if each.saved:
                self._drop_saved(each)
        if self._views:
            self._drop_views()
        self.stranded_edits.drop_reports()
        may_lack_rows = self._replaced or self._unexplained or self._migrated_again
        is_awaited = may_lack_rows or self.moved_rows.may_exist or not all(each.answered for each in self._expected)
        if is_awaited or self._trial.setup.is_contended or self._trial.setup.has_subsets:
            for conflict in self._trial.hub.conflicts():
                if conflict["kind"] == "rename":
                    self._answer_about_rename(conflict)
                elif self.is_about_writes(conflict):
                    self.answer_about_writes(conflict)
                elif conflict["kind"] in ("deletions", "held"):
                    self._answer_about_replacement(conflict)
                elif conflict["kind"] == "reused" and any(_mention(conflict["cause"], t) for t in self._unexplained):
                    self.answer_about_ids(conflict)
                elif self.moved_rows.explain(conflict):
                    self._answer_about_moved_rows(conflict)
                elif questions := [each for each in self._expected if self._is_about(conflict, each)]:
                    self._answer(conflict, questions)

    def _is_about(self, conflict, question):
        if question.answered or not self._may_be_asked(question):
            return False
        system = commands.system_of(self._trial, question.site)
        systems = [conflict.get("flow"), *(each["system"] for each in conflict.get("effects", ()))]
        reason = conflict["reason"]
        return (
            system in systems
            and WORDS[question.topic] in reason
            and _mention(reason, question.column or question.table)
        )

    def _answer(self, conflict, questions):
        """One conflict covers all that a migration would take from a copy."""
        for each in questions:
            self._require_values(each, "before the answer")
        side = conflict["sides"][-1 if self.answer == "keep" else 0]
        is_always = self.answer == "always" and all(each.is_drop for each in questions)
        if self._resolve(conflict, side, *["--always"] * is_always):
            saved = iter(SAVED.findall(side["value"]))  # in the order in which the reason names their columns
            for each in sorted(questions, key=lambda one: _mention(conflict["reason"], one.column or one.table).end()):
                each.answered, each.is_kept = conflict["id"], each.is_drop and self.answer == "keep"
                each.saved = "" if each.is_drop else next(saved, "")
                self._always.update([(each.site, each.topic)] * is_always)

    def is_about_writes(self, conflict):
        """Return whether the sites' ordinary writes may raise this question, which they also do during an incident.

        Two sites may by chance change one row alike, and each move a counter alike a moment before or after.  SQLite's
        log does not show that those were two transactions.  Sales alone must raise no such question, except for
        those of `bare_updates`.
        """
        if conflict["kind"] == "repeat":
            has_common_change = re.search("have both (deleted|made the same change to) ", conflict["cause"])
            return bool(has_common_change) or self.bare_updates.explain(conflict)
        return conflict["kind"] == "counter" and any(name in conflict["reason"] for name in self._numbers)

    def answer_about_writes(self, conflict):
        sides = {each["system"]: each for each in conflict["sides"]}
        if conflict["kind"] == "repeat":
            self._resolve(conflict, sides["both"])
            return
        name = next(each for each in self._numbers if each in conflict["reason"])
        if self._resolve(conflict, sides["yes" if IS_COUNTER[name] else "no"]):
            del self._numbers[name]

    def answer_about_ids(self, conflict):
        shown = json.loads(self._trial.hub.command("conflicts", "show", conflict["id"]).out)
        self._resolve(conflict, next(each for each in shown["sides"] if each["system"] == side_by_tags(shown)))

    def _answer_about_rename(self, conflict):
        if conflict["sides"][-1]["system"] == "one-by-one":
            self._resolve(conflict, conflict["sides"][-1])
            return
        names = set(re.fullmatch(r"(.*) was renamed to (.*)\.", conflict["sides"][0]["value"]).groups())
        if any(_mention(conflict["reason"], table) for table in self._replaced):
            things = [each for table in self._replaced for each in (table, *table.columns.values())]
            things += [each.column for each in self._expected if each.column]
            self._resolve(conflict, conflict["sides"][0 if any(names <= set(names_of(e)) for e in things) else 1])

    def _answer_about_replacement(self, conflict):
        """The hub must not guess why a new table lacks rows or has earlier values.  It may ask once about each.

        It may ask once more for each later migration of that table or a parent, if it gives another cause.
        """
        cause = conflict["cause"]
        for tables in self._unexplained, [] if cause in self._causes else self._migrated_again:
            if table := next((each for each in tables if _mention(cause, each)), None):
                if self._resolve(conflict, conflict["sides"][0]):
                    tables.remove(table)
                    self._causes.add(cause)
                    self._drop_letters_of_newcomers()
                return

    def _drop_letters_of_newcomers(self):
        """They save the rows that another answer would have replaced, and say to drop them in any case."""
        if ids := [each["id"] for each in self._trial.dead_letters() if each["reason"] == NEWCOMER]:
            assert call("hub", "dlq", "drop", *ids, "--node", self._trial.hub.address).code == 0

    def _answer_about_moved_rows(self, conflict):
        if self._resolve(conflict, next(each for each in conflict["sides"] if each["system"] == "hub")):
            self.moved_rows.note_answer(conflict)

    def _resolve(self, conflict, side, *options):
        """Return whether the hub has taken the answer."""
        self._trial.journal.note("", f"-- {conflict['reason']}", f"-- the answer: {side['value']} {' '.join(options)}")
        options = "--side", side["system"], "--reason", "test", "--by", "test", *options
        return self._trial.hub.command("conflicts", "resolve", conflict["id"], *options).code == 0

    def _at_stake(self, question):
        """Return the values of the rows that no site has changed since the last agreement."""
        claims, tables = self._trial.application.claims, names_of(question.table)
        columns = names_of(question.column or question.table.columns["order"])

        def is_changed(tag):
            fields = (("field", table, tag, column) for table in tables for column in columns)
            return any(map(claims.is_changed, [*(("row", table, tag) for table in tables), *fields]))

        return {tag: value for tag, value in question.values.items() if not is_changed(tag)}

    def _require_values(self, question, when):
        """Return the names that the table and the column have in the copy, which may be behind in renames."""
        site, column = question.site, question.column or question.table.columns["order"]
        for table, name in 2 * list(product(names_of(question.table), names_of(column))):
            with suppress(*ERRORS):
                found = {row["tag"]: row[name] for row in site.read(Table(table), ["tag", name])}
                break
        else:
            raise AssertionError(f"{question} is gone {when}.")
        for tag, value in self._at_stake(question).items():
            is_there = tag in found and value == (None if found[tag] is None else question.read(found[tag]))
            assert is_there, f"{question} has lost the value {value!r:.200} of {tag} {when}."
        return table, name

    def _drop_kept(self, question):
        """The status has a note about the question until the hub has taken the answer."""
        if question.answered not in " ".join(self._trial.hub.strict_status()[1].get("notes", [question.answered])):
            table, column = map(quoted, self._require_values(question, "although it was to be kept"))
            self._run(question.site, f"ALTER TABLE {table} DROP {column}" if question.column else f"DROP TABLE {table}")
            question.is_kept = False

    def _drop_views(self):
        """Follow the advice in the status."""
        warnings = " ".join(self._trial.hub.strict_status()[1].get("warnings", ()))
        for name, site in product(self._views, self._trial.sites[1:]):
            system = commands.system_of(self._trial, site)
            if re.search(rf"The view {name} is no longer in \w+, but still in {system}\.", warnings):
                self._run(site, f"DROP VIEW IF EXISTS {name}")

    def _drop_saved(self, question):
        if name := next((each for each in columns_of(question.site.database) if each.endswith(question.saved)), None):
            ((count,),) = question.site.run(f"SELECT count(*) FROM {quoted(name)}")
            assert int(count) >= len(self._at_stake(question)), f"{question} is not saved whole in {name}."
            self._run(question.site, f"DROP TABLE {quoted(name)}")
            question.saved = ""

    def _run(self, site, statement):
        self._trial.journal.note(site.name, statement)
        site.run(statement)
