"""What is due in a flow that delivers every change, and what becomes of each.

A batch has at most one change of each record, and the next batch waits until all of it is sent or a dead letter.  The
cursor is stored after each.  So neither a retry nor a restart sends a record's change after a later one.

A commit to a table of versions is costly, so there a record's successive changes are *joined* in one write.  If that is
refused, the batch is sent again with the record's changes apart, so that only the one at fault becomes a dead letter.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result
from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.pages import Item, Plan
from crdtsync.hub.records.merged import VERSION_STEP
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.recovery.restored_hub import VERSION_FLOOR
from crdtsync.hub.stages.core.lock import FairLock
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.outbound.changes.items import ChangeItems
from crdtsync.hub.stages.outbound.changes.progress import Progress, Refusal
from crdtsync.hub.stages.outbound.changes.reader import ChangeReader, Entry, Step
from crdtsync.hub.stages.outbound.delivery import Interrupted
from crdtsync.hub.stages.outbound.dues import Due, Requests
from crdtsync.hub.stages.outbound.failures import Failures
from crdtsync.hub.stages.outbound.weights import LARGE_BYTES_MAX
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.logs.change_log import ChangeLog, ends_prefix
from crdtsync.hub.store.logs.change_starts import ERASURES
from crdtsync.hub.store.logs.cursors import Cursor, PageMissing, Position
from crdtsync.hub.store.pieces import Reference
from crdtsync.hub.tasks.steps import Signal

READ_MIN = 200  # changes at a time, however small the flow's batches are
VERSIONS_REQUESTS_MAX = 25  # at a time, for a table of versions.  Its batches are long, and each names up to 1,000 keys

_decode_step = codec.decoder(Step)


@dataclass
class _Batch:
    """Steps of different records."""

    is_forced: bool  # an operator has asked for them
    unsent: dict[str, tuple[Step, Item]] = field(default_factory=dict)  # by key
    refusals: list[Refusal] = field(default_factory=list)
    positions: dict[str, Position] = field(default_factory=dict)  # by segment, after it
    large_bytes: int = 0
    is_void: bool = False  # joined changes were refused


def _join(first: Item, second: Item) -> bool:
    """Let a change bring along the one before it.  Returns False if they have to be sent apart."""
    one, other = first.write.transition, second.write.transition
    if one is None or other is None or first.error or second.error or first.write.erase or second.write.erase:
        return False
    earlier = one.earlier if isinstance(one.earlier, list) else []  # not a copy, since a record may change very often
    earlier.append(first.write)
    one.earlier, other.earlier = (), earlier
    return True


class DueChanges:
    """A `DueSource` and a `Planner`.  What it has read from the log outlasts a failure, so nothing is sent again."""

    cursor: Cursor | None = None  # it takes no windows

    def __init__(self, route: Route, worker: Worker, log: ChangeLog, lock: FairLock) -> None:
        self._store, self._log, self._lock, self._route, self._flow = worker.context.store, log, lock, route, route.flow
        self._worker, self._items = worker, ChangeItems(route.mapper)
        self.failures, self.measures_from = Failures(worker.context.config, self._store, route), 0.0
        self._opened: tuple[queues.Reader, Changes] | None = None
        self._reader: ChangeReader | None = None
        self._entries: deque[Entry] = deque()  # that were read, and are not in a batch yet
        self._log_has_more = False
        self._batch: _Batch | None = None  # the one under way
        self._requests: Requests = []
        self._replays: deque[Step] | None = None  # the requests' steps, once the log is read up to them
        self._apart: set[str] = set()  # the keys whose changes are not joined, until the flow has caught up

    def open(self, news: Signal) -> None:
        if self._reader is None:
            self._progress = Progress(self._store, self._log, self._route)
            self.measures_from = self._progress.start.noted
            self._start_from_cursor()
        queue = queues.Reader(self._store, queues.outbox(self._flow.name), news)
        self._opened = queue, Changes(self._store, ends_prefix(self._flow.entity), news)

    def close(self) -> None:
        for each in self._opened or ():
            each.close()
        if self._replays is not None:
            self._batch = None
        self._opened, self._requests, self._replays = None, [], None

    def _start_from_cursor(self) -> None:
        self._last_erasure = self._store.rows.get(ERASURES + self._flow.entity)
        self._progress.forget_removed_segments()
        self._reader, self._batch = ChangeReader(self._store, self._log, self._progress.cursor), None
        self._entries.clear()

    def _go_on(self) -> None:
        """What the flow has read may be of a record that was erased since.  Then it starts again from its cursor."""
        if self._store.rows.get(ERASURES + self._flow.entity) != self._last_erasure:
            self._start_from_cursor()
            raise Interrupted
        if self._worker.stopping:
            raise Interrupted

    # -- what is due

    def take_requests(self, due: Due) -> None:
        """A request is answered only after the changes that came before it."""
        assert self._opened is not None
        queue, appends = self._opened
        self._log_has_more |= bool(appends.take()) and not self._requests
        if not self._requests:
            self._requests = queue.take(VERSIONS_REQUESTS_MAX if self._route.keeps_versions else self._flow.batch_size)
            self._log_has_more |= bool(self._requests)
        if self._requests:
            self.take_changes(due, 0)

    def take_changes(self, due: Due, most: int) -> None:
        self._go_on()
        batch = self._batch = self._batch or self._next_batch()
        due.keys, due.forced = ([], list(batch.unsent)) if batch.is_forced else (list(batch.unsent), [])
        due.has_more = bool(self._entries or self._log_has_more or self._requests)
        due.is_all = not due.has_more

    def _next_batch(self) -> _Batch:
        if not self._entries and (self._log_has_more or not self._requests):
            self._read_log()
        batch = _Batch(is_forced=bool(self._requests) and not (self._entries or self._log_has_more))
        while self._entries:
            segment, position, step, obstacle = self._entries[0]
            if step is not None and obstacle:
                batch.refusals.append(Refusal(step, obstacle, 0, None))
            elif step is not None and not self._add(batch, step):
                break
            batch.positions[segment] = position
            self._entries.popleft()
        if batch.is_forced:
            self._replays = deque(self._requested_steps()) if self._replays is None else self._replays
            while self._replays and self._add(batch, self._replays[0]):
                self._replays.popleft()
        return batch

    def _read_log(self) -> None:
        assert self._reader is not None
        try:
            entries, self._log_has_more = self._reader.read(max(self._flow.batch_size, READ_MIN), self._go_on)
            self._entries.extend(entries)
        except PageMissing:
            self._progress.skip_lost()
            self._start_from_cursor()
            self._log_has_more = True

    def _add(self, batch: _Batch, step: Step) -> bool:
        """False if the step has to wait for the next batch."""
        is_full = len(batch.unsent) >= self._flow.records_at_once or batch.large_bytes > LARGE_BYTES_MAX
        if is_full or (step.key in batch.unsent and (batch.is_forced or not self._may_join(step))):
            return False
        if (item := self._items.item(step)) is not None:
            if step.key in batch.unsent and not _join(batch.unsent[step.key][1], item):
                return False
            item.write.forced = batch.is_forced
            batch.unsent[step.key] = step, item
            values = (value for record in (step.before, step.after) if record for value in record.values())
            batch.large_bytes += sum(reference.size for reference in map(Reference.parse, values) if reference)
        return True

    def _may_join(self, step: Step) -> bool:
        """To the change of its record that the batch has."""
        return self._route.keeps_versions and step.key not in self._apart

    def commit(self) -> None:
        if (batch := self._batch) is None:
            return
        if batch.is_void:
            self._start_from_cursor()
            self._log_has_more = True
            raise Interrupted
        if not (self._entries or self._log_has_more):
            self._apart.clear()
        if batch.refusals:
            with self._lock:  # or a letter could bring back the values of a record that has just been erased
                self._go_on()
                for refusal in batch.refusals:
                    self._progress.add_letter(refusal)
        self._progress.advance(batch.positions)
        self._batch = None
        if self._opened is not None and self._replays is not None and not self._replays:
            self._opened[0].done(self._requests)
            self._requests, self._replays = [], None

    # -- operators' requests

    def _requested_steps(self) -> Iterator[Step]:
        replayed = [_decode_step(entry["change"]) for _, entry in self._requests if "change" in entry]
        records = load_published(self._store, self._flow.entity, [step.key for step in replayed])
        yield from (step for step, now in zip(replayed, records, strict=True) if step.kind == "erase" or not now.erased)
        for name, entry in self._requests:
            yield from self._snapshots(entry["keys"], state.short_digest(name)[:6])

    def _snapshots(self, keys: list[str], request: str) -> Iterator[Step]:
        """The records as they are.  One that has just changed again is put off, or it would overtake that change."""
        assert self._reader is not None
        records = load_published(self._store, self._flow.entity, keys)
        changing = self._reader.unread_keys() if keys else set()
        if later := [key for key in keys if key in changing]:
            queues.put(self._store, queues.outbox(self._flow.name), {"keys": later}, len(later))
        floor = self._store.rows.get(VERSION_FLOOR, 0)
        for key, record in zip(keys, records, strict=True):
            if key in changing or not (record.exists or (record.version and self._route.keeps_versions)):
                continue
            id = f"{request}-{state.short_digest(key)}-{record.version:x}"
            version = max(record.version, floor) + VERSION_STEP - 1
            step = Step(id, key, "snapshot", version, record.time, None, record.values, correlation=record.correlation)
            if not record.exists:  # the table may have missed that
                step.kind, step.before, step.after = "erase" if record.erased else "snapshot", {}, None
            yield step

    # -- plan and confirm

    def plan(self, keys: Sequence[str], *, force: bool = False, earlier: Plan | None = None) -> Plan:
        self._go_on()
        assert self._batch is not None
        return Plan([self._batch.unsent[key][1] for key in keys])

    def sending(self, items: list[Item]) -> None:
        """The change log has all that has to survive a crash."""

    def unanswered(self, items: list[Item]) -> None:
        """They stay in their batch."""

    def confirm(self, items: list[Item], results: list[Result], attempts: Counter[str]) -> None:
        assert self._batch is not None
        select = self._route.mapper.select
        for item, result in zip(items, results, strict=True):
            if result.status == "ok":
                del self._batch.unsent[item.write.key]
            elif result.status == "rejected" and item.write.transition and item.write.transition.earlier:
                del self._batch.unsent[item.write.key]
                self._apart.add(item.write.key)
                self._batch.is_void = True
            elif result.status == "rejected":
                step, _ = self._batch.unsent.pop(item.write.key)
                old, new = (None if each is None else select(each) for each in (step.before, step.after))
                reason = self.failures.scrub(result.reason, item, Item(item.write, old or {}))
                tried = attempts[step.key] + self._earlier_attempts(step)
                self._batch.refusals.append(Refusal(step, reason, tried, {"old": old, "new": new}))

    def _earlier_attempts(self, step: Step) -> int:
        """Return those of the dead letter that is being replayed with this change, or 0."""
        replays = (entry for _, entry in self._requests if "change" in entry)
        return next((entry.get("attempts", 0) for entry in replays if _decode_step(entry["change"]).id == step.id), 0)
