"""The table of idempotency keys (request ids). A retried write gets its original result and is not applied again.

Ids are numbered in arrival order and evicted in that order, by count and then by age. They are scoped to a bucket's
name, so they survive a full resync. See "Idempotency keys" in docs/reference/store-format.md.

A client numbers the ids that it generates. So one number for each client is enough to tell a new id from one that may
have been evicted.
"""

from __future__ import annotations

import struct
from typing import Any, NamedTuple

from crdtsync.errors import BatchMisuse
from crdtsync.kernels import RequestTable
from crdtsync.storage.table.encoding import META, REQUESTS, encode_meta
from crdtsync.storage.table.kv import Changes
from crdtsync.storage.util.assign import Attribute

DIGEST_BYTES = 8  # digest of a request's operations; long enough to detect an id reused by mistake
EVICTED = b"evicted/"  # in the meta database, + client: the highest number of its evicted ids
CLIENTS_MAX = 100_000  # for which that number is kept
NUMBER = struct.Struct(">Q")
ENTRY = struct.Struct("<QQIQ8s")  # number, ms, actor, seq, digest


class Request(NamedTuple):
    """A write's idempotency key, and a digest of its operations (`DIGEST_BYTES` long)."""

    id: str
    digest: bytes


class WriteOutcome(NamedTuple):
    """The outcome of a write."""

    actor: int  # index of the actor of its events
    seq: int  # its last event, or 0 if it changed nothing
    repeated: bool = False  # this is the stored outcome of an earlier write with the same id
    result: Any = None  # what the last operation returned
    first: int = 0  # its first event, or 0 if that is not known


class Entry(NamedTuple):
    """One completed request."""

    number: int
    ms: int  # wall time of the write, milliseconds since 1970
    actor: int
    seq: int
    digest: bytes
    result: bytes = b""  # canonical encoding of the write's return value; empty if it had none

    @classmethod
    def unpack(cls, packed: bytes) -> Entry:
        """Decode the compact form that is kept in memory: ENTRY, and then the result."""
        number, ms, actor, seq, digest = ENTRY.unpack_from(packed)
        return cls(number, ms, actor, seq, digest, packed[ENTRY.size :])


class RequestsMark(NamedTuple):
    """The position of the idempotency table when a checkpoint began."""

    last: int  # the next request number at that moment
    size: int  # bytes that count as dirty until the earlier requests are saved


class UnsavedRequests(NamedTuple):
    """The entries that a checkpoint must add to the row table, and the numbers that it must delete."""

    cut: RequestsMark
    entries: list[tuple[bytes, bytes]]
    gone: list[int]
    clients: dict[str, int | None]  # the changes of the highest evicted numbers; None deletes one

    def write(self, changes: Changes) -> None:
        """Add these changes to a commit. Runs without the store's lock."""
        changes.delete(REQUESTS, [NUMBER.pack(number) for number in self.gone])
        changes.put(REQUESTS, _rows(self.entries))
        evicted = {EVICTED + client.encode(): number for client, number in self.clients.items()}
        changes.delete(META, [key for key, number in evicted.items() if number is None])
        changes.put(META, [(key, encode_meta(key, number)) for key, number in evicted.items() if number is not None])


class IdempotencyTable(RequestTable):
    """The retained idempotency keys of a store, guarded by the store's lock. Adding and evicting one is compiled."""

    def __init__(self, most: int, age_max: float) -> None:
        """Keep at most `most` ids, each for at most `age_max` seconds."""
        super().__init__(most, age_max, CLIENTS_MAX)

    def __len__(self) -> int:
        return len(self._held)

    def find(self, bucket: str, id: str, now_ms: int) -> Entry | None:
        """Return the entry for an id in a bucket, or None if it is unknown or has been evicted."""
        packed = self.packed_entry(bucket, id, now_ms)
        return None if packed is None else Entry.unpack(packed)

    def age(self, now_ms: int) -> float | None:
        """Return the age of the oldest id in seconds, or None. In a full table, a retry is safe for that long."""
        if not self._order:
            return None
        return max(0, now_ms - int(ENTRY.unpack_from(self._held[self._order[0]])[1])) / 1000

    def load(self, value: list[Any]) -> None:
        """Load an entry from the row table. Entries must be loaded in key order."""
        number, bucket, id, digest, ms, actor, seq, *result = value
        self._saved = self._offered = number + 1
        self._keep([number, bucket, id, digest, ms, *result], actor, seq)

    def skip(self, number: int) -> None:
        """Skip an unreadable entry of the row table. The next commit deletes it."""
        self._gone.append(number)
        self._saved = self._offered = self.next_number = number + 1

    # -- checkpoints

    def is_dirty(self) -> bool:
        """Return whether a checkpoint has anything to write."""
        return bool(self._pending or self._gone)

    def mark(self) -> RequestsMark:
        """Return the current position, for a checkpoint."""
        return RequestsMark(self.next_number, self._pending)

    def unsaved(self, cut: RequestsMark) -> UnsavedRequests:
        """Return the changes that a checkpoint at `cut` must commit."""
        # RULE: an id never reaches the row table before its write does, because the WAL may lose unsynced records
        entries = []
        for key in reversed(self._order):
            packed = self._held[key]
            number = ENTRY.unpack_from(packed)[0]
            if number < self._saved:
                break
            if number < cut.last:
                entries.append((key, packed))
        self._offered = max(self._offered, cut.last)
        return UnsavedRequests(cut, entries, list(self._gone), dict(self._unsaved_clients))

    def saved(self, written: UnsavedRequests) -> list[Attribute]:
        """Return the assignments to make once `written` has been committed."""
        return [
            (self, "_saved", written.cut.last),
            (self, "_pending", self._pending - written.cut.size),
            (self, "_gone", self._gone[len(written.gone) :]),
            (self, "_unsaved_clients", dict(self._unsaved_clients.items() - written.clients.items())),
        ]


def reused(bucket: str, id: str) -> BatchMisuse:
    """Return the error for an id that comes with other operations than the first time."""
    return BatchMisuse(
        f"Request id {id!r} of bucket {bucket!r} was already used for other operations.",
        hint="A retry must repeat the same operations in the same order. Give a new write a new id.",
    )


def forgotten(id: str) -> BatchMisuse:
    """Return the error for a generated id that may have been evicted."""
    return BatchMisuse(
        f"The retry of request {id!r} comes too late: the node no longer knows whether it has applied that write.",
        changed="The retry has changed nothing.",
        hint="Read the data to find out. For late retries, give a batch a request_id of your own.",
    )


def _rows(entries: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Return the key and checksummed value in the row table of each entry."""
    rows, size = [], ENTRY.size
    for key, packed in entries:
        bucket, _, id = key.decode().partition("\0")
        number, ms, actor, seq, digest = ENTRY.unpack_from(packed)
        at, items = NUMBER.pack(number), [number, bucket, id, digest, ms, actor, seq]
        if len(packed) > size:
            items.append(packed[size:])
        rows.append((at, encode_meta(at, items)))
    return rows
