"""A unit of work: the links, merged states and other rows that one page of events reads and changes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from crdtsync import errors
from crdtsync.hub import codec, state
from crdtsync.hub.edits.link import Link, Rules
from crdtsync.hub.merge.merged import Merged
from crdtsync.hub.state import State
from crdtsync.hub.tracing.context import HISTORY_MAX

BATCH_BYTES = 2 << 20  # a larger unit is written as several batches, which the store bounds at 4 MiB
POSTS_PER_BATCH = 200
ROW_OVERHEAD = 400  # a generous estimate for a row's key and metadata
# What `commit` raises if the store cannot hold one of the records.
REFUSED = (errors.InvalidValue, errors.ValueTooLarge, errors.InvalidKey, errors.FieldTypeError, errors.BatchTooLarge)


class Arrival(NamedTuple):
    """What the hub knows of an event beyond its content."""

    time: float  # of the change
    version: float
    correlation: str
    received: float
    baseline: bool  # it comes from a backfill
    filling: bool  # the flow's first backfill, or the first since its mapping changed, is not complete
    trace: str = ""  # the context of its span; see `tracing.context`


@dataclass(slots=True)
class Record:
    """Everything about one record that a unit of work has read or changed."""

    entity: str
    key: str
    merged: Merged
    links: dict[str, Link] = field(default_factory=dict)  # by prefix
    dirty: dict[str, Rules] = field(default_factory=dict)  # the links to store
    edited: set[str] | None = field(default_factory=set)  # the fields to merge; None for all
    to_merge: bool = False
    time: float = 0  # of the last event
    correlation: str = ""
    traces: tuple[str, ...] = ()  # the contexts of the traced events that have edited it
    stored_at: float = 0  # when a service last wrote to its map, if that is known
    resolved: tuple[str, ...] = ()  # fields that a person has just decided
    # The outcome of merging.
    merged_changed: bool = False
    updates: dict[str, Any] = field(default_factory=dict)
    delete: bool = False
    rows: dict[str, Any] = field(default_factory=dict)  # its conflicts; None deletes a row

    @property
    def name(self) -> str:
        """Its key in the store."""
        return f"{self.entity}:{self.key}"

    def caused_by(self, arrival: Arrival) -> None:
        self.time, self.correlation = 0 if arrival.baseline else arrival.time, arrival.correlation
        if arrival.trace and arrival.trace not in self.traces:
            self.traces = (*self.traces, arrival.trace)[-HISTORY_MAX:]

    def touch(self, fields: Iterable[str] | None) -> None:
        """Have these fields merged, or all."""
        self.to_merge = True
        if fields is None:
            self.edited = None
        elif self.edited is not None:
            self.edited.update(fields)


@dataclass(slots=True)
class Mirrored:
    """A record on the fast path of `mirror.py`, with its rows as they are stored."""

    name: str
    merged_key: str
    link_key: str
    merged: list[Any]
    link: list[Any]
    updates: dict[str, Any]
    delete: bool = False


Group = tuple[dict[str, bytes | None], Record | Mirrored | None]  # rows that go into one batch, and whose map does


class Work:
    """Use it under the pipeline's lock.  Its changes reach the store with `commit`."""

    def __init__(self, store: State, followers: Iterable[Any] = ()) -> None:
        """`followers` are the consumers that look for writes through the API."""
        self.state, self._followers = store, followers
        self._register = store.bucket.lwwregister
        self.records: dict[tuple[str, str], Record] = {}
        self.mirrored: dict[tuple[str, str], Mirrored] = {}
        self.fetched: dict[tuple[str, str], tuple[bytes | None, bytes | None]] = {}  # see `Mirror.prefetch`
        self.before_deletion: dict[str, bytes] = {}  # links that this unit has seen deleted, as they were
        self.early: dict[str, Any] = {}  # rows to write before the records, because a repeat of them is harmless
        self.late: dict[str, Any] = {}  # rows to write with or after the last record, such as a position
        # Movements by the key of the row of their document in `late`: record, ledger, id, amount, time.
        self.posts: dict[str, list[tuple[str, str, str, int, float]]] = {}

    def record(self, entity: str, key: str) -> Record:
        record = self.records.get((entity, key))
        if record is None:
            if (entity, key) in self.mirrored:  # the general path reads it from the store
                self._write(list(self._mirrored_groups([self.mirrored.pop((entity, key))])))
            merged = Merged.unpack(self._register(state.merged_prefix(entity) + key).value)
            record = self.records[entity, key] = Record(entity, key, merged)
        return record

    def link(self, record: Record, prefix: str) -> Link:
        link = record.links.get(prefix)
        if link is None:
            link = record.links[prefix] = Link.unpack(self._register(prefix + record.key).value, record.merged.mirrored)
        return link

    def get(self, key: str) -> Any:
        """A row as this unit has left it."""
        return (
            self.late[key] if key in self.late else self.early[key] if key in self.early else self.state.rows.get(key)
        )

    def post(self) -> None:
        """Write the movements.  They go before the merge, which reads the levels.

        A document's row is in the same batch.  Otherwise a crash could leave a movement that no later version of the
        document, such as its cancellation, would know of.
        """
        bucket = self.state.bucket
        while self.posts:
            with bucket.batch():
                size = 0
                while self.posts and size < POSTS_PER_BATCH:
                    row_key, posts = self.posts.popitem()
                    self.state.rows.put(row_key, self.late.pop(row_key))
                    for name, ledger, id, amount, at in posts:
                        bucket.map(name).ledger(ledger).post(id, amount, at=at)
                    size += len(posts)

    def commit(self) -> None:
        """Write everything.  What belongs to one record is always in one batch."""
        batch: list[Group] = []
        size = 0
        for group in self._groups():
            batch.append(group)
            for packed in group[0].values():
                size += ROW_OVERHEAD + 2 * len(packed or b"")  # twice, for the record's fields
            size += ROW_OVERHEAD * len(group[1].updates) if group[1] else 0
            if size > BATCH_BYTES:
                self._write(batch)
                batch, size = [], 0
        if batch:
            self._write(batch)

    def _groups(self) -> Iterator[Group]:
        yield from ((_packed({key: value}), None) for key, value in self.early.items())
        yield from self._mirrored_groups(self.mirrored.values())
        for record in self.records.values():
            rows = _packed(record.rows) if record.rows else {}
            for prefix, rules in record.dirty.items():
                rows[prefix + record.key] = record.links[prefix].pack(rules)
            if record.merged_changed:
                rows[state.merged_prefix(record.entity) + record.key] = record.merged.pack()
            if rows or record.updates or record.delete:
                yield rows, record
        yield from ((_packed({key: value}), None) for key, value in self.late.items())

    def _mirrored_groups(self, records: Iterable[Mirrored]) -> Iterator[Group]:
        for record in records:
            rows: dict[str, bytes | None] = {record.link_key: codec.pack(record.link)}
            if record.updates:
                rows[record.merged_key] = codec.pack(record.merged)
            yield rows, record

    def _write(self, groups: list[Group]) -> None:
        bucket, register = self.state.bucket, self._register
        with bucket.batch() as batch:
            for rows, record in groups:
                for key, packed in rows.items():
                    if packed is None:
                        register(key).clear()
                    else:
                        register(key).set(packed)
                if record is not None and record.delete:
                    bucket.delete(record.name, "map")
                if record is not None and record.updates:
                    _update(bucket.map(record.name), record.updates)
        # A mirrored record's map gets every value that changes in its merged state, so only another write can make them
        # differ.  A merge leaves out values that the map had when it was read, so its result is checked.
        if {type(record) for _, record in groups if record} == {Mirrored}:
            for follower in self._followers:
                follower.ignore(batch)


def _packed(rows: dict[str, Any]) -> dict[str, bytes | None]:
    return {key: None if value is None else codec.pack(value) for key, value in rows.items()}


def _update(target: Any, values: dict[str, Any]) -> None:
    """A dict is stored as one value.  As a nested map it would merge with the old one, and vanish when it is empty."""
    if dict not in map(type, values.values()):
        target.update(values)
        return
    nested = [name for name, value in values.items() if type(value) is dict]
    target.update(values | dict.fromkeys(nested))
    for name in nested:
        target.lwwregister(name).set(values[name])
