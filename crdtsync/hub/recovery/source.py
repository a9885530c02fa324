"""Reads a source again after a gap, and has each row decided.  It extends the ordinary pass of verification."""

from __future__ import annotations

import dataclasses
from contextlib import suppress

from crdtsync.hub.connector import Event
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations.comparison import KEYS_AT_ONCE, Mismatch, Vanished
from crdtsync.hub.operations.reading import chunks, record_keys
from crdtsync.hub.records.places import Places, present_key
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.changed_keys import find_similar_rows
from crdtsync.hub.recovery.computed_columns import ComputedColumns
from crdtsync.hub.recovery.link_notes import LinkNotes
from crdtsync.hub.recovery.open_gaps import (
    WENT_BACK,
    WITHIN_TRANSACTIONS,
    OpenGap,
    note_former_keys,
    note_lost_rows,
    note_older_dump,
)
from crdtsync.hub.recovery.questions import Questions
from crdtsync.hub.recovery.remainders import Remainders
from crdtsync.hub.recovery.rollbacks import LoadedTable
from crdtsync.hub.recovery.unmerged_edits import await_merges
from crdtsync.hub.safety.verification.passes import Abandoned, Job
from crdtsync.hub.safety.verification.repairs import Repairs
from crdtsync.hub.safety.verification.source_pass import SourcePass, Suspects
from crdtsync.hub.spec import COPIES
from crdtsync.hub.store.links.edit import ACCUMULATING, EXISTS
from crdtsync.hub.store.logs.verifications import Question
from crdtsync.hub.tasks.steps import Steps

HELD_ROWS_MAX = 5000  # that wait for the end of the listing, which shows an older dump or a change of key
NEWCOMER = (
    "The table was loaded from an older dump, and seems to have given this new row the key of a record that the dump "
    "lacks. An answer that keeps the record replaces the row. Then insert the row again under another key, and drop "
    "this letter in any case."
)


class _Repairs(Repairs):
    def __init__(self, job: Job, gap: OpenGap) -> None:
        super().__init__(job.pipeline, job.side, job.source)
        self._gap = gap

    def take(self, events: list[Event], *, is_baseline: bool = True) -> None:
        """A database's rows may be edits from a restored hub's lost time, so they are not taken for old ones."""
        gap = self._gap
        for event in events if gap.loaded_at else ():  # so that one undo takes all of a reload back
            event.transaction = gap.transaction or f"load-{gap.id}"
        may_be_recent = gap.state_time and self._side.route.exact
        super().take(events, is_baseline=is_baseline and not may_be_recent)


