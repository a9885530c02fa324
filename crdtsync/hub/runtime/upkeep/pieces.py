"""Removes the large values that nothing refers to any more.

It searches the bytes of all the hub's rows for references, so it need not know which rows hold values.  A value
that only the change log or a closed conflict mentions is history.  Those are kept up to `changes_bytes_max` in all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

import zstandard

from crdtsync.hub.kit import codec
from crdtsync.hub.operations.reading import chunks
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.kept import pages as kept_pages
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues, undo_log
from crdtsync.hub.store.logs.change_log import LogPage
from crdtsync.hub.store.pieces import Head, Pieces, Reference, ids_in
from crdtsync.hub.store.state import Rows, State
from crdtsync.hub.tasks.steps import Steps

SLICE = 100  # rows
INTERVAL_MIN, INTERVAL_MAX = 0.2, 600  # s between searches
REST_FACTOR = 20  # searching takes at most a twentieth of the time
GRACE_MAX = 600  # s from writing a value to storing the row that refers to it
ABSENCE_MAX = 30 * 86_400  # s for which the rows of a hub that is out of reach are awaited

_decode_page = codec.decoder(LogPage)


class _Candidate(NamedTuple):
    pieces: Pieces
    id: str
    head: Head


class _Uses(NamedTuple):
    needed: set[str]
    history: dict[str, float]  # by id, when the change log last mentioned it; 0 if only a conflict does


def remove_unused(pipeline: Pipeline, worker: Worker) -> Steps[None]:
    kept, began = pipeline.config.hub.retention.changes, pipeline.clock.processor_time()
    grace, store = min(kept, GRACE_MAX), pipeline.state
    _remove(pipeline, lambda head: _is_past_grace(store, head, grace), lambda: worker.stopping)
    worker.succeeded()
    yield (max(INTERVAL_MIN, min(kept / 10, INTERVAL_MAX), REST_FACTOR * (pipeline.clock.processor_time() - began)))


def erase(pipeline: Pipeline, record: str) -> None:
    """Remove at once what was written for a record that has been erased, unless another record has the same value."""
    digest = state.digest(record)
    _remove(pipeline, lambda head: head.record == digest, lambda: False)


def _is_past_grace(store: State, head: Head, grace: float) -> bool:
    """Another hub's heartbeat tells up to when this node has that hub's rows."""
    beat = store.rows.get(state.HEARTBEATS + head.node) if head.node != store.writer else None
    now = store.clock.time()
    known_until = now if beat is None or beat["stopped"] else max(beat["time"], now - ABSENCE_MAX)
    return bool(head.written + grace < known_until)


def _remove(pipeline: Pipeline, may_go: Callable[[Head], bool], stopping: Callable[[], bool]) -> None:
    store = pipeline.state
    candidates = [
        _Candidate(pieces, id, head)
        for pieces in (Pieces(store.rows), Pieces(store.logs))
        for id, head in pieces.heads()
        if may_go(head)
    ]
    if not candidates:
        return
    # A reference can move to a row that the search has passed, as when a record is renamed or an edit is undone.
    with pipeline.committer.noting_references() as committed:
        uses = _find_uses(store, stopping)
        for pieces, id, head in _unused(candidates, uses, pipeline.config.hub.retention.changes_bytes_max):
            with pipeline.lock:
                if stopping():
                    return
                if id not in committed and pieces.head(id) == head:
                    pieces.remove(Reference(id, head.size))


def _find_uses(store: State, stopping: Callable[[], bool]) -> _Uses:
    """The queues come last, because an operator's replay moves a reference there from a dead letter."""
    uses = _Uses(set(), {})
    for rows, prefix in ((store.rows, state.ROOT), (store.logs, kept_pages.PAGES), (store.logs, state.QUEUES)):
        for key, row in _rows_with_values(rows, prefix):
            if stopping():
                return uses
            if key.startswith(state.CHANGES):
                page = _decode_page(row)
                for id in ids_in(zstandard.decompress(page.compressed)):
                    uses.history[id] = max(page.committed, uses.history.get(id, 0))
            elif key.startswith(state.CLOSED_CONFLICTS):
                for id in ids_in(row):
                    uses.history.setdefault(id, 0)
            elif key.startswith(f"{state.QUEUES}{queues.MERGE}/") and (steps := codec.unpack(row).get("steps")):
                uses.needed.update(ids_in(codec.pack(undo_log.decompress_steps(steps))))
            else:
                uses.needed.update(ids_in(row))
    return uses


def _rows_with_values(rows: Rows, prefix: str) -> Iterator[tuple[str, bytes]]:
    keys = (key for key in rows.bucket.keys(prefix) if not key.startswith((state.PIECES, state.HEADS)))
    for some in chunks(keys, SLICE):
        yield from ((key, row) for key, row in zip(some, rows.packed("", some), strict=True) if row is not None)


def _unused(candidates: list[_Candidate], uses: _Uses, history_bytes_max: int) -> Iterator[_Candidate]:
    unneeded = [each for each in candidates if each.id not in uses.needed]
    yield from (each for each in unneeded if each.id not in uses.history)
    size = 0
    for each in sorted((each for each in unneeded if each.id in uses.history), key=lambda one: -uses.history[one.id]):
        size += each.head.size
        if size > history_bytes_max:
            yield each
