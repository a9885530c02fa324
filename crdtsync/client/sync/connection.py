"""What the handles of one client speak through: its connections, its session, and its ways to carry calls out.

Programs use handles.  The command line asks what no handle does, pages of a scan or the Admin service, and finds the
line of a client or a bucket here.
"""

from __future__ import annotations

from typing import Protocol

from crdtsync.client.core import rpcs
from crdtsync.client.core.rpcs import Answer
from crdtsync.client.sync.driver import Blocking
from crdtsync.errors import CrdtsyncError
from crdtsync.handles.batches import Operation


class HasLine(Protocol):
    """A `Client` or a `RemoteBucket`."""

    _line: Line


def line_of(speaker: HasLine) -> Line:
    """The line that a client, or a bucket of it, speaks through; it ends with the client."""
    return speaker._line


class Line(Blocking):
    """What the buckets of one client share; carries its batches out."""

    @property
    def batch_bytes_max(self) -> int:
        """ClusterSettings.batch_bytes_max of the node."""
        return int(self.caller.described.batch_bytes_max)

    def refused(self, error: CrdtsyncError) -> CrdtsyncError:
        """Count a refusal; gives it back, to be raised."""
        return self.caller.counters.refused(error)

    def carry_out(
        self, bucket: str, operations: list[Operation], request_id: str | None = None, *, sync: bool = False
    ) -> Answer:
        """The operations of a batch, all or none."""
        answer = self.run(rpcs.write(self.caller, bucket, operations, request_id, sync))
        self.caller.unsettled.settle(request_id)
        return answer

    def token_after(self, bucket: str, answer: Answer) -> str:
        """A token of a batch; of where the bucket stands now when it changed nothing."""
        return answer.token or self.run(rpcs.position(self.caller, [bucket])).token

    def wait_durable(self) -> None:
        """The node has waited: `carry_out` asked it to."""
