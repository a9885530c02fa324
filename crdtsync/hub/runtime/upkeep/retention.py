"""Applies `[hub.retention]`.  Rows are searched without the pipeline's lock, and changed under it in small slices."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from functools import partial
from itertools import islice, product
from operator import itemgetter
from typing import Any

from crdtsync.hub.config.mirrors import may_be_mirror
from crdtsync.hub.operations.reading import chunks, record_keys
from crdtsync.hub.rules.extension import extension_of
from crdtsync.hub.runtime.upkeep.erased_keys import hide_erased_keys
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Job, Worker
from crdtsync.hub.stages.kept import jobs, pages
from crdtsync.hub.stages.outbound.backlog import entities_with_row_readers
from crdtsync.hub.stages.outbound.ordered.window import surviving_pages
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import refresh_seconds
from crdtsync.hub.store.logs import cursors, metrics, undo_log
from crdtsync.hub.store.logs.change_log import SegmentEnd
from crdtsync.hub.store.logs.event_log import EventLog
from crdtsync.hub.tasks.steps import Steps

log = logging.getLogger("crdtsync.hub")

SLICE = 100
REST = 0.005  # s between slices
INTERVAL_MIN = 0.2
IDLE_INTERVAL_MAX = 60  # s between two sweeps of a change log that has not grown
STANDSTILL_SECONDS = 3600  # of a mirror that has something to write, after which the log does not wait for it


class Retainer:
    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline, self._store, self._keep = pipeline, pipeline.state, pipeline.config.hub.retention
        keep = self._keep
        # Each sweep runs ten times within its period, and at least this often.
        self._intervals: dict[Job, float] = {
            self._events: min(keep.events / 10, 60),
            self._changes: min(keep.changes / 10, max(5, 2 * refresh_seconds(pipeline.config))),
            self._undos: min(keep.changes / 10, 3600),
            self._kept_rows: min(keep.changes / 10, 60),
            self._metrics: min(keep.metrics / 10, 3600),
            self._conflicts: min(keep.conflicts / 10, 3600),
            self._movements: min(keep.movements / 10, 6 * 3600),
            partial(hide_erased_keys, pipeline): min(keep.changes / 10, 6 * 3600),
        }
        self._due = dict.fromkeys(self._intervals, 0.0)
        self._swept_ends: list[tuple[str, str, SegmentEnd]] = []
        self._idle_due = 0.0  # of the change log, while it has those ends
        mirrors = {system for system in pipeline.config.systems if may_be_mirror(pipeline.config, system)}
        self._mirrors = [
            each for each in pipeline.routes.values() if each.flow.outbound and each.flow.system in mirrors
        ]
        self._seen_open: dict[float, float] = {}  # for each span that a mirror is at, when it was last open

    def run(self, worker: Worker) -> Steps[None]:
        for sweep, interval in self._intervals.items():
            if self._pipeline.clock.monotonic() >= self._due[sweep] and not worker.stopping:
                # It comes first, so that a sweep which fails holds up no other.
                self._due[sweep] = worker.clock.monotonic() + max(interval, INTERVAL_MIN)
                yield from sweep(worker) or ()
        worker.succeeded()
        yield min(self._due.values()) - self._pipeline.clock.monotonic()

    def _events(self, worker: Worker) -> None:
        EventLog(self._store, self._keep.event_ids).trim(self._keep.events, self._keep.events_max)

    def _changes(self, worker: Worker) -> None:
        change_log, now = self._pipeline.change_log, self._pipeline.clock.monotonic()
        if (ends := change_log.segments()) == self._swept_ends and now < self._idle_due:
            return
        self._swept_ends, self._idle_due = ends, now + min(self._keep.changes / 10, IDLE_INTERVAL_MAX)
        before, kept_from = self._pipeline.clock.time() - self._keep.changes, self._unread_by_mirrors()
        if kept_from < math.inf:
            self._idle_due = now
        for keys in chunks(change_log.expired(before, self._keep.changes_bytes_max, kept_from), SLICE):
            with self._pipeline.lock:  # an erasure must not write a removed page back
                change_log.remove(keys)
            if worker.stopping:
                return
        self._segments()

    def _unread_by_mirrors(self) -> float:
        """Return the commit time of the first page that a mirror has yet to write, unless that has long stood still.

        A mirror writes a span only once it is closed, and cannot write it whole without all its pages.
        """
        log, now = self._pipeline.change_log, self._pipeline.clock.time()
        running = (each for each in self._mirrors if not self._store.is_paused(each.flow.name))
        readers = list(filter(None, (cursors.load(self._store, each.flow.name, each.fingerprint) for each in running)))
        spans = self._pipeline.boundaries.open_spans(each.entity for each in readers)
        seen_open, self._seen_open, times = self._seen_open | dict.fromkeys(spans.values(), now), {}, []
        for cursor in readers:
            for *_, page in islice(surviving_pages(log, cursor, log.ends(cursor.entity)), 1):
                since = self._seen_open[page.stamp.began] = seen_open.get(page.stamp.began, page.committed)
                times += [page.committed] if now < max(since, cursor.committed) + STANDSTILL_SECONDS else []
        return min([*times, *spans.values()], default=math.inf)

    def _segments(self) -> None:
        """A segment's end tells a flow that it has missed pages.  So it stays for every flow that may need that."""
        change_log, without_cursor = (
            self._pipeline.change_log,
            entities_with_row_readers(self._store, self._pipeline.routes),
        )
        readers = cursors.load_all(self._store).values()
        for entity, segment, end in change_log.segments():
            unread = any(cursor.entity == entity and cursor.unread(segment, end) for cursor in readers)
            if not unread and entity not in without_cursor:
                with self._pipeline.lock:
                    change_log.drop_if_empty(entity, segment, end)

    def _undos(self, worker: Worker) -> Steps[None]:
        for prefix in (undo_log.REQUESTS, undo_log.OUTCOMES):
            yield from self._expire(worker, prefix, undo_log.time_of, self._pipeline.clock.time() - self._keep.changes)
        jobs.expire(self._store, self._pipeline.clock.time() - self._keep.changes)

    def _kept_rows(self, worker: Worker) -> None:
        cutoff = self._pipeline.clock.time() - self._keep.changes
        expired = pages.expired(self._store, cutoff, self._keep.changes_bytes_max)
        if any(name.time >= cutoff and not name.follows for name in expired):
            log.warning(
                "Rows that the hub has overwritten or deleted on its own initiative are dropped early, so an undo "
                "cannot put them back. Raise changes_bytes_max in [hub.retention] to keep more."
            )
        for some in chunks(expired, SLICE):
            with self._pipeline.lock:  # as for the change log
                pages.remove(self._store, some)
            if worker.stopping:
                return

    def _metrics(self, worker: Worker) -> None:
        logs, cutoff = self._store.logs, self._pipeline.clock.time() - self._keep.metrics - 60
        for prefix in metrics.PREFIXES:
            keys = logs.bucket.keys(prefix)
            logs.delete_all(key for key in keys if metrics.minute_of(key.removeprefix(prefix)) < cutoff)

    def _conflicts(self, worker: Worker) -> Steps[None]:
        closed_before = self._pipeline.clock.time() - self._keep.conflicts
        yield from self._expire(worker, state.CLOSED_CONFLICTS, itemgetter("closed"), closed_before)

    def _expire(self, worker: Worker, prefix: str, time_of: Callable[[Any], float], cutoff: float) -> Steps[None]:
        """Delete the rows whose time is before the cutoff."""
        return self._delete(worker, prefix, lambda row: time_of(row) < cutoff)

    def _delete(self, worker: Worker, prefix: str, is_expired: Callable[[Any], bool]) -> Steps[None]:
        rows = self._store.rows
        for some in chunks(rows.items(prefix), SLICE):
            if old := [prefix + name for name, row in some if is_expired(row)]:
                with self._pipeline.lock:
                    old = [key for key in old if (row := rows.get(key)) and is_expired(row)]
                    rows.delete_all(old)
            yield REST
            if worker.stopping:
                break

    def _movements(self, worker: Worker) -> Steps[None]:
        """A fold changes no level, so it needs no lock."""
        pipeline = self._pipeline
        if (cutoff := pipeline.clock.time() - self._keep.movements) <= 0:
            return
        mergers = pipeline.mergers.items()
        entities = {name: sorted(merger.fields.stored_ledgers) for name, merger in mergers if merger.fields.ledgers}
        for entity, ledgers in entities.items():
            for keys in chunks(record_keys(self._store, entity), SLICE):
                for key, name in product(keys, ledgers):
                    self._store.bucket.map(f"{entity}:{key}").ledger(name).fold(cutoff, keep=0)
                yield REST
                if worker.stopping:
                    return
        may_forget = extension_of(pipeline.config).old_documents(self._store, pipeline.routes, cutoff)
        yield from self._delete(worker, state.DOCUMENTS, may_forget)
