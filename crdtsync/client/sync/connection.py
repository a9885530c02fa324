"""The connection that the buckets and handles of a blocking client share.

Programs only need handles. The command line uses `connection_of` to make calls that handles do not offer, such as paged
scans and Admin calls.
"""

from __future__ import annotations

from typing import Protocol

from crdtsync.client.core import rpcs
from crdtsync.client.core.rpcs import WriteResult
from crdtsync.client.sync.driver import SyncDriver
from crdtsync.errors import CrdtsyncError
from crdtsync.handles.batches import Operation


class HasConnection(Protocol):
    """A `Client` or a `RemoteBucket`."""

    _conn: Connection


def connection_of(owner: HasConnection) -> Connection:
    """Return the connection of a client or of one of its buckets. It closes with the client."""
    return owner._conn


class Connection(SyncDriver):
    """The driver that a client's buckets share, acting as the `Writer` of their batches."""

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

    def wait_durable(self) -> None:
        """Do nothing: `apply_batch` has already made the node sync."""
