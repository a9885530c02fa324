"""Moves a hub's state from format 1 to format 2, while it runs.

Format 2 adds settled records and the change log's cursors.  Every row of format 1 stays valid in it.

1. A hub of format 1 checks the stored format only at its start.  So the state stays at format 1 until the heartbeat of
   every hub announces format 2.  Then the node that merges raises it.
2. Each one-way flow finishes its backlog of rows, and goes on with the change log; see `outbound/backlog.py`.
3. The node that merges settles the records of each entity, a slice at a time, with a checkpoint in the same batch.
   That changes no version and adds nothing to the change log, so nothing is delivered again.
"""

from __future__ import annotations

import itertools
import logging
import time

from msgspec import Struct

from crdtsync.hub import state
from crdtsync.hub.logs import cursors
from crdtsync.hub.pipeline import Pipeline
from crdtsync.hub.state import State
from crdtsync.hub.worker import WAKE, Worker

log = logging.getLogger("crdtsync.hub")

SLICE = 200
REST_FACTOR = 1  # converting takes at most half of the time
RETIRED_AFTER = 3600  # s without a heartbeat, after which a member that is in reach is taken to run no hub any more


class Progress(Struct, array_like=True):
    """Of the conversion of one entity."""

    after: str = ""  # the key of the last row that was looked at
    done: bool = False


def outdated_nodes(store: State) -> list[str]:
    """The other members whose hubs cannot read the latest format.  One that is stopped or cut off may come back."""
    beats = {name: beat for name, beat in store.rows.items(state.HEARTBEATS) if beat.get("format", 1) < state.FORMAT}
    beats.pop(store.node.name, None)
    members = store.node.status()["members"] if beats else {}
    return [
        name
        for name, beat in beats.items()
        if name in members
        and members[name]["state"] == "member"
        and (members[name]["absent"] is not None or time.time() - beat["time"] < RETIRED_AFTER)
    ]


def raise_format(pipeline: Pipeline) -> None:
    """Call it on the node that merges, once no node is outdated."""
    store = pipeline.state
    with pipeline.lock:
        if not cursors.load_all(store):  # hubs of format 1 have left gaps in the change log
            store.rows.delete_all(store.bucket.keys(state.CHANGES))
        store.rows.put(state.FORMAT_KEY, state.FORMAT)
    log.info("The hub's state has format %d now. Earlier versions of crdtsync cannot run this hub.", state.FORMAT)


def convert(pipeline: Pipeline, worker: Worker) -> None:
    """The job of a thread on the node that merges."""
    started = time.monotonic()
    converted = any(_convert_slice(pipeline, entity) for entity in pipeline.config.entities)
    worker.succeeded()
    worker.sleep(REST_FACTOR * (time.monotonic() - started) if converted else 5 * WAKE)


def _convert_slice(pipeline: Pipeline, entity: str) -> bool:
    """Returns whether there was anything to do."""
    store, prefix = pipeline.state, state.merged_prefix(entity)
    progress = Progress(*store.rows.get(state.CONVERTED + entity, ()))
    if progress.done or not pipeline.layouts[entity].settles:
        return False
    if entity in cursors.entities_with_row_readers(store, pipeline.routes.values()):
        return False  # such a flow would deliver the records that are converted
    row_keys = list(itertools.islice(store.bucket.keys(prefix, after=progress.after), SLICE))
    with pipeline.work() as work:
        records, keys = work.entity(entity), [key.removeprefix(prefix) for key in row_keys]
        if not records.layout.settles:
            return False
        records.load(keys)
        for key in keys:
            if not records.is_stored_settled(key):
                records.record(key).to_settle = True
        work.late[state.CONVERTED + entity] = Progress(row_keys[-1]) if len(row_keys) == SLICE else Progress(done=True)
    return True
