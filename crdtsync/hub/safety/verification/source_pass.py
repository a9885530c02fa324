"""A pass over a system that the hub reads.  What it has, and the hub has not heard of, is an edit that was missed."""

from __future__ import annotations

import dataclasses
from collections import Counter, deque
from contextlib import suppress
from itertools import chain
from typing import NamedTuple

from crdtsync.hub.config.ids import holds_rows, is_local
from crdtsync.hub.connector import Event, Write
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations.comparison import KEYS_AT_ONCE, Mismatch, Vanished
from crdtsync.hub.operations.reading import chunks
from crdtsync.hub.records.members import Members
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import forgotten_increments
from crdtsync.hub.recovery.changed_keys import with_former_keys
from crdtsync.hub.recovery.forgotten_moves import ForgottenMoves
from crdtsync.hub.recovery.forgotten_rows import deleted_since_backup
from crdtsync.hub.recovery.reused_ids import has_lost_row
from crdtsync.hub.recovery.rollbacks import LoadedTable
from crdtsync.hub.recovery.unmerged_edits import await_merges
from crdtsync.hub.rules.migrations import refills
from crdtsync.hub.safety.verification.passes import Abandoned, Job, Pass
from crdtsync.hub.safety.verification.questions import Questions
from crdtsync.hub.safety.verification.repairs import RECORDS_AT_ONCE
from crdtsync.hub.store.links.edit import EXISTS, Version
from crdtsync.hub.store.logs.delivery_numbers import StoredNumbers
from crdtsync.hub.store.logs.verifications import Question
from crdtsync.hub.tasks.steps import Steps

WAITING_PAGES_MAX = 8  # whose mismatches wait for the stream, before the pass waits too
DEFERRED_MAX = 500  # missed edits that wait for the end of the listing, which shows whether their keys are unique
LOADED_ROWS_MAX = 5000  # that differ after a load, and wait until they show whether it is an older dump
WRITE_DATING_SLACK = 5.0  # s by which a system may date the hub's write too early
LOST_OR_DELETED = (
    "The hub has just created these rows there, and the log that would show what became of them is gone. Either "
    "somebody has deleted them, or the writes were lost."
)
UNCONFIRMED = "{system} no longer lists it, and does not say that it was deleted. Delete or correct it there."
NEWCOMER = (
    "The table was loaded from an older dump, and has given this new row the key of a record that the dump lacks. "
    "A person has kept that record, which replaces the row. Insert the row again under another key."
)


class _Suspects(NamedTuple):
    """The mismatches of one page, before the stream has shown which of them are changes in flight."""

    mismatches: list[Mismatch]
    asked: float  # the page was read between these two times
    answered: float
    delivered_until: float  # before it was read


