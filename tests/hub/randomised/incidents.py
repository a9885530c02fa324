"""The operator after a lost log or a restore, who knows the truth from the oracle and uses only the hub's commands.

The operator waits until the hub has compared all systems, and then answers all parts of its question in one sitting.
The hub may ask nothing about the incident after that, and what it has shown beside the chosen answers has to come true.
The sites go on writing, so the questions that their writes raise can come at any time, and get their usual answers.
"""

import json
import re
import sqlite3
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal, InvalidOperation

from crdtsync.hub.kit.spelling import split_key
from crdtsync.hub.safety.verification.passes import COMMIT_SLACK
from crdtsync.hub.safety.verification.source_pass import LOST_OR_DELETED
from tests.hub.clock import clock
from tests.hub.randomised import commands, rows
from tests.hub.randomised.dialects import literal, quoted
from tests.hub.randomised.held import HeldRows
from tests.hub.randomised.journal import shortened
from tests.hub.randomised.sites import Site
from tests.hub.randomised.statements import Delete

ARRIVAL_SECONDS = 2  # after the sites' last write.  A preview cannot show the changes that are on their way
LAPSE_SECONDS = 5  # within which a question has to close once nothing is at stake
IN_THE_WAY = re.compile("cannot get its new key .* has another row with that key")


@dataclass
class Incident:
    restored: Site | None
    goes_back: bool  # all systems are to follow the restored one
    is_of_hub: bool = False  # the hub was restored
    seen: set = field(default_factory=set)  # the ids of the question's parts at the last look
    emptied_at: dict = field(default_factory=dict)  # by id, when a part was first seen without a preview
    attended_at: float | None = None  # the sites write nothing from the operator's first look on
    is_answered: bool = False
    promised: list = field(default_factory=list)  # the results that were shown beside the chosen answers
    unwanted: dict = field(default_factory=dict)  # by record, (site, table, tag) of a deleted row that an answer keeps


