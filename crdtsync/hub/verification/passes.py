"""One pass over a flow: judges each record that does not match, has it repaired or held, and counts."""

from __future__ import annotations

import time
from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple

from crdtsync.hub.connector import Connector
from crdtsync.hub.inbound.source import Source
from crdtsync.hub.logs.verifications import OpenGap, Report
from crdtsync.hub.operations.comparison import KEYS_AT_ONCE, Comparison, Mismatch, Vanished
from crdtsync.hub.operations.listing import Known, Listed
from crdtsync.hub.operations.reading import chunks
from crdtsync.hub.operations.sameness import is_stored_form
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.pipeline import Pipeline
from crdtsync.hub.verification.attempts import Attempts, is_worth_a_repair
from crdtsync.hub.verification.questions import Questions
from crdtsync.hub.verification.repairs import Repairs
from crdtsync.hub.verification.timing import Timing

WAITING_PAGES_MAX = 8  # whose mismatches wait for the stream, before the pass waits too
COMMIT_SLACK = 1.0  # s from the version that a record is given to its commit
CLOCK_SLACK = 5.0  # s by which a system may date the hub's write too early


@dataclass
class Memory:
    """What the passes over one flow hand on."""

    known: Known = field(default_factory=Known)
    attempts: Attempts = field(default_factory=Attempts)


@dataclass
class Counts:
    """See `verifications.Report`."""

    records: int = 0
    different: int = 0
    drift: int = 0
    foreign: int = 0
    repaired: int = 0
    example: str = ""


class _Suspects(NamedTuple):
    """The mismatches of one page."""

    mismatches: list[Mismatch]
    asked: float  # the page was read between these two times
    answered: float
    delivered_until: float  # before it was read


