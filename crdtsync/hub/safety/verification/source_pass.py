"""A pass over a system that the hub reads.  What it has, and the hub has not heard of, is an edit that was missed."""

from __future__ import annotations

from collections import Counter, deque
from typing import NamedTuple

from crdtsync.hub.config.ids import holds_rows, is_local
from crdtsync.hub.operations.comparison import KEYS_AT_ONCE, Mismatch, Vanished
from crdtsync.hub.operations.reading import chunks
from crdtsync.hub.records.members import Members
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.questions import Questions
from crdtsync.hub.recovery.reused_ids import has_lost_row
from crdtsync.hub.safety.verification.passes import Abandoned, Job, Pass
from crdtsync.hub.safety.verification.shortened_rows import ShortenedRows
from crdtsync.hub.store.links.edit import EXISTS, Version
from crdtsync.hub.store.logs.verifications import Question
from crdtsync.hub.tasks.steps import Steps

WAITING_PAGES_MAX = 8  # whose mismatches wait for the stream, before the pass waits too
WAITING_MISMATCHES_MAX = 8000  # the same for large pages
DEFERRED_MAX = 500  # missed edits that wait for the end of the listing, which shows whether their keys are unique
WRITE_DATING_SLACK = 5.0  # s by which a system may date the hub's write too early
LOST_OR_DELETED = (
    "The hub has just created these rows there, and the log that would show what became of them is gone. Either "
    "somebody has deleted them, or the writes were lost."
)
UNCONFIRMED = "{system} no longer lists it, and does not say that it was deleted. Delete or correct it there."


class Suspects(NamedTuple):
    """The mismatches of one page, before the stream has shown which of them are changes in flight."""

    mismatches: list[Mismatch]
    asked: float  # the page was read between these two times
    answered: float
    delivered_until: float  # before it was read


