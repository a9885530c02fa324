"""What the passes over a source and over a target share: reading the system, and writing to it what it lacks."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field

from crdtsync.hub.connector import Connector, WholeRow, Write
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations.comparison import KEYS_AT_ONCE, Comparison, Mismatch
from crdtsync.hub.operations.listing import Known, Listed
from crdtsync.hub.operations.reading import chunks
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.records.places import Places, digest_of
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.unmerged import is_merged
from crdtsync.hub.records.work import Work
from crdtsync.hub.safety.verification.attempts import Attempts, is_worth_a_repair
from crdtsync.hub.safety.verification.late_changes import LateChanges
from crdtsync.hub.safety.verification.repairs import Repairs
from crdtsync.hub.safety.verification.tally import HAS_LETTER, Tally
from crdtsync.hub.safety.verification.timing import Timing
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.store.logs.verifications import Question, Report
from crdtsync.hub.tasks.steps import Steps

COMMIT_SLACK = 1.0  # s from the version that a record is given to its commit


class Abandoned(Exception):
    """A pass was given up, and starts again later."""


@dataclass
class Memory:
    """What the passes over one flow hand on."""

    known: Known = field(default_factory=Known)
    attempts: Attempts = field(default_factory=Attempts)


@dataclass
class Job:
    """What a pass works with."""

    pipeline: Pipeline
    side: Side
    source: Source
    connector: Connector
    timing: Timing
    memory: Memory
    report: Report  # of the pass before
    late: LateChanges | None


class Pass:
    def __init__(self, job: Job) -> None:
        self._job, self._side, self._flow, self._timing = job, job.side, job.side.flow, job.timing
        self._clock = job.pipeline.clock
        self._comparison = Comparison(
            job.pipeline.state,
            job.side,
            job.connector,
            self._begin_step,
            job.memory.known,
            is_alone=lambda: job.pipeline.layouts[self._flow.entity].alone,
        )
        self._delivered_at_start = self._delivered_at_step = job.timing.delivered_until()
        self.repairs = Repairs(job.pipeline, job.side, job.source)
        self.tally = Tally(self._flow.entity, job.pipeline.config.redact)
        job.memory.attempts.begin_pass()

    def run(self) -> Steps[Question | None]:
        """Returns what waits for a person."""
        raise NotImplementedError

    def retry_refused_writes(self) -> None:
        """The cause may have passed, as with a migration.  A system with a quota is spared this."""
        if self._flow.repair and self._job.connector.scans_cheaply:
            note = self._job.memory.attempts.note_refusal
            self.repairs.queue(key for key in sorted(self.repairs.refused_writes()) if is_worth_a_repair(note(key)))

    def _rest(self, *, asked_system: bool) -> Steps[None]:
        connector = self._job.connector
        used_quota = asked_system and not connector.scans_cheaply
        return self._timing.rest(used_quota=used_quota, page_pause=connector.page_pause())

    def _begin_step(self, _asked_system: bool) -> None:
        self._delivered_at_step = self._timing.delivered_until()

    def _listed(self) -> Iterator[tuple[Listed, list[Mismatch], float]]:
        """Each page with its mismatches, and the time before which all had been delivered when it was read."""
        for page, mismatches in self._comparison.listed():
            yield page, mismatches, self._delivered_at_step if page.range else self._delivered_at_start
        self.tally.records += self._comparison.read

    def _lacks_row(self, *keys: str) -> bool:
        """Whether any of them has none.  The `keys` are those of the rows, and not of their records."""
        return None in self._rows_under(*keys)

    def _awaits_row(self, key: str) -> bool:
        """Return whether a record's new key has no row, or still has the deleted one that it is to replace."""
        store = self._job.pipeline.state
        with suppress(Invalid):  # such a key or row proves nothing
            for row in self._rows_under(key):
                if row is None:
                    return True
                ((_, link),) = self._side.states(store, [key])
                own = link.known | (link.found.base if link.found else {})
                found = digest_of(self._side.route.mapper.read(row.data) or own)  # a dropped row proves nothing
                return digest_of(own) != found == Places(Work(store), self._side.route).get(key).doomed_values
        return False

    def _rows_under(self, *keys: str) -> list[WholeRow | None]:
        """Return an empty list if the connector cannot look rows up.  Raises Invalid."""
        connector, route = self._job.connector, self._side.route
        spellings = Spellings(Work(self._job.pipeline.state), route)
        writes = [Write(key, route.mapper.key_data(spellings.of(key)), {}, {}) for key in keys]
        return connector.look_up(self._flow, writes) if connector.can("look_up") else []

    def _obstacle(self, mismatch: Mismatch) -> str:
        """Why a difference cannot be repaired, or ""."""
        if obstacle := self._side.obstacle(mismatch.differences[0].kind, mismatch.merged):
            return obstacle
        return HAS_LETTER if mismatch.key in self.repairs.keys_with_dead_letters else ""

    def _may_repair(self, mismatch: Mismatch) -> bool:
        return self._flow.repair and not self._obstacle(mismatch)

    def _overdue(self, mismatches: list[Mismatch], delivered_until: float) -> Steps[list[Mismatch]]:
        """Return those that no change on its way to the system can explain.  `_judge_unmerged` has the other way."""
        old = [each for each in mismatches if not _may_be_under_way(each, delivered_until)]
        old = [each for each in old if is_merged(each.merged, self._flow.link, each.link)]
        if not old or (late := self._job.late) is None:
            return old
        if not (yield from self._timing.await_deliveries(late)):
            old = list(filter(self._job.memory.attempts.is_known, old))
        states = self._side.states(self._job.pipeline.state, [each.key for each in old])
        return [
            each
            for each, (merged, _) in zip(old, states, strict=True)
            if (merged.version, merged.exists) == (each.merged.version, each.merged.exists)
            if not late.was_written(each.key)
        ]

    def _judge_unmerged(self) -> Steps[None]:
        """Have the edits merged again that the node that merges has passed over.  If that fails, they are drift."""
        if not self._comparison.unmerged:
            return
        if not (yield from self._timing.await_merges(self._job.pipeline)):
            self.tally.is_incomplete = True
            return
        left = lost = yield from self._still_unmerged(self._comparison.unmerged)
        if lost and self._flow.repair:
            self.repairs.merge_again(lost)
            yield from self._timing.await_merges(self._job.pipeline)
            left = yield from self._still_unmerged(lost)
        self.tally.add_repaired(len(lost) - len(left))
        for key, is_erased in left.items():
            self.tally.add_unmerged(key, self._flow.system, is_erased=is_erased)

    def _still_unmerged(self, keys: Iterable[str]) -> Steps[dict[str, bool]]:
        """Return the keys whose records have taken no edit since they were compared, each with whether it is erased.

        Any edit will do, since a product that sells all the time always has one more on its way.
        """
        name, taken, found = self._flow.link, self._comparison.unmerged, {}
        for some in chunks(keys, KEYS_AT_ONCE):
            for key, (merged, link) in zip(some, self._side.states(self._job.pipeline.state, some), strict=True):
                awaits_rename = self._side.route.link_prefix in merged.stand_ins
                if merged.inputs.get(name) == taken[key] and not (is_merged(merged, name, link) or awaits_rename):
                    found[key] = merged.erased
            yield from self._rest(asked_system=False)
        return found

    def _deliver_again(self, mismatches: list[Mismatch]) -> None:
        """The system lacks the hub's state of these records.  They are drift until another pass shows otherwise."""
        again = []
        for each in mismatches:
            passes = self._job.memory.attempts.note(each)
            self.tally.add_drifted(each, self._obstacle(each))
            if each.event is None:
                self.tally.records += 1
            if self._may_repair(each) and is_worth_a_repair(passes):
                again.append(each)
                self.tally.repaired += 0 if passes else 1
        self.repairs.deliver(again)


def _may_be_under_way(mismatch: Mismatch, delivered_until: float) -> bool:
    """Whether a delivery may have reached the system only after it was read."""
    return bool(max(mismatch.merged.version / 1e6, mismatch.link.synced) + COMMIT_SLACK >= delivered_until)
