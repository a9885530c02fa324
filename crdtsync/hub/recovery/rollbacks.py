"""Finds out whether a table that was emptied or replaced has gone back to an earlier state, as by an older dump.

The log of such a load looks like that of a nightly reload or of a migration.  Only the rows tell them apart: a dump
undoes every change since the moment at which it was taken.  So the change log is read backwards, one transaction at a
time, in search of a moment after which the table has undone far more changes than it has kept.  A finding only holds
the rows for a person.  Without one, the load counts as the application's edits, as the log says.

- Only the table's own earlier changes count as kept.  Another system's may have been written to it after the load,
  unless a part of the same transaction is undone.
- Missing rows alone prove nothing if most of the others have new values.
- A row that is absent says nothing about its older changes, since the load may not be complete.
- If the log has none of the loaded rows, as after a swap, a row says nothing either once an update has shown an
  earlier value in it.  The update itself may have set that.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby, islice
from typing import Any, Literal, NamedTuple

from crdtsync.hub.config.ids import id_columns, match_fields
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.operations.comparison import KEYS_AT_ONCE, Comparison, Mismatch
from crdtsync.hub.operations.reading import record_keys
from crdtsync.hub.records.generated_keys import has_generated_key
from crdtsync.hub.recovery.id_question import IdQuestion
from crdtsync.hub.recovery.open_gaps import OpenGap
from crdtsync.hub.recovery.proofs import Compared, Proofs, Values, unique_keys
from crdtsync.hub.safety.verification.passes import Job
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.logs.change_log import Change, Entry
from crdtsync.hub.store.logs.verifications import Rollback
from crdtsync.hub.store.state import State

STEPS_MAX = 200_000  # changes of single fields that are looked at, the latest first
LEAD = 4  # times as many changes are undone as speak against a rollback
OTHER_ROWS = "Some rows have the ids of records but other values, and may be other rows."

Outcome = Literal["set back", "returned", "removed", "kept", "unknown"]


class _Step(NamedTuple):
    """A step changes one field, or a record's existence.  Unless the record differs now, values are hashes."""

    transaction: str | float
    is_own: bool  # the table's system has made it
    is_earlier: bool  # than the load, as far as the hub can tell
    key: str
    name: str
    old: Any
    new: Any


class Finding(NamedTuple):
    rollback: Rollback
    newcomers: set[str]  # the keys of the latest records that the load has removed, and that new rows have taken since