class SourcePass(Pass):
    def __init__(self, job: Job) -> None:
        super().__init__(job)
        config, routes = job.pipeline.config, job.pipeline.routes.values()
        self._questions = Questions(config, job.pipeline.state, routes, job.side, job.gap, job.report)
        self._missed: list[Mismatch] = []
        self._unknown: list[Mismatch] = []  # further missed rows, which may be missing ones under another key
        self._may_hide_key_changes = job.gap is not None and job.gap.lost_at > 0 and not job.gap.may_have_gone_back
        self._may_hide_key_changes &= job.side.route.exact and not self._flow.is_keyless
        self._outside: dict[str, Mismatch] = {}  # by key, a row that has left the flow's filter
        self._outside_rows = Counter[str]()
        self._left_filter: list[Mismatch] = []  # of those, the ones whose records have no other row
        self._has_met_rename = False  # of a record whose row differs
        self._is_load_unjudged = job.gap is not None and job.gap.loaded_at > 0
        self._newcomers: set[str] = set()  # see `rollbacks.Finding`
        self._forgotten: dict[str, Event] = {}  # by key, the deletions of rows that a restored hub has never seen
        self._unanswered_at = _time_of_hidden_delivery(job)
        self._maybe_sent: set[str] = set()  # the keys that this delivery may have had

    def run(self) -> Steps[Question | None]:
        yield from await_merges(self._job)
        self._job.pipeline.follow_renames()
        if self._job.gap is not None:
            yield from self._finish_moves()
        yield from self._judge_listed()
        if self._job.gap is not None and self._has_met_rename:
            raise Abandoned  # its end would let writes go on, over an edit of which the row is the only trace
        yield from self._judge_absent()
        yield from self._note_needless_deletions()
        yield from self._review_forgotten_increments()
        self._review_unanswered_increments()
        for key, differences in self._comparison.incurable.items():
            self.tally.add_incurable(key, differences[0])
        if self._job.gap is not None and self._comparison.unjudged:
            self.tally.add_drift(1, "a record could not be compared, since its key was being changed.")
            self.repairs.has_queued = True  # so that another pass follows
        self.tally.reload_pause = self._questions.reload_pause
        if (question := self._questions.ask()) is not None:
            with self._job.pipeline.lock:
                self._questions.show_results(question)
        return question

    def _finish_moves(self) -> Steps[None]:
        """The gap may have swallowed the echoes of the hub's changes of keys.  Their rows would not be recognised."""
        gap, route, store = self._job.gap, self._side.route, self._job.pipeline.state
        may_be_forgotten = gap is not None and gap.at_takeover and gap.lost_at > 0 and route.exact and route.two_way
        if may_be_forgotten:  # the other logs show which records were renamed
            yield from self._timing.catch_up(self._clock.time(), with_rivals=True)
        if Places(Work(store), route).any:
            yield from self._timing.catch_up(now := self._clock.time())
            self.repairs.finish_moves(now, self._lacks_row)
            if may_be_forgotten:
                yield from self._find_forgotten_moves()

    def _find_forgotten_moves(self) -> Steps[None]:
        route, pipeline, rows = self._side.route, self._job.pipeline, {}
        keys = set(Places(Work(pipeline.state), route).all_keys())
        for page in self._job.connector.scan(self._flow, None) if keys else ():
            for event in page.events:
                with suppress(Invalid):
                    if (key := self._side.key(event)) in keys:
                        rows[key] = self._side.values(event) or {}
            yield from self._rest(asked_system=True)
        for key, row in rows.items():
            with pipeline.work() as work:
                if (moves := ForgottenMoves(work, route)).is_awaited(key):
                    moves.take_row(key, row, rows.get(Places(work, route).get(key).location))

    def _review_forgotten_increments(self) -> Steps[None]:
        pipeline, gap, route = self._job.pipeline, self._job.gap, self._side.route
        if gap and gap.state_time and route.two_way and "sum" in route.rules.policies.values():
            yield from self._timing.catch_up(self._clock.time(), with_rivals=True)
            for counters in chunks(forgotten_increments.noted(pipeline.state, route), RECORDS_AT_ONCE):
                with pipeline.work() as work:
                    forgotten_increments.review(work, route, gap, counters)

    def _review_unanswered_increments(self) -> None:
        pipeline, writer, sent_at = self._job.pipeline, self._side.writer, self._unanswered_at
        if writer is None or not sent_at:
            return
        delivery = forgotten_increments.UnansweredDelivery(pipeline.state, self._side.route, writer, sent_at)
        for keys in chunks(sorted(self._maybe_sent | delivery.changed_keys()), KEYS_AT_ONCE):
            with pipeline.work() as work:
                delivery.review(work, keys)

    def _lacks_row(self, *keys: str) -> bool:
        """Whether any of them has none.  The `keys` are those of the rows, and not of their records."""
        connector, route = self._job.connector, self._side.route
        spellings = Spellings(Work(self._job.pipeline.state), route)
        writes = [Write(key, route.mapper.key_data(spellings.of(key)), {}, {}) for key in keys]
        return connector.can("look_up") and None in connector.look_up(self._flow, writes)

    def _may_repair(self, mismatch: Mismatch) -> bool:
        return (self._flow.repair or self._questions.answer != "") and not self._obstacle(mismatch)

    def _may_take(self, mismatch: Mismatch) -> bool:
        """Like `_may_repair`.  A row may also end its dead letter, or take that letter's place."""
        if mismatch.key not in self.repairs.keys_with_open_ended_letters:
            return self._may_repair(mismatch)
        return self._flow.repair and not self._side.obstacle(mismatch.differences[0].kind, mismatch.merged)

    # -- the records that the system has

    def _judge_listed(self) -> Steps[None]:
        waiting: deque[_Suspects] = deque()
        for page, mismatches, delivered_until in self._listed():
            if page.keyless:
                self.tally.add_drift(len(page.keyless), f"{page.keyless[0]} Correct it, or leave it out with `where`.")
            if self._unanswered_at:
                self._maybe_sent.update(each.key for each in mismatches)
            if mismatches:
                waiting.append(_Suspects(mismatches, page.asked, self._clock.time(), delivered_until))
            while waiting and (len(waiting) > WAITING_PAGES_MAX or self._timing.has_caught_up(waiting[0].answered)):
                yield from self._judge(waiting.popleft())
            yield from self._rest(asked_system=True)
        while waiting:
            yield from self._judge(waiting.popleft())
        self.tally.records -= self.tally.foreign
        if self._job.gap is not None and self._job.gap.loaded_at:
            self._judge_load((yield from self._missing_keys()))
        if self._unknown:
            yield from self._take_changed_keys()
        if self._missed or self._outside:
            self._take_deferred()

    def _take_changed_keys(self) -> Steps[None]:
        missing = yield from self._missing_keys(with_deleted=True)
        unknown, self._unknown = [each for each in self._compare_again(self._unknown) if _is_unknown(each)], []
        self.repairs.take(events := with_former_keys(self._job.pipeline.state, self._side, unknown, missing))
        self.tally.add_repaired(len(events))
        moved = set(map(self._side.key, events))
        self._missed += [each for each in unknown if each.key not in moved]

    def _judge(self, suspects: _Suspects) -> Steps[None]:
        # A missed edit has no time, so a rival that came after it would lose without a question.
        yield from self._timing.catch_up(suspects.answered, with_rivals=self._side.route.exact)
        undelivered, lagging, mismatches = [], [], self._compare_again(suspects.mismatches)
        if self._may_have_reused_ids(mismatches):
            raise Abandoned  # the next pass lists such a row under its own key, and finds the lost record missing
        standings = self._comparison.standings(mismatches, has_gap=self._job.gap is not None)
        for each, standing in zip(mismatches, standings, strict=True):
            assert each.event is not None
            if standing == "foreign":
                self.tally.foreign += 1
            elif self._has_refused(each):
                undelivered.append(each)
            elif _has_later_state(each, suspects.asked) and not _has_unheard_field(each):
                continue
            elif self._lacks_answered_write(each, suspects.asked) or self._has_lost_write(each, suspects.asked):
                undelivered.append(each)
            elif not self._is_missed(each):
                lagging.append(each)
            elif self._side.leaves_out(each.event):
                self._outside[each.key] = each
                self._outside_rows[each.key] += 1
            elif self._may_hide_key_changes and _is_unknown(each) and len(self._unknown) < LOADED_ROWS_MAX:
                self._unknown.append(each)
            else:
                self._missed.append(each)
                # A failover may have lost the row's deletion, which only a pass without the gap repeats.
                self.repairs.has_queued |= self._questions.is_failover and each.link.pending.get(EXISTS) is False
        self._deliver_again(undelivered + (yield from self._overdue(lagging, suspects.delivered_until)))
        if self._is_load_unjudged and len(self._missed) > LOADED_ROWS_MAX:
            self._judge_load(None)
        if len(self._missed) > DEFERRED_MAX and not self._is_load_unjudged:
            self._take(self._missed)
            self._missed = []

    def _may_have_reused_ids(self, mismatches: list[Mismatch]) -> bool:
        """Whether a row was listed under the key of a lost record, and the stream has since found it to be a new one.

        A restore or a load sets a counter back, and only the log shows the insert.  See `recovery/reused_ids.py`.
        """
        gap, config = self._job.gap, self._job.pipeline.config
        if not is_local(config, self._flow.entity):
            return False
        is_in_gap = gap is not None and gap.may_have_gone_back
        lost = (each for each in mismatches if (is_in_gap and each.link.exists) or has_lost_row(each.link))
        rows = (each.event for each in lost if each.differences)
        keys = [self._side.key(row) for row in rows if row is not None]
        return bool(keys) and holds_rows(config, self._flow) and self._lacks_row(*keys)

    def _missing_keys(self, *, with_deleted: bool = False) -> Steps[list[str]]:
        yield from self._timing.catch_up(self._clock.time())  # their deletions may be on the way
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
        assert self._job.gap is not None
        table = LoadedTable(self._job.pipeline.state, self._comparison, self._job.gap, self._missed, missing or ())
        finding = table.judge(self._job.pipeline.change_log.entries(self._flow.entity))
        self._is_load_unjudged, self._newcomers = False, finding.newcomers
        has_changed_rows = any(self._is_reverted(each) for each in self._missed if each.differences)
        self._questions.about_load(finding.rollback, has_changed_rows, missing, self._comparison.read)

    @property
    def _has_whole_log(self) -> bool:
        """Then an answered write that has had no echo was lost, as by a restore to just the hub's position."""
        return self._side.route.exact and self._job.gap is None

    def _lacks_answered_write(self, mismatch: Mismatch, asked: float) -> bool:
        """Call it once the log has been read beyond the row's state."""
        link = mismatch.link
        if not (self._has_whole_log and link.known.get(EXISTS) and link.synced < asked):
            return False
        awaited = (each for each in mismatch.differences if each.field in link.pending)
        return link.pending.get(EXISTS) is False or any(each.found == link.known.get(each.field) for each in awaited)

    def _has_lost_write(self, mismatch: Mismatch, asked: float) -> bool:
        """A write from before the read that the row lacks was lost in the gap, even if later changes are under way."""
        link = mismatch.link
        is_lost = self._job.gap is not None and bool(link.pending) and link.synced < asked
        return is_lost and not self._is_missed(mismatch)

    def _compare_again(self, mismatches: list[Mismatch]) -> list[Mismatch]:
        """A record that was renamed meanwhile is left to the next pass."""
        rows = [(self._side.key(each.event), each.event) for each in mismatches if each.event is not None]
        keys = {id(each.event): each.key for each in mismatches}  # by row, since one may get the record of another
        located = self._side.located(self._job.pipeline.state, rows)
        self._has_met_rename |= [key for key, _ in located] != [each.key for each in mismatches if each.event]
        found = self._comparison.compare([(key, event) for key, event in located if keys.get(id(event)) == key])
        self._has_met_rename |= any(map(self._comparison.awaits_rename, found))
        return [each for each in found if not self._comparison.awaits_rename(each)]

    def _is_missed(self, mismatch: Mismatch) -> bool:
        return mismatch.event is not None and self._comparison.is_news(mismatch.key, mismatch.event, mismatch.link)

    def _has_refused(self, mismatch: Mismatch) -> bool:
        """Whether the row lacks a value that the system has refused.  No delivery of that can be under way."""
        refused, wanted = mismatch.link.refused, mismatch.merged.values
        names = (each.field for each in mismatch.differences if each.field and each.field in refused)
        return any(refused[name] == wanted.get(name) for name in names) and not self._is_missed(mismatch)

    def _take_deferred(self) -> None:
        """Of several rows with one key, only one may be inside the flow's filter.  Two would take turns for ever."""
        repeats = self._comparison.repeated_keys()

        def rows_inside(key: str) -> int:
            return 1 + repeats[key] - self._outside_rows[key]

        left_filter = [each for key, each in self._outside.items() if rows_inside(key) < 1]
        missed, self._left_filter = (left_filter, []) if self._questions.is_restore else ([], left_filter)
        ambiguous = set()
        for each in self._missed:
            if rows_inside(each.key) <= 1 or each.link.outside is not None:
                missed.append(each)
            else:
                ambiguous.add(each.key)
        for key in sorted(ambiguous):
            self.tally.add_drift(1, f"{self._flow.entity}:{key} has several rows. Make the flow's `key` unique.")
        self._take(missed)

    def _take(self, missed: list[Mismatch]) -> None:
        """Merge the rows as edits, unless a restore has reverted them."""
        self._timing.go_on()
        with self._job.source.slow_reads.reading():
            states = {each.key: _state_of(each) for each in missed}  # one that has had another since is left alone
            missed = self._compare_again(missed)
            self._merge([each for each in missed if _state_of(each) == states[each.key] or _has_unheard_field(each)])

    def _merge(self, missed: list[Mismatch]) -> None:
        agreeing = [each for each in missed if not each.differences]  # as when their echoes were lost
        if self._questions.is_restore and self._side.writer and "sum" in self._side.route.rules.policies.values():
            # The record may have followed another database back.  As an edit, that step would count twice.
            self.repairs.overrule([each for each in agreeing if each.link.known.get(EXISTS)])
            agreeing = [each for each in agreeing if not each.link.known.get(EXISTS)]
        self.repairs.take([each.event for each in agreeing if each.event])
        missed = [each for each in missed if each.differences]
        if self._questions.is_restore and self._questions.answer != "follow":
            missed = self._without_reverted(missed)
        # A row that the hub refuses becomes a dead letter, and one of those is enough.
        attempts = self._job.memory.attempts
        is_new = [not attempts.note(each, repr(each.differences)) for each in missed]
        taken = [each for each, new in zip(missed, is_new, strict=True) if new and self._may_take(each)]
        inserted = {each.key for each in taken if self._was_inserted_unlogged(each)}
        self.repairs.take([each.event for each in taken if each.event and each.key not in inserted])
        self.repairs.take_inserted([each.event for each in taken if each.event and each.key in inserted])
        left = [each for each in self._compare_again(missed) if self._is_missed(each)]
        started = self._comparison.started
        left = [each for each in left if not _has_later_state(each, started) or _has_unheard_field(each)]
        self.tally.add_repaired(len(missed) - len(left))
        for each in left:
            self.tally.add_drifted(each, self._obstacle(each) if each.differences else "")

    def _was_inserted_unlogged(self, mismatch: Mismatch) -> bool:
        """Return whether a row is new since the table was last read, and the hub has certainly not written it."""
        gap, route, link = self._job.gap, self._side.route, mismatch.link
        if gap is None or not gap.lost_at or gap.at_takeover or gap.may_have_gone_back or gap.is_only_of_table:
            return False
        return route.exact and route.two_way and self._flow.backfill and not (link.known or link.written)

    def _without_reverted(self, missed: list[Mismatch]) -> list[Mismatch]:
        """The rows that are new since a restore.  The others wait for a person, or are overruled as one has decided."""
        is_undecided = not self._questions.answer and self._job.gap is not None and "restored" in self._job.gap.kinds
        if is_undecided and self.repairs.doubt_new_levels([each for each in missed if self._is_reverted(each)]):
            missed = [each for each in self._compare_again(missed) if each.differences and self._is_missed(each)]
        reverted = [each for each in missed if self._is_reverted(each)]
        if self._questions.answer == "keep":
            newcomers = (each.event for each in reverted if each.event and each.key in self._newcomers)
            # Without its ids, the letter outlasts the later changes of the row that replaces it.
            self.repairs.take([dataclasses.replace(event, error=NEWCOMER, ref=None, aliases=()) for event in newcomers])
            self.repairs.overrule(reverted)
        else:
            self._questions.hold_reverted(reverted)
            self.repairs.note_reverted(reverted)
            self.tally.different += len(reverted)
        return [each for each in missed if not self._is_reverted(each)]

    def _is_reverted(self, mismatch: Mismatch) -> bool:
        """Also a row that has refused a write, or the echo of the next one would spread its old values."""
        if not _may_be_reverted(mismatch) or mismatch.key in self.repairs.keys_with_refused_events:
            return False
        return not self._side.obstacle(mismatch.differences[0].kind, mismatch.merged)

    # -- the records that it lacks

    def _judge_absent(self) -> Steps[None]:
        keys, unanswered = [], []
        for mismatches in self._comparison.absent():
            keys += [each.key for each in mismatches if each.link.exists]
            unanswered += [each.key for each in mismatches if self._may_have_been_created(each)]
            undelivered = [each for each in mismatches if not (each.link.exists or self._may_have_been_created(each))]
            self._deliver_again((yield from self._overdue(undelivered, self._delivered_at_start)))
            yield from self._rest(asked_system=False)
        if unanswered:
            self.repairs.assume_created(unanswered)
            keys += unanswered
        if keys:
            yield from self._timing.catch_up(self._clock.time())  # their deletions may be on the way
        # A shop dates the hub's writes in whole seconds, so one that seems a little older may be from during the pass.
        before = self._comparison.started - (1 if self._side.route.rules.history else 0)
        vanished, doubtful, removed = dict[str, Vanished](), dict[str, Vanished](), dict[str, Vanished]()
        for some in chunks(keys, KEYS_AT_ONCE):
            for each in self._comparison.expected(some):
                if each.link.exists and each.link.synced < before:
                    may_be_lost = self._questions.is_failover or self._has_whole_log or not each.link.synced
                    kind = doubtful if may_be_lost and each.link.pending.get(EXISTS) else vanished
                    kind = removed if self._was_removed(each) else kind
                    kind[each.key] = Vanished(each.link.version, each.link.ref)
        yield from self._take_removals(removed)
        for deletions in deleted_since_backup(self._job):
            refused = self.repairs.keys_with_refused_events  # a present row may have such a key, and no link
            self._forgotten |= {key: event for key, event in deletions.items() if key not in refused}
            yield from self._rest(asked_system=True)
        vanished |= {key: Vanished(each.version, each.ref) for key, each in self._forgotten.items()}
        if self._questions.is_restore or self._questions.answer:  # one question has covered both kinds
            vanished, doubtful = vanished | doubtful, {}
        if vanished or self._left_filter:
            yield from self._judge_missing(vanished)
        if doubtful:
            self._left_filter = []
            yield from self._judge_missing(doubtful, LOST_OR_DELETED)

    def _note_needless_deletions(self) -> Steps[None]:
        """Mark the missing rows of deleted records, since no echo will show their deletion.

        A restore has also freed the ids of the rows that it has lost, so those deletions could hit new rows.
        """
        route = self._side.route
        if self._job.gap is not None and route.two_way and route.exact:
            for keys in self._comparison.absent_before_deletion():
                self.repairs.note_absence(keys)
                yield from self._rest(asked_system=False)

    def _was_removed(self, mismatch: Mismatch) -> bool:
        """Return whether the missing row has only left the system's subset, which needs no answer."""
        writer = self._side.writer
        if writer is None or not writer.flow.has_subset or self._questions.is_restore:
            return False
        gap, link = self._job.gap, mismatch.link
        may_be_removed = link.is_removed or (not link.was_deleted_by_hub and gap is not None and gap.at_takeover)
        return may_be_removed and Members(self._job.pipeline.state, self._flow.system).is_divided(self._flow.entity)

    def _take_removals(self, removed: dict[str, Vanished]) -> Steps[None]:
        for events in self._comparison.deletions(removed):
            yield from self._rest(asked_system=not events)
            self.repairs.take(events)

    def _may_have_been_created(self, mismatch: Mismatch) -> bool:
        """Whether a write that got no answer may have created the missing row, and the gap hides its deletion."""
        gaps, route = self._job.source.gaps, self._side.route
        is_hidden = self._questions.has_lost_changes and route.exact and route.flow.deletes
        is_first_pass = not self._questions.answer
        return is_hidden and is_first_pass and mismatch.link.has_unanswered_creation and gaps.holds_writes(route)

    def _judge_missing(self, vanished: dict[str, Vanished], doubt: str = "") -> Steps[None]:
        """With the rows that have left the filter, whose records the targets lose too."""
        comparison, tally, flow = self._comparison, self.tally, self._flow
        outside = [each.key for each in self._left_filter]
        if vanished and not doubt and (comparison.read or not self._questions.may_be_empty):
            doubt = comparison.doubt_about_absence()
        if vanished and not doubt:  # MySQL logs no cascade
            outdated = self._job.source.tracker.keys.outdated_cascades(self._questions.verified_at)
            doubt = next((each.sentence for each in outdated if flow.entity in each.reached), "")
        changes = self._job.pipeline.change_log.entries(flow.entity)
        is_refill = refills.are_replaced(flow, self._job.gap, len(vanished) + len(outside), changes)
        answer = self._questions.about_missing(list(vanished), outside, comparison.read, doubt, is_refill=is_refill)
        if answer == "keep":
            self.repairs.overrule(self._left_filter)
            for keys in chunks(vanished, KEYS_AT_ONCE):
                self.repairs.overrule(comparison.expected(keys))
            return
        tally.records += len(vanished)
        if not answer:
            tally.different += len(vanished) + len(outside)
            self.repairs.note_absence(vanished)
            return
        self._take(self._left_filter)
        if vanished and not (flow.repair or self._questions.answer):
            tally.add_drift(len(vanished), f"{flow.entity}:{next(iter(vanished))} is missing.")
            return
        forgotten = [self._forgotten[key] for key in vanished if key in self._forgotten]
        linked = {key: each for key, each in vanished.items() if key not in self._forgotten}
        for events in chain([forgotten] if forgotten else [], comparison.deletions(linked)):
            if events:
                yield from self._timing.catch_up(self._clock.time())  # a gap that this shows ends the pass
                self.repairs.take(events)
            yield from self._rest(asked_system=not events or self._job.connector.can("fetch"))
        tally.add_repaired(len(forgotten))
        for keys in chunks((key for key in linked if key not in comparison.confirmed), KEYS_AT_ONCE):
            left = [each for each in comparison.expected(keys) if each.link.exists]
            if self._job.gap is not None and any(each.link.version > linked[each.key].version for each in left):
                raise Abandoned  # another node's link has arrived, to which the deletion was too old
            tally.add_repaired(len(keys) - len(left))
            for each in left:
                tally.add_drifted(each, self._obstacle(each) or UNCONFIRMED.format(system=flow.system))