class Incidents:
    def __init__(self, trial):
        self._trial, self.open, self._held = trial, None, HeldRows(trial, self._table)

    def begin(self, restored=None, *, goes_back=False, is_of_hub=False):
        self.open = self.open or Incident(restored, goes_back)
        self.open.is_of_hub |= is_of_hub

    @property
    def owes_corrections(self):
        return bool(self._held.inexact)

    def conflicts(self):
        """Return the open conflicts that only an incident can explain."""
        return [each for each in self._trial.hub.conflicts() if not self._trial.questions.is_about_writes(each)]

    def outstanding(self):
        """The hub asks table by table, so each further part is progress although no row changes."""
        if self.open and not self.open.is_answered and (parts := self.conflicts()):
            yield f"the question has no answer yet, and {len(parts)} parts"

    def attend(self):
        """Answer the hub's question once it is complete."""
        incident, hub, questions = self.open, self._trial.hub, self._trial.questions
        incident.attended_at = incident.attended_at or clock.monotonic()
        self._delete_unwanted_rows()
        for conflict in filter(questions.is_about_writes, hub.conflicts()):
            questions.answer_about_writes(conflict)
        if not (parts := self.conflicts()):
            if incident.is_of_hub:
                self._delete_rows_in_the_way()
            if self._held.clashes and self._trial.dead_letters():
                self._held.free_unique_values()
            elif self._held.inexact and not any(self._trial.wrong_status()):
                self._check_previews()
                self._held.correct()
            return
        if doubts := [each for each in parts if each["kind"] == "reused" and incident.restored]:
            for each in doubts:
                questions.answer_about_ids(each)
            return
        if notices := [each for each in parts if each["kind"] == "gap" and "that no source has" in each["reason"]]:
            self._delete_forgotten_rows(notices)
            return
        kinds = ("removals", "existing") if incident.is_of_hub else ("removals",)
        if repairs := [each for each in parts if each["kind"] in kinds and self._is_of_one_way_copy(each)]:
            self._allow_repairs(repairs)
            return
        assert not incident.is_answered, f"The hub asks a second time: {shortened(json.dumps(parts))}"
        before, incident.seen = incident.seen, {each["id"] for each in parts}
        is_early = clock.monotonic() < incident.attended_at + ARRIVAL_SECONDS
        if is_early or before != incident.seen or self._has_unread_gap():
            return
        for question in [each for each in parts if each["kind"] == "held"]:
            parts.remove(question)
            self._held.answer(question)
            incident.is_answered = not parts
        truth = rows.read(self._trial.oracle, self._trial.schema)
        parts = [json.loads(hub.command("conflicts", "show", each["id"]).out) for each in parts]
        if any(part["status"] != "open" for part in parts):  # later writes have settled it since the listing
            return
        now, empty = clock.monotonic(), [part["id"] for part in parts if part["sides"][0].get("results") == []]
        if any(now < incident.emptied_at.setdefault(id, now) + LAPSE_SECONDS for id in empty):
            return
        for part, answer in [(part, self._answer(part, truth)) for part in parts]:
            self._trial.journal.note("", f"-- {json.dumps(part)}", f"-- the answer: {answer}")
            done = hub.command("conflicts", "resolve", part["id"], answer, "--reason", "test", "--wait", 60)
            assert done.code == 0 or part["id"] not in (each["id"] for each in hub.conflicts()), done
        incident.is_answered = True

    def _has_unread_gap(self):
        """Only a table that the hub reads can add to the question.  A one-way copy's gap may wait for the answer."""
        readers = (flow for flow in self._trial.hub.strict_status()[1]["flows"] if flow["direction"] == "in")
        return any((flow["verification"] or {}).get("state") == "gap" for flow in readers)

    def _delete_unwanted_rows(self):
        """One answer covers both a table's lost rows and its deleted ones.  Delete the latter again, each once."""
        for record, (site, table, tag) in list(self.open.unwanted.items()):
            if site.read(table, ["tag"], [tag]):
                self._trial.journal.note(site.name, f"-- The operator deletes {tag} again, which an answer has kept.")
                site.run(Delete(table, [tag]).sql(site))
                del self.open.unwanted[record]

    def _delete_forgotten_rows(self, notices):
        """Follow the advice about a one-way copy's rows that a restored hub has forgotten, and their source deleted.

        A row whose key the source has changed is one of them.  The row under its present key stays.
        """
        trial = self._trial
        truth, order = rows.read(trial.oracle, trial.schema), [*trial.subsets.tables, *trial.schema]
        for notice in sorted(notices, key=lambda each: -order.index(self._name_of(each["entity"]))):
            site, name = self._sites()[notice["flow"].partition(".")[0]], self._name_of(notice["entity"])
            assert site not in trial.writers
            if name in trial.subsets.tables:
                try:
                    surplus = trial.subsets.delete_surplus(site, name)
                except sqlite3.IntegrityError:  # the notice about their children is yet to come
                    continue
            else:
                surplus = _delete(site, table := trial.schema[name], rows.surplus_rows(table, truth, self._rows(site)))
            trial.journal.note(site.name, f"-- {notice['reason']} The operator deletes {surplus}.")
            assert trial.hub.command("conflicts", "resolve", notice["id"], "--side=hub", "--reason", "test").code == 0
        self._have_missing_rows_written()

    def _delete_rows_in_the_way(self):
        """Follow the advice about a row that blocks a change of key in a one-way copy that is no mirror."""
        trial = self._trial
        letters = [each for each in trial.dead_letters() if IN_THE_WAY.search(each["reason"])]
        if not (letters := [each for each in letters if self._sites()[each["system"]] not in trial.writers]):
            return
        for letter in letters:
            site, (table, tag) = self._sites()[letter["system"]], self._locate(letter)
            found = self._rows(site)
            blocking = rows.under_key_of(table, tag, self._rows(trial.oracle), found)
            keys = self._delete_with_children(site, table, blocking, found)
            trial.journal.note(site.name, f"-- {letter['reason']} The operator deletes {keys}.")
        trial.hub.command("dlq", "replay", *(each["id"] for each in letters))
        self._have_missing_rows_written()

    def _delete_with_children(self, site, table, parents, found):
        """`found` has the site's remaining rows."""
        found[table.name] = [row for row in found[table.name] if row not in parents]
        keys = [[row[name] for name in table.key] for row in parents]
        for child in self._trial.schema.values() if parents else ():
            for columns in (each.columns for each in child.references if each.parent == table.name):
                children = [row for row in found[child.name] if [row[name] for name in columns] in keys]
                self._delete_with_children(site, child, children, found)
        return _delete(site, table, parents)

    def _have_missing_rows_written(self):
        clock.sleep(COMMIT_SLACK + 1)  # or verification takes a missing row for a delivery that is under way
        self._trial.hub.command("verify")

    def _rows(self, site):
        return rows.read(site, self._trial.schema)

    def _is_of_one_way_copy(self, conflict):
        return self._sites()[conflict["sides"][0]["system"]] not in self._trial.writers

    def _allow_repairs(self, questions):
        """The hub asks before any repair that deletes most rows of a table, whatever has caused it.

        A restored hub also asks before it overwrites a row of a mirror that blocks a change of key.
        """
        for each in questions:
            self._trial.journal.note("", f"-- {each['reason']} The operator allows that.")
            self._trial.hub.command("conflicts", "resolve", each["id"], "--side=hub", "--reason", "test")

    def _name_of(self, entity):
        return entity if entity in self._trial.subsets.tables else self._table(entity).name

    def _table(self, entity):
        """The file lacks an entity that the hub has added.  The names of its flows end with its table."""
        trial = self._trial
        if (written := commands.read_file(trial)["entities"].get(entity)) is not None:
            name = written.get("resource", entity)
            return trial.schema.get(name) or next(each for each in trial.schema.values() if name in each.former_names)
        flow = next(each for each in trial.hub.strict_status()[1]["flows"] if each["entity"] == entity)
        names = ((name, each) for each in trial.schema.values() for name in (*each.former_names, each.name))
        return {re.sub(r"\W", "_", name): each for name, each in names}[flow["name"].split(".", 2)[-1]]

    def _answer(self, part, truth):
        """Return the option for the true answer, and note what the hub promises for it."""
        incident, sides = self.open, {each["system"]: each for each in part["sides"]}
        assert part.get("incident"), f"This conflict is no part of the incident's question: {json.dumps(part)}"
        assert all(each.get("results") for each in sides.values()), f"An answer has no preview: {json.dumps(part)}"
        if not part["key"]:
            system = part["sides"][0]["system"]
            has_lost = incident.restored is self._sites()[system] and not incident.goes_back
            if LOST_OR_DELETED in part["why"]:
                records = [each["record"] for each in sides["hub"]["results"]]
                deleted = [record for record in records if not self._exists(record, truth)]
                has_lost |= deleted != records
                for record in deleted if has_lost and part["entity"] not in self._trial.subsets.tables else ():
                    table, tag = self._locate({"entity": part["entity"], "key": record.partition(":")[2]})
                    incident.unwanted[record] = self._sites()[system], table, tag
            name = "hub" if has_lost else system
        elif not part["field"] and self._is_unnamed(part):
            name = self._side_for_unnamed_row(part, truth)
        else:
            name = next((name for name in sides if self._has_true_value(name, part, truth)), None)
            assert name, f"No answer leads to the truth: {json.dumps(part)}"
        incident.promised += [each for each in sides[name]["results"] if each["record"] not in incident.unwanted]
        return f"--side={name}"

    def _is_unnamed(self, part):
        """A deleted record has no values, so only its key could show the tag."""
        key = () if part["entity"] in self._trial.subsets.tables else self._table(part["entity"]).key
        return bool(key) and "tag" not in key and "tag" not in self._record(f"{part['entity']}:{part['key']}")

    def _side_for_unnamed_row(self, part, truth):
        """Keep it if its database has a true row that the deleting one lacks."""
        name, systems = self._table(part["entity"]).name, {each["value"]: each["system"] for each in part["sides"]}
        found = [truth, *(rows.read(self._sites()[systems[is_kept]], self._trial.schema) for is_kept in (True, False))]
        true, kept, others = ({row["tag"] for row in each[name]} for each in found)
        return systems[bool(true & kept - others)]

    def _exists(self, record, truth):
        entity, _, key = record.partition(":")
        return bool(self._values({"entity": entity, "key": key, "field": ""}, self._trial.oracle, truth))

    def _has_true_value(self, system, part, truth):
        if not (site := self._sites().get(system)):
            return False
        found = rows.read(site, self._trial.schema)
        return self._values(part, site, found) == self._values(part, self._trial.oracle, truth)

    def _values(self, part, site, found):
        """Return a site's values of the field that a part is about.  `found` are its rows of the schema's tables."""
        entity, name, subsets = part["entity"], part["field"] or "tag", self._trial.subsets
        if entity in subsets.tables:
            return subsets.values_of(site, entity, self._record(f"{entity}:{part['key']}")["tag"], name)
        table, tag = self._locate(part)
        if not (part["field"] or table.key):  # such a record stands for all values of its row
            return self._held.rows_of(site, entity, tag, {site: found})
        return rows.values_of(found, table, tag, table.columns[name])

    def end(self):
        """Call it when the databases agree.  Verification shows that they all have the values of the hub's records."""
        if self.open:
            self._check_previews()
        self.open, self._held.inexact, self._held.clashes = None, [], []

    def _check_previews(self):
        promised, self.open.promised, self._held.promised = self.open.promised + self._held.promised, [], []
        if promised:
            self._trial.verify()
            records = {name: self._record(name) for name in {each["record"] for each in promised}}
            for each in promised:
                found = records[each["record"]].get(each["field"])
                assert _is_shown_as(found, each["value"]), f"The preview was {each}, but the result is {found!r:.300}."

    def _record(self, name):
        """Return its values by field, and under "" whether it exists, in the words of a preview.

        The databases equal the oracle by now, so no other row has its key.
        """
        record = json.loads(self._trial.hub.command("why", name).out or '{"fields": [], "state": "unknown"}')
        values = {each["field"]: each["value"] for each in record["fields"]}
        return values | {"": "kept" if record["state"] == "exists" else "deleted"}

    def _locate(self, part):
        """Return the table and the tag of the row that a part is about.  A key's columns are not fields of a record."""
        entity, key = part["entity"], part["key"]
        table = self._table(entity)
        if "tag" in table.key:
            return table, split_key(key, len(table.key))[table.key.index("tag")]
        if not table.key and (shown := re.search(r"\btag=(\w+)", key)):  # a deleted record has no values
            return table, shown[1]
        return table, self._record(f"{entity}:{key}")["tag"]

    def _sites(self):
        return {commands.system_of(self._trial, site): site for site in self._trial.sites}


def _delete(site, table, unwanted):
    """Return the keys of the deleted rows.  Without a key, all rows of a tag go, and verification writes them."""
    columns = table.key or ("tag",)
    keys = sorted({f"({', '.join(literal(row[name], site.kind) for name in columns)})" for row in unwanted})
    if keys:
        condition = " OR ".join(f"({', '.join(map(quoted, columns))}) = {key}" for key in keys)
        site.run(f"DELETE FROM {quoted(table.name)} WHERE {condition}")
    return keys


def _is_shown_as(value, shown):
    """A preview cuts a long value short, and may spell a number with other zeros."""
    if isinstance(shown, str) and shown.endswith("..."):
        return str(value).startswith(shown.removesuffix("..."))
    with suppress(InvalidOperation):
        return value == shown or Decimal(str(value)) == Decimal(str(shown))
    return False
