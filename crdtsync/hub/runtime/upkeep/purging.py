"""Rewrites this node's files after an erasure, so that they have nothing left of the record."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from crdtsync.errors import TableFailed
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store.logs import purges
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Steps


def purge(store: State, worker: Worker) -> Steps[None]:
    """The worker ends when nothing is due."""
    if id := purges.due(store):
        began, left = store.clock.monotonic(), []
        try:
            store.node.compact()
        except TableFailed as error:  # as on Windows.  Other errors, such as a full disk, are retried
            left.append(f"On {store.writer}: {error.message} {error.hint}")
        purges.answer(store, id, [*left, *_files_set_aside(store)])
        worker.succeeded()
        yield store.clock.monotonic() - began  # a series of erasures leaves the disk half of its time
    else:
        worker.stop()


def _files_set_aside(store: State) -> Iterator[str]:
    """They may be the only copy of other data, so a person has to decide."""
    if store.node.rescue.names():
        yield f"The rescue files of {store.writer} may have the record. See `crdtsync rescue show`."
    if path := store.node.status(count_lag=False)["path"]:
        for file in sorted(Path(path).glob("**/*.damaged")):
            yield f"The file {file} on {store.writer} may have the record. Delete it."
