"""Carries out the steps of an undo, on the node that merges.  `operations/undo.py` has planned them.

Each step is checked against the record as it is now, under the pipeline's lock, so an edit that came after the plan
is left alone too.
"""

from __future__ import annotations

from typing import Any

from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.stored import read_version
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.commit.batches import REFUSED
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.merge.merger import Merger
from crdtsync.hub.stages.merge.policies import UNDO
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import ACCUMULATING, EXISTS, INITIAL
from crdtsync.hub.store.logs import undo_log
from crdtsync.hub.store.logs.undo_log import FieldStep, MovementStep, Outcome, Skipped, Step

SKIPPED_LISTED = 100
AFTER_COUNT = 0.001  # s; dates a movement after a count whose system has a fast clock


def carry_out(pipeline: Pipeline, request: dict[str, Any]) -> None:
    """`request` is one part of an undo, from the queue `merge`.  Hold the pipeline's lock."""
    id, entity, part = request["undo"], request["entity"], request["part"]
    if undo_log.outcome(pipeline.state, id).last_part == part:
        return
    steps = undo_log.decompress_steps(request["steps"])
    if entity not in pipeline.mergers:
        _give_up(pipeline, id, entity, steps, "its entity is no longer in the hub file", part)
        return
    if request["renames"] != pipeline.change_log.renames(entity):
        steps = _surely_unmoved(pipeline, id, entity, steps)
    try:
        _apply(pipeline, id, entity, steps, part)
    except REFUSED:
        for step in steps:  # a record that the store refuses holds up no other
            try:
                _apply(pipeline, id, entity, [step], None)
            except REFUSED as error:
                _give_up(pipeline, id, entity, [step], f"the store refuses the record ({type(error).__name__})", None)
        _apply(pipeline, id, entity, [], part)
    if request.get("ends_entity"):
        _verify_unwritten(pipeline, entity)


def _verify_unwritten(pipeline: Pipeline, entity: str) -> None:
    """The sources that the hub only reads may differ from the records now.  Their next passes can be hours away."""
    store, config = pipeline.state, pipeline.config
    for flow in (each for each in config.flows_about(entity) if each.inbound and not config.two_way(each)):
        is_regular = not flow.schedule and (flow.verify_every is None or flow.verify_every)
        if is_regular and store.logs.get(state.VERIFIED + flow.name) is not None:
            store.rows.put(state.VERIFY_REQUESTS + flow.name, store.clock.unique_id())


def _surely_unmoved(pipeline: Pipeline, id: str, entity: str, steps: list[Step]) -> list[Step]:
    """Records were renamed after the plan.  So a key whose record has changed may be another record's by now."""
    rows = pipeline.state.rows.packed(state.merged_prefix(entity), [step.key for step in steps])
    changed = {step.key for step, row in zip(steps, rows, strict=True) if read_version(row) != step.version}
    reason = "keys were changed after the plan was made; run the undo again"
    _give_up(pipeline, id, entity, [step for step in steps if step.key in changed], reason, None)
    return [step for step in steps if step.key not in changed]


def _apply(pipeline: Pipeline, id: str, entity: str, steps: list[Step], part: int | None) -> None:
    """`part` is the one that is done with these steps, if any."""
    keys = [step.key for step in steps]
    with pipeline.work() as work:  # services and other nodes may have made edits that are not merged yet
        for record in work.records(entity, keys):
            record.touch(() if pipeline.layouts.standing.alone else None)
    with pipeline.work() as work:
        outcome = _outcome_in(work, id, part)
        for step, record in zip(steps, work.records(entity, keys), strict=True):
            record.cause.system, record.cause.correlation, record.cause.time = UNDO, id, pipeline.clock.time()
            _RecordUndo(pipeline.mergers[entity], work, record, outcome).apply(step)


def _give_up(pipeline: Pipeline, id: str, entity: str, steps: list[Step], reason: str, part: int | None) -> None:
    with pipeline.work() as work:
        outcome = _outcome_in(work, id, part)
        for step in steps:
            _note_skipped(outcome, Skipped(entity, step.key, "", reason))


def _outcome_in(work: Work, id: str, part: int | None) -> Outcome:
    """The undo's outcome, which the unit of work will store."""
    outcome = work.late[undo_log.OUTCOMES + id] = undo_log.outcome(work.state, id)
    outcome.time = work.clock.time()
    if part is not None:
        outcome.parts, outcome.last_part = outcome.parts + 1, part
    return outcome