class Pass:
    def __init__(
        self,
        pipeline: Pipeline,
        side: Side,
        source: Source,
        connector: Connector,
        timing: Timing,
        memory: Memory,
        gap: OpenGap | None,
        report: Report,
    ) -> None:
        self._config, self._side, self._flow, self._connector = pipeline.config, side, side.flow, connector
        self._store = pipeline.state
        self._timing, self._attempts, self._after_gap = timing, memory.attempts, gap is not None
        self._comparison = Comparison(pipeline.state, side, connector, self._rest, memory.known)
        self._delivered_at_start = self._delivered_at_step = timing.delivered_until()
        self.repairs = Repairs(pipeline, side, source)
        self.questions = Questions(pipeline.state, side, gap, report)
        self.counts = Counts()
        others = [flow for flow in connector.flows if flow.outbound and flow.name not in side.names]
        self._is_shared = any(flow.resource == side.flow.resource != "" for flow in others)

    def run(self) -> None:
        self._attempts.begin_pass(afresh=self._after_gap)
        self._judge_listed()
        self.counts.records += self._comparison.read - self.counts.foreign
        if self._flow.inbound:
            self._judge_absent()
        elif self._flow.backfill and not self._connector.expires(self._flow):
            for mismatches in self._comparison.absent():
                self._deliver_absent(mismatches)

    def _rest(self, asked_system: bool) -> None:
        self._timing.rest(used_quota=asked_system and not self._connector.scans_cheaply)
        self._delivered_at_step = self._timing.delivered_until()

    # -- the records that the system has

    def _judge_listed(self) -> None:
        waiting: deque[_Suspects] = deque()
        for page, mismatches in self._comparison.listed():
            self._count_keyless(page)
            if mismatches:
                delivered_until = self._delivered_at_step if page.range else self._delivered_at_start
                waiting.append(_Suspects(mismatches, page.asked, time.time(), delivered_until))
            while waiting and (len(waiting) > WAITING_PAGES_MAX or self._timing.has_caught_up(waiting[0].answered)):
                self._judge(waiting.popleft())
        while waiting:
            self._judge(waiting.popleft())

    def _count_keyless(self, page: Listed) -> None:
        if not self._flow.inbound:
            self.counts.foreign += len(page.keyless)
        elif page.keyless:
            self.counts.different += len(page.keyless)
            self._count_drift(len(page.keyless), f"{page.keyless[0]} Correct it, or leave it out with `where`.")

    def _judge(self, suspects: _Suspects) -> None:
        self._timing.catch_up(suspects.answered)
        mismatches = self._compare_again(suspects.mismatches) if self._flow.inbound else suspects.mismatches
        news, undelivered = [], []
        for each in mismatches:
            assert each.event is not None
            if self._is_foreign(each):
                self.counts.foreign += 1
            elif _is_overtaken(each, suspects.asked):
                continue
            elif self._side.is_news(each.key, each.event, each.link):
                news.append(each)
            else:
                undelivered.append(each)
        self._take_news(news)
        self._deliver(undelivered, suspects.delivered_until)

    def _compare_again(self, mismatches: list[Mismatch]) -> list[Mismatch]:
        """A record that was renamed meanwhile is left to the next pass."""
        rows = [(self._side.key(each.event), each.event) for each in mismatches if each.event is not None]
        keys = {each.key for each in mismatches}
        return self._comparison.compare([row for row in self._side.located(self._store, rows) if row[0] in keys])

    def _is_foreign(self, mismatch: Mismatch) -> bool:
        """Whether the system's record is none of the flow's business."""
        if self._flow.inbound:
            return not (self._flow.backfill or self._after_gap or _was_had(mismatch))
        return mismatch.differences[0].kind == "extra" and (self._is_shared or not mismatch.merged.version)

    def _take_news(self, news: list[Mismatch]) -> None:
        """The system has a state of these records that the hub has not heard of."""
        self.repairs.take([each.event for each in news if each.event and not each.differences])  # echoes that were lost
        news = [each for each in news if each.differences]
        self.counts.different += len(news)
        if self.questions.is_restore and self.questions.answer != "follow":
            reverted = [each for each in news if _was_had(each) and not self._obstacle(each)]
            news = [each for each in news if not _was_had(each) or self._obstacle(each)]
            if self.questions.answer == "keep":
                self.repairs.overrule(reverted)
                self.counts.repaired += len(reverted)
            else:
                self.questions.hold_reverted([each.key for each in reverted])
        # An event that the hub refuses becomes a dead letter, and one of those is enough.
        taken = [each for each in news if not self._attempts.passes_with(each) and self._may_repair(each)]
        self.repairs.take([each.event for each in taken if each.event])
        again = self._compare_again(news)
        left = [each for each in again if each.event and self._side.is_news(each.key, each.event, each.link)]
        self.counts.repaired += len(news) - len(left)
        self._count_left(left)

    def _deliver(self, mismatches: list[Mismatch], delivered_until: float) -> None:
        """The system lacks the hub's state of these records."""
        again, left = [], []
        for each in mismatches:
            if max(each.merged.version / 1e6, each.link.synced) + COMMIT_SLACK >= delivered_until:
                # Its delivery may be under way.  If not, the target has lost what no change would send again.
                again += [each] if self._after_gap and not self._flow.inbound and self._may_repair(each) else []
                continue
            passes = self._attempts.passes_with(each)
            if passes != 0 and all(is_stored_form(one.found, one.expected) for one in each.differences):
                continue  # it was written again, and the system has rounded or padded it again
            left.append(each)
            again += [each] if self._may_repair(each) and is_worth_a_repair(passes) else []
            self.counts.repaired += passes == 0 and self._may_repair(each)
        self.repairs.deliver(again)
        self.counts.different += len(left)
        self._count_left(left)

    def _may_repair(self, mismatch: Mismatch) -> bool:
        return not self._obstacle(mismatch) and (self._flow.repair or self.questions.answer != "")

    def _obstacle(self, mismatch: Mismatch) -> str:
        kind = mismatch.differences[0].kind
        if obstacle := self._side.obstacle(kind, mismatch.merged):
            return obstacle
        if kind == "extra" and not self._flow.inbound and mismatch.merged.exists:
            return "The flow leaves this record out, and may never have written it. `reconcile --fix` deletes it."
        return "It has a dead letter." if mismatch.key in self.repairs.lettered else ""

    def _count_left(self, mismatches: list[Mismatch]) -> None:
        if mismatches:
            first, found = mismatches[0], mismatches[0].differences[:1]
            what = "".join(f" {_DESCRIPTIONS[one.kind].format(one)}" for one in found)
            obstacle = self._obstacle(first) if found else ""
            self._count_drift(len(mismatches), f"{self._flow.entity}:{first.key}{what} {obstacle}".strip())

    def _count_drift(self, number: int, example: str) -> None:
        self.counts.drift += number
        self.counts.example = self.counts.example or self._config.redact(example)[:500]

    # -- the records that it lacks

    def _deliver_absent(self, mismatches: list[Mismatch]) -> None:
        before = self.counts.different
        self._deliver(mismatches, self._delivered_at_start)
        self.counts.records += self.counts.different - before

    def _judge_absent(self) -> None:
        keys = []
        for mismatches in self._comparison.absent():
            keys += [each.key for each in mismatches if each.link.exists]
            self._deliver_absent([each for each in mismatches if not each.link.exists])
        if keys:
            self._timing.catch_up(time.time())  # their deletions may be on the way
        vanished = {
            each.key: Vanished(each.link.version, each.link.ref)
            for some in chunks(keys, KEYS_AT_ONCE)
            for each in self._comparison.expected(some)
            if each.link.exists
        }
        if vanished:
            self._judge_vanished(vanished)

    def _judge_vanished(self, vanished: dict[str, Vanished]) -> None:
        comparison, counts = self._comparison, self.counts
        counts.records += len(vanished)
        counts.different += len(vanished)
        is_certain = comparison.read and not comparison.may_be_keyless() and self._connector.proves_absence(self._flow)
        answer = self.questions.about_vanished(list(vanished), is_doubtful=not is_certain)
        if answer == "keep":
            for keys in chunks(vanished, KEYS_AT_ONCE):
                self.repairs.overrule(comparison.expected(keys))
            counts.repaired += len(vanished)
        elif answer == "follow" and not (self._flow.repair or self.questions.answer):
            self._count_drift(len(vanished), f"{self._flow.entity}:{next(iter(vanished))} is missing.")
        elif answer == "follow":
            for events in comparison.deletions(vanished):
                self._timing.catch_up(time.time())  # a gap that this shows ends the pass
                self.repairs.take(events)
                counts.repaired += len(events)


_DESCRIPTIONS = {
    "missing": "is missing.",
    "extra": "should not be there, or is unknown to the hub.",
    "differing": "differs in `{0.field}`.",
    "invalid": "is invalid: {0.found}",
}


def _was_had(mismatch: Mismatch) -> bool:
    """Whether the hub knows that the system has had the record."""
    return bool(mismatch.link.known or mismatch.link.pending)


def _is_overtaken(mismatch: Mismatch, asked: float) -> bool:
    """Whether the hub has heard of a later state of the record since the system was read."""
    event, link = mismatch.event, mismatch.link
    assert event is not None
    version = event.time if event.version is None else event.version
    return bool(link.version > version and link.synced + CLOCK_SLACK >= asked)
