"""Carries out what `rule.py` or a person decides about a record: holds it with its previews, or releases it."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.merged import WHOLE_RECORD, ConflictMark, next_version
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.unmerged import as_taken, is_merged
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows, rule
from crdtsync.hub.recovery.case import Case
from crdtsync.hub.recovery.earlier_values import EarlierValues
from crdtsync.hub.recovery.held_rows import QUESTION, Row
from crdtsync.hub.recovery.references import Schema
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.merge.policies import RESOLUTION
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, UNKNOWN, Snapshot, just_after
from crdtsync.hub.store.logs.verifications import CORRELATION

REASON = "After a gap in what it knows, the hub cannot prove which database has this row right."
BEFORE_FIRST_VALUES = -0.25  # dates the deletion of a row without a record, which a cascade may rightly bring again


class Verdict:
    """Decides one record in one unit of work, on the node that merges."""

    def __init__(self, pipeline: Pipeline, work: Work, record: Record) -> None:
        self._work, self._record, self._merger = work, record, pipeline.mergers[record.entity]
        self._id, self._case = held_rows.id_of(record.entity, record.key), Case(pipeline, work, record)

    @property
    def is_ready(self) -> bool:
        """Return whether the record has all edits that the sides' logs have shown."""
        merged = self._record.merged
        return merged.is_held or all(is_merged(merged, name, link) for name, link in self._case.links.items())

    def decide(self, schema: Schema, earlier: EarlierValues) -> bool:
        """End the record's findings, or hold it.  Return whether that changes the question."""
        case, merged = self._case, self._record.merged
        if merged.erased or not (case.found or merged.is_held):
            return False
        row = case.only_outcome() if merged.is_held else rule.decide(case.row, case.sides(), case.counters)
        if row is None:
            case.note_undone(earlier)
            return self._hold(schema)
        finder = next(route.flow.system for route in case.readers if route.flow.link in case.found)
        if case.conflict is not None:
            self._record.rows[held_rows.ROWS + self._id] = None
        self._release(row, finder, CORRELATION)
        return case.conflict is not None

    def answer(self, choice: str, conflict: str) -> None:
        """Carry out a person's choice, which they have made in the conflict with this id."""
        self._work.late[held_rows.ROWS + self._id] = None
        if self._record.merged.is_held:
            row = self._case.with_relatives(choice, self._case.outcome(choice))
            self._release(row, RESOLUTION, f"conflict-{conflict}")

    def _hold(self, schema: Schema) -> bool:
        """Store the row's conflict with its previews.  A further finding makes it new to any answer."""
        case, record, store, earlier = self._case, self._record, self._work.state, self._case.conflict
        if earlier is None:
            self._merger.conflicts.close(record, WHOLE_RECORD, "lapsed", None, reason="The row is held.")
            record.merged.conflicts[WHOLE_RECORD] = ConflictMark(self._id, held_rows.KIND)
            record.merged_changed = True
        alone = {choice: case.outcome(choice) for choice in case.choices}
        outcomes = {choice: case.with_relatives(choice, row) for choice, row in alone.items()}
        fates = {choice: "kept" if row[EXISTS] else "deleted" for choice, row in outcomes.items()}
        conflict = flow_conflicts.new_row(store, case.readers[0].flow, held_rows.KIND, REASON, fates)
        now = {side.system: side.row for side in case.sides()} | {rule.HUB: case.row}
        for side in conflict["sides"]:
            # Another system computes these again from the row that it gets, so their values are not known yet.
            unknown = {name for name, systems in schema.computed.items() if side["system"] not in systems}
            results = self._results(now, outcomes, side["system"])
            side["results"] = [each for each in results if each["field"] not in unknown]
        del conflict["flow"]
        conflict |= case.likeness() | {"id": self._id, "key": record.key, "field": WHOLE_RECORD}
        conflict |= {"findings": case.finding_ids, "undone": case.undone}
        conflict["references"] = {
            choice: {name: row.get(name) for name in schema.references} for choice, row in alone.items()
        }
        record.rows[held_rows.ROWS + self._id] = conflict
        if case.is_keyless and (asked := store.rows.get(state.OPEN_CONFLICTS + store.rows.get(QUESTION, ""))):
            conflict["time"] = asked["time"]  # the question is about the whole table
        if earlier is None:
            taken = codec.pack({each.link: as_taken(each.edits) for each in case.editors})
            conflict |= {"taken": taken, "related": {}, "new_key": None, "within": []}
            return True
        conflict |= {name: earlier[name] for name in ("taken", "related", "new_key", "within")}
        if conflict["findings"] == earlier["findings"]:
            conflict["time"] = earlier["time"]
        names = ["time", "references", *(["changes"] if earlier["new_key"] else [])]
        has_other_fate = fates != {side["system"]: side["value"] for side in earlier["sides"]}
        return has_other_fate or any(conflict[name] != earlier[name] for name in names)

    def _results(self, now: dict[str, Snapshot], outcomes: dict[str, Snapshot], choice: str) -> Iterator[Row]:
        """Yield what a choice gives the row, and each field in which the systems or the choices differ.

        A row that some of them lack differs in all its fields.
        """
        rows, chosen = [*now.values(), *outcomes.values()], outcomes[choice]
        for name in sorted(chosen):
            if not all(row[EXISTS] and equal(row.get(name, chosen[name]), chosen[name]) for row in rows):
                present = {system: row[name] for system, row in now.items() if name in row}
                yield flow_conflicts.result(self._record.name, name, present, chosen[name])

    def _release(self, row: Snapshot, system: str, correlation: str) -> None:
        """Give the record a row in place of all edits so far.  It is dated just after them, so any later one wins."""
        case, record, merged = self._case, self._record, self._record.merged
        edited = {name for edits in case.new_edits.values() for name in edits}
        times = [edit.time for editor in case.editors for edit in editor.edits.values()]
        at = just_after(max([merged.deleted_at, *times, *(winner.time for winner in merged.winners.values())]))
        names = [name for name in row if name in edited or not equal(row[name], case.row.get(name, UNKNOWN))]
        if not (row[EXISTS] or case.row[EXISTS]) and any(link.exists for link in case.links.values()):
            names = [EXISTS]  # a row that the hub has never had goes only with a deletion
            at = at if merged.version else BEFORE_FIRST_VALUES
        if merged.is_held:
            merged.conflicts[WHOLE_RECORD] = ConflictMark("", "", at)
        for name in names:
            self._merger.conflicts.close(record, name, "lapsed", None, reason="The row was decided as a whole.")
            if case.conflict is None or name == EXISTS or name in case.counters:
                self._merger.overrule(self._work, record, name, row[name], at)
            else:  # the value may be from any time before the question, so an unread edit from then is asked about
                self._merger.overrule(self._work, record, name, row[name], latest := max(at, case.conflict["time"]))
                merged.conflicts[name] = ConflictMark("", "", latest)
        if names == [EXISTS] and not (row[EXISTS] or merged.version) and case.conflict is not None:
            merged.version = next_version(0, self._work.clock.time())  # so that the hub's forgotten copies go too
        for name, link in case.links.items():
            held_rows.note_decision(merged, name, link)
        record.cause.system, record.cause.correlation, record.cause.time = system, correlation, self._work.clock.time()
        record.merged_changed = True
        record.touch(None)


def answer_row(pipeline: Pipeline, id: str, choice: str, by: str, reason: str) -> None:
    """Carry out the answer about one held row."""
    with pipeline.work() as work:
        if (row := work.get(held_rows.ROWS + id)) is not None and row["entity"] in pipeline.mergers:
            Verdict(pipeline, work, work.record(row["entity"], row["key"])).answer(choice, id)
            outcome = {"status": "resolved", "winner": choice, "by": by, "reason": reason, "closed": work.clock.time()}
            value = next(side["value"] for side in row["sides"] if side["system"] == choice)
            work.late[state.CLOSED_CONFLICTS + id] = row | outcome | {"value": value}
