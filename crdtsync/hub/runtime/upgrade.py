"""Moves a hub's state from format 1 to format 2, while it runs.

Format 2 adds settled records and the change log's cursors.  Every row of format 1 stays valid in it.

1. A hub of format 1 checks the stored format only at its start.  So the state stays at format 1 until the heartbeat of
   every hub announces format 2, and all their nodes are in reach.  Then the node that merges raises it.
2. Each one-way flow finishes its backlog of rows, and goes on with the change log; see `stages/outbound/backlog.py`.
3. The node that merges settles the records of each entity, a slice at a time, with a checkpoint in the same batch.
   That changes no version and adds nothing to the change log, so nothing is delivered again.

Format 4, which settles records with counters, is reached by steps 1 and 3, and only if the file has such records.
"""

from __future__ import annotations

import itertools
import logging
import math
from typing import Any

from msgspec import Struct

from crdtsync.hub.runtime import reconfiguration
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.outbound.backlog import entities_with_row_readers
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import refresh_seconds
from crdtsync.hub.store.logs import cursors
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Steps

log = logging.getLogger("crdtsync.hub")

SLICE = 200
REST_FACTOR = 1  # converting takes at most half of the time
RETIRED_AFTER = 3600  # s without a heartbeat, after which a member that is in reach is taken to run no hub any more
STARTING_SECONDS = 60  # but a member that has just come back may be about to start its hub


class Progress(Struct, array_like=True):
    """Says how far the conversion of one entity has come."""

    after: str = ""  # the key of the last row that was looked at
    done: bool = False


class OtherHubs:
    """The other members that have had a hub, as far as they keep the state at its format."""

    def __init__(self, store: State) -> None:
        self._store = store
        self._in_reach_since: dict[str, float] = {}

    def awaited(self, format: int = state.FORMAT) -> list[str]:
        """Return those whose hub may be too old for a format.  Call it with every heartbeat.

        One that is out of reach may come back with the old version, and its own copy of the state would let that start.
        """
        beats, now = dict(self._store.rows.items(state.HEARTBEATS)), self._store.clock.monotonic()
        beats.pop(self._store.node.name, None)
        members = self._store.node.status(count_lag=False)["members"] if beats else {}
        names = [name for name in beats if name in members and members[name]["state"] == "member"]
        in_reach = [name for name in names if members[name]["absent"] is None]
        self._in_reach_since = {name: self._in_reach_since.get(name, now) for name in in_reach}
        old = {name for name in in_reach if beats[name].get("format", 1) < format}
        return [name for name in names if name not in in_reach or (name in old and self._may_run(name, beats[name]))]

    def _may_run(self, name: str, beat: dict[str, Any]) -> bool:
        is_recent: bool = self._store.clock.time() - beat["time"] < RETIRED_AFTER
        return is_recent or self._store.clock.monotonic() - self._in_reach_since[name] < STARTING_SECONDS


def raise_format(pipeline: Pipeline, format: int = state.FORMAT) -> None:
    """Call it on the node that merges, once no node is awaited."""
    store = pipeline.state
    with pipeline.lock:
        if format == state.FORMAT:
            if not cursors.load_all(store):  # hubs of format 1 have left gaps in the change log
                store.rows.delete_all(store.bucket.keys(state.CHANGES))
            pipeline.change_log.start_from_now(pipeline.config.entities)
            reconfiguration.note_starts(pipeline)
        store.rows.put(state.FORMAT_KEY, format)
    log.info("The hub's state has format %d now. Earlier versions of crdtsync cannot run this hub.", format)


def skip_empty_entities(pipeline: Pipeline) -> None:
    """Call it before any source is read.  Otherwise `convert` would follow each first copy, and read it again."""
    store = pipeline.state
    for entity in pipeline.config.entities:
        is_due = pipeline.layouts[entity].settles and not _progress(store, entity).done
        if is_due and next(store.bucket.keys(state.merged_prefix(entity)), None) is None:
            store.rows.put(state.CONVERTED + entity, Progress(done=True))


def _progress(store: State, entity: str) -> Progress:
    return Progress(*store.rows.get(state.CONVERTED + entity, ()))


def convert(pipeline: Pipeline, worker: Worker) -> Steps[None]:
    """The job of a task on the node that merges."""
    unconverted = list(pipeline.config.entities)
    while not worker.stopping:
        unconverted = [name for name in unconverted if not _progress(pipeline.state, name).done]
        # A flow that reads the records' rows would deliver those that are converted.
        read = entities_with_row_readers(pipeline.state, pipeline.routes) if unconverted else set()
        ready = [name for name in unconverted if pipeline.layouts[name].settles and name not in read]
        for entity in itertools.takewhile(lambda _: not worker.stopping, ready):
            started = pipeline.clock.monotonic()
            _convert_slice(pipeline, entity)
            yield REST_FACTOR * (pipeline.clock.monotonic() - started)
        worker.succeeded()
        if unconverted:
            yield 0 if ready else max(5 * WAKE, refresh_seconds(pipeline.config))
        else:
            yield math.inf


def _convert_slice(pipeline: Pipeline, entity: str) -> None:
    store, prefix = pipeline.state, state.merged_prefix(entity)
    progress = _progress(store, entity)
    row_keys = list(itertools.islice(store.bucket.keys(prefix, after=progress.after), SLICE))
    with pipeline.work() as work:
        records, keys = work.entity(entity), [key.removeprefix(prefix) for key in row_keys]
        if not records.layout.settles:
            return
        records.load(keys)
        for key in keys:
            if not records.is_stored_settled(key):
                records.record(key).to_settle = True
        work.late[state.CONVERTED + entity] = Progress(row_keys[-1]) if len(row_keys) == SLICE else Progress(done=True)
