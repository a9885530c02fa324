"""Sans-IO state of a remote consumer, shared by the blocking and asyncio clients."""

from __future__ import annotations

from crdtsync.client.core.decode import change_of
from crdtsync.client.core.effects import Steps
from crdtsync.client.core.retry import Call, Caller
from crdtsync.config import milliseconds
from crdtsync.datatypes import cursor
from crdtsync.datatypes.cursor import Cursor
from crdtsync.errors import BadFrame, CrdtsyncError, Unreachable
from crdtsync.handles.base import Operation
from crdtsync.handles.feed import ChangeBatch, ConsumerInfo, ConsumerOptions, cursor_to_commit
from crdtsync.rows import values
from crdtsync.transport.pb import data_pb2 as pb

POLL_MAX = 1.0  # seconds of one long poll, and so the longest that `close` takes to wake a reader


class RemoteFeed:
    """The position of one consumer. It changes only when a response has been read, so any call can be repeated."""

    def __init__(self, caller: Caller, options: ConsumerOptions) -> None:
        """Raises InvalidKey, ConsumerMisuse."""
        try:
            self.options = options.checked()
        except CrdtsyncError as error:
            raise caller.counters.refused(error) from None
        self._caller = caller
        self.position: Cursor | None = None  # None: not opened yet
        self._delivered = b""  # the position after the last batch, encoded
        self._reader = 0  # the server's id for the reader that it cached after the last call
        self._closed = False

    @property
    def closed(self) -> bool:
        """Whether the consumer or its client has been closed."""
        return self._closed or self._caller.closed

    def close(self) -> None:
        """Close the consumer."""
        self._closed = True

    def open(self) -> Steps[None]:
        """Seek to the committed position. The node creates the consumer if it does not exist."""
        response, self.position = yield from self._consume(None, 0.0)
        self._reader, self._delivered = response.reader, response.cursor

    def next(self, timeout: float | None) -> Steps[ChangeBatch | None]:
        """Return the next batch, or None. Without a timeout, also wait out unreachable nodes."""
        now = self._caller.now
        deadline = None if timeout is None else now() + timeout
        while not self.closed:
            assert self.position is not None
            wait = min(
                POLL_MAX, self._caller.response_timeout() / 2, POLL_MAX if deadline is None else deadline - now()
            )
            try:
                response, position = yield from self._consume(self.position, wait)
            except CrdtsyncError as error:
                if self.closed or (deadline is None and isinstance(error, Unreachable)):
                    continue
                raise
            if self._closed:
                break
            batch = self._batch(response, self.position, position) if response.batch else None
            self.position, self._reader = position, response.reader
            if batch is not None:
                self._delivered = response.cursor
                return batch
            if not response.more and deadline is not None and now() >= deadline:
                break
        return None

    def _consume(self, position: Cursor | None, wait: float) -> Steps[tuple[pb.ConsumeResponse, Cursor]]:
        caller, options = self._caller, self.options
        request = pb.ConsumeRequest(
            bucket=options.bucket, name=options.name, prefix=options.prefix, records=options.records,
            no_values=not options.values, no_snapshot=not options.snapshot, batch_size=options.batch_size, packed=True,
        )  # fmt: skip
        if position is not None:
            request.cursor, request.delivered, request.reader = position.encode(), self._delivered, self._reader
            request.wait_ms = milliseconds(wait) if wait > 0 else 0
        call = Call("Consume", request.SerializeToString(), bucket=options.bucket)
        instance, [answer], _ = yield from caller.make(call)
        response = caller.read(pb.ConsumeResponse, answer)
        try:
            after = cursor.cursor_of(values.decode(response.cursor))
        except (TypeError, ValueError) as error:
            raise caller.counters.refused(BadFrame(f"The node returned a bad cursor: {error}")) from None
        if response.batch and caller.session.mode == "reads":
            yield from caller.note(after.token, instance)
        return response, after

    def _batch(self, response: pb.ConsumeResponse, before: Cursor, after: Cursor) -> ChangeBatch:
        tokens, last = ("", "") if response.snapshot else (before.token, after.token), len(response.changes) - 1
        changes = [change_of(change, tokens[at == last]) for at, change in enumerate(response.changes)]
        markers = response.snapshot, response.snapshot_start, response.snapshot_end
        return ChangeBatch(changes, *markers, after, self.options[:2])

    def commit(self, batch: ChangeBatch | None) -> Operation:
        """Return the operation that commits the position after `batch`, or after everything returned so far."""
        assert self.position is not None
        return cursor.COMMIT, cursor.place_of(self.options.name), cursor_to_commit(self.options, self.position, batch)

    def lag(self) -> Steps[int]:
        """Return the consumer's lag. See ConsumerInfo."""
        return sum(info.lag for info in (yield from consumers(self._caller, *self.options[:2])))


def consumers(caller: Caller, bucket: str | None, name: str = "", route: str = "") -> Steps[list[ConsumerInfo]]:
    """List the consumers of a bucket (None: of all buckets), or only the one called `name`."""
    request = pb.ConsumersRequest(bucket=bucket or "", name=name)
    call = Call("Consumers", request.SerializeToString(), bucket=bucket or "", route=route)
    _, [answer], _ = yield from caller.make(call)
    found = caller.read(pb.ConsumersResponse, answer).consumers
    return [ConsumerInfo(*(getattr(each, field) for field in ConsumerInfo._fields)) for each in found]


def deletion(caller: Caller, name: str) -> Operation:
    """Return the operation that deletes a consumer. Raises InvalidKey."""
    try:
        return cursor.DELETE, cursor.place_of(name), None
    except CrdtsyncError as error:
        raise caller.counters.refused(error) from None
