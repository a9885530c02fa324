"""The blocking consumer. It holds no thread or stream between calls."""

from __future__ import annotations

from crdtsync.client.core.feed import RemoteFeed
from crdtsync.client.sync.connection import Connection
from crdtsync.handles import Backend
from crdtsync.handles.feed import ChangeBatch, ConsumerOptions
from crdtsync.support.iterators import ClosingIterator


class RemoteConsumer(ClosingIterator[ChangeBatch]):
    """An iterator over batches of changes, with the methods of crdtsync.Consumer. Created by `consumer`."""

    def __init__(self, conn: Connection, bucket: Backend, options: ConsumerOptions) -> None:
        self._conn, self._bucket, self._feed = conn, bucket, RemoteFeed(conn.caller, options)
        self.bucket, self.name, self.prefix = options[:3]
        self.rewind()

    def next(self, timeout: float | None = None) -> ChangeBatch | None:
        """Return the next batch, or None after `timeout` seconds or at the end. An error loses no change."""
        return None if self.closed else self._conn.run(self._feed.next(timeout))

    def commit(self, batch: ChangeBatch | None = None) -> None:
        """As Consumer.commit; inside `client.batch()` it is part of that batch."""
        self._bucket.write(*self._feed.commit(batch))

    def rewind(self) -> None:
        """Go back to the last commit: the changes since are returned again."""
        self._conn.run(self._feed.open())

    def lag(self) -> int:
        """Return the number of objects that changed after the last commit."""
        return self._conn.run(self._feed.lag())

    @property
    def closed(self) -> bool:
        """Whether the consumer or its client has been closed."""
        return self._feed.closed

    def close(self) -> None:
        """Close without committing. A waiting reader returns within a second."""
        self._feed.close()
