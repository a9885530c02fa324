"""What a watcher knows, whoever waits for it: what to ask a node for, and what its responses tell."""

from __future__ import annotations

from crdtsync.client.core.decode import change_of
from crdtsync.client.core.failures import CallFailed
from crdtsync.client.core.nodes import Instance, Node
from crdtsync.client.core.retry import Caller
from crdtsync.config import milliseconds
from crdtsync.errors import CrdtsyncError, DeadlineExceeded, NotOffered, OtherInstance, Unreachable, WaitTimeout
from crdtsync.handles import Change
from crdtsync.rows import keys
from crdtsync.transport.pb import data_pb2 as pb

LASTING = (Unreachable, DeadlineExceeded, WaitTimeout)  # what a watcher waits out


class Telling:
    """One watched part of the data, and how far it has been taken in."""

    def __init__(
        self, caller: Caller, bucket: str | None, prefix: str, after: str | None, values: bool, records: bool = False
    ) -> None:
        try:
            if bucket is not None:
                keys.check_bucket(bucket)
            keys.check_prefix(prefix)
        except CrdtsyncError as error:
            raise caller.counters.refused(error) from None
        if after is not None:
            caller.check_token(after)
        self._caller = caller
        self._bucket, self._prefix, self._values, self._records = bucket, prefix, values, records
        self.token = after or ""  # everything up to here has been taken in: the next request begins there
        self._failures = 0  # since the last response

    def request(self, there: Instance) -> bytes:
        """Go on where it stands."""
        request = pb.WatchRequest(
            bucket=self._bucket or "", all_buckets=self._bucket is None, prefix=self._prefix, after=self.token,
            no_values=not self._values, records=self._records, packed=True,
            heartbeat_ms=milliseconds(self._caller.config.watch_heartbeat),
        )  # fmt: skip
        return request.SerializeToString() + there.stamp

    def take_in(self, response: bytes, there: Instance) -> list[Change]:
        """The changes of a response.  Only the last one may resume behind it.  Raises BadFrame."""
        message = self._caller.read(pb.WatchResponse, response)
        if self._records and any(change.place.path for change in message.changes):
            error = NotOffered("The node sends fields instead of records.", hint="Upgrade it, or pass records=False.")
            raise self._caller.counters.refused(error)
        self._failures = 0
        before, self.token = self.token, message.token or self.token
        if self._caller.session.mode == "reads":
            self._caller.session.note(self.token, there)
        last = len(message.changes) - 1
        return [
            change_of(change, self.token if number == last else before) for number, change in enumerate(message.changes)
        ]

    def late(self) -> CrdtsyncError:
        """The error of a watch that no node has begun in time."""
        return self._caller.counters.refused(DeadlineExceeded("No node has begun to tell changes in time."))

    def pause(self, failure: CallFailed, node: Node) -> float:
        """Seconds to wait before going on after a failure of this node.  Raises what cannot be waited out."""
        if failure.final and failure.error is not None:
            raise self._caller.counters.of(failure.error)
        cannot_now = failure.error is not None and not isinstance(failure.error, OtherInstance)
        if cannot_now and self._caller.nodes.pass_on(node):
            self._caller.counters.count("failovers")
        self._caller.counters.count("watch_reconnects")
        self._failures += 1
        return self._caller.backoff(self._failures)

    def outlast(self, error: CrdtsyncError) -> float:
        """The same after a node could not be reached."""
        if not isinstance(error, LASTING):
            raise error
        self._failures += 1
        return self._caller.backoff(self._failures)
