"""Durable queues in the store.  Any node or client appends; the node that runs the system reads.

| queue          | entries                                                                                          |
|----------------|--------------------------------------------------------------------------------------------------|
| `in/<system>`  | the inbox: {"events", "received"}, optionally with "flow" and "baseline"; {"poll"}; {"backfill"} |
| `out/<flow>`   | {"keys"} to deliver again, with "replay" and "attempts" for a dead letter                        |
| `merge`        | {"resolve": conflict id, "value", "by", "reason"}; {"erase": key, "entity"}, optionally "trace"; |
|                | {"undo"}, see `runtime/undoing.py`                                                               |
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Any

from crdtsync.hub.connector import Event
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import within_size
from crdtsync.hub.store import state
from crdtsync.hub.store.pieces import Missing, Pieces, Reference
from crdtsync.hub.store.pii import Cipher, is_sealed
from crdtsync.hub.store.state import ROW_BYTES_MAX, State
from crdtsync.hub.tasks.steps import Signal

MERGE = "merge"
ENTRY_BYTES = 200_000
IN_ROW_BYTES_MAX = ROW_BYTES_MAX // 2  # of a compressed event; a larger one is stored in pieces
EVENT_BYTES_MAX = 16 << 20
# An event is stored as these fields, followed by the trace context while tracing is on.  Only append to the row.
_event_row = attrgetter(
    "resource", "data", "deleted", "id", "time", "version", "current", "own", "ref", "aliases", "previous",
    "correlation", "type", "erase", "error",
)  # fmt: skip


class TooLarge(ValueError):
    """An event is too large to be stored."""


def pack_event(event: Event, trace: str = "") -> bytes:
    """`trace` is the context to continue.  Raises TooLarge, and TypeError or ValueError for what cannot be stored."""
    packed = codec.pack((*_event_row(event), *trace.split(" ", 1)) if trace else _event_row(event))
    if len(packed) > ENTRY_BYTES:
        packed = codec.pack(zlib.compress(packed, 1))
        if len(packed) > EVENT_BYTES_MAX:
            raise TooLarge(f"An event takes {len(packed):,} bytes compressed; the limit is {EVENT_BYTES_MAX:,}.")
    return packed


def unpack_event(packed: bytes) -> Event:
    row = codec.unpack(packed)
    return Event(*(codec.unpack(zlib.decompress(row)) if isinstance(row, bytes) else row))


def seal_events(store: State, packed: list[bytes], cipher: Cipher | None, record: str = "") -> Any:
    """The events as an entry or a dead letter holds them.  Erasing `record` removes their pieces, if they have any."""
    sealed = cipher.seal(packed, "events") if cipher else packed
    if max(map(len, packed), default=0) <= IN_ROW_BYTES_MAX:
        return sealed
    content = codec.pack(sealed)
    reference = Reference.unique(content, store.clock)
    Pieces(store.logs, store.writer).write(reference, content, record)
    return reference.text(encrypted=cipher is not None)


def is_kept(store: State, stored: Any) -> bool:
    """Whether a dead letter's payload can be replayed from this node."""
    reference = Reference.parse(stored)
    return stored is not None and (reference is None or Pieces(store.logs).has(reference))


def unseal_events(store: State, stored: Any, cipher: Cipher | None) -> list[Event]:
    """Raises ValueError without the right key."""
    try:
        stored = Pieces(store.logs).read(stored)
    except Missing as error:
        return [Event("", {}, error=str(error))]
    if is_sealed(stored) and cipher is None:
        raise ValueError("The events hold personal data. Restore pii_key in the hub file.")
    return [unpack_event(packed) for packed in (cipher.unseal(stored) if cipher else stored)]


def inbox(system: str) -> str:
    return f"in/{system}"


def outbox(flow: str) -> str:
    return f"out/{flow}"


def put(store: State, queue: str, entry: dict[str, Any], size: int = 1) -> None:
    """Append an entry that counts as `size` in the queue's depth."""
    store.logs.put(f"{state.QUEUES}{queue}/{store.clock.unique_id()}-{size}", entry)


def put_events(store: State, system: str, packed: Sequence[bytes], cipher: Cipher | None, **entry: Any) -> None:
    """Append packed events to a system's inbox, in as few entries as they fit in."""
    for events in within_size(packed, len, ENTRY_BYTES):
        put(store, inbox(system), {"events": seal_events(store, events, cipher), **entry}, len(events))


def depth(store: State, queue: str) -> int:
    return sum(int(key.rpartition("-")[2]) for key in store.logs.bucket.keys(f"{state.QUEUES}{queue}/"))


def is_empty(store: State, queue: str) -> bool:
    return next(iter(store.logs.bucket.keys(f"{state.QUEUES}{queue}/")), None) is None


class Reader:
    """Takes the entries of one queue.  An entry stays until it is `done`, so it is read at least once."""

    def __init__(self, store: State, queue: str, arrived: Signal | None = None) -> None:
        """The signal `arrived` is set when the queue changes."""
        self._logs, self._prefix = store.logs, f"{state.QUEUES}{queue}/"
        self._watcher = store.node.watch(self._prefix, bucket=store.log_name, values=False)
        self._watcher.wake = arrived.set if arrived else None
        self._backlog: Iterator[str] = iter(store.logs.bucket.keys(self._prefix))

    def take(self, size: int = 1000) -> list[tuple[str, dict[str, Any]]]:
        """(key, entry) of entries of about `size` in all, oldest first."""
        keys: set[str] = set()
        while size > 0:
            key = next(self._backlog, None)
            if key is None:
                change = self._watcher.next(timeout=0) if self._watcher.ready else None
                if change is None:
                    break
                if change.deleted:
                    continue
                key = change.key
            keys.add(key)
            size -= int(key.rpartition("-")[2])
        return [(key, entry) for key in sorted(keys) if (entry := self._logs.get(key)) is not None]

    def done(self, entries: list[tuple[str, dict[str, Any]]]) -> None:
        self._logs.delete_all(key for key, _ in entries)
        for _, entry in entries:
            if reference := Reference.parse(entry.get("events")):
                Pieces(self._logs).remove(reference)

    def close(self) -> None:
        self._watcher.close()
