"""The person who answers the hub's questions.  They know the right rows, and use only what the hub's commands offer."""

import re
from typing import NamedTuple

from crdtsync.hub.operations import actions, letters, views
from crdtsync.hub.operations.description import describe
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.recovery.undated_keys import KEY
from tests.hub.cases import operations, proofs, tables
from tests.hub.cases.dimensions import RECOVERIES
from tests.hub.cases.held import HeldRows
from tests.hub.cases.limits import has_one_unique_value_twice
from tests.hub.cases.sites import RENAMED_COLUMN
from tests.hub.cases.symptoms import FIRST_NAMES

ROW_RESULTS = {"missing": ("deleted", "kept"), "extra": ("kept", "deleted")}  # with the system's side, and the hub's


class Promise(NamedTuple):
    """The hub has shown this value beside the answer that was chosen.  The field "" is the row itself."""

    record: str
    field: str
    value: object


class Operator:
    def __init__(self, run):
        self._run = run
        self._rows = {}  # the first values of each record, by its name.  Deleted records stay
        self.promises = []
        self.asked = set()  # the pairs that an incident's question was about
        self.misled = set()  # of those, the pairs for which no answer promised the right rows
        self.discarded = set()  # the pairs of whose row without a key the operator has deleted a version
        self.clashes = []  # the pairs that had two new rows under one key
        self.other_questions = []
        self.needless = set()  # the pairs that the hub has asked about although it had proof
        self.stalled = set()  # the pairs that have waited for an answer about other rows
        self.answered = 0  # questions of any kind

    def note_records(self):
        bucket = self._run.hubs.store.bucket
        for entity in describe(self._run.hubs.store).entities:
            for name in bucket.keys(f"{entity}:"):
                if name not in self._rows:
                    self.note_record(name, bucket.get(name) or {})

    def note_record(self, name, values):
        if "pair" in values:
            self._rows.setdefault(name, values)

    def promise(self, record, field, value):
        self.promises.append(Promise(record, field, value))

    def busy_pairs(self):
        """Return the pairs that have a dead letter or a conflict of their own."""
        store = self._run.hubs.store
        conflicts = views.conflict_log(store, status="open")
        keys = (each | {"key": key} for each in conflicts for key in each.get("keys", [each["key"]]))
        return set(map(self.pair_about, [*views.dead_letters(store), *keys]))

    def pair_of(self, record):
        """Return the number of a record's pair, or None.  An old item's key shows it even without values."""
        if record in self._rows:
            return self._rows[record]["pair"]
        entity, _, key = record.partition(":")
        return tables.pair_with_key(key) if entity == "items" else None

    def pair_about(self, row):
        """Return the number of the pair that a dead letter or a conflict is about, or None."""
        return self.pair_of(f"{row['entity']}:{row['key']}")

    def answer(self, truth):
        """Answer all open questions, those about single rows first.  Return whether there were any."""
        store = self._run.hubs.store
        self.note_records()
        listed = sorted(views.conflict_log(store, status="open"), key=lambda each: not each["key"])
        self.answered += len(listed)
        for question in [views.conflict(store, each["id"]) for each in listed]:
            if question["kind"] == "held":
                answers = [(id, {"side": side}) for id, side in HeldRows(self._run, self).answers(question, truth)]
            else:
                answers = [(question["id"], self._answer_to(question, truth))]
            self._run.trace(f"{question}\n  is answered with {answers}")
            try:
                for id, answer in answers:
                    actions.resolve(store, id, by="test", reason="It is so.", wait=0, **answer)
            except (NotFound, Rejected) as error:
                self._run.trace(f"  which is refused: {error}")
        return bool(listed)

    def clear_letters(self, overlapping):
        """Do what the manual says about the dead letters of these pairs.  Return whether there were any."""
        store, numbers = self._run.hubs.store, {pair.number: pair for pair in overlapping}
        self.note_records()
        for letter in (found := list(views.dead_letters(store))):
            pair = numbers.get(self.pair_about(letter))
            both = set(pair[1:]) if pair else set()
            if both == {"delete", "rekey"} and letter["kind"] == "report":
                letters.drop(store, [letter["id"]])
            elif "child" in both and both & {"delete", "recreate"} and self._run.setting.children != "set-null":
                self._delete_child(pair)
        return bool(found)

    def _delete_child(self, pair):
        """A new child keeps one database from deleting its parent, and has no parent in the other."""
        name = self._run.setting.first if pair.first == "child" else self._run.setting.second
        self._run.note_write()
        self._run.sites[name].run(f"DELETE FROM parts WHERE pair = {pair.number} AND label = '{name}'")

    def _answer_to(self, question, truth):
        if question["kind"] == "reused" and self._run.setting.incident == "restored-database":
            return {"side": "same"}  # its application writes either before the restore or after it
        if question.get("incident"):
            results = (each for side in question["sides"] for each in side.get("results", ()))
            self.note_incident(question, {each["record"] for each in results})
            return self._about_incident(question, truth)
        pair = next((each for each in self._run.pairs if each.number == self.pair_about(question)), None)
        if question["kind"] == "repeat" and pair and operations.is_repeat(self._run.setting, pair):
            return self._about_repeat(question, truth)
        if question["kind"] == "copies" and pair and operations.takes_row_twice(self._run.setting, pair):
            return self._about_version(question, pair, truth)
        return self._ordinary(question)

    def _about_version(self, question, pair, truth):
        copies = int(self._true_row(f"{question['entity']}:{question['key']}", truth) is not None)
        if not copies:
            self.discarded.add(pair.number)
        return {"side": next(each["system"] for each in question["sides"] if each["value"] == copies)}

    def note_incident(self, question, records):
        run = self._run
        if not run.has_gap:
            self.other_questions.append(question)
        run.note_answer({*map(self.pair_of, records)})
        items = {self.pair_of(record) for record in records if record.startswith("items:")}
        pairs = (pair for pair in run.pairs if pair.number in items)
        self.needless |= {pair.number for pair in pairs if proofs.is_proven(run.setting, run.operations_of(pair))}

    def _about_repeat(self, question, truth):
        """If no side is right, the first leaves the counter wrong, and that breaks a law."""
        sides = question["sides"]
        best = next((side for side in sides if self._is_true(side["results"][0], truth)), sides[0])
        self.promises += [Promise(each["record"], each["field"], each["value"]) for each in best["results"]]
        return {"side": best["system"]}

    def _about_duplicates(self, question):
        """Each pair of operations has a unique value of its own, so two rows with that value are one thing."""
        pairs = {pair.number: pair[1:] for pair in self._run.pairs}
        found = (pairs.get(self.pair_of(f"{question['entity']}:{key}")) for key in question["keys"])
        if not all(pair and has_one_unique_value_twice(self._run.setting, pair) for pair in found):
            self.other_questions.append(question)
        return {"side": "same"}

    def _ordinary(self, question):
        if question["kind"] == "duplicates":
            return self._about_duplicates(question)
        sides = [side["system"] for side in question["sides"]]
        pair = next((each for each in self._run.pairs if each.number == self.pair_about(question)), None)
        may_clash = pair is not None and operations.may_clash(self._run.setting, pair)
        if question["kind"] != "creation" or not (may_clash or self._run.setting.incident in RECOVERIES):
            self.other_questions.append(question)
        elif may_clash:
            self.clashes.append(pair)
        return {"side": self._run.setting.second if self._run.setting.second in sides else sides[0]}

    def _about_incident(self, question, truth):
        def wrong(side):
            results = side.get("results", ())
            return [each for each in results if not (self._is_true(each, truth) or is_only_joined(each))]

        def is_only_joined(result):
            """Two sites have changed the key.  The hub asks which it is to be once the rows are one record."""
            is_join = question["kind"] == "deletions" and result["field"] == KEY
            return is_join and self._true_row(result["record"], truth) is not None

        record, sides = f"{question['entity']}:{question['key']}", self._with_listing(question)
        best = min(sides, key=lambda side: (len(wrong(side)), side["system"] != "merge"))  # which keeps the record
        self.asked |= {self.pair_of(each["record"]) for side in sides for each in side.get("results", ())}
        if question["policy"] == "sum" and wrong(best) and (row := self._true_row(record, truth)):
            self.promises.append(Promise(record, question["field"], row[question["field"]]))
            return {"value": row[question["field"]]}
        self.misled |= {self.pair_of(each["record"]) for each in wrong(best)}
        self.promises += [Promise(each["record"], each["field"], each["value"]) for each in best.get("results", ())]
        return {"side": best["system"]}

    def _with_listing(self, question):
        """Return a question's sides.  If their previews are cut short, run the command that the question names."""
        if not (command := re.search(r"`crdtsync hub reconcile FILE (\S+) --limit 0`", question["reason"])):
            return question["sides"]
        theirs, ours = [], []
        for each in self._run.hubs.differences(command[1]):
            place = {"record": f"{question['entity']}:{each['key']}", "field": each["field"]}
            values = ROW_RESULTS.get(each["kind"], (each["found"], each["expected"]))
            if each["kind"] == "extra" and self._run.hubs.store.bucket.get(place["record"]):
                values = "kept", "kept"  # the row has only left this site's subset
            theirs.append(place | {"value": values[0]})
            ours.append(place | {"value": values[1]})
        sides = zip(question["sides"], (theirs, ours), strict=True)
        return [side | {"results": listed + side["results"]} for side, listed in sides]

    def _true_row(self, record, truth, new_key=""):
        """Return the right row for a record, or None if it should have none under its key, or under the `new_key`."""
        (entity, _, key), values = record.partition(":"), self._rows.get(record, {})
        key, entity = new_key or key, entity.removesuffix("_2")  # a new copy of a table has a new entity
        is_keyless = entity == "items" and self._run.setting.key == "keyless"
        names = ("label", "name", "note", "region") if is_keyless else ("label",)
        for row in truth.get(values.get("pair"), [[]])[0]:
            is_there = FIRST_NAMES.get(row["table"], row["table"]) == entity and str(row.get("id", key)) == key
            renamed = {"name": row.get(RENAMED_COLUMN)} | row
            if is_there and all(renamed[name] == values.get(name) for name in names):
                return row
        return None

    def _is_true(self, result, truth):
        row, field = self._true_row(result["record"], truth), result["field"]
        if field == KEY:
            return self._true_row(result["record"], truth, result["value"]) is not None
        if not field:
            return (result["value"] == "kept") == (row is not None)
        return row is not None and (field in ("id", "item") or row.get(field) == result["value"])

    def broken_promises(self):
        """Yield the pair and a text for each preview that has not come true, and forget them all."""
        bucket = self._run.hubs.store.bucket
        promises = {(self.pair_of(each.record), KEY) if each.field == KEY else each[:2]: each for each in self.promises}
        self.promises = []
        for record, field, value in promises.values():
            if field == KEY:
                renamed = f"{record.partition(':')[0]}:{value}"
                if (bucket.get(renamed) or {}).get("pair") != self.pair_of(record):
                    yield self.pair_of(record), f"the preview gave {record} the key {value!r}, but it has another"
                continue
            values = bucket.get(record)
            found = (values or {}).get(field) if field else "kept" if values else "deleted"
            is_deleted_as_promised = not values and Promise(record, "", "deleted") in promises.values()
            if found != value and not is_deleted_as_promised:
                yield self.pair_of(record), f"the preview gave {record} {field} as {value!r}, but it is {found!r}"
