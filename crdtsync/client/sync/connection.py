"""The connection that the buckets and handles of a blocking client share.

Programs only need handles. The command line uses `connection_of` to make calls that handles do not offer, such as paged
scans and Admin calls.
"""

from __future__ import annotations

import os
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import Any, Protocol, TypeVar

from crdtsync.client.core import rpcs
from crdtsync.client.core.effects import Diagnose, Sleep, Step, Steps, StreamingCall, UnaryCall
from crdtsync.client.core.failures import CallFailed
from crdtsync.client.core.nodes import Node
from crdtsync.client.core.questions import Question
from crdtsync.client.core.retry import Caller
from crdtsync.client.core.rpcs import WriteResult
from crdtsync.errors import CrdtsyncError
from crdtsync.handles.base import Operation
from crdtsync.rows.keys import Place

T = TypeVar("T")


class HasConnection(Protocol):
    """A `Client` or a `RemoteBucket`."""

    _conn: Connection


def connection_of(owner: HasConnection) -> Connection:
    """Return the connection of a client or of one of its buckets. It closes with the client."""
    return owner._conn


class Responses(Protocol):
    """The responses of a server-streaming call."""

    def __iter__(self) -> Iterator[bytes]:
        """Yield each response until the stream ends. Raises CallFailed."""

    def cancel(self) -> None:
        """End the call. Any thread may call this."""


class Pipeline(Protocol):
    """An open ApplyStream."""

    def send(self, request: bytes) -> None:
        """Send a request. If that fails, `next` says why."""

    def next(self, timeout: float) -> bytes:
        """Return the next response. Raises CallFailed."""

    def close(self) -> None:
        """End the call, discarding messages in flight."""


class Connection(ABC):
    """Runs a client's effects on the calling thread, and is the `Writer` of its batches. Thread-safe.

    `driver.SyncDriver` makes the calls over gRPC, and `local_driver.LocalDriver` on the socket of a directory.
    """

    def __init__(self, caller: Caller) -> None:
        self.caller = caller
        self._pid = os.getpid()

    def run(self, steps: Steps[T]) -> T:
        """Run a generator of effects to its end and return its result."""
        if os.getpid() != self._pid:
            self._after_fork()
            self.caller.after_fork()
            self._pid = os.getpid()
        try:
            step = next(steps)
            while True:
                try:
                    result = self._take(step)
                except CallFailed as failure:
                    step = steps.throw(failure)
                else:
                    step = steps.send(result)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        finally:
            steps.close()  # lets an interrupted generator record a write that may have been applied

    def _take(self, step: Step) -> Any:
        if type(step) is UnaryCall:
            return self._unary(step)
        if type(step) is StreamingCall:
            return self._collect(step)
        if type(step) is Sleep:
            return time.sleep(step.seconds)
        assert type(step) is Diagnose
        return self._diagnose(step)

    # -- calls of one round trip, for which a driver may make the first attempt itself

    def write(self, bucket: str, operations: list[Operation]) -> Any:
        """Apply operations atomically, and return the result of the last."""
        return self.run(rpcs.write(self.caller, bucket, operations, None, False, needs_token=False)).result

    def ask(self, bucket: str, place: Place, question: Question) -> Any:
        """Return the answer to a question about one place."""
        return self.run(rpcs.ask(self.caller, bucket, place, question))

    # -- what the drivers implement

    @abstractmethod
    def _unary(self, step: UnaryCall) -> bytes: ...

    @abstractmethod
    def _collect(self, step: StreamingCall) -> tuple[list[bytes], bool]: ...

    @abstractmethod
    def _diagnose(self, step: Diagnose) -> Any: ...

    @abstractmethod
    def _after_fork(self) -> None:
        """Drop the parent's connections in a forked child, so that the next call makes its own. Raises Forked."""

    @abstractmethod
    def answers(self, node: Node, name: str, request: bytes) -> Responses:
        """Begin a server-streaming call, without a timeout. Raises Closed or CallFailed."""

    @abstractmethod
    def answer(self, node: Node, name: str, requests: Iterator[bytes]) -> bytes:
        """Return the response of a client-streaming call, without a timeout. Raises CallFailed."""

    @abstractmethod
    def pipeline(self, node: Node) -> Pipeline:
        """Begin an ApplyStream."""

    @abstractmethod
    def close(self) -> None:
        """Close the client, ending pending calls."""

    # -- the writer of batches

    @property
    def batch_bytes_max(self) -> int:
        """The node's `ClusterSettings.batch_bytes_max`."""
        return int(self.caller.described.batch_bytes_max)

    def refused(self, error: CrdtsyncError) -> CrdtsyncError:
        """Count an error and return it for the caller to raise."""
        return self.caller.counters.refused(error)

    def apply_batch(
        self, bucket: str, operations: list[Operation], request_id: str | None = None, *, sync: bool = False
    ) -> WriteResult:
        """Apply the operations of a batch atomically."""
        answer = self.run(rpcs.write(self.caller, bucket, operations, request_id, sync))
        self.caller.unsettled.settle(request_id)
        return answer

    def token_after(self, bucket: str, answer: WriteResult) -> str:
        """Return the token of a batch, or of the bucket's current state if the batch changed nothing."""
        return answer.token or self.run(rpcs.position(self.caller, [bucket])).token

    def wait_durable(self) -> None:  # noqa: B027
        """Do nothing: `apply_batch` has already made the node sync."""