def _time_of_hidden_delivery(job: Job) -> float:
    """Return when a flow with counters sent a delivery whose outcome a new gap hides, or 0."""
    gap, writer, question = job.gap, job.side.writer, job.report.question
    if gap is None or writer is None or gap.is_log_whole or gap.is_only_of_table or gap.may_have_gone_back:
        return 0
    if question is not None and question.gap == gap.id:
        return 0
    return StoredNumbers(job.pipeline.state, writer.flow.system).unanswered_at(writer.flow.name)


def _is_unknown(mismatch: Mismatch) -> bool:
    return not (mismatch.merged.exists or mismatch.link.may_exist)


def _has_link(mismatch: Mismatch) -> bool:
    """Whether the hub knows that the system has had the record."""
    return bool(mismatch.link.known or mismatch.link.pending)


def _may_be_reverted(mismatch: Mismatch) -> bool:
    """A restore cannot have reverted a field of which the hub has no earlier value, as one that a migration hid."""
    link = mismatch.link
    is_new = [
        each.kind == "differing" and each.expected is None and link.has_never_seen(each.field)
        for each in mismatch.differences
    ]
    return (_has_link(mismatch) or mismatch.merged.is_vacated) and not all(is_new)


def _has_later_state(mismatch: Mismatch, asked: float) -> bool:
    """Whether the hub has heard of a later state of the record since the system was read."""
    link = mismatch.link
    if link.history is not None and link.synced >= asked:  # a write whose response has no version leaves the link's
        return True
    if link.pending.get(EXISTS) is False and link.synced > asked:  # the hub has deleted it, and awaits the echo
        return True
    return bool(link.version > _version_of(mismatch) and link.synced + WRITE_DATING_SLACK >= asked)


def _state_of(mismatch: Mismatch) -> tuple[Version, float]:
    """It changes with each event, and with each write to a system without an exact log."""
    link = mismatch.link
    return link.version, 0 if link.history is None else link.synced


def _has_unheard_field(mismatch: Mismatch) -> bool:
    """Whether a field differs that the later events have left out.  The link takes just that from the older row."""
    versions, version = mismatch.link.versions, _version_of(mismatch)
    return any(each.field in versions and versions[each.field] < version for each in mismatch.differences)


def _version_of(mismatch: Mismatch) -> Version:
    event = mismatch.event
    assert event is not None
    version = event.time if event.version is None else event.version
    assert version is not None
    return version
