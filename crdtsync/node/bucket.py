"""One bucket of a node: the backend of its handles, and the listing of its keys.

The value of one object is always read consistently (see large_reads.py). Listings and the iteration of sets and maps go
slice by slice, so that they neither block writers nor keep old snapshots alive. Entries that change meanwhile may or
may not be returned; all others are returned once, in order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Any, cast

from crdtsync.datatypes import expiry, ledger, lwwregister
from crdtsync.datatypes.registry import DELETE, TYPES, everything_under, values_by_type
from crdtsync.datatypes.typeinfo import Reader
from crdtsync.errors import BatchTooLarge, CrdtsyncError, InvalidKey, InvalidValue
from crdtsync.handles import Item, Ledger, Map, TypedAccessors
from crdtsync.handles.base import Operation
from crdtsync.handles.batches import CURRENT, BatchScope, is_batched
from crdtsync.handles.bulk import BulkCalls, column_of, operations_of, scan_items, write_each
from crdtsync.handles.feed import ConsumerOptions
from crdtsync.handles.records import FAST
from crdtsync.handles.removal import remove_in_steps
from crdtsync.kernels import (
    Handles,
    cached_rows,
    maps_read,
    row_dead,
    rows_elements,
    rows_live,
    rows_names,
    texts_pack,
)
from crdtsync.membership.placement import PARTITION
from crdtsync.node import bulk_reads, large_reads
from crdtsync.node.bulk_reads import COUNTERS, SINGLE
from crdtsync.node.consumers import Consumer
from crdtsync.node.encoded_writes import decoded, write_undecoded
from crdtsync.node.ignored_batch import IgnoredBatch
from crdtsync.node.listings import Listing
from crdtsync.node.watcher import Watcher, start_watcher
from crdtsync.query.request import Parameters, Request
from crdtsync.rows import keys
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import SLICE, Txn, Verb, first_live, rows_below
from crdtsync.storage import bulk
from crdtsync.storage.summaries import SUMMARIZED
from crdtsync.storage.util.timeslice import free_in_slices

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica
    from crdtsync.node.queries import Queries
    from crdtsync.node.validators import Validator
    from crdtsync.query.live import Live
    from crdtsync.query.results import Rows
    from crdtsync.rows.columns import Arguments, Array, Columns, Texts
    from crdtsync.rows.times import Instant
    from crdtsync.storage.txn import Txn as StoreTxn

MAPS_AT_ONCE = 256  # maps read per kernel call, during which the GIL is held: about a millisecond
NOWHERE = Place("", (), b"", b"", ())  # of an operation that has no object of its own


def _live_values(rows: Sequence[Row], start: int) -> dict[str, Any]:
    return values_by_type([row for row in rows if not row_dead(row[1])], start)


class Bucket(TypedAccessors, BulkCalls):
    """A named group of keys, with the same handles and listings as a node. Its first write creates it."""

    __slots__ = (
        "_local", "_object", "_queries", "_runner", "_store", "_sync_each", "batch_bytes_max", "depth_max",
        "key_bytes_max", "name", "value_bytes_max", "writer",
    )  # fmt: skip

    def __init__(self, local: LocalReplica, name: str, queries: Queries) -> None:
        self.name = name
        if name.startswith(PARTITION):
            local.holdings.guard_partitions()
        self._local, self._queries = local, queries
        self._store = local.store
        self._sync_each = local.config.durability == "each"
        self.writer = local.store.core.writer
        self.writer.batch_owner = local
        self._runner = local.runner(name)
        self.depth_max = local.config.cluster.depth_max
        self.key_bytes_max = local.config.cluster.key_bytes_max
        self.value_bytes_max = local.config.cluster.value_bytes_max
        self.batch_bytes_max = local.batch_bytes_max
        self._object = Handles(self, local.places).make

    def _place(self, name: str, code: bytes) -> Place:
        """Return the place of the object of type `code` under a key. Raises InvalidKey."""
        try:
            return keys.top(name, code, self.key_bytes_max)
        except InvalidKey as error:
            raise self.refused(error) from None

    def refused(self, error: CrdtsyncError) -> CrdtsyncError:
        """Count and log an error, and return it for the caller to raise."""
        return self._local.refused(error)

    @property
    def batch_writer(self) -> LocalReplica:
        """What applies this bucket's batches."""
        return self._local

    # -- writing

    def write(self, verb: Verb, place: Place, argument: Any) -> None:
        """Apply an operation now, or add it to the open batch."""
        batch = CURRENT.get()
        if batch is not None and (batch := batch.of(self._local)) is not None:
            try:
                batch.add(self.name, verb, place, argument)
            except CrdtsyncError as error:
                raise self.refused(error) from None
            return
        local = self._local
        is_direct = verb.fast_path and local.write_refusal is None
        if is_direct and (record := self.writer.write(self.name, verb, place, argument)):
            if self._sync_each:
                self._store.wal.wait_durable(record)
            if local.written is not None:
                local.written()
            return
        try:
            self._runner.apply([(verb, place, argument)])
        except BatchTooLarge as error:
            remove_in_steps(self, error, (verb, place, argument))
        if verb.durable:
            local.wait_durable()

    def write_all(self, operations: list[Operation]) -> None:
        """Apply several operations atomically, or add them to the open batch."""
        batch = CURRENT.get()
        if batch is not None and (batch := batch.of(self._local)) is not None:
            try:
                batch.add_all(self.name, FAST.expanded(operations))
            except CrdtsyncError as error:
                raise self.refused(error) from None
        elif operations:
            self._runner.apply(operations)

    def call(self, verb: Verb, place: Place, argument: Any) -> Any:
        """Run an operation and return its result. See Backend.call."""
        if is_batched(self._local, verb):
            self.write(verb, place, argument)
            return None
        result = self._runner.apply([(verb, place, argument)]).result
        if verb.durable:
            self._local.wait_durable()
        if verb.bulk:  # one of many steps, so yield the lock
            self._store.core.let_others_in()
        return result

    @property
    def _bulk(self) -> Bucket:
        return self

    def write_columns(self, verb: Verb, code: bytes, keys: Texts, arguments: Arguments) -> None:
        """Apply one operation per key, atomically. Uses the bulk kernels unless a batch is open."""
        batch = CURRENT.get()
        batched = batch is not None and batch.of(self._local) is not None
        if verb.fast_path not in bulk.KERNELS or batched:
            write_each(self, operations_of(verb, code, keys, arguments))
            return
        given = arguments if isinstance(arguments, tuple) else (arguments,)

        def run(txn: StoreTxn) -> None:
            if self._any_expiring(keys):
                self._runner.run_all(list(operations_of(verb, code, keys, arguments)), None, txn)
                return
            try:
                self._runner.check_state()
                bulk.write_columns(txn, verb.fast_path, code, keys.buffers, given, self._local.batch_bytes_max)
            except CrdtsyncError as error:
                raise self.refused(error) from None

        self._local.change(self.name, run)

    def _any_expiring(self, keys: Texts | list[str]) -> bool:
        rows = self._store.core.named.get(self.name)
        expiring = () if rows is None else rows.expiring
        return bool(expiring) and any(key in expiring for key in (keys if isinstance(keys, list) else keys.tolist()))

    def batch(
        self, *, sync: bool = False, request_id: str | None = None, ignored_by: Iterable[Consumer] = ()
    ) -> BatchScope:
        """Return a context manager that applies all writes inside it atomically at its end. See Node.batch."""
        if ignored_by:
            return IgnoredBatch(self._local, self.name, sync, request_id, ignored_by)
        return BatchScope(self._local, self.name, sync, request_id)

    def checked_batch(self, check: Callable[[], None], *, ignored_by: Iterable[Consumer] = ()) -> BatchScope:
        """Like `batch`, but call `check` just before the commit, while nothing else can write.

        It may read the bucket, which still lacks the batch. If it raises, nothing is written.
        """
        return IgnoredBatch(self._local, self.name, False, None, ignored_by, check)

    def defer(self, write: Callable[[], None]) -> None:
        """Have the open batch call `write` when it is applied, while nothing else can write.

        It reads the bucket, which still lacks the batch. Its writes take this call's place in the batch.
        """

        def run(txn: Txn, place: Place, nothing: None) -> None:
            scope = self.batch().__enter__()
            try:
                write()
            finally:
                recorded = scope.leave(failed=False)
            assert recorded is not None
            self._runner.run_all(recorded.operations, None, cast("StoreTxn", txn))

        self.write(Verb("defer", run, writes=False), NOWHERE, None)

    def revise_movement(
        self, of: Ledger, id: str, expected: tuple[int, Instant] | None, new: tuple[int, Instant] | None
    ) -> None:
        """Make a ledger's movement `new` if this node has it as `expected`. Each is (amount, at), or None for none.

        The hub needs it to take movements out of a ledger. A concurrent post on another node wins.
        """
        self.write(ledger.REVISE, of._place, of._arguments(id, expected, new))

    def set_validators(self, by_prefix: Mapping[str, Validator]) -> None:
        """Replace the functions that may refuse this node's writes to the maps under these prefixes, by raising.

        One is called like the `check` of `checked_batch`.
        """
        self._local.validators.replace(self.name, by_prefix)

    def write_encoded(self, registers: bytes, records: bytes, *, ignored_by: Iterable[Consumer] = ()) -> None:
        """Set registers and update maps in one batch, like `set_many` and `update_many(nested=False)`.

        Each argument is a MessagePack map from keys to values in the store's canonical encoding. This is the fastest
        way to load new records. `ignored_by` is as in `batch`. Raises the errors of both calls, and BatchMisuse inside
        a batch.
        """
        self.checked_write_encoded(lambda: None, registers, records, ignored_by=ignored_by)

    def checked_write_encoded(
        self, check: Callable[[], None], registers: bytes, records: bytes, *, ignored_by: Iterable[Consumer] = ()
    ) -> None:
        """Like `write_encoded`, with a `check` as in `checked_batch`."""
        ignored_by = list(ignored_by)
        if write_undecoded(self._local, self, self.name, registers, records, ignored_by, check):
            return
        values, encoded_records = decoded(self, registers, records)
        with self.checked_batch(check, ignored_by=ignored_by):
            for key, value in values.items():
                self.lwwregister(key).set(value)
            self.update_many(encoded_records, nested=False)

    def delete(self, key: str, type: str | None = None) -> None:
        """Remove every object that this replica has seen under a key, or only the one of type `type`.

        An absent key is ignored. The removal is one batch, or several if it has more rows than a batch may hold. Raises
        InvalidKey, and InvalidValue for an unknown type.
        """
        try:
            place = everything_under(key, type)
        except CrdtsyncError as error:
            raise self.refused(error) from None
        self.write(DELETE, place, None)

    # -- reading one object

    def value(self, place: Place) -> Any:
        """Return the object's value, read consistently."""
        return self._read(place, "", TYPES[place.code].value)

    def _read(self, place: Place, view: str, read: Reader) -> Any:
        if TYPES[place.code].summary is not None:
            found = large_reads.read_summary(self._local, self.name, place.prefix, view)
            if found is not large_reads.UNREAD:
                return found
        return self._decoded(place, read)

    def _decoded(self, place: Place, read: Reader) -> Any:
        """Return what `read` makes of an object's rows."""
        rows = self.rows(place)
        value = read(rows, len(place.prefix))
        free_in_slices(rows)
        return value

    def lookup(self, places: list[Place]) -> list[dict[str, Any]]:
        """Return {type name: value} of the objects at each of these untyped places, and the value of each map."""
        return [Map(self, place).value if place.code else self._decoded(place, _live_values) for place in places]

    def lock(self, key: str, owner: str, places: list[Place]) -> list[dict[str, Any]]:
        """Lock a key, and then return `lookup(places)`. See Backend.lock."""
        self._local.check()
        self._checked(self._local.locks.acquire, (self.name, key), owner)
        return self.lookup(places)

    def unlock(self, key: str, owner: str) -> None:
        """Undo `lock`, or give up waiting for it."""
        self._local.check()
        self._local.locks.release((self.name, key), owner)

    def view(self, place: Place, name: str) -> Any:
        """Return a view of the object's type, or "ttl", "own_ttl" or "version". Raises InvalidValue for any other."""
        if name == "version":
            with self._store.lock:
                self._local.read(self.name)
                return self._local.watches.version(self.name, place.name)
        if name in ("ttl", "own_ttl"):
            return self._ttl(place, inherited=name == "ttl")
        read = TYPES[place.code].views.get(name) if place.code else None
        if read is None:
            raise self.refused(InvalidValue(f"The object has no view {name!r:.64}.", hint="See docs/guide/types.md."))
        if name != "dump":
            return self._read(place, name, read)
        return read(list(chain.from_iterable(self.slices(place.prefix, b""))), len(place.prefix))

    @property
    def uses_expiry(self) -> bool:
        """Whether anything in this bucket has had a deadline since the node was opened."""
        rows = self._store.core.named.get(self.name)
        return rows is not None and rows.deadlines.used

    def timed_keys(self, prefix: str) -> list[str]:
        """Return the keys with this prefix that have a deadline, or had one that has passed and are still stored."""
        with self._store.lock:
            rows = self._store.core.named.get(self.name)
            return [] if rows is None else [key for key in rows.expiring if key.startswith(prefix)]

    def _ttl(self, place: Place, inherited: bool) -> float | None:
        with self._store.lock:
            bucket = self._local.read(self.name)
            if bucket is None:
                return None
            scopes = expiry.scopes_around(place.prefix) if inherited else [expiry.scope_of(place)]
            at = bucket.deadlines.first_of(scopes)
            if at == expiry.NEVER or not self.exists(place):
                return None
            return max(0, at - self._store.core.hybrid.now_us()) / 1e6

    def rows(self, place: Place, limit: int | None = None) -> list[Row]:
        """Return a consistent read of the object's rows, including tombstones; with `limit`, about that many at most.

        An object that has a summary is represented by the summary's rows.
        """
        rows = cached_rows(self._store.core.writer, self.name, place.prefix, b"", limit or SLICE)
        if rows is not None and (len(rows) <= large_reads.FEW or not large_reads.needs_summary(rows)):
            return rows
        if limit is None and place.code not in SINGLE:
            rows = large_reads.read_rows(self._local, self.name, place)
            if rows is not None:
                return rows
        with self._store.lock:  # covers the lookup too: a snapshot transfer may replace the bucket
            bucket = self._local.read(self.name)
            if bucket is None:
                return []
            if place.code not in SINGLE:
                prefix = place.prefix
                if place.code in SUMMARIZED:
                    return bucket.summarized(prefix, limit)
                return list(rows_below(bucket, prefix)) if limit is None else bucket.scan(prefix, b"", limit)
            image = bucket.get(place.prefix)
        return [] if image is None else [(place.prefix, image)]

    def exists(self, place: Place) -> bool:
        """Return whether the object has a live row."""
        if place.code in SINGLE:
            return self.contains(place, b"")
        rows = cached_rows(self._store.core.writer, self.name, place.prefix, b"", large_reads.FEW)
        if rows is not None and ((is_live := bool(rows_live(rows))) or len(rows) < large_reads.FEW):
            return is_live
        found = large_reads.has_live_row(self._local, self.name, place.prefix)
        if found is not None:
            return found
        with self._store.lock:
            bucket = self._local.read(self.name)
            return bucket is not None and first_live(bucket, place.prefix) is not None

    def contains(self, place: Place, element: bytes) -> bool:
        """Return whether a set contains the element."""
        with self._store.lock:
            bucket = self._local.read(self.name)
            image = None if bucket is None else bucket.get(place.prefix + element)
        return image is not None and not row_dead(image)

    def count(self, place: Place) -> int:
        """Return the number of elements in a set."""
        size = self._size(place, is_one_step=False)
        return sum(len(rows_live(rows)) for rows in self.slices(place.prefix, b"")) if size is None else size

    def count_if_quick(self, place: Place) -> int | None:
        """Like `count`, but return None if that takes more than one hold of the store's lock."""
        return self._size(place, is_one_step=True)

    def _size(self, place: Place, is_one_step: bool) -> int | None:
        rows = cached_rows(self._store.core.writer, self.name, place.prefix, b"", large_reads.FEW + 1)
        if rows is not None and len(rows) <= large_reads.FEW:
            return len(rows_live(rows))
        return large_reads.set_size(self._local, self.name, place.prefix, is_one_step)

    def elements(self, place: Place, after: bytes, limit: int) -> list[bytes]:
        """Return the next `limit` elements after `after`, in byte order. Only the last page is shorter."""
        skip, found = len(place.prefix), list[bytes]()
        for rows in self.slices(place.prefix, place.prefix + after if after else b""):
            found += rows_elements(rows, skip)
            if len(found) >= limit:
                break
        return found[:limit]

    def slices(self, prefix: bytes, after: bytes) -> Iterator[list[Row]]:
        """Yield the rows that start with `prefix`, after the row key `after`, in slices that are each consistent."""
        more = True
        while more:
            rows, more = self.slice(prefix, after)
            yield rows
            after = rows[-1][0] if rows else after

    def slice(self, prefix: bytes, after: bytes, limit: int = SLICE) -> tuple[list[Row], bool]:
        """Return the next slice of rows, which is empty only at the end, and whether more may follow."""
        if (cached := cached_rows(self._store.core.writer, self.name, prefix, after, limit)) is not None:
            return cached, len(cached) == limit
        with self._store.lock:
            bucket = self._local.read(self.name)
            if bucket is None:
                return [], False
            rows, next_start = bucket.scan_page(prefix, max(after, keys.AFTER_SYSTEM) + b"\0", limit)
            return rows, next_start is not None

    def fields(self, place: Place) -> list[str]:
        """Return the names of a map's visible fields, in byte order."""
        start = len(place.prefix)
        return [name[start:].decode() for name in self.names(place.prefix, start=start)]

    # -- reading many objects

    def read_list(self, keys: list[str], *, type: str) -> list[Any]:
        """Return the values of `read_many` as a list. For lwwregisters and maps it does not load numpy."""
        offsets, data, bad = texts_pack(keys, self.key_bytes_max) if isinstance(keys, list) else (b"", b"", 0)
        if bad < 0 and type == "map":
            return list(self._maps(keys))
        if bad < 0 and type == lwwregister.NAME and not self._any_expiring(keys):
            column = memoryview(offsets).cast("q"), data
            return list(bulk_reads.read_singles(self._local, self.name, lwwregister.CODE, column))
        return super().read_list(keys, type=type)

    def read_columns(self, code: bytes, keys: Texts) -> Array:
        """Return the values of objects of one type as an array. Each is consistent; writers run between slices."""
        if code not in COUNTERS or self._any_expiring(keys):
            return column_of(code, self.values_of(code, keys), keys)
        return bulk_reads.read_counters(self._local, self.name, code, keys)

    def values_of(self, code: bytes, names: Texts) -> Iterator[Any]:
        """Yield the values of objects of one type, in the order of `names`."""
        if code in SINGLE and not self._any_expiring(names):
            return bulk_reads.read_singles(self._local, self.name, code, names.buffers)
        if code == keys.MAP:
            return self._maps(names.tolist())
        return (self._plain_value(name, code) for name in names.tolist())

    def _maps(self, names: list[str]) -> Iterator[Any]:
        for first in range(0, len(names), MAPS_AT_ONCE):
            some = names[first : first + MAPS_AT_ONCE]
            for name, value in zip(some, maps_read(self.writer, self.name, some), strict=True):
                yield self._plain_value(name, keys.MAP) if value is None else value

    def _plain_value(self, name: str, code: bytes) -> Any:
        return self._decoded(keys.top(name, code, self.key_bytes_max), TYPES[code].plain)

    def scan_columns(self, prefix: str, code: bytes, rows: int) -> Iterator[Columns]:
        """Yield the objects of one type under `prefix`, in key order, in pages of `rows` objects."""
        start = self._prefix(prefix)
        if code in COUNTERS or code in SINGLE:
            return bulk_reads.scan(self._local, self.name, start, code, rows)
        return scan_items(self, prefix, code, rows)

    # -- listing

    def keys(self, prefix: str = "", after: str = "") -> Iterator[str]:
        """Yield each non-empty key that starts with `prefix` and sorts after `after` once, in UTF-8 byte order."""
        start = self._prefix(prefix)
        try:
            last = keys.check_name(after, "The key in `after`", least=0)
        except InvalidKey as error:
            raise self.refused(error) from None
        return map(bytes.decode, self.names(start, keys.after_name(last) if last else b""))

    def names(self, prefix: bytes, after: bytes = b"", start: int = 0) -> Iterator[bytes]:
        """Yield the encoded non-empty keys after the row key `after` (see keys.after_name), in order.

        If `start` is the length of a map's prefix, yield its field names instead, each preceded by that prefix.
        """
        return chain.from_iterable(self.name_slices(prefix, after, start))

    def name_slices(self, prefix: bytes, after: bytes, start: int) -> Iterator[list[bytes]]:
        """Like `names`, but yield them in slices, which may be empty."""
        more = True
        while more:
            rows, more = self.slice(prefix, after)
            found = rows_names(rows, start)
            yield found
            if more:  # the further rows of a name that was found need not be read
                name = keys.name_of(rows[-1][0], start)
                after = keys.after_name(name) if found[-1:] == [name] else rows[-1][0]

    def items(self, prefix: str = "", *, start: str = "", stop: str = "", reverse: bool = False) -> Iterator[Item]:
        """Yield (key, type, value) of every object whose key starts with `prefix`. See Node.items."""
        listing = Listing(self._local, self.name, self._prefix(prefix), self.rows)
        return listing.items(*self._checked(keys.check_range, start, stop), reverse)

    def objects(
        self, prefix: bytes, after: bytes = b"", before: bytes = b"", reverse: bool = False
    ) -> Iterator[tuple[bytes, list[Row]]]:
        """Yield (object prefix, rows) of the non-empty objects between two row keys (see keys.after_object)."""
        return Listing(self._local, self.name, prefix, self.rows).objects(after, before, reverse)

    def _prefix(self, prefix: str) -> bytes:
        try:
            return keys.check_prefix(prefix)
        except InvalidKey as error:
            raise self.refused(error) from None

    # -- queries

    def sql(self, query: str, parameters: Parameters = (), *, timeout: float | None = None) -> Rows:
        """Run a `select` over this bucket's records. See Node.sql."""
        return self._queries.run(Request(self.name, query, parameters, timeout))

    def index(self, table: str, *fields: str, drop: bool = False) -> None:
        """Create or drop an index of a table in this bucket. See Node.index."""
        self._queries.index(self.name, table, fields, drop)

    def live(self, query: str, parameters: Parameters = (), *, timeout: float | None = None) -> Live:
        """Follow the result of a query over this bucket's records. See Node.live."""
        return self._queries.live(Request(self.name, query, parameters, timeout))

    # -- position and changes

    def clock(self) -> dict[int, int]:
        """Return the bucket's version vector on this replica: {actor id: number of its events}."""
        self._local.check()
        with self._store.lock:
            self._local.holdings.check_read(self.name)
            return dict(self._store.buckets.clock(self.name))

    def digest(self) -> str:
        """Return a hash of the contents as 32 hex digits. It does not depend on who wrote them, or in what order."""
        with self._store.lock:
            bucket = self._local.read(self.name)
            return f"{0 if bucket is None else bucket.digest():032x}"

    def token(self) -> str:
        """Return a token of this bucket's current state, for `wait_for` and `watch` on any node."""
        self._local.check()
        with self._store.lock:
            self._local.holdings.check_read(self.name)
            return self._local.sessions.token([self.name])

    def watch(
        self, prefix: str = "", *, after: str | None = None, values: bool = True, records: bool = False
    ) -> Watcher:
        """Watch the changes in this bucket. See Node.watch."""
        return start_watcher(self._local, Watcher, self.name, prefix, after, values, records)

    def consumer(self, name: str, prefix: str = "", **options: Any) -> Consumer:
        """Open a durable cursor over this bucket's changes. See Node.consumer."""
        self._local.check()
        try:
            return Consumer(self._local, ConsumerOptions(self.name, name, prefix, **options).checked(), self.write)
        except CrdtsyncError as error:
            raise self.refused(error) from None

    def __repr__(self) -> str:
        return f"<bucket {self.name!r} of {self._store.node!r}>"
