"""The thread of a flow that delivers changes.

A batch has at most one change of each record, and the next batch waits until all of it is sent or a dead letter.  The
cursor is stored after each.  So neither a retry nor a restart sends a record's change after a later one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.core.pipeline import Pipeline
from crdtsync.hub.logs import queues
from crdtsync.hub.logs.change_log import ends_prefix
from crdtsync.hub.logs.change_starts import ERASURES
from crdtsync.hub.outbound.changes.pages import PageMissing
from crdtsync.hub.outbound.changes.progress import Progress, Refusal
from crdtsync.hub.outbound.changes.reader import ChangeReader, Entry, Step
from crdtsync.hub.outbound.changes.sender import Batch, Sender
from crdtsync.hub.outbound.delivery import LINGER, Interrupted
from crdtsync.hub.records.merged import VERSION_STEP
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.store import codec, state
from crdtsync.hub.tasks.worker import WAKE, Worker

READ_MIN = 200  # changes at a time, however small the flow's batches are

Requests = list[tuple[str, dict[str, Any]]]  # entries of the flow's queue, with their keys

_decode_step = codec.decoder(Step)


class ChangeDelivery:
    def __init__(self, pipeline: Pipeline, route: Route) -> None:
        self._pipeline, self._route = pipeline, route
        self.worker = Worker(pipeline, queues.outbox(route.flow.name), self._run, route.flow.system, [route.flow])
        self._follower: _Follower | None = None  # it outlasts a failure, so that nothing is read or sent again

    def _run(self, worker: Worker) -> None:
        if self._pipeline.layouts.standing.format < 2:
            worker.state = "waiting"  # until then the log has no values
            worker.sleep(WAKE)
            return
        if self._follower is None:
            self._follower = _Follower(self._pipeline, self._route, worker)
        with suppress(Interrupted):
            self._follower.follow()


class _Follower:
    def __init__(self, pipeline: Pipeline, route: Route, worker: Worker) -> None:
        self._store, self._log, self._flow, self._worker = pipeline.state, pipeline.change_log, route.flow, worker
        self._lock, self._progress = pipeline.lock, Progress(pipeline, route)
        self._last_erasure = self._store.rows.get(ERASURES + self._flow.entity)
        self._sender = Sender(pipeline, route, worker, self._go_on, measures_from=self._progress.start.noted)
        self._reader = self._new_reader()
        self._entries: deque[Entry] = deque()  # that were read, and are not in a batch yet
        self._batch: tuple[Batch, list[Entry]] | None = None  # the one under way, with the entries that it covers

    def _new_reader(self) -> ChangeReader:
        self._progress.forget_removed_segments()
        return ChangeReader(self._store, self._log, self._flow.entity, self._progress.positions)

    def _go_on(self) -> None:
        if self._worker.stopping or self._worker.paused:
            raise Interrupted
        self._notice_erasures()

    def _notice_erasures(self) -> None:
        """What the flow has read may be of a record that was erased since.  So it starts again from its cursor."""
        if (erasure := self._store.rows.get(ERASURES + self._flow.entity)) != self._last_erasure:
            self._last_erasure, self._reader, self._batch = erasure, self._new_reader(), None
            self._entries.clear()
            raise Interrupted

    def _finish(self, batch: Batch, entries: list[Entry]) -> None:
        self._sender.send(batch)
        if batch.refusals:
            with self._lock:  # or a letter could bring back the values of a record that has just been erased
                self._notice_erasures()
                self._progress.add_letters(batch.refusals)
        self._progress.advance({entry.segment: entry.position for entry in entries})

    def follow(self) -> None:
        store, flow, due = self._store, self._flow, 0.0
        with (
            closing(store.node.watch(ends_prefix(flow.entity), bucket=store.name, values=False)) as appends,
            closing(queues.Reader(store, queues.outbox(flow.name))) as queue,
        ):
            while True:
                self._go_on()
                # Before the log is read: a request is answered only after the changes that came before it.
                requests = queue.take(flow.batch_size)
                if not requests and self._store.clock.monotonic() < due:
                    self._worker.sleep(min(WAKE, due - self._store.clock.monotonic()))
                    continue
                if self._send_changes(until_caught_up=bool(requests)):
                    continue
                if requests:
                    self._serve(requests)
                    queue.done(requests)
                elif flow.tier == "batch":
                    due = self._store.clock.monotonic() + flow.every
                elif appends.next(timeout=WAKE) is not None:
                    while appends.next(timeout=0) is not None:
                        pass
                    self._worker.sleep(LINGER if flow.tier == "normal" else 0)

    # -- the log

    def _send_changes(self, *, until_caught_up: bool) -> bool:
        """Returns whether more are waiting."""
        self._send_entries()  # those that a failure has left
        while True:
            try:
                entries, more = self._reader.read(max(self._flow.batch_size, READ_MIN), self._go_on)
            except PageMissing:
                self._progress.skip_lost()
                self._reader = self._new_reader()
                continue
            self._entries.extend(entries)
            self._send_entries()
            if not (more and until_caught_up):
                return more

    def _send_entries(self) -> None:
        while self._batch or self._entries:
            self._go_on()
            if self._flow.tier != "critical":
                self._worker.block(self._worker.yield_to_critical())
            self._batch = self._batch or self._next_batch()
            self._finish(*self._batch)
            self._batch = None

    def _next_batch(self) -> tuple[Batch, list[Entry]]:
        batch, entries = self._sender.new_batch(), []
        while self._entries:
            _, _, step, obstacle = self._entries[0]
            if step is not None and obstacle:
                batch.refusals.append(Refusal(step, obstacle, 0, None))
            elif step is not None and not batch.add(step):
                break
            entries.append(self._entries.popleft())
        return batch, entries

    # -- operators' requests

    def _serve(self, requests: Requests) -> None:
        replayed = [_decode_step(entry["change"]) for _, entry in requests if "change" in entry]
        steps = deque(step for step in replayed if step.kind == "erase" or not self._is_erased(step.key))
        for name, entry in requests:
            steps.extend(self._snapshots(entry["keys"], state.short_digest(name)[:6]))
        while steps:
            self._go_on()
            batch = self._sender.new_batch(forced=True)
            while steps and batch.add(steps[0]):
                steps.popleft()
            self._finish(batch, [])

    def _is_erased(self, key: str) -> bool:
        return read_published(self._store.rows.packed(state.merged_prefix(self._flow.entity), [key])[0]).erased

    def _snapshots(self, keys: list[str], request: str) -> Iterator[Step]:
        """The records as they are.  One that has just changed again is put off, or it would overtake that change."""
        records = list(map(read_published, self._store.rows.packed(state.merged_prefix(self._flow.entity), keys)))
        changing = self._reader.unread_keys() if keys else set()
        if later := [key for key in keys if key in changing]:
            queues.put(self._store, queues.outbox(self._flow.name), {"keys": later}, len(later))
        for key, record in zip(keys, records, strict=True):
            if record.exists and key not in changing:
                id, version = (
                    f"{request}-{state.short_digest(key)}-{record.version:x}",
                    record.version + VERSION_STEP - 1,
                )
                yield Step(
                    id, key, "snapshot", version, record.time, None, record.values, correlation=record.correlation
                )