class SourcePass(Pass):
    """Compares a source whose log has brought every change.  `recovery/source.py` extends it for the other case."""

    def __init__(self, job: Job, questions: Questions | None = None) -> None:
        super().__init__(job)
        self._questions = questions or Questions(job, None)
        self._takes_unknown_rows = False
        self._missed: list[Mismatch] = []
        self._outside: dict[str, Mismatch] = {}  # by key, a row that has left the flow's filter
        self._outside_rows = Counter[str]()
        self._left_filter: list[Mismatch] = []  # of those, the ones whose records have no other row
        self._has_met_rename = False  # of a record whose row differs
        self._listed_at = 0.0  # when the listing ended

    def run(self) -> Steps[Question | None]:
        if self._takes_unknown_rows and self._flow.is_keyless and self._side.route.two_way:
            yield from ShortenedRows(self._job).assume(lambda: self._rest(asked_system=False))
        yield from self._judge_all()
        for key, differences in self._comparison.incurable.items():
            self.tally.add_incurable(key, differences[0])
        self.tally.different += len(self._comparison.disputed)  # no drift: their conflicts have a warning
        self.tally.reload_pause = self._questions.reload_pause
        if (question := self._questions.ask()) is not None:
            with self._job.pipeline.lock:
                self._questions.show_results(question)
        return question

    def _judge_all(self) -> Steps[None]:
        self._job.pipeline.follow_renames()
        yield from self._judge_listed()
        yield from self._judge_absent()
        yield from self._judge_unmerged()

    def _may_repair(self, mismatch: Mismatch) -> bool:
        return (self._flow.repair or self._questions.answer != "") and not self._obstacle(mismatch)

    def _may_take(self, mismatch: Mismatch) -> bool:
        """Like `_may_repair`.  A row may also end its dead letter, or take that letter's place."""
        if mismatch.key not in self.repairs.keys_with_open_ended_letters:
            return self._may_repair(mismatch)
        return self._flow.repair and not self._side.obstacle(mismatch.differences[0].kind, mismatch.merged)

    # -- the records that the system has

    def _judge_listed(self) -> Steps[None]:
        waiting: deque[Suspects] = deque()
        for page, mismatches, delivered_until in self._listed():
            if page.keyless:
                self.tally.add_drift(len(page.keyless), f"{page.keyless[0]} Correct it, or leave it out with `where`.")
            if mismatches:
                waiting.append(Suspects(mismatches, page.asked, self._clock.time(), delivered_until))
            while waiting and (_are_too_many(waiting) or self._timing.has_caught_up(waiting[0].answered)):
                yield from self._judge(waiting.popleft())
            yield from self._rest(asked_system=True)
        self._listed_at = self._clock.time()
        if waiting:
            yield from self._use_wait_for_stream()
        while waiting:
            yield from self._judge(waiting.popleft())
        self.tally.records -= self.tally.foreign
        yield from self._end_listing()

    def _use_wait_for_stream(self) -> Steps[None]:
        """Do what needs no judged rows, while the stream gets to the end of the listing."""
        yield from ()

    def _end_listing(self) -> Steps[None]:
        self._take_deferred()
        yield from ()

    def _judge(self, suspects: Suspects) -> Steps[None]:
        # A missed edit has no time, so a rival that came after it would lose without a question.
        yield from self._timing.catch_up(suspects.answered, with_rivals=self._side.route.exact)
        undelivered, lagging, mismatches = [], [], self._compare_again(suspects.mismatches)
        if self._may_have_reused_ids(mismatches):
            raise Abandoned  # the next pass lists such a row under its own key, and finds the lost record missing
        standings = self._comparison.standings(mismatches, takes_unknown=self._takes_unknown_rows)
        for each, standing in zip(mismatches, standings, strict=True):
            assert each.event is not None
            if standing == "foreign":
                self.tally.foreign += 1
            elif self._has_refused(each):
                undelivered.append(each)
            elif _has_later_state(each, suspects.asked) and not _has_unheard_field(each):
                continue
            elif self._lacks_answered_write(each, suspects.asked):
                undelivered.append(each)
            elif not self._is_missed(each):
                lagging.append(each)
            elif self._side.leaves_out(each.event):
                self._outside[each.key] = each
                self._outside_rows[each.key] += 1
            else:
                self._note_missed(each)
        self._deliver_again(undelivered + (yield from self._overdue(lagging, suspects.delivered_until)))
        self._limit_deferred()

    def _note_missed(self, mismatch: Mismatch) -> None:
        self._missed.append(mismatch)

    def _limit_deferred(self) -> None:
        if len(self._missed) > DEFERRED_MAX:
            self._take(self._missed)
            self._missed = []

    def _may_have_reused_ids(self, mismatches: list[Mismatch]) -> bool:
        """Return whether a row was listed under the key of a lost record, and the stream has found it to be new since.

        A restore or a load sets a counter back, and only the log shows the insert.  See `recovery/reused_ids.py`.
        """
        config = self._job.pipeline.config
        if not is_local(config, self._flow.entity):
            return False
        rows = (each.event for each in mismatches if each.differences and self._may_have_lost_row(each))
        keys = [self._side.key(row) for row in rows if row is not None]
        return bool(keys) and holds_rows(config, self._flow) and self._lacks_row(*keys)

    def _may_have_lost_row(self, mismatch: Mismatch) -> bool:
        return has_lost_row(mismatch.link)

    def _lacks_answered_write(self, mismatch: Mismatch, asked: float) -> bool:
        """Return whether a write has had no echo in a log that is read beyond the row's state, and so was lost.

        That happens if a database is restored to just the hub's position.
        """
        link = mismatch.link
        if not (self._side.route.exact and link.known.get(EXISTS) and link.synced < asked):
            return False
        awaited = (each for each in mismatch.differences if each.field in link.pending)
        return link.pending.get(EXISTS) is False or any(each.found == link.known.get(each.field) for each in awaited)

    def _compare_again(self, mismatches: list[Mismatch]) -> list[Mismatch]:
        """A record that was renamed meanwhile is left to the next pass."""
        rows = [(self._side.key(each.event), each.event) for each in mismatches if each.event is not None]
        keys = {id(each.event): each.key for each in mismatches}  # by row, since one may get the record of another
        located = self._side.located(self._job.pipeline.state, rows)
        self._has_met_rename |= [key for key, _ in located] != [each.key for each in mismatches if each.event]
        found = self._comparison.compare([(key, event) for key, event in located if keys.get(id(event)) == key])
        judged = [each for each in found if not (self._comparison.awaits_rename(each) or self._may_have_left(each))]
        self._has_met_rename |= len(judged) < len(found)
        return judged

    def _may_have_left(self, mismatch: Mismatch) -> bool:
        """Return whether a row that passes for the hub's unanswered insert may be one that has left the key since."""
        if not (self._side.route.exact and mismatch.link.has_unanswered_creation) or mismatch.event is None:
            return False
        last_change = Places(Work(self._job.pipeline.state), self._side.route).last_change
        return last_change is not None and _version_of(mismatch) < last_change

    def _is_missed(self, mismatch: Mismatch) -> bool:
        return mismatch.event is not None and self._comparison.is_news(mismatch.key, mismatch.event, mismatch.link)

    def _has_refused(self, mismatch: Mismatch) -> bool:
        """Whether the row lacks a value that the system has refused.  No delivery of that can be under way."""
        refused, wanted = mismatch.link.refused, mismatch.merged.values
        names = (each.field for each in mismatch.differences if each.field and each.field in refused)
        return any(refused[name] == wanted.get(name) for name in names) and not self._is_missed(mismatch)

    def _take_deferred(self) -> None:
        """Take in the deferred rows, unless several with one key are inside the flow's filter.

        Two such rows would take turns for ever.
        """
        if not (self._missed or self._outside):
            return
        repeats = self._comparison.repeated_keys()

        def rows_inside(key: str) -> int:
            return 1 + repeats[key] - self._outside_rows[key]

        self._left_filter = [each for key, each in self._outside.items() if rows_inside(key) < 1]
        missed, ambiguous = [], set()
        for each in self._missed:
            if rows_inside(each.key) <= 1 or each.link.outside is not None:
                missed.append(each)
            else:
                ambiguous.add(each.key)
        for key in sorted(ambiguous):
            self.tally.add_drift(1, f"{self._flow.entity}:{key} has several rows. Make the flow's `key` unique.")
        self._take(missed)

    def _take(self, missed: list[Mismatch]) -> None:
        """Merge the rows as edits, unless the hub has heard of them since."""
        self._timing.go_on()
        with self._job.source.slow_reads.reading():
            states = {each.key: _state_of(each) for each in missed}  # one that has had another since is left alone
            missed = self._compare_again(missed)
            self._merge([each for each in missed if _state_of(each) == states[each.key] or _has_unheard_field(each)])

    def _merge(self, missed: list[Mismatch]) -> None:
        self.repairs.take([each.event for each in missed if each.event and not each.differences])  # as lost echoes
        missed = [each for each in missed if each.differences]
        # A row that the hub refuses becomes a dead letter, and one of those is enough.
        attempts = self._job.memory.attempts
        is_new = [not attempts.note(each, repr(each.differences)) for each in missed]
        self._take_rows([each for each, new in zip(missed, is_new, strict=True) if new and self._may_take(each)])
        left = [each for each in self._compare_again(missed) if self._is_missed(each)]
        started = self._comparison.started
        left = [each for each in left if not _has_later_state(each, started) or _has_unheard_field(each)]
        self.tally.add_repaired(len(missed) - len(left))
        for each in left:
            self.tally.add_drifted(each, self._obstacle(each) if each.differences else "")

    def _take_rows(self, rows: list[Mismatch]) -> None:
        self.repairs.take([each.event for each in rows if each.event])

    # -- the records that it lacks

    def _judge_absent(self) -> Steps[None]:
        keys = []
        for mismatches in self._comparison.absent():
            had = self._had_by_system(mismatches)
            keys += sorted(had)
            undelivered = [each for each in mismatches if each.key not in had]
            self._deliver_again((yield from self._overdue(undelivered, self._delivered_at_start)))
            yield from self._rest(asked_system=False)
        if keys:
            yield from self._timing.catch_up(self._clock.time())  # their deletions may be on the way
        # A shop dates the hub's writes in whole seconds, so one that seems a little older may be from during the pass.
        before = self._comparison.started - (1 if self._side.route.rules.history else 0)
        vanished, doubtful, removed = dict[str, Vanished](), dict[str, Vanished](), dict[str, Vanished]()
        for some in chunks(keys, KEYS_AT_ONCE):
            for each in self._comparison.expected(some):
                if each.link.exists and each.link.synced < before:
                    kind = doubtful if each.link.pending.get(EXISTS) and self._may_have_lost_insert(each) else vanished
                    kind = removed if self._was_removed(each) else kind
                    kind[each.key] = Vanished(each.link.version, each.link.ref)
        for events in self._comparison.deletions(removed):
            yield from self._rest(asked_system=not events)
            self.repairs.take(events)
        yield from self._judge_vanished(vanished, doubtful)

    def _had_by_system(self, absent: list[Mismatch]) -> set[str]:
        """Return the keys of those of the absent records that the system has had."""
        return {each.key for each in absent if each.link.exists}

    def _may_have_lost_insert(self, mismatch: Mismatch) -> bool:
        """Return whether the hub's insert of a missing row, which has had no echo, may never have taken effect."""
        return self._side.route.exact or not mismatch.link.synced

    def _was_removed(self, mismatch: Mismatch) -> bool:
        """Return whether the missing row has only left the system's subset, which needs no answer."""
        return mismatch.link.is_removed and self._has_subset()

    def _has_subset(self) -> bool:
        writer, store = self._side.writer, self._job.pipeline.state
        is_restricted = writer is not None and writer.flow.has_subset
        return is_restricted and Members(store, self._flow.system).is_divided(self._flow.entity)

    def _judge_vanished(self, vanished: dict[str, Vanished], doubtful: dict[str, Vanished]) -> Steps[None]:
        """The `doubtful` records are those whose insert may have been lost."""
        if self._questions.answer:  # one question has covered both kinds
            vanished, doubtful = vanished | doubtful, {}
        if vanished or self._left_filter:
            yield from self._judge_missing(vanished)
        if doubtful:
            self._left_filter = []
            yield from self._judge_missing(doubtful, LOST_OR_DELETED)

    def _judge_missing(self, vanished: dict[str, Vanished], doubt: str = "") -> Steps[None]:
        """With the rows that have left the filter, whose records the targets lose too."""
        comparison, tally, flow = self._comparison, self.tally, self._flow
        outside = [each.key for each in self._left_filter]
        if vanished and not doubt and (comparison.read or not self._questions.may_be_empty):
            doubt = comparison.doubt_about_absence()
        if vanished and not doubt:  # MySQL logs no cascade
            outdated = self._job.source.tracker.keys.outdated_cascades(self._questions.verified_at)
            doubt = next((each.sentence for each in outdated if flow.entity in each.reached), "")
        answer = self._questions.about_missing(list(vanished), outside, comparison.read, doubt)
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
        yield from self._delete(vanished)

    def _delete(self, vanished: dict[str, Vanished]) -> Steps[None]:
        """Take the deletions that a second look confirms."""
        comparison = self._comparison
        for events in comparison.deletions(vanished):
            if events:
                yield from self._timing.catch_up(self._clock.time())  # whatever else this shows ends the pass
                self.repairs.take(events)
            yield from self._rest(asked_system=not events or self._job.connector.can("fetch"))
        for keys in chunks((key for key in vanished if key not in comparison.confirmed), KEYS_AT_ONCE):
            left = [each for each in comparison.expected(keys) if each.link.exists]
            self._note_undeleted(left, vanished)
            self.tally.add_repaired(len(keys) - len(left))

    def _note_undeleted(self, left: list[Mismatch], vanished: dict[str, Vanished]) -> None:
        for each in left:
            self.tally.add_drifted(each, self._obstacle(each) or UNCONFIRMED.format(system=self._flow.system))


def _are_too_many(waiting: deque[Suspects]) -> bool:
    return len(waiting) > WAITING_PAGES_MAX or sum(len(each.mismatches) for each in waiting) > WAITING_MISMATCHES_MAX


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
