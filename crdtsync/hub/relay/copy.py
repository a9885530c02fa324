"""Reads and writes one site's buckets at the office."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from typing import TYPE_CHECKING, NamedTuple

from crdtsync.hub.kit.batching import within_size
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.pieces import MARK, Reference, ids_in
from crdtsync.hub.store.state import Rows, State

if TYPE_CHECKING:
    from crdtsync import Consumer

CONSUMER = "relay"
BATCH_ROWS, BATCH_BYTES = 1000, 1 << 20


class Row(NamedTuple):
    """The name of a row in either bucket of a state."""

    is_log: bool
    key: str

    def rows_in(self, store: State) -> Rows:
        return store.logs if self.is_log else store.rows

    def read(self, store: State) -> bytes | None:
        return self.rows_in(store).packed("", [self.key])[0]


Writes = dict[Row, bytes | None]  # None deletes a row


def write(store: State, writes: Writes, ignoring: Mapping[bool, list[Consumer]] | None = None) -> None:
    """Store rows in batches.  `ignoring` has the consumers that do not read them back, by `Row.is_log`."""
    for is_log, rows, bucket in ((False, store.rows, store.name), (True, store.logs, store.log_name)):
        own = ((row.key, packed) for row, packed in writes.items() if row.is_log == is_log)
        for some in within_size(own, lambda each: len(each[1] or b""), BATCH_BYTES, BATCH_ROWS):
            with store.node.bucket(bucket).batch(ignored_by=(ignoring or {}).get(is_log, ())):
                rows.put_packed({key: packed for key, packed in some if packed is not None})
                for key in (key for key, packed in some if packed is None):
                    rows.delete(key)


class SiteCopy:
    """Use it while replication is held."""

    def __init__(self, hub: State, name: str, on_change: Callable[[], None]) -> None:
        """`on_change` is called whenever the site may have written."""
        self._hub, self.name, self.store, self._stack = hub, name, sites.copy_of(hub, name), ExitStack()
        self._consumers = {}
        for is_log, bucket in ((False, self.store.name), (True, self.store.log_name)):
            consumer = hub.node.consumer(CONSUMER, bucket=bucket, values=False, batch_size=BATCH_ROWS)
            self._consumers[is_log] = self._stack.enter_context(consumer)
            consumer.listen(on_change)
        self._unsaved: set[bool] = set()

    def close(self) -> None:
        self._stack.close()

    def changes(self) -> Iterator[tuple[Row, bool]]:
        """Yield the rows that have changed other than through `write`, and whether the site has changed each."""
        for is_log, consumer in self._consumers.items():
            while (batch := consumer.next(timeout=0)) is not None:
                self._unsaved.update([is_log] if len(batch) else ())
                for change in (each for each in batch if each.type == "lwwregister"):
                    if key := change.key if is_log else self.store.names.whole_name(change.key):
                        yield Row(is_log, key), change.node in (self.name, None)

    def commit(self) -> None:
        """All `changes` have been dealt with."""
        for is_log in self._unsaved:
            self._consumers[is_log].commit()
        self._unsaved.clear()

    def keys(self, is_log: bool, prefix: str) -> Iterator[Row]:
        return (Row(is_log, key) for key in (self.store.logs if is_log else self.store.rows).bucket.keys(prefix))

    def write(self, writes: Writes) -> None:
        """The large values to which the rows refer come first."""
        pieces: Writes = {}
        for row, packed in writes.items():
            for id in ids_in(packed) if packed and MARK in packed and not row.key.startswith(state.PIECES) else ():
                pieces |= self._large_value(row.is_log, id)
        write(self.store, pieces | writes, {is_log: [each] for is_log, each in self._consumers.items()})

    def _large_value(self, is_log: bool, id: str) -> Writes:
        head = Row(is_log, state.HEADS + id)
        if head.read(self.store) is not None or (packed := head.read(self._hub)) is None:
            return {}
        pieces = [Row(is_log, key) for key in Reference(id, state.unpack_row(packed)[0]).piece_keys()]
        return {row: row.read(self._hub) for row in (*pieces, head)}

    def remove_large_values(self, ids: set[str]) -> None:
        """Remove those of them to which no record of the site refers."""
        for item in self.store.bucket.items(state.ENTITIES) if ids else ():
            ids = ids.difference(ids_in(item.value))
        rows = (row for id in ids for prefix in (state.HEADS, state.PIECES) for row in self.keys(False, prefix + id))
        self.write(dict.fromkeys(rows))
