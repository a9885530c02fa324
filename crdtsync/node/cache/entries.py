"""How the entries of a cache are stored.

An entry is one key of the store, and exists while its register holds a payload. Increments go into a counter beside the
register (see `datatypes/entries.py`), so the number that two replicas have both set counts once, and their increments
add up. An entry whose name is a hash has its key in a multi-value register, for patterns to match.

A logout is a register under a key of its own, which neither a save of the session nor its deadline touches.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any, TypeVar

from msgspec import Struct

from crdtsync.clocks.hybrid import ms_of_stamp, stamp_of_ms
from crdtsync.datatypes import expiry, large_strings, lwwregister, mvregister, pncounter
from crdtsync.errors import CrdtsyncError, ValueTooLarge
from crdtsync.handles.base import Operation
from crdtsync.handles.cache_calls import ORDINARY, SESSION, SESSION_COPY, SESSION_COPY_TEXT, SESSION_TEXT, Value
from crdtsync.kernels import latest_set, row_dead, row_latest, rows_live, rows_names
from crdtsync.rows import keys, times, values
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import SLICE, remove_below, remove_if_live, rows_below, siblings
from crdtsync.storage.cache_keys import IN_USE, LOGOUTS, PREFIX

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica
    from crdtsync.storage.txn import Txn

T = TypeVar("T")
HASHED = PREFIX + b"#"  # precedes the hash of a key that the store cannot take as it is
REGISTER = lwwregister.CODE
BYTES_HEADERS = b"\xc4\xc5\xc6"  # with which MessagePack begins bytes
ENTRY_BYTES = 2048  # a generous estimate of the rows that a change of one entry writes, apart from its payload
MANY_WRITES = 8  # from which a batch gives deadlines faster than expired entries are removed
PAGES_MAX = 16  # that one step of a search reads, if they are mostly tombstones
NO_SESSION = b"o"  # follows the pickle of an ordinary entry whose key, perhaps a visitor's text, looks like a session's
KINDS = {SESSION[0]: SESSION, SESSION_COPY[0]: SESSION_COPY, NO_SESSION[0]: ORDINARY}  # by a payload's last byte
TRUE = values.encode(True)
DIGEST = b"\0cache\0\0"  # stands for the operations of a request, which may differ in a retry of the same call


class Entry(Struct, gc=False):
    """A live register, which may have expired or been invalidated."""

    scope: bytes  # the prefix of its key's rows
    stamp: int
    payload: bytes
    is_number: bool
    kind: bytes  # ORDINARY, SESSION or SESSION_COPY


class Write(Struct, gc=False):
    """A new entry, and the operations that store it."""

    key: bytes
    entry: Entry
    operations: list[Operation]


def entry_of(scope: bytes, stamp: int, payload: bytes) -> Entry:
    if payload[0] not in BYTES_HEADERS:
        return Entry(scope, stamp, payload, True, ORDINARY)
    kind = KINDS.get(payload[-1])
    if kind is None and scope.find(SESSION_TEXT) >= 0:  # release 0.7.0 stored no kind
        kind = SESSION_COPY if SESSION_COPY_TEXT in scope else SESSION
    return Entry(scope, stamp, payload, False, kind or ORDINARY)


def entry_in(scope: bytes, image: bytes | None) -> Entry | None:
    """Decode the row of a register."""
    if image is None:
        return None
    stamp, _, _, payload, original = row_latest(image)
    return None if payload is None else entry_of(scope, original or stamp, payload)


def entries_in(rows: list[Row]) -> Iterator[Entry]:
    """Yield the live registers among some rows."""
    for rowkey, image in rows_live(rows):
        if rowkey[(end := rowkey.index(0) + 1) :] == REGISTER and (entry := entry_in(rowkey[:end], image)):
            yield entry


def logout_of(scope: bytes) -> bytes:
    """Return the scope of a session's logout."""
    return LOGOUTS + scope[len(PREFIX) :]


def remove(txn: Txn, scope: bytes, stamp: int = 0) -> bytes | None:
    """Remove an entry and return its payload. A `stamp` also beats the earlier writes that have not arrived yet.

    Without one, the tombstone comes right after the value, so it beats no newer value that is on its way.
    """
    image = txn.get(rowkey := scope + REGISTER)
    after, _, _, payload, _ = (0, 0, 0, None, 0) if image is None else row_latest(image)
    if payload or stamp:
        txn.put(rowkey, latest_set(image, *txn.next_event(), max(stamp, after + 1), None))
    is_pickle = payload is not None and payload[0] in BYTES_HEADERS
    if not is_pickle or scope.startswith(HASHED):
        remove_below(txn, scope)
    # A number keeps its deadline, or another replica's increments would stay for good.
    if is_pickle and txn.is_timed(scope[:-1].decode()):
        remove_if_live(txn, expiry.HEAD + scope)
    return payload


