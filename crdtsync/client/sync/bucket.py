"""One bucket of a blocking client: the backend of its handles, and its key listings."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from crdtsync.client.core import questions, rpcs, sql
from crdtsync.client.sync.connection import Connection
from crdtsync.client.sync.consumer import RemoteConsumer
from crdtsync.client.sync.watcher import RemoteWatcher
from crdtsync.datatypes.registry import DELETE, everything_under
from crdtsync.errors import BatchTooLarge, CrdtsyncError, InvalidKey
from crdtsync.handles import Item, TypedAccessors
from crdtsync.handles.base import Operation
from crdtsync.handles.batches import CURRENT, BatchScope, is_batched
from crdtsync.handles.bulk import BulkCalls, column_of, operations_of, scan_items, write_each
from crdtsync.handles.feed import ConsumerOptions
from crdtsync.handles.maps import H
from crdtsync.handles.removal import remove_in_steps
from crdtsync.query.live import Live
from crdtsync.query.request import Parameters
from crdtsync.query.results import Rows
from crdtsync.rows import keys
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb

if TYPE_CHECKING:
    from crdtsync.rows.columns import Arguments, Array, Columns, Texts

FEW_OPERATIONS = 16  # such as a value and its deadline, which need no batch of their own


class RemoteBucket(TypedAccessors, BulkCalls):
    """A named group of keys, with handles for all types. The first write creates it."""

    __slots__ = ("_conn", "batch_bytes_max", "depth_max", "key_bytes_max", "name", "value_bytes_max")
    writer = None

    def __init__(self, conn: Connection, name: str) -> None:
        self.name = name
        self._conn = conn
        described = conn.caller.described
        self.depth_max: int = described.depth_max
        self.key_bytes_max: int = described.key_bytes_max
        self.value_bytes_max: int = described.value_bytes_max
        self.batch_bytes_max: int = min(described.batch_bytes_max, self._conn.caller.message_bytes_max)

    def _object(self, kind: type[H], name: str, /) -> H:
        try:
            return kind(self, keys.top(name, kind.CODE, self.key_bytes_max))
        except InvalidKey as error:
            raise self.refused(error) from None

    def refused(self, error: CrdtsyncError) -> CrdtsyncError:
        """Count an error and return it for the caller to raise."""
        return self._conn.refused(error)

    @property
    def batch_writer(self) -> Connection:
        """What applies this bucket's batches."""
        return self._conn

    # -- writing

    def write(self, verb: Verb, place: Place, argument: Any) -> None:
        """Send an operation now, or add it to the open batch."""
        conn = self._conn
        batch = CURRENT.get()
        if batch is not None and (batch := batch.of(conn)) is not None:
            try:
                batch.add(self.name, verb, place, argument)
            except CrdtsyncError as error:
                raise self.refused(error) from None
            return
        try:
            conn.write(self.name, [(verb, place, argument)])
        except BatchTooLarge as error:
            remove_in_steps(self, error, (verb, place, argument))

    def write_all(self, operations: list[Operation]) -> None:
        """Like `write`, for operations that must be applied atomically."""
        batch = CURRENT.get()
        if batch is not None and (batch := batch.of(self._conn)) is not None:
            self._checked(batch.add_all, self.name, operations)
        elif 0 < len(operations) <= FEW_OPERATIONS:
            self._conn.write(self.name, operations)
        else:
            write_each(self, operations)

    def call(self, verb: Verb, place: Place, argument: Any) -> Any:
        """Run an operation and return its result. See Backend.call."""
        if is_batched(self._conn, verb):
            self.write(verb, place, argument)
            return None
        return self._conn.write(self.name, [(verb, place, argument)])

    @property
    def _bulk(self) -> RemoteBucket:
        return self

    def write_columns(self, verb: Verb, code: bytes, keys: Texts, arguments: Arguments) -> None:
        """Write one operation per key, in one batch."""
        operations = operations_of(verb, code, keys, arguments)
        if len(keys) <= FEW_OPERATIONS:
            self.write_all(list(operations))
        else:
            write_each(self, operations)

    def batch(self, *, sync: bool = False, request_id: str | None = None) -> BatchScope:
        """Return a context manager whose writes are applied atomically when it exits. See Client.batch."""
        self._conn.caller.check()
        return BatchScope(self._conn, self.name, sync, request_id)

    def delete(self, key: str, type: str | None = None) -> None:
        """Delete the objects that the node has under a key, or only the one of `type`. A missing key is ignored.

        The deletion is one batch, or several if it exceeds the batch size limit. Raises InvalidKey, or InvalidValue for
        an unknown type.
        """
        try:
            place = everything_under(key, type)
        except CrdtsyncError as error:
            raise self.refused(error) from None
        self.write(DELETE, place, None)

    # -- reading one object

    def value(self, place: Place) -> Any:
        """Return a consistent read of the object's value."""
        return self._conn.ask(self.name, place, questions.VALUE)

    def lookup(self, places: list[Place]) -> list[dict[str, Any]]:
        """Return {type name: value} for each of these untyped places."""
        if len(places) == 1:
            return [self._conn.ask(self.name, places[0], questions.PLAIN_VALUE)]
        return self._conn.run(rpcs.values(self._conn.caller, self.name, places)) if places else []

    def lock(self, key: str, owner: str, places: list[Place]) -> list[dict[str, Any]]:
        """Lock a key, and then return `lookup(places)`. See Backend.lock."""
        return self._conn.run(rpcs.lock(self._conn.caller, self.name, key, owner, places))

    def unlock(self, key: str, owner: str) -> None:
        """Undo `lock`, or give up waiting for it."""
        self._conn.run(rpcs.unlock(self._conn.caller, self.name, key, owner))

    def view(self, place: Place, name: str) -> Any:
        """Return a named view of the object, or its "ttl"."""
        return self._conn.ask(self.name, place, questions.view(name))

    def exists(self, place: Place) -> bool:
        """Return whether the object is stored."""
        return bool(self._conn.ask(self.name, place, questions.EXISTS))

    def contains(self, place: Place, element: bytes) -> bool:
        """Return whether a set contains an element."""
        return bool(self._conn.ask(self.name, place, questions.contains(element)))

    def count(self, place: Place) -> int:
        """Return the number of elements of a set."""
        return int(self._conn.ask(self.name, place, questions.COUNT))

    def elements(self, place: Place, after: bytes, limit: int) -> list[bytes]:
        """Return up to `limit` elements after `after`, in byte order. Fewer means the end."""
        return self._conn.run(rpcs.elements(self._conn.caller, self.name, place, after, limit))

    def fields(self, place: Place) -> list[str]:
        """Return the names of a map's visible fields, in byte order."""
        return self._conn.run(rpcs.fields(self._conn.caller, self.name, place))

    # -- reading many

    def read_columns(self, code: bytes, keys: Texts) -> Array:
        """Return the values of objects of one type as a column."""
        found = list(self.values_of(code, keys))
        try:
            return column_of(code, found, keys)
        except CrdtsyncError as error:
            raise self.refused(error) from None

    def values_of(self, code: bytes, names: Texts) -> Iterator[Any]:
        """Iterate over the values of objects of one type, fetching many per call."""
        places = [keys.top(name, code, self.key_bytes_max) for name in names.tolist()]
        return iter(self.lookup(places))

    def scan_columns(self, prefix: str, code: bytes, rows: int) -> Iterator[Columns]:
        """Iterate over all objects of one type in key order, `rows` at a time."""
        return scan_items(self, self._prefix(prefix), code, rows)

    # -- listing

    def keys(self, prefix: str = "") -> Iterator[str]:
        """Iterate over the non-empty keys that start with `prefix`, once each, in UTF-8 byte order."""
        return self._pages(self._prefix(prefix), True)

    def items(self, prefix: str = "", *, start: str = "", stop: str = "", reverse: bool = False) -> Iterator[Item]:
        """Iterate over (key, type, value) of the objects whose key starts with `prefix`. See Client.items."""
        self._checked(keys.check_range, start, stop)
        return self._pages(self._prefix(prefix), False, rpcs.KeyRange(start, stop, bool(reverse)))

    def _pages(self, prefix: str, keys_only: bool, within: rpcs.KeyRange = rpcs.ALL_KEYS) -> Iterator[Any]:
        cursor = b""
        while True:
            items, cursor = self._conn.run(rpcs.page(self._conn.caller, self.name, prefix, cursor, keys_only, within))
            yield from items
            if not cursor:
                return

    def _prefix(self, prefix: str) -> str:
        try:
            keys.check_prefix(prefix)
        except InvalidKey as error:
            raise self.refused(error) from None
        return prefix

    # -- queries

    def sql(self, query: str, parameters: Parameters = (), *, timeout: float | None = None) -> Rows:
        """Run a `select` over this bucket's records. See Client.sql."""
        caller = self._conn.caller
        return self._conn.run(sql.run(caller, sql.request_of(caller, self.name, query, parameters, timeout)))

    def index(self, table: str, *fields: str, drop: bool = False) -> None:
        """Create or drop an index of a table in this bucket. See Client.index."""
        self._conn.run(sql.index(self._conn.caller, self.name, table, fields, drop))

    def live(self, query: str, parameters: Parameters = (), *, timeout: float | None = None) -> Live:
        """Follow the result of a query over this bucket's records. See Client.live."""
        conn, caller = self._conn, self._conn.caller
        caller.check()
        request = sql.request_of(caller, self.name, query, parameters, timeout)
        return Live(lambda seen, seconds: conn.run(sql.poll(caller, request, seen, seconds)), lambda: caller.closed)

    # -- position and changes

    def clock(self) -> dict[int, int]:
        """Return the node's version vector for this bucket: {actor id: number of events}."""
        found = self._conn.run(rpcs.bucket_position(self._conn.caller, self.name))
        return dict(zip(found.actors, found.seqs, strict=True))

    def digest(self) -> str:
        """Return a hash of the contents as 32 hex digits. It does not depend on who wrote them, or in what order."""
        return rpcs.digest_of(self._conn.run(rpcs.bucket_position(self._conn.caller, self.name)))

    def token(self) -> str:
        """Return a token for the node's current state of this bucket, for `wait_for` and `watch` on any node."""
        return self._conn.run(rpcs.position(self._conn.caller, [self.name])).token

    def watch(
        self, prefix: str = "", *, after: str | None = None, values: bool = True, records: bool = False
    ) -> RemoteWatcher:
        """Watch changes in this bucket. See Client.watch."""
        return RemoteWatcher(self._conn, self.name, prefix, after, values, records)

    def consumer(self, name: str, prefix: str = "", **options: Any) -> RemoteConsumer:
        """Return a durable cursor over this bucket's changes. See Client.consumer."""
        return RemoteConsumer(self._conn, self, ConsumerOptions(self.name, name, prefix, **options))

    def __repr__(self) -> str:
        return f"<bucket {self.name!r} of {self._conn.caller.nodes.current}>"