def _note_skipped(outcome: Outcome, skipped: Skipped) -> None:
    outcome.counts.skipped += 1
    if len(outcome.skipped) < SKIPPED_LISTED:
        outcome.skipped.append(skipped)


class _RecordUndo:
    def __init__(self, merger: Merger, work: Work, record: Record, outcome: Outcome) -> None:
        self._merger, self._work, self._record, self._outcome = merger, work, record, outcome
        self._merged, self._counts = record.merged, outcome.counts

    def apply(self, step: Step) -> None:
        changed = self._merged.version != step.version
        if self._merged.erased:
            self._skip("", "it was erased")
        elif step.action == "update" and not self._merged.exists:
            self._skip("", "deleted after the plan was made")
        elif step.action == "update":
            for name, field in step.fields.items():
                self._revert(name, field, changed)
            for movement in step.movements:
                self._reverse(movement)
        elif changed:
            self._skip("", "changed after the plan was made")
        elif step.action == "restore":
            self._restore(step)
        else:
            self._merger.overrule(self._work, self._record, EXISTS, False, self._work.clock.time())
            self._counts.deleted += 1

    def _revert(self, name: str, field: FieldStep, record_has_changed: bool) -> None:
        merged = self._merged
        present = state.digest(merged.values.get(name)), merged.time_of(name)
        if merged.held(name) or (record_has_changed and present != (field.present, field.edited_at)):
            self._skip(name, "edited after the plan was made")
        # The value is dated just after the edits that it replaces.  So an edit that a system has made since, and that
        # the hub has yet to read, still wins.
        elif self._set(name, field.value, INITIAL):
            self._note_author(name)
            self._counts.fields += 1

    def _restore(self, step: Step) -> None:
        edited = self._edited_since_deletion()
        at = self._merger.overrule(self._work, self._record, EXISTS, True, self._work.clock.time())
        self._note_author(EXISTS)
        for name, field in step.fields.items():
            if name not in edited:
                self._set(name, field.value, at)
        self._counts.restored += 1

    def _edited_since_deletion(self) -> set[str]:
        """Return the fields that were edited in a row which the hub could not delete with its record."""
        prefixes = self._work.entity(self._record.entity).layout.links
        with_row = (link.edits for prefix in prefixes if (link := self._work.link(self._record, prefix)).exists)
        edited = {name for edits in with_row for name, edit in edits.items() if edit.time > self._merged.deleted_at}
        fields = self._merger.fields.entity.fields
        return {name for name in edited if name not in fields or fields[name].merge not in (*ACCUMULATING, "ledger")}

    def _note_author(self, name: str) -> None:
        """Verification reports the sources that lack an undo's value; see `operations/unsent_edits.py`."""
        if (decision := self._merged.decisions.get(name)) is not None:
            decision.undo = self._record.cause.correlation

    def _set(self, name: str, value: Any, at: float) -> bool:
        fields = self._merger.fields
        try:
            value = fields.stored_form(self._record.key, name, value)
            if name in fields.ledgers and (value is None or self._merged.exists):
                raise Invalid("It is a ledger now.")
        except (Invalid, ValueError) as error:
            self._skip(name, f"the old value does not fit the field any more. {error}")
            return False
        self._merger.overrule(self._work, self._record, name, value, at)
        return True

    def _reverse(self, movement: MovementStep) -> None:
        """The id of the opposite movement stands for the change, and a ledger counts each id once."""
        record, name = self._record, movement.field
        if name not in self._merger.fields.ledgers:
            self._skip(name, "it is no ledger any more")
            return
        ledger = self._work.state.bucket.map(record.name).ledger(name)
        counted_at = counted.timestamp() if (counted := ledger.counted_at) else 0
        if counted_at > movement.valid_until:
            self._skip(name, "counted after the plan was made")
            return
        level, at = ledger.value, max(self._work.clock.time(), counted_at + AFTER_COUNT)
        ledger.post(undo_log.ID_PREFIX + movement.reverses, movement.amount, at=at)
        if ledger.value == level:
            self._skip(name, "already undone")
            return
        record.note_movement(name, movement.amount, at, movement.reverses)
        record.touch(())
        self._counts.movements += 1

    def _skip(self, name: str, reason: str) -> None:
        _note_skipped(self._outcome, Skipped(self._record.entity, self._record.key, name, reason))
