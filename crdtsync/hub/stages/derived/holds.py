"""Lets the node that merges hold a system's stream at a cut, on whichever node reads that system."""

from __future__ import annotations

import threading
from contextlib import ExitStack, closing, suppress

from crdtsync import errors
from crdtsync.hub.kit import codec
from crdtsync.hub.stages.core.layouts import Layouts
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.derived.outlet import PartitionUnavailable
from crdtsync.hub.stages.partitions.cuts import STILL_SECONDS, Cuts
from crdtsync.hub.stages.partitions.exchange import reachable_holders
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Steps

HOLD_SECONDS = 5.0  # after which a stream goes on, since the node that holds it may have died


def _call_name(store: State, system: str) -> str:
    return f"hub/{store.name}/hold/{system}"


def grant_holds(store: State, cuts: Cuts, system: str, worker: Worker) -> Steps[None]:
    """The job of a `Worker`, on the node that reads the system."""
    with (
        closing(_Holds(cuts, system, worker)) as holds,
        store.node.answer(_call_name(store, system), holds.answer),
    ):
        worker.succeeded()
        while not worker.stopping:
            yield WAKE
            holds.end_those_before(store.clock.monotonic() - HOLD_SECONDS)


class _Holds:
    def __init__(self, cuts: Cuts, system: str, worker: Worker) -> None:
        self._cuts, self._system, self._worker = cuts, system, worker
        self._lock = threading.Lock()
        self._granted: dict[str, tuple[float, ExitStack]] = {}  # by id, since when, and what ends it

    def answer(self, _caller: str, request: bytes) -> bytes:
        verb, id = codec.unpack(request)
        return codec.pack(self._begin(id) if verb == "begin" else self._end(id))

    def _begin(self, id: str) -> float | None:
        with ExitStack() as stack:
            if not stack.enter_context(self._cuts.still({self._system}, lambda: self._worker.stopping)):
                return None
            with self._lock:
                if self._worker.stopping:
                    return None
                self._granted[id] = self._worker.clock.monotonic(), stack.pop_all()
        resumed_at = self._cuts.resumed_at.get(self._system, 0.0)
        return self._worker.clock.time() - resumed_at  # an age, since the nodes' clocks differ

    def _end(self, id: str) -> bool:
        with self._lock:
            if (granted := self._granted.pop(id, None)) is not None:
                granted[1].close()
        return granted is not None and not self._worker.stopping

    def end_those_before(self, moment: float) -> None:
        with self._lock:
            for id in [id for id, (since, _) in self._granted.items() if since <= moment]:
                self._granted.pop(id)[1].close()

    def close(self) -> None:
        self.end_those_before(float("inf"))


class Hold:
    """On one system's stream, again and again.  Only one thread at a time may use it."""

    def __init__(self, store: State, layouts: Layouts, system: str) -> None:
        self._store, self._layouts, self._node, self.system = store, layouts, store.node, system
        self._reader, self._id = "", ""

    def begin(self) -> float | None:
        """Returns how many seconds ago the stream resumed after an interruption, or None if no cut has come.

        Raises PartitionUnavailable.
        """
        self._reader, self._id = self._reader or self._find_reader(), self._store.clock.unique_id()
        try:
            return self._call("begin")
        except errors.Closed:
            raise
        except errors.CrdtsyncError as error:
            self._reader = ""
            raise PartitionUnavailable(f"the node that reads {self.system}. {error.message}") from None

    def end(self) -> bool:
        """Returns whether the stream has stood still since `begin`."""
        with suppress(errors.CrdtsyncError):
            return bool(self._call("end"))
        return False

    def _call(self, verb: str) -> float | None:
        name, request = _call_name(self._store, self.system), codec.pack([verb, self._id])
        answer: float | None = codec.unpack(self._node.call(self._reader, name, request, timeout=2 * STILL_SECONDS))
        return answer

    def _find_reader(self) -> str:
        if self.system in self._layouts.standing.systems:
            return self._node.name
        store = self._store
        beats = dict(store.rows.items(state.HEARTBEATS))
        others = [name for name in reachable_holders(self._node, store.name) if name in beats]
        if readers := [name for name in others if self.system in beats[name]["roles"]]:
            return max(readers, key=lambda name: beats[name]["time"])
        raise PartitionUnavailable(f"a node to read {self.system}.")
