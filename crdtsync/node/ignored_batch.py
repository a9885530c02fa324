"""A batch that some consumers do not read back: `batch(ignored_by=...)`.

The consumers learn the batch's events under the hold of the store's lock that commits them. `Consumer.ignore` comes
later, and a consumer that waits in another thread often reads the batch first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING

from crdtsync.errors import BatchMisuse, ConsumerMisuse
from crdtsync.handles.batches import CURRENT, BatchScope
from crdtsync.node.consumers import Consumer, FeedReader
from crdtsync.storage.feed.ignored_events import Span

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica
    from crdtsync.storage.txn import Txn


class Ignoring:
    """The consumers that ignore a transaction. Its `bucket` is theirs, if none is given."""

    def __init__(self, local: LocalReplica, bucket: str | None, consumers: Iterable[Consumer]) -> None:
        """Raises ConsumerMisuse for a consumer of another node or bucket."""
        self._local, self._consumers = local, list(consumers)
        for consumer in self._consumers:
            if not isinstance(consumer, Consumer) or consumer._local is not local:
                raise local.refused(ConsumerMisuse(f"ignored_by takes consumers of this node, not {consumer!r:.80}."))
            bucket = bucket or consumer.bucket
            if consumer.bucket != bucket:
                message = f"Consumer {consumer.name!r} reads bucket {consumer.bucket!r}; the batch is in {bucket!r}."
                raise local.refused(ConsumerMisuse(message, hint="Pass only that bucket's consumers in ignored_by."))
        self.bucket = bucket

    def prepare(self, txn: Txn) -> None:
        """Call it once the transaction has all its writes, and before its commit."""
        readers = [consumer.reader for consumer in self._consumers]
        behind = [reader for reader in readers if reader.may_have_unread_writes]
        overwritten = txn.overwritten_rows() if behind else []
        unread = {reader: reader.unread_among(overwritten) if reader in behind else [] for reader in readers}
        txn.on_commit = partial(self._note, unread)

    def _note(self, unread: dict[FeedReader, list[bytes]], txn: Txn) -> None:
        actor = self._local.store.core.actors.ids[txn.actor]
        for reader, rowkeys in unread.items():
            reader.ignore(Span(actor, txn.first, txn.next - 1, rowkeys))


class IgnoredBatch(BatchScope):
    """A batch in the bucket of the consumers that ignore it."""

    def __init__(
        self, local: LocalReplica, bucket: str | None, sync: bool, request_id: str | None,
        consumers: Iterable[Consumer], check: Callable[[], None] = lambda: None,
    ) -> None:  # fmt: skip
        """Raises ConsumerMisuse for a consumer of another node or bucket, and the errors of BatchScope.

        `check` is as in `Bucket.checked_batch`.
        """
        self._local, ignoring = local, Ignoring(local, bucket, consumers)
        super().__init__(local, ignoring.bucket, sync, request_id)

        def before_commit(txn: Txn) -> None:
            check()
            ignoring.prepare(txn)

        self._apply = partial(local.apply_batch, before_commit=before_commit)

    def _enter(self) -> None:
        current = CURRENT.get()
        if self._batch is None and current is not None and current.of(self._local) is not None:
            raise BatchMisuse("A batch with ignored_by is nested in another.", hint="Give it to the outer batch.")
        super()._enter()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """As in BatchScope, but without the fast path for small batches, which would not tell the consumers."""
        if self.finish(failed=kind is not None):
            self._local.wait_durable()