class SourceRecovery(SourcePass):
    """Compares a source whose log cannot say how its rows came to be as they are."""

    def __init__(self, job: Job, gap: OpenGap) -> None:
        super().__init__(job, Questions(job, gap))
        job.memory.attempts.forget()
        route = job.side.route
        self._gap, self._notes, self._takes_unknown_rows = gap, LinkNotes(job.pipeline, job.side), True
        self.repairs = _Repairs(job, gap)
        self._computed_columns = ComputedColumns(job.pipeline, self._flow, gap)
        self._may_hide_key_changes = route.exact and gap.lost_at > 0 and not self._flow.is_keyless
        self._unknown: list[Mismatch] = []  # the missed rows that may be missing ones under another key
        self._is_load_unjudged = gap.loaded_at > 0
        self._remainders: Remainders | None = None

    def run(self) -> Steps[Question | None]:
        gaps = self._job.source.gaps
        gaps.is_comparing = True
        try:
            return (yield from super().run())
        finally:
            gaps.is_comparing = False

    def _judge_all(self) -> Steps[None]:
        if WITHIN_TRANSACTIONS.intersection(self._gap.kinds):
            # A gap is noted before the events of its page, which would pass for later than the rows that are read.
            yield from self._timing.catch_up(self._job.source.gaps.noted_at)
            self._comparison.started = self._clock.time()
        if self._gap.may_have_gone_back:
            yield from await_merges(self._job)
        self._job.pipeline.follow_renames()
        if self._gap.may_hide_updates:
            yield from self._look_for_lost_rows()
            raise Abandoned  # the next pass takes the new rows, or leaves the table to `rule.py`
        yield from self._finish_moves()
        yield from self._judge_listed()
        if self._has_met_rename:
            raise Abandoned  # its end would let writes go on, over an edit of which the row is the only trace
        yield from self._judge_absent()
        yield from self._note_needless_deletions()
        if self._comparison.unjudged:
            self.tally.add_drift(1, "a record could not be compared, since its key was being changed.")
            self.repairs.has_queued = True  # so that another pass follows

    def _look_for_lost_rows(self) -> Steps[None]:
        """A row that the hub has deleted counts until its echo, since a deletion also succeeds if it had changed."""
        fewer: list[Mismatch] = []
        for _, mismatches, _ in self._listed():
            fewer += filter(_has_fewer_copies, mismatches)
            yield from self._rest(asked_system=True)
        self._listed_at = self._clock.time()
        missing = yield from self._missing_keys(with_deleted=True)
        has_lost_rows = bool(missing) or any(map(self._is_missed, self._compare_again(fewer)))
        with self._job.pipeline.lock:
            note_lost_rows(self._job.pipeline.state, self._flow.name, self._gap, has_lost_rows=has_lost_rows)

    # -- the hub's own changes of keys

    def _finish_moves(self) -> Steps[None]:
        """The gap may have swallowed the echoes of the hub's changes of keys.  Their rows would not be recognised."""
        if Places(Work(self._job.pipeline.state), self._side.route).any:
            yield from self._timing.catch_up(now := self._clock.time())
            self._notes.finish_moves(now, self._lacks_row)

    # -- the rows that the table has

    def _judge(self, suspects: Suspects) -> Steps[None]:
        if self._flow.is_keyless and self._side.route.two_way and not self._gap.may_have_gone_back:
            yield from self._prepare_remainders(suspects)
        yield from super()._judge(suspects)

    def _prepare_remainders(self, suspects: Suspects) -> Steps[None]:
        """Look for undelivered deletions once the table has shown a row that a dropped column may have left of one."""
        pipeline, fields = self._job.pipeline, set[str]()
        for row in () if self._remainders else suspects.mismatches:
            if row.event and not row.link.may_exist:
                with suppress(Invalid):
                    fields.update(self._side.values(row.event) or ())
        if fields:
            yield from self._timing.catch_up(suspects.answered, with_rivals=self._side.route.exact)
            self._remainders = Remainders(pipeline, self._side, fields)
            for keys in chunks(record_keys(pipeline.state, self._flow.entity), KEYS_AT_ONCE):
                self._remainders.note_origins(keys)
                yield from self._rest(asked_system=False)

    def _may_have_lost_row(self, mismatch: Mismatch) -> bool:
        return (self._gap.may_have_gone_back and mismatch.link.exists) or super()._may_have_lost_row(mismatch)

    def _lacks_answered_write(self, mismatch: Mismatch, asked: float) -> bool:
        """A write from before the read that the row lacks was lost in the gap, even if later changes are under way."""
        return bool(mismatch.link.pending) and mismatch.link.synced < asked and not self._is_missed(mismatch)

    def _note_missed(self, mismatch: Mismatch) -> None:
        may_have_moved = self._may_hide_key_changes and _is_unknown(mismatch) and len(self._unknown) < HELD_ROWS_MAX
        if self._gap.may_have_gone_back and (mismatch.merged.version or mismatch.link.known):
            may_have_moved = False  # a row under a former key is what a backup would have
        (self._unknown if may_have_moved else self._missed).append(mismatch)

    def _limit_deferred(self) -> None:
        if self._gap.loaded_at and len(self._missed) > HELD_ROWS_MAX:
            self._judge_load(None)
        if not self._gap.loaded_at or len(self._missed) > HELD_ROWS_MAX:
            super()._limit_deferred()

    def _use_wait_for_stream(self) -> Steps[None]:
        self._timing.ask_for(self._listed_at)
        for _ in self._comparison.unlisted_records():  # which later searches reuse
            yield from self._rest(asked_system=False)

    def _end_listing(self) -> Steps[None]:
        if self._gap.loaded_at:
            self._judge_load((yield from self._missing_keys()))
        if self._unknown:
            yield from self._judge_similar_rows()
        self._take_deferred()

    def _judge_similar_rows(self) -> Steps[None]:
        """A new row that is the only one like a missing record waits for the answer about that."""
        missing, questions = set((yield from self._missing_keys(with_deleted=True))), self._questions
        held, self._unknown = self._unknown, []
        new = {each.key: each for each in self._compare_again(held) if _is_unknown(each)} if missing else {}
        similar = find_similar_rows(self._job.pipeline.state, self._side, list(new.values()), sorted(missing))
        work, entity = Work(self._job.pipeline.state), self._flow.entity
        # Another site may have renamed a record since the hub has asked about it.
        asked = {key: present_key(work, entity, old) or old for key, old in self._gap.former_keys.items()}
        similar |= {old: [key] for key, old in asked.items() if key in new and old in missing}
        former = questions.about_similar_rows(similar)
        if questions.joins_rows:
            former = {key: old for key, old in former.items() if asked.get(key) == old}
            self._change_keys({old: new[key].event for key, old in former.items()})
        elif former.items() - self._gap.former_keys.items():
            with self._job.pipeline.lock:
                note_former_keys(self._job.pipeline.state, self._flow.name, former)
            raise Abandoned  # the next pass asks, while the log leaves those rows alone
        self._missed += [each for each in held if each.key not in former]

    def _change_keys(self, rows: dict[str, Event | None]) -> None:
        """`rows` are by their former keys."""
        store = self._job.pipeline.state
        events = [
            dataclasses.replace(row, previous=self._side.key_data(store, old), type="update")
            for old, row in rows.items()
            if row is not None
        ]
        self.repairs.take(events)
        self._notes.mark_cascades(events)
        self.tally.add_repaired(len(events))

    def _missing_keys(self, *, with_deleted: bool = False) -> Steps[list[str]]:
        yield from self._timing.catch_up(self._listed_at)  # their deletions may be on the way
        keys = []
        for mismatches in self._comparison.absent():
            keys += [each.key for each in mismatches if each.link.exists]
            yield from self._rest(asked_system=False)
        for deleted in self._comparison.absent_before_deletion() if with_deleted else ():
            keys += deleted
            yield from self._rest(asked_system=False)
        return keys

    def _judge_load(self, missing: list[str] | None) -> None:
        """Call it before any row is taken.  The keys of the `missing` records are known once the listing has ended."""
        pipeline, is_first = self._job.pipeline, self._is_load_unjudged
        self._is_load_unjudged = False
        table = LoadedTable(pipeline.state, self._comparison, self._gap, self._missed + self._unknown, missing or ())
        log = pipeline.change_log.entries(self._flow.entity) if is_first or missing is not None else ()
        rollback, newcomers = table.judge(log)
        why = WENT_BACK if rollback else table.doubt_about_ids(self._job, is_whole=is_first and missing is not None)
        offer = self._questions.about_load(rollback or ("partial" if why else ""), missing, self._comparison.read)
        if offer is not None and any(map(self._may_be_reverted, self._missed)):
            rows = (each.event for each in self._missed if each.event and each.key in newcomers)
            # Without its ids, the letter outlasts the later changes of the row that replaces it.
            self.repairs.take([dataclasses.replace(row, error=NEWCOMER, ref=None, aliases=()) for row in rows])
            with self._job.pipeline.lock:
                note_older_dump(self._job.pipeline.state, self._flow.name, offer, why or WENT_BACK)
            raise Abandoned

    def _may_be_reverted(self, mismatch: Mismatch) -> bool:
        """A dump cannot have reverted a field of which the hub has no earlier value, as one that a migration hid."""
        link, differences = mismatch.link, mismatch.differences
        if not (link.known or link.pending or mismatch.merged.is_vacated):
            return False
        if all(each.kind == "differing" and link.has_never_seen(each.field) for each in differences):
            return False
        is_refused = mismatch.key in self.repairs.keys_with_refused_events
        return not (is_refused or self._side.obstacle(differences[0].kind, mismatch.merged))

    def _take_rows(self, rows: list[Mismatch]) -> None:
        """A row that was certainly inserted while the log was lost can clash with another site's, like any new one."""
        rows, outdated = self._remainders.separate(rows) if self._remainders else (rows, [])
        self._computed_columns.count(rows, self._comparison.read)
        inserted = {each.key: each.event for each in rows if each.event and self._was_inserted_unlogged(each)}
        super()._take_rows([each for each in rows if each.key not in inserted])
        self.repairs.take([dataclasses.replace(each, type="insert") for each in inserted.values()], is_baseline=False)
        if self._remainders and outdated:
            outdated = self._compare_again(outdated)
            self._remainders.count_as_known(outdated)
            self.repairs.overrule(outdated)

    def _was_inserted_unlogged(self, mismatch: Mismatch) -> bool:
        """Return whether a row is new since the table was last read, and the hub has certainly not written it."""
        gap, route, link = self._gap, self._side.route, mismatch.link
        if not (gap.lost_at and route.exact and route.two_way and self._flow.backfill) or link.known:
            return False
        return not link.written or self._has_met_insert(mismatch)

    def _has_met_insert(self, mismatch: Mismatch) -> bool:
        """Return whether the hub's insert was answered without effect, and the row has other values than it had."""
        link, policies = mismatch.link, self._side.route.rules.policies
        is_other = any(each.field and policies.get(each.field) not in ACCUMULATING for each in mismatch.differences)
        is_creation = EXISTS in link.written and bool(link.written[EXISTS].value)
        return is_other and is_creation and link.synced > 0 and not link.pending

    def _may_take(self, mismatch: Mismatch) -> bool:
        """The dead letter of the hub's insert is no obstacle, since it waits for just this row to be taken."""
        is_refused = mismatch.key in self.repairs.keys_with_refused_events or mismatch.merged.erased
        is_awaited = bool(mismatch.link.written) and self._was_inserted_unlogged(mismatch) and not is_refused
        return (is_awaited and self._flow.repair) or super()._may_take(mismatch)

    # -- the records that it lacks

    def _may_have_lost_insert(self, mismatch: Mismatch) -> bool:
        return not mismatch.link.synced

    def _note_undeleted(self, left: list[Mismatch], vanished: dict[str, Vanished]) -> None:
        if any(each.link.version > vanished[each.key].version for each in left):
            raise Abandoned  # another node's link has arrived, to which the deletion was too old
        super()._note_undeleted(left, vanished)

    def _note_needless_deletions(self) -> Steps[None]:
        """Mark the missing rows of deleted records, since no echo will show their deletion.

        A load has also freed the ids of the rows that it has lost, so those deletions could hit new rows.
        """
        route = self._side.route
        if route.two_way and route.exact:
            for keys in self._comparison.absent_before_deletion():
                self.repairs.note_absence(keys)
                yield from self._rest(asked_system=False)


def _has_fewer_copies(row: Mismatch) -> bool:
    had = row.link.present(COPIES)
    return row.event is not None and row.link.exists and type(had) is int and row.event.data[COPIES] < had


def _is_unknown(mismatch: Mismatch) -> bool:
    return not (mismatch.merged.exists or mismatch.link.may_exist)