class LoadedTable:
    """`differing` are its rows that the hub has yet to take, and `missing` the keys of the records that it lacks.

    The `comparison` has found them, and may be incomplete.
    """

    def __init__(
        self, store: State, comparison: Comparison, gap: OpenGap, differing: Sequence[Mismatch], missing: Iterable[str]
    ) -> None:
        self._generates_keys = has_generated_key(store, comparison.side.flow)
        self._comparison, self._side, self._gap, self._missing = comparison, comparison.side, gap, set(missing)
        self._rows: dict[str, dict[str, Any]] = {}  # by key, the stored form of the values that differ
        self._has_had: dict[str, dict[str, bool]] = {}  # by key and field, whether the record has had the row's value
        self._silent: set[str] = set()  # the keys of the rows that say nothing
        self._differing = [(each.key, each.event.data, each.link) for each in differing if each.event]
        for each in differing:
            if not gap.has_logged_rows and _was_shown_by_update(each, gap):
                self._silent.add(each.key)
            elif each.link.known and each.event is not None:
                self._add(each)

    def _add(self, mismatch: Mismatch) -> None:
        key, link = mismatch.key, mismatch.link
        assert mismatch.event is not None
        try:
            values = self._side.route.mapper.fields.comparable(key, self._side.values(mismatch.event) or {}, link.known)
        except (Invalid, ValueError):
            return
        # The load has not undone a change that the hub has yet to deliver.
        differing = (each.field for each in mismatch.differences if each.field in values)
        row = {name: values[name] for name in differing if values[name] != link.present(name)}
        self._rows[key] = row = row if link.exists else {**values, EXISTS: True}
        names = (name for name in values if self._generates_keys or self._side.route.rules.policies.get(name) != "sum")
        self._has_had[key] = {name: name not in row for name in names}

    def judge(self, log: Iterable[Entry]) -> Finding:
        """`log` has the entity's changes, oldest first."""
        if not (self._rows or self._missing):
            return Finding("", set())
        steps = deque((step for entry in log for step in self._steps(entry)), STEPS_MAX)
        steps.reverse()
        absent = set(self._comparison.unlisted(list({step.key for step in steps})))
        differences = sum(1 if EXISTS in row else len(row) for row in self._rows.values())
        for step in (step for step in steps if self._has_had.get(step.key, {}).get(step.name) is False):
            self._has_had[step.key][step.name] = same(self._rows[step.key][step.name], step.old)
        newcomers = self._newcomers(steps, absent)
        taken = {step.key for step in steps if step.is_own and not step.is_earlier and step.name != EXISTS}
        is_mostly_new = 2 * len(taken | self._rows.keys()) > self._comparison.read
        rollback: Rollback = ""
        for counts in self._moments(steps, absent | newcomers | self._silent):
            undone = counts["set back"] + counts["returned"] + counts["removed"]
            unexplained = differences - counts["set back"] - counts["returned"]
            rewrites = counts["set back"] or (counts["returned"] and counts["removed"])
            if rewrites and undone > LEAD * (counts["kept"] + unexplained):
                rollback = "exact"
                break
            if undone > LEAD * counts["kept"] and (undone > counts["removed"] or not is_mostly_new):
                rollback = "partial"
        return Finding(rollback, newcomers)

    def doubt_about_ids(self, job: Job, *, is_whole: bool) -> str:
        """Return "" if the rows prove that they have kept their local ids.  `reused_ids.py` sees only a log's inserts.

        A unique serial number is the key of a complete load.  If rows are missing, it may have been given again.
        A migration replaces a table and changes rows too, so there the values that it has left alone can be the proof.
        """
        route, store, gap = self._side.route, job.pipeline.state, self._gap
        table = id_columns(job.pipeline.config, route.flow.system, route.flow.entity).get(route.flow.resource)
        if not (table and table.id and self._differing) or IdQuestion(store, table.flow).is_answered(route):
            return ""
        proofs = Proofs(route, table, unique_keys(job.connector, table))
        known = ((key, row, link) for key, row, link in self._differing if link.known and link.exists)
        found = {key: proofs.compare(key, row, link.known, link.pending) for key, row, link in known}
        enough = ("equal", "same") if self._missing else ("equal", "same", "same number")
        in_doubt = {key for key, each in found.items() if each.proof not in enough}
        if in_doubt and gap.is_replaced and not gap.has_logged_rows:
            return "" if self._has_kept_ids(store, proofs, found, is_whole=is_whole) else OTHER_ROWS
        return OTHER_ROWS if in_doubt - self._silent else ""

    def _has_kept_ids(self, store: State, proofs: Proofs, found: dict[str, Compared], *, is_whole: bool) -> bool:
        """`found` are the differing rows that have records.  A sample stands for the rest of the table."""
        rows = {key: row for key, row, _ in self._differing if proofs.values(key, row)}
        compared = {key: found[key] for key in found.keys() & rows.keys()}
        if not compared:
            return True  # invalid rows overwrite nothing
        seen = self._missing | {key for key, _, _ in self._differing}
        rest = (key for key in record_keys(store, self._side.flow.entity) if key not in seen)
        sample = self._known_values(store, list(islice(rest, KEYS_AT_ONCE)))
        if is_whole:  # their rows have been read, and do not differ
            compared |= dict.fromkeys(sample, Compared("equal", {}))
        records: dict[str, Values] = {key: link.known for key, _, link in self._differing if key in found}
        records |= sample | self._known_values(store, list(self._missing))
        return proofs.has_kept_ids(compared, rows, records, is_whole=is_whole)

    def _known_values(self, store: State, keys: list[str]) -> dict[str, Values]:
        states = zip(keys, self._side.states(store, keys), strict=True)
        return {key: link.known for key, (_, link) in states if link.known and link.exists}

    def _steps(self, entry: Entry) -> Iterator[_Step]:
        change = entry.change
        is_own, is_earlier = change.system == self._side.flow.system, entry.committed < self._gap.loaded_at
        start = (change.transaction or change.time, is_own, is_earlier, change.key)
        if change.kind in ("create", "rename"):
            yield _Step(*start, EXISTS, False, True)
        elif change.kind == "delete":
            yield _Step(*start, EXISTS, True, False)
        for name, old, new in self._values(change):
            is_needed = name in self._rows.get(change.key, ())
            if change.kind == "update" or is_needed:
                yield _Step(*start, name, *((old, new) if is_needed else (hash(repr(old)), hash(repr(new)))))

    def _values(self, change: Change) -> Iterator[tuple[str, Any, Any]]:
        """Yield the name, old value and new value of each field.  One that a migration has added has no old value."""
        if change.kind in ("update", "delete") and change.movement is None:
            yield from ((name, old, (change.new or {}).get(name)) for name, old in (change.old or {}).items())

    def _moments(self, steps: Iterable[_Step], unseen: set[str]) -> Iterator[Counter[Outcome]]:
        """For the moment before each transaction, the latest first, say what has become of the changes since.

        `unseen` are the keys of the records whose loaded rows are not known.
        """
        latest: dict[tuple[str, str], Any] = {}
        outcomes: dict[tuple[str, str], Outcome] = {}
        counts = Counter[Outcome]()
        for _, transaction in groupby(steps, lambda step: step.transaction):
            found: list[tuple[_Step, Outcome]] = []
            for step in transaction:
                place, row = (step.key, step.name), self._rows.get(step.key, {})
                if EXISTS in row and step.name != EXISTS:
                    continue
                is_unchanged = latest.setdefault(place, step.new) == step.old
                found.append((step, "unknown" if is_unchanged else self._outcome(step, unseen)))
            is_partly_undone = any(outcome not in ("kept", "unknown") for _, outcome in found)
            for step, outcome in found:
                place, is_certain = (step.key, step.name), is_partly_undone or (step.is_own and step.is_earlier)
                outcome = outcome if is_certain else "unknown"
                counts[outcomes.get(place, "unknown")] -= 1
                counts[outcome] += 1
                outcomes[place] = outcome
            yield counts

    def _outcome(self, step: _Step, unseen: set[str]) -> Outcome:
        row = self._rows.get(step.key, {})
        if step.name == EXISTS and step.old:  # it was deleted
            return "returned" if EXISTS in row and self._is_old(step.key) else "unknown"
        if step.name == EXISTS and step.key in self._missing:
            return "removed"
        if step.name in row:
            return "set back" if same(row[step.name], step.old) else "unknown"
        return "unknown" if step.key in unseen else "kept"

    def _is_old(self, key: str) -> bool:
        """Sales go on changing a counter, so its total counts only in a row that has nothing else."""
        entity, has_had = self._side.route.mapper.fields.entity, self._has_had[key]
        if (match := match_fields(entity)) and has_had.keys() >= {*match}:
            return all(has_had[name] for name in match)
        counters = {name for name, field in entity.fields.items() if field.merge == "sum"}
        return all(has_had[name] for name in (has_had.keys() - counters) or has_had)

    def _newcomers(self, steps: Sequence[_Step], absent: set[str]) -> set[str]:
        """A dump sets the table's counter back, so the next rows get the keys of the first records that it lacks."""
        found = set[str]()
        for step in (step for step in steps if step.name == EXISTS):
            if step.key in self._rows and EXISTS not in self._rows[step.key] and not self._is_old(step.key):
                found.add(step.key)
            elif step.new and step.is_earlier and step.key not in absent:
                return found
        return set()  # every row differs, so the load has brought them


def _was_shown_by_update(mismatch: Mismatch, gap: OpenGap) -> bool:
    """Return whether `loaded_rows.py` has left a differing field out of an update."""
    link = mismatch.link
    return link.synced >= gap.loaded_at and any(each.field in link.versions for each in mismatch.differences)
