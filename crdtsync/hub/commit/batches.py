"""Writes a unit of work in batches of bounded size."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import TYPE_CHECKING, Any

from crdtsync import errors
from crdtsync.hub.commit.followers import Follower
from crdtsync.hub.commit.rows import PackedRows, RecordRows, changed_rows, pack_rows
from crdtsync.hub.logs.change_log import ChangeLog
from crdtsync.hub.records.work import Work
from crdtsync.hub.state import State

if TYPE_CHECKING:
    from crdtsync import Map

BATCH_BYTES = 2 << 20  # the store bounds a batch at 4 MiB, and the last record and the change log come on top
POSTS_PER_BATCH = 200
ROW_OVERHEAD = 400  # a generous estimate for a row's key and metadata
FIELD_OVERHEAD = 100  # the same for a field of a map
# What `commit` raises if the store cannot hold one of the records.
REFUSED = (errors.InvalidValue, errors.ValueTooLarge, errors.InvalidKey, errors.FieldTypeError, errors.BatchTooLarge)


@dataclass
class _Batch:
    rows: PackedRows = field(default_factory=dict)  # other than the records'
    records: dict[str, list[RecordRows]] = field(default_factory=lambda: defaultdict(list))  # by entity
    size: int = 0


class Committer:
    def __init__(self, store: State, change_log: ChangeLog) -> None:
        self._store, self._change_log = store, change_log
        self.followers: dict[str, Follower] = {}  # by the name of their consumer.  Their threads add and remove them

    def post_movements(self, work: Work) -> None:
        """Write the movements.  They go before the merge, which reads the levels.

        A document's row is in the same batch.  Otherwise a crash could leave a movement that no later version of the
        document, such as its cancellation, would know of.
        """
        bucket = self._store.bucket
        while work.posts:
            with bucket.batch():
                size = 0
                while work.posts and size < POSTS_PER_BATCH:
                    row_key, posts = work.posts.popitem()
                    self._store.rows.put(row_key, work.late.pop(row_key))
                    for post in posts:
                        bucket.map(post.record).ledger(post.ledger).post(post.id, post.amount, at=post.time)
                    size += len(posts)

    def commit(self, work: Work, *, merging: bool = False) -> None:
        """Write everything else.  Raises one of REFUSED, possibly after some batches were written."""
        for batch in _batches(work, merging):
            for entity, records in batch.records.items():
                keys = {record.key for record in records}
                if changes := [change for change in work.entities[entity].changes if change.key in keys]:
                    batch.rows.update(self._change_log.rows_to_append(entity, changes))
            self._write(batch)

    def _write(self, batch: _Batch) -> None:
        bucket = self._store.bucket
        followers = list(self.followers.values())
        idle = [each.consumer for each in followers if not each.needs(batch.records.get(each.entity, ()))]
        with bucket.batch(ignored_by=idle):
            self._set_rows(batch.rows)
            for entity, records in batch.records.items():
                for record in records:
                    self._set_rows(record.rows)
                    if record.delete:
                        bucket.delete(f"{entity}:{record.key}", "map")
                    if record.updates:
                        _update_map(bucket.map(f"{entity}:{record.key}"), record.updates)

    def _set_rows(self, rows: PackedRows) -> None:
        register = self._store.bucket.lwwregister
        for key, packed in rows.items():
            if packed is None:
                register(key).clear()
            else:
                register(key).set(packed)


def _batches(work: Work, merging: bool) -> Iterator[_Batch]:
    """The early rows, then the records, then the late rows."""
    batch = _Batch()
    records = (changed_rows(each, merging=merging) for each in work.entities.values())
    parts: Iterator[RecordRows | tuple[str, bytes | None]]
    parts = chain(pack_rows(work.early).items(), *records, pack_rows(work.late).items())
    for part in parts:
        if isinstance(part, RecordRows):
            batch.records[part.entity].append(part)
            batch.size += _estimated_size(part)
        else:
            key, packed = part
            batch.rows[key] = packed
            batch.size += ROW_OVERHEAD + len(packed or b"")
        if batch.size > BATCH_BYTES:
            yield batch
            batch = _Batch()
    if batch.size:
        yield batch


def _estimated_size(record: RecordRows) -> int:
    """The values in its rows may also go into its map and into the change log."""
    size = ROW_OVERHEAD + FIELD_OVERHEAD * len(record.updates)
    for packed in record.rows.values():
        size += ROW_OVERHEAD if packed is None else 3 * len(packed)
    return size


def _update_map(target: Map, values: dict[str, Any]) -> None:
    """A dict is stored as one value.  As a nested map it would merge with the old one, and vanish when it is empty."""
    if dict not in map(type, values.values()):
        target.update(values)
        return
    nested = [name for name, value in values.items() if type(value) is dict]
    target.update(values | dict.fromkeys(nested))
    for name in nested:
        target.lwwregister(name).set(values[name])
