"""Has this node rewrite its files after an erasure, and also the members that run no hub."""

from __future__ import annotations

from contextlib import suppress

from crdtsync.errors import CrdtsyncError
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store.logs import purges
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Steps
from crdtsync.support.member_calls import PURGE

CALL_SECONDS = 3600.0


def purge(store: State, worker: Worker) -> Steps[None]:
    """The worker ends when nothing is due."""
    if not (request := purges.due(store)):
        worker.stop()
        return
    began = store.clock.monotonic()
    for node in purges.unanswered_without_hub(store, request) if request["by"] == store.writer else ():
        with suppress(CrdtsyncError):  # `hub forget` then names the node
            _purge(store, request["id"], node, store.node.token())
    _purge(store, request["id"], store.writer, "")  # last, since its answer ends the wait of `hub forget`
    worker.succeeded()
    yield store.clock.monotonic() - began  # a series of erasures leaves the disk half of its time


def _purge(store: State, id: str, node: str, token: str) -> None:
    left = store.node.call(node, PURGE, token.encode(), timeout=CALL_SECONDS)
    purges.answer(store, node, id, left.decode().splitlines())