def log_out(txn: Txn, scope: bytes) -> None:
    """Hide a session from now on, whoever saves it again."""
    rowkey = logout_of(scope) + REGISTER
    if (image := txn.get(rowkey)) is None or row_dead(image):
        stamp = txn.stamp(0 if image is None else row_latest(image)[0])
        txn.put(rowkey, latest_set(image, *txn.next_event(), stamp, TRUE))


def place_of(scope: bytes) -> Place:
    """Return the place of all of an entry's rows."""
    return Place(scope[:-1].decode(), (), b"", scope, ())


@lru_cache(maxsize=64)
def ttl_argument(seconds: float | None) -> bytes:
    """Return the argument of `expiry.EXPIRE`. Raises InvalidValue."""
    return values.encode(None if seconds is None else times.duration_us(seconds) / 1e6)


class Entries:
    """The rows of one cache. It looks its bucket up each time, because a snapshot from a peer replaces that."""

    def __init__(self, local: LocalReplica, bucket: str) -> None:
        self.local, self.bucket, self.clock = local, bucket, local.store.core.hybrid
        self._core, self._limits = local.store.core, local.config.cluster
        self._runner = local.runner(bucket)
        self._pickle_bytes_max = large_strings.payload_bytes_max(self._limits.value_bytes_max)

    def scope_of(self, key: bytes) -> bytes:
        """Return the prefix of an entry's rows."""
        name = PREFIX + key
        fits = len(name) <= self._limits.key_bytes_max and not name.startswith(HASHED)
        if fits and key.decode(errors="surrogateescape").isprintable():
            return name + b"\0"
        return HASHED + hashlib.blake2b(key, digest_size=20).hexdigest().encode() + b"\0"

    def key_of(self, scope: bytes) -> bytes | None:
        """Return the key of an entry, or None if only its hash is stored."""
        if scope.startswith(HASHED):
            return next(iter(siblings(self.get(scope + mvregister.CODE))), None)
        return scope[len(PREFIX) : -1]

    # -- reading

    def get(self, rowkey: bytes) -> bytes | None:
        rows = self._core.named.get(self.bucket)
        return None if rows is None else rows.get(rowkey)

    def find(self, scope: bytes) -> Entry | None:
        rows = self._core.named.get(self.bucket)
        return None if rows is None else entry_in(scope, rows.get(scope + REGISTER))

    def page(self, prefix: bytes, start: bytes) -> tuple[list[Row], bytes | None]:
        """Return the rows of one step of a scan, and where the next begins."""
        rows = self._core.named.get(self.bucket)
        return ([], None) if rows is None else rows.scan_page(prefix, start, SLICE)

    def scopes(self, prefix: bytes, start: bytes) -> tuple[list[bytes], bytes | None]:
        """Like `page`, but return the scopes that have a live row. It reads on through what earlier deletions left."""
        names: list[bytes] = []
        for _ in range(PAGES_MAX):
            rows, cursor = self.page(prefix, start)
            names += rows_names(rows, 0)
            if cursor is None or 2 * len(names) >= len(rows):
                break
            start = cursor
        return [name + b"\0" for name in names], cursor

    def deadline_of(self, entry: Entry) -> int:
        """Return when an entry expires, in microseconds since 1970, or NEVER."""
        return self._core.named[self.bucket].deadlines.first_of([entry.scope])

    def may_have_expired(self, now_us: int) -> bool:
        """Return False if no entry has expired, which saves asking about each."""
        rows = self._core.named.get(self.bucket)
        return rows is not None and rows.deadlines.earliest() <= now_us

    def has_expired(self, entry: Entry, now_us: int) -> bool:
        deadline = self._core.named[self.bucket].deadlines.of(entry.scope)
        return deadline is not None and deadline.at <= now_us and self.deadline_of(entry) <= now_us

    def is_logged_out(self, entry: Entry) -> bool:
        return self.find(logout_of(entry.scope)) is not None if entry.kind else False

    def value_of(self, entry: Entry) -> Value:
        """Return an entry's value, which for a number includes its increments."""
        stored: bytes | int = values.load(entry.payload)
        if isinstance(stored, bytes):
            return stored
        cells = list(rows_below(self._core.named[self.bucket], entry.scope + pncounter.CODE))
        return (hex(stored + pncounter.value(cells, 0)),)

    # -- writing

    def note_in_use(self) -> None:
        """Record that the bucket has a cache, unless that is known."""
        if self.get(IN_USE) is None:
            with suppress(CrdtsyncError):  # the caller's write has succeeded, and the next one tries again
                self.change(lambda txn: txn.put(IN_USE, latest_set(None, *txn.next_event(), txn.stamp(0), None)))

    def entry_for(self, key: bytes, value: Value) -> Entry:
        """Encode an entry. Raises ValueTooLarge."""
        if isinstance(value, tuple):
            most = self._limits.value_bytes_max
            return entry_of(self.scope_of(key), 0, values.encode(int(value[0], 16), bytes_max=most))
        if key.find(SESSION_TEXT) >= 0 and value.endswith(b"."):
            value += NO_SESSION
        return entry_of(self.scope_of(key), 0, values.encode(value, bytes_max=self._pickle_bytes_max))

    def writing(self, key: bytes, entry: Entry, seconds: float | None) -> Write:
        """Return the write that sets an entry."""
        whole = place_of(entry.scope)
        operations: list[Operation] = []
        if entry.scope.startswith(HASHED):
            with suppress(ValueTooLarge):
                stored = values.encode(key, bytes_max=self._limits.value_bytes_max)
                operations.append((mvregister.SET, keys.top(whole.name, mvregister.CODE), stored))
        verb = large_strings.SET if len(entry.payload) > self._limits.value_bytes_max else lwwregister.SET
        operations.append((verb, Place(whole.name, (), REGISTER, entry.scope + REGISTER, ()), entry.payload))
        if entry.is_number:  # beside any other value, the counter is ignored
            operations.append((pncounter.RESET, keys.top(whole.name, pncounter.CODE), None))
        if seconds is not None:
            operations.append((expiry.EXPIRE, whole, ttl_argument(seconds)))
        return Write(key, entry, operations)

    def announce(self, writes: Sequence[Write]) -> None:
        """Call it before the transaction of these writes, so that the removal of expired entries keeps up with them."""
        if len(writes) >= MANY_WRITES:
            self.local.before_large_batch(self.bucket, [each for write in writes for each in write.operations])

    def run(self, operations: list[Operation], txn: Txn) -> Any:
        """End a transaction with these operations, and return the result of the last."""
        return self._runner.run_all(operations, None, txn).result if operations else None

    def change(self, run: Callable[[Txn], T], request_id: str = "") -> T:
        """Run one transaction, without waiting for the disk. A repeated request gets the result of its first run.

        A throttled transaction releases the store's lock before it begins, so `run` must read what it depends on.
        """
        local, writes = self.local, self.local.store.writes

        def checked(txn: Txn) -> T:
            try:
                self._runner.check_state()
            except CrdtsyncError as error:
                raise local.refused(error) from None
            txn.result = result = run(txn)
            return result

        local.check_writable()
        if request_id:
            result: T = writes.transact_once(self.bucket, (request_id, DIGEST), checked, False).result
        else:
            result = writes.transact(self.bucket, checked, False)
        if local.written is not None:
            local.written()
        return result

    def batches(self, items: Sequence[T], size_of: Callable[[T], int] = lambda _: 0) -> Iterator[Sequence[T]]:
        """Split the changes of several entries into transactions."""
        if len(items) == 1:
            yield items
            return
        first, size = 0, 0
        for number, item in enumerate(items):
            weight = ENTRY_BYTES + size_of(item)
            if size and size + weight > self._limits.batch_bytes_max // 2:
                yield items[first:number]
                first, size = number, 0
            size += weight
        if size:
            yield items[first:]

    def change_each(self, items: Sequence[T], run: Callable[[Txn, T], object]) -> None:
        """Change an entry for each item."""
        for batch in self.batches(items):
            self.change(lambda txn: [run(txn, item) for item in batch])  # noqa: B023

    def present_stamp(self, txn: Txn) -> int:
        """Return a timestamp after every write so far, also at a member whose clock is a little ahead.

        The members correct a clock that is further off; see `replication/timekeeper.py`.
        """
        lead_ms, engine = 0, self.local.engine
        if engine is not None and (peers := list(engine.ctx.peers.values())):
            leads = (peer.skew_ms + last.clock_offset_ms for peer in peers if (last := peer.last_announce))
            most_ms = int(1000 * max(self.local.config.max_clock_skew_warn, 1))
            lead_ms = min(max(max(leads, default=0) - self.clock.offset_ms, 0), most_ms)
        return stamp_of_ms(ms_of_stamp(txn.stamp(0)) + lead_ms + 1)

    def is_alone(self) -> bool:
        """Return whether no other node holds the bucket, so that no write can be on its way."""
        engine = self.local.engine
        return engine is not None and not self.local.config.is_edge and engine.gc.holders_of(self.bucket).is_alone
