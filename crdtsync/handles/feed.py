"""Types that embedded and remote consumers share: options, batches of changes, and listing entries."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from crdtsync.datatypes import cursor
from crdtsync.datatypes.cursor import Cursor
from crdtsync.errors import ConsumerMisuse
from crdtsync.handles.results import Change
from crdtsync.rows import keys

BATCH_SIZE = 1000
BATCH_SIZE_MAX = 100_000


class ConsumerOptions(NamedTuple):
    """The arguments of `consumer()`."""

    bucket: str
    name: str
    prefix: str = ""
    records: bool = False
    values: bool = True
    snapshot: bool = True
    batch_size: int = BATCH_SIZE

    def checked(self) -> ConsumerOptions:
        """Validate the options and return self. Raises InvalidKey, ConsumerMisuse."""
        keys.check_bucket(self.bucket)
        keys.check_prefix(self.prefix)
        cursor.place_of(self.name)
        if type(self.batch_size) is not int or not 1 <= self.batch_size <= BATCH_SIZE_MAX:
            raise ConsumerMisuse(f"batch_size is {self.batch_size!r}; it may be 1 to {BATCH_SIZE_MAX:,}.")
        return self


@dataclass(frozen=True, eq=False)
class ChangeBatch:
    """An iterable of changes that a consumer returns together. It is truthy even when it is empty.

    A snapshot reports every object under the prefix, in one or more batches, and no deletions. An object that the
    reader knew before `snapshot_start` and has not seen again by `snapshot_end` no longer exists.
    """

    changes: list[Change]
    snapshot: bool  # the batch is part of a snapshot
    snapshot_start: bool  # the first batch of a snapshot
    snapshot_end: bool  # the last batch of a snapshot, which may be empty
    cursor: Cursor = field(repr=False)  # the position after this batch
    consumer: tuple[str, str] = field(repr=False)  # bucket and name

    def __iter__(self) -> Iterator[Change]:
        return iter(self.changes)

    def __len__(self) -> int:
        return len(self.changes)

    def __bool__(self) -> bool:
        return True


def cursor_to_commit(options: ConsumerOptions, position: Cursor, batch: ChangeBatch | None) -> bytes:
    """Return the argument of `cursor.COMMIT` for a consumer's `commit(batch)`. Raises ConsumerMisuse."""
    if batch is None:
        return position.encode()
    if not isinstance(batch, ChangeBatch) or batch.consumer != (options.bucket, options.name):
        raise ConsumerMisuse(f"commit() of consumer {options.name!r} takes a batch that this consumer returned.")
    return batch.cursor.encode()


class ConsumerInfo(NamedTuple):
    """One consumer, as a node sees it."""

    bucket: str
    name: str
    prefix: str
    state: str  # "streaming"; "snapshot": one is running or pending; "expired": it will get a new snapshot
    lag: int  # objects that changed after its last commit
    lag_exact: bool  # if false, the backlog is too long to count and `lag` is an upper bound
    committed_seconds_ago: float
