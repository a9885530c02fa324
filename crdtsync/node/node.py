"""Node: one replica embedded in this process, with or without a network."""

from __future__ import annotations

import os
import sys
import threading
import weakref
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from functools import partial
from types import FrameType, TracebackType
from typing import TYPE_CHECKING, Any, Protocol, Unpack

from crdtsync.config import Config, check_patterns, make_config
from crdtsync.datatypes import cursor
from crdtsync.errors import Closed, ConfigError, CrdtsyncError, Forked, MembershipMisuse, Misuse
from crdtsync.handles import Item, TypedAccessors
from crdtsync.handles.batches import DEFAULT_BUCKET, BatchScope
from crdtsync.handles.bulk import BulkCalls
from crdtsync.handles.feed import BATCH_SIZE, ConsumerInfo
from crdtsync.membership.records import counted
from crdtsync.membership.workers import is_worker
from crdtsync.node import confirming, purging
from crdtsync.node.backups import Backups
from crdtsync.node.bucket import Bucket
from crdtsync.node.cache.caches import Caches
from crdtsync.node.calls import Answering, Handler
from crdtsync.node.consumer_lags import list_consumers
from crdtsync.node.consumers import Consumer
from crdtsync.node.exchange import SyncProgress
from crdtsync.node.health import Health, Workers, health
from crdtsync.node.ignored_batch import IgnoredBatch
from crdtsync.node.light.upkeep import UploadUpkeep
from crdtsync.node.local import LocalReplica
from crdtsync.node.machine import THIS_MACHINE, Machine
from crdtsync.node.maintenance import THREAD as MAINTENANCE_THREAD
from crdtsync.node.maintenance import Job
from crdtsync.node.queries import Queries
from crdtsync.node.reaper import Reaper
from crdtsync.node.rescue import Rescue
from crdtsync.node.resources import load_tls, named, open_store
from crdtsync.node.revoked import RevokedList
from crdtsync.node.status import status
from crdtsync.node.warnings import NodeWarning
from crdtsync.node.watcher import W, Watcher, start_watcher
from crdtsync.query.live import Live
from crdtsync.query.request import Parameters, Request
from crdtsync.query.results import Rows
from crdtsync.rows import keys
from crdtsync.settings.keywords import OpenSettings
from crdtsync.support import member_calls
from crdtsync.support.portable.processes import after_fork_in_child, notice_fork

if TYPE_CHECKING:
    from crdtsync.backup.content import Summary
    from crdtsync.backup.writer import Stream
    from crdtsync.node.aio import AioNode
    from crdtsync.node.network import Network
    from crdtsync.node.query_source import QuerySource
    from crdtsync.storage.backup.merge import Merged
    from crdtsync.storage.compaction import Compacted
    from crdtsync.transport.base import Transport

STATUS_TIMEOUT = 10.0  # s that status() waits for the engine, which may be applying a large delta


def open(
    path: str | os.PathLike[str] | None, *, transport: TransportFactory | None = None, **settings: Unpack[OpenSettings]
) -> Node:
    """Open a node in this process. `crdtsync.open` documents the arguments and errors."""
    return Node(path, make_config(settings), transport)


class Node(TypedAccessors, BulkCalls):
    """A replica. It is thread-safe, and as a context manager it closes itself on exit.

    The node's handles and listings use its default bucket; `bucket(name)` offers the same for any other.
    """

    def __init__(
        self,
        path: str | os.PathLike[str] | None,
        config: Config,
        transport: TransportFactory | None = None,
        on_open: Callable[[Node], object] = lambda node: None,
        while_waiting: Callable[[Node], AbstractContextManager[object]] = nullcontext,
        progress: Callable[[SyncProgress], object] | None = None,
        machine: Machine = THIS_MACHINE,
    ) -> None:
        """`on_open` is called with the node once its store is open, before it waits to join a cluster.

        The context manager from `while_waiting` encloses the wait for `bootstrap_expect` nodes, if there is one.
        `progress` follows an edge node's first copy, as in `sync_now`. It is for a caller that calls `sync_now` next,
        so a later start does not wait to catch up then. Only the simulator passes a `machine`.
        """
        notice_fork()  # later, this node would be taken for one of the parent's
        self._machine, self.time_source = machine, machine.clock
        if config.name:
            keys.check_name(config.name, "A node name", keys.BUCKET_MAX)
        self.tls = load_tls(config, path)
        self.config = config = named(config, self.tls)
        self._closing = threading.RLock()  # reentrant: a signal handler may call close() during close()
        self._closed = False
        self._resources = open_store(path, config, machine)
        self._store = self._resources.store
        self.local = LocalReplica(self._store, config, machine.clock)
        self.notifier, self.sessions = self.local.notifier, self.local.sessions
        self.queries = Queries(self.local, self._resources.path, self._query_source)
        self._buckets: dict[str, Bucket] = {}
        self._default = self.bucket(DEFAULT_BUCKET)
        self._object = self._default._object
        self._revoked = RevokedList(self._store, Bucket(self.local, keys.POLICY_BUCKET, self.queries))
        if self.tls is not None:
            self.tls.revocations.times = self._revoked.times
        self._network: Network | None = None
        alarm = self.local.alarm
        self.caches = Caches(self.local)
        reaper = Reaper(self.local, alarm, self.caches.disposable)
        self.local.before_large_batch = reaper.keep_up
        jobs: list[Job] = [] if config.is_edge else [reaper, self.local.escrow]
        if not config.is_edge:
            jobs += UploadUpkeep(self.local, alarm), self.caches
        self._maintenance = machine.maintenance(self.local, alarm, jobs)
        self._aio: AioNode | None = None
        self._rescue = Rescue(self.local)
        self.attached: list[Attached] = []
        self.workers: Workers | None = None
        self.backups = Backups(self.local, self.sessions, self._resources, self._net)
        _OPEN.add(self)
        try:
            on_open(self)
            self.rescue.settle()
            if (config.listen or config.join) and not config.is_edge and not self._store.identity.cluster():
                self.local.escrow.before_joining()
            self.local.escrow.before_start()
            self._connect(transport, lambda: while_waiting(self), progress)
            self._maintenance.start()
            self.queries.resume()
        except BaseException:
            self.close()
            raise

    def _connect(
        self,
        transport: TransportFactory | None,
        while_waiting: Callable[[], AbstractContextManager[object]],
        progress: Callable[[SyncProgress], object] | None,
    ) -> None:
        from crdtsync.node.network import Network

        self._network = Network(self.local, self.sessions, transport, self.tls, self._machine)
        self._network.calls.answer(member_calls.PURGE, partial(purging.purge, self, self._resources.path))
        self._network.calls.answer(member_calls.CONFIRM, partial(confirming.confirm, self))
        self._network.start(while_waiting, progress)

    def _query_source(self) -> QuerySource:
        from crdtsync.node.query_source import QuerySource

        return QuerySource(self.local, self.queries)

    # -- identity

    @property
    def name(self) -> str:
        """The node's name, unique in its cluster."""
        return self._store.node

    @property
    def address(self) -> str:
        """The host:port at which peers reach this node; empty without `listen`, and on an edge node."""
        return self._network.address if self._network is not None else ""

    @property
    def closed(self) -> bool:
        """Whether the node has been closed."""
        return self._closed

    def __repr__(self) -> str:
        return f"<crdtsync node {self.name!r}{' closed' if self._closed else ''}>"

    # -- data

    def bucket(self, name: str) -> Bucket:
        """Return the bucket `name`, a group of keys with the same data methods as the node. Raises InvalidKey."""
        bucket = self._buckets.get(name)
        if bucket is None:
            try:
                bucket = Bucket(self.local, keys.check_bucket(name), self.queries)
            except CrdtsyncError as error:
                raise self.local.refused(error) from None
            if len(self._buckets) < self.config.buckets_max:  # which bounds this cache
                bucket = self._buckets.setdefault(bucket.name, bucket)
        return bucket

    def buckets(self) -> list[str]:
        """Return the sorted names of the buckets that have been written to, except those of access control."""
        self.local.check()
        return sorted(set(self._store.buckets.names()) - keys.RESERVED_BUCKETS)

    @property
    def _bulk(self) -> Bucket:
        return self._default

    def keys(self, prefix: str = "", after: str = "") -> Iterator[str]:
        """Yield each non-empty key that starts with `prefix` once, in UTF-8 byte order.

        With `after`, which need not exist, the listing starts at the first greater key and reads no earlier one.
        Keys are read in slices, so writers are not blocked. Keys that change meanwhile may or may not be included.
        """
        return self._default.keys(prefix, after)

    def items(self, prefix: str = "", *, start: str = "", stop: str = "", reverse: bool = False) -> Iterator[Item]:
        """Yield (key, type, value) of every object whose key starts with `prefix`, ordered by key and then type.

        `start` and `stop` are whole keys, which need not exist. They limit the listing to start <= key < stop, in UTF-8
        byte order; an empty one sets no limit. `reverse` yields the same objects, the last one first.
        """
        return self._default.items(prefix, start=start, stop=stop, reverse=reverse)

    def delete(self, key: str, type: str | None = None) -> None:
        """Remove every object that this replica has seen under a key, or only the one of type `type` ("orset", ...).

        Concurrent writes on other nodes survive. An absent key is ignored. Raises InvalidKey, InvalidValue for an
        unknown type, and BatchTooLarge.
        """
        self._default.delete(key, type)

    def batch(
        self, *, sync: bool = False, request_id: str | None = None, ignored_by: Iterable[Consumer] = ()
    ) -> BatchScope:
        """Return a context manager that applies all writes inside it atomically at its end, here and on every peer.

        Reads inside the batch see the state before it. It is bound to the bucket of its first write, and to the thread
        and task that opened it. A nested batch joins the outer one. With `sync`, the end of the block waits for the
        disk.

        `request_id` is an idempotency key. If the bucket already has a write with it, nothing is written and
        the result's `repeated` is True. See docs/reference/python-api.md#retries.

        The consumers in `ignored_by` skip the batch as after `Consumer.ignore`, but cannot reach it first, and still
        report an object whose unread write it overwrites. They bind it to their bucket (ConsumerMisuse for another
        node's, or a second bucket), and it cannot be nested (BatchMisuse).

        Raises BatchTooLarge above `cluster.batch_bytes_max`, BatchMisuse for a second bucket or an id that was used
        with different operations, and InvalidKey for an invalid id. If an operation fails at the end (KeyError,
        FieldTypeError, CounterOverflow), nothing is written.
        """
        self.local.check()
        if ignored_by:
            return IgnoredBatch(self.local, None, sync, request_id, ignored_by)
        return BatchScope(self.local, None, sync, request_id)

    # -- queries

    def sql(self, query: str, parameters: Parameters = (), *, timeout: float | None = None) -> Rows:
        """Run a `select` over this node's records, and return a list of dicts. It sees all earlier writes of this node.

        The table `product` is the keys that start with "product:". Its columns are `_key`, the rest of the key, and the
        records' fields. `parameters` is a list for `?`, or a dict for `:name`. `timeout` is in seconds, and is
        `query_timeout` by default. docs/guide/queries.md describes the dialect.

        Raises QueryError, QueryTimeout, QueryTooLarge, IndexFailed and BucketNotHeld.
        """
        return self.queries.run(Request(DEFAULT_BUCKET, query, parameters, timeout))

    def index(self, table: str, *fields: str, drop: bool = False) -> None:
        """Make queries on this node fast that look up or sort a table by these fields. `drop` removes the index.

        It returns when the index is built, and does nothing if it exists. Raises InvalidKey, QueryError, IndexFailed.
        """
        self._default.index(table, *fields, drop=drop)

    def live(self, query: str, parameters: Parameters = (), *, timeout: float | None = None) -> Live:
        """Return an iterator that yields the result of a query now, and again whenever it has changed.

        The arguments are those of `sql`; `timeout` limits each run. It ends when it or the node is closed.
        """
        return self._default.live(query, parameters, timeout=timeout)

    # -- position and changes

    def clock(self) -> dict[int, int]:
        """Return the default bucket's version vector on this replica: {actor id: number of its events}."""
        return self._default.clock()

    def digest(self) -> str:
        """Return a hash of all buckets as 32 hex digits, equal on equal replicas. It is incremental, and so cheap."""
        self.local.check()
        return f"{self._store.buckets.digest():032x}"

    def sync(self) -> None:
        """Wait until everything written so far is on disk. Raises JournalFailed."""
        self.local.check()
        self.local.wait_durable()

    def compact(self) -> Compacted:
        """Shrink the row table's file by returning its free pages to the file system. Reads and writes continue.

        Afterwards the node's files have nothing left of deleted values and dropped buckets, except in rescue files.

        Returns the file's size in bytes before and after, which is 0 for a node in memory. The disk needs room for a
        copy of the table's data. Raises DiskFull, TableFailed, StoreDamaged, and Closed if the node closes meanwhile.
        The result has `before_bytes`, `after_bytes` and `seconds`.
        """
        self.local.check()
        self.queries.purge()
        return self._store.compact()

    def token(self) -> str:
        """Return a token of this replica's current state in all buckets, for `wait_for` and `watch` on any member."""
        return self.sessions.token()

    def wait_for(self, token: str, timeout: float | None = None) -> None:
        """Wait until this replica has every write that `token` covers. `timeout` is in seconds; None means no limit.

        Raises WaitTimeout, InvalidToken, Closed, and TokenLost if those writes are known to be permanently lost.
        """
        self.sessions.wait_for(token, timeout)

    def watch(
        self,
        prefix: str = "",
        *,
        after: str | None = None,
        bucket: str | None = DEFAULT_BUCKET,
        values: bool = True,
        records: bool = False,
    ) -> Watcher:
        """Return an iterator of Change for the objects whose key starts with `prefix`. It ends when the node closes.

        Without `after` it reports changes from now on; with a token it first reports the changes since that token. A
        token stays valid for `feed_retention` seconds. Changes carry state and are coalesced per object, so a slow
        reader gets only the latest value. Delivery is at least once, in the order in which objects first changed.

        `bucket=None` watches all buckets. `values=False` omits values, which avoids reading large sets. `records=True`
        reports a map as one change whose value is the entire map.

        Raises TokenTooOld, InvalidToken. A reader that falls behind by `watch_pending_max` objects gets SlowConsumer.
        """
        return self.start_watcher(Watcher, bucket, prefix, after, values, records)

    def start_watcher(
        self, kind: Callable[..., W], bucket: str | None, prefix: str, after: str | None, values: bool, records: bool
    ) -> W:
        """Start a watcher as `watch` does, creating it with the factory `kind`."""
        return start_watcher(self.local, kind, bucket, prefix, after, values, records)

    def consumer(
        self,
        name: str,
        prefix: str = "",
        *,
        bucket: str = DEFAULT_BUCKET,
        records: bool = False,
        values: bool = True,
        snapshot: bool = True,
        batch_size: int = BATCH_SIZE,
    ) -> Consumer:
        """Open the consumer `name`: a durable, replicated cursor over the changes of keys that start with `prefix`.

        It resumes after its last `commit()`, on any member. A new consumer starts with a snapshot of the keys, or from
        now if `snapshot` is false. A batch has up to `batch_size` changes; `records` and `values` are as in `watch`.
        Raises InvalidKey, ConsumerMisuse if the consumer exists with another prefix, and the errors of a write.
        """
        self.local.check()
        return self.bucket(bucket).consumer(
            name, prefix, records=records, values=values, snapshot=snapshot, batch_size=batch_size
        )

    def consumers(self, *, bucket: str | None = None, count: bool = True) -> list[ConsumerInfo]:
        """List the consumers of one bucket, or of all, with their lag as this node sees it.

        Without `count` the log is not read, and a lag is only an upper bound.
        """
        self.local.check()
        return list_consumers(self.local, None if bucket is None else self.bucket(bucket).name, count=count)

    def delete_consumer(self, name: str, *, bucket: str = DEFAULT_BUCKET) -> None:
        """Delete a consumer's cursor on all members. An unknown consumer is ignored. Raises InvalidKey."""
        try:
            place = cursor.place_of(name)
        except CrdtsyncError as error:
            raise self.local.refused(error) from None
        self.bucket(bucket).write(cursor.DELETE, place, None)

    def status(self, timeout: float = STATUS_TIMEOUT, *, count_lag: bool = True) -> dict[str, Any]:
        """Return the node's status as plain values. See docs/reference/python-api.md#status.

        If the replication thread is busy for more than `timeout` seconds, its previous figures are returned, and
        `engine_age` gives their age. Raises WaitTimeout if there are none yet, and SignalMisuse.

        Without `count_lag`, the consumers' lags are not counted, which is most of the work on a busy node.
        """
        snapshot = status(self._resources, self.local, self.notifier, self._net(), timeout, count_lag)
        workers = None if self.workers is None else self.workers.status()
        service = [part.status() for part in list(self.attached)]
        return snapshot | {"service": service, "workers": workers, "caches": self.caches.status()}

    def health(self) -> Health:
        """Return whether the node is working (`alive`) and accepts reads and writes (`ready`). Never blocks.

        It can be called on a closed node; `reasons` then says that it is closed.
        The result is a `Health(alive, ready, reasons)`.
        """
        return health(self._resources, self.local, self._network, self.workers)

    def warnings(self) -> list[NodeWarning]:
        """Return the peers that this node refuses or is refused by, and a certificate near its end. Never blocks.

        They are the `warnings` of the status, as named tuples.
        """
        return [] if self._network is None else self._network.warnings()

    def absences(self) -> dict[str, float | None]:
        """Return the seconds for which each other member and edge node has been out of reach, or None while it is not.

        It costs far less than `status`, and raises the same. It is empty on an edge node, which has `online` instead.
        """
        return self._net().absences(STATUS_TIMEOUT)

    # -- offline use

    @property
    def online(self) -> bool:
        """Whether an edge node is linked to a server; for a member, whether it is linked to another or is alone."""
        return self._net().rounds.online()

    def pending(self, bucket: str | None = None) -> int:
        """Return the number of local changes, in one bucket or all, that no other node is known to have on disk.

        A write is one change for each row that it sets. Only members that hold the bucket count as other nodes.
        """
        return self._net().pending(None if bucket is None else self.bucket(bucket).name)

    def unsent(self, bucket: str = DEFAULT_BUCKET) -> list[str]:
        """Return the sorted keys of a bucket that have a pending change, which may be their deletion."""
        network, name = self._net(), self.bucket(bucket).name
        keys: list[str] = network.call(lambda now, wall_ms: network.rounds.unsent(name), STATUS_TIMEOUT)
        return keys

    def staleness(self, bucket: str = DEFAULT_BUCKET) -> float | None:
        """Return the seconds since a bucket was last known to have all that a server, or another holder, had.

        None means that this is unknown. An edge node remembers the time across restarts. Raises BucketNotHeld.
        """
        network = self._net()
        if self.local.holdings.absent(self.bucket(bucket).name):
            raise self.local.holdings.error(bucket)
        return network.staleness(bucket)

    def sync_now(
        self, timeout: float | None = None, *, progress: Callable[[SyncProgress], object] | None = None
    ) -> SyncProgress:
        """Exchange changes now, and return the final progress.

        On return, the earlier local writes are on another node's disk, and this node has on disk all that its server
        (on a member: every linked member) had at the call. The exceptions are the buckets in the result's `blocked`.
        `progress` is called in this thread whenever the figures change.

        Raises Offline if no node is linked after `timeout` seconds, and WaitTimeout if the exchange is still running.
        With None it gives up after `join_timeout` seconds without progress. Raises ClusterMismatch or Denied if the
        servers refuse an edge node.
        """
        return self._net().sync_now(timeout, progress)

    def set_buckets(self, patterns: str | Sequence[str], *, force: bool = False, timeout: float | None = None) -> None:
        """Hold exactly the buckets that match these names or "prefix*" patterns.

        A member keeps them until its `buckets` setting changes, and an edge node until it is opened again.

        Returns once new buckets are copied, and dropped ones are handed over and deleted. `force` deletes them even if
        that loses data. `timeout` is as in `sync_now`; after WaitTimeout the change continues.

        Raises ConfigError and LastHolder.
        """
        network = self._net()
        wanted = [patterns] if isinstance(patterns, str) else patterns
        try:
            if not isinstance(wanted, Collection) or not all(isinstance(pattern, str) for pattern in wanted):
                raise ConfigError(f'buckets is {patterns!r}; it must be a list such as ["catalog", "store-17*"].')
            if self.config.is_edge and not wanted:
                raise ConfigError("An edge node must hold at least one bucket.", hint="To remove it, call leave().")
            check_patterns("buckets", wanted)
        except ConfigError as error:
            raise self.local.refused(error) from None
        network.set_buckets(tuple(wanted), force, timeout)

    def holders(self, bucket: str) -> tuple[str, ...]:
        """Return the sorted members that hold a complete copy of a bucket and take writes to it, reachable or not."""
        self._net()
        return self.local.holdings.holders(self.bucket(bucket).name)

    # -- calls between members

    def call(self, member: str, name: str, request: bytes, *, timeout: float) -> bytes:
        """Run the handler that `member` has registered under `name`, and return its answer. `timeout` is in seconds.

        The request is sent at most once. It and the answer may have 16 MiB, and at most `message_bytes_max`. A call to
        this node itself runs the handler in the calling thread, without a time limit.

        After Unreachable, DeadlineExceeded and CallFailed (the handler raised), the handler may have run. It has not
        after NotOffered (no such handler), ServerBusy, Denied (the other node does not count this one as a member),
        MembershipMisuse (one of the two is no member) and ValueTooLarge.
        """
        return self._net().calls.call(member, name, request, timeout)

    def answer(self, name: str, handler: Handler) -> Answering:
        """Answer other members' calls of `name` with `handler(caller, request)`, until the result is closed.

        Handlers run in a pool of threads, several at once, and may block. Raises Misuse if the name has a handler.
        Up to 32 calls run at once, and only calls from members are answered.
        """
        return self._net().calls.answer(name, handler)

    # -- membership

    def hold_replication(self) -> AbstractContextManager[None]:
        """Return a context in which no peer's change arrives. Its writes to one bucket reach each peer together.

        Holds nest. Keep them well under `heartbeat_interval`, and neither wait for a peer nor close the node in one.
        The node sends no heartbeats during a hold.
        """
        return self._net().held()

    def members(self) -> dict[str, dict[str, Any]]:
        """Return the cluster's members as known to this node: {node name: {state, epoch, address}}.

        Edge nodes are not members. On an edge node, these are the servers that it has heard of.
        """
        self.local.check()
        return {
            name: {"state": record.state, "epoch": record.epoch, "address": record.address}
            for name, record in sorted(self._store.identity.members().items())
        }

    def leave(self, timeout: float | None = None, *, force: bool = False) -> None:
        """Leave the cluster gracefully. Returns once another member has all of this node's writes.

        The node takes no more writes, and an edge node's lease ends. Raises WaitTimeout after `timeout` seconds, Closed
        if the node is closed meanwhile, MembershipMisuse if it is the only member, and LastHolder if no other member
        holds one of its buckets, unless `force` is set.
        To come back, open the node with `join`.
        """
        network = self._net()
        with self.local.escrow.giving_up():
            network.leave(timeout, force)

    def join(self, addresses: str | Sequence[str], timeout: float | None = None) -> str:
        """Dial these addresses. A node that is in no cluster, or has left one, joins through them as in `open`.

        Returns the node's state once it has joined or, if it is already a member, has met a member there. A node that
        was in no cluster brings its data along, and rejects writes with StartingOver while it joins.

        Raises JoinError after `timeout` seconds (None: `join_timeout`), leaving the node as it was, and
        MembershipMisuse without `listen` or while the node is leaving.
        """
        return self._net().join([addresses] if isinstance(addresses, str) else list(addresses), timeout)

    def evict(self, name: str, *, force: bool = False) -> None:
        """Remove a member permanently, so that it no longer holds back tombstone garbage collection.

        Returns once more than half of the members have voted for it; `force` skips the vote. Raises QuorumMissing if
        the votes do not arrive within seconds, MembershipMisuse for an unknown node or this one, and WaitTimeout.
        """
        self._net().evict(name, force)

    def revoke(self, name: str) -> None:
        """Have every member refuse the certificates that a node has got so far, and evict it without a vote.

        The node need not be a member any more. With a new certificate it can join again. Without TLS it is only
        evicted. Raises MembershipMisuse for this node or a worker, and on an edge node.
        """
        keys.check_name(name, "A node name", keys.BUCKET_MAX)
        if name == self.name or is_worker(name) or is_worker(self.name) or self.config.is_edge:
            hint = "Ask a member to revoke another node. A worker goes with its node."
            raise self.local.refused(MembershipMisuse(f"{self.name} cannot revoke {name!r}.", hint=hint))
        if self.tls is not None:
            self._revoked.add(name)  # first, since an evicted node joins again at once
        if name in counted(self._store.identity.members()):
            self.evict(name, force=True)

    @property
    def rescue(self) -> Rescue:
        """The rescue files: unreplicated writes that a full resync removed, to show, replay or drop."""
        self.local.check()
        return self._rescue

    # -- backups

    def backup(
        self,
        path: str | os.PathLike[str],
        *,
        since: str | os.PathLike[str] | None = None,
        force: bool = False,
        progress: Callable[[int, int | None], None] | None = None,
        encrypt_to: str | Sequence[str] = (),
        identity: str | os.PathLike[str] | Sequence[str | os.PathLike[str]] = (),
    ) -> Summary:
        """Write a point-in-time backup of all buckets to the file `path`, without blocking writers.

        `since` makes the backup incremental. It is the token of an earlier backup or a Path to its file, and restoring
        then needs both. An existing file raises FileThere unless `force` is set, and the file of `since` is never
        overwritten. `progress(done, total)` is called with row counts. `encrypt_to` are public keys of age or SSH, and
        `identity` the files of secret keys, which an encrypted file in `since` needs.

        Raises BackupMismatch if this node lacks the state of `since`, InvalidToken, BackupExpired, RowDamaged,
        StartingOver, ConfigError, CannotDecrypt, DiskFull or OSError; `path` is unchanged then.
        """
        return self.backups.write(path, since, force, progress, encrypt_to, identity)

    def backup_stream(self, *, since: str | os.PathLike[str] | None = None, parent: str = "") -> Stream:
        """Return a backup as an iterator over the bytes of its file. Close it, for example with `with`.

        Its `summary` is available at the end. `since` is as in `backup`. `parent` is the id of the backup that the
        token `since` came from, recorded for information only.
        """
        return self.backups.stream(since, parent)

    def restore(
        self,
        paths: str | os.PathLike[str] | Sequence[str | os.PathLike[str]],
        *,
        progress: Callable[[int, int | None], None] | None = None,
        identity: str | os.PathLike[str] | Sequence[str | os.PathLike[str]] = (),
    ) -> Merged:
        """Merge a full backup and its incremental backups into this node, and through it into the cluster.

        Data that the cluster has deleted since stays deleted, and data that it has lost comes back. Merging is
        idempotent. To create a new store from a backup, use crdtsync.backup.restore. `progress(done, total)` is called
        with byte counts. `identity` are the files of secret keys, for encrypted backups.

        Returns the numbers of rows changed, conflicts, registers rewritten and cells deleted again. Raises
        BackupMismatch, BackupDamaged, CannotDecrypt, MembershipMisuse on an edge node, and the errors of a write.
        The result has `rows`, `conflicts`, `rewritten` and `deleted`. The rows in `deleted` are left in a rescue file.
        """
        if self.config.is_edge:  # it may send only its own writes
            raise self.local.refused(MembershipMisuse("An edge node cannot merge a backup.", hint="Use a member."))
        return self.backups.merge(paths, progress, identity)

    def _net(self) -> Network:
        self.local.check()
        if self._network is None:
            raise Misuse("The node is still opening.")
        return self._network

    # -- attached servers

    def attach(self, part: Attached) -> None:
        """Register a server of this node. It is notified of state changes, shown in status(), and closed first."""
        self.local.check_writable()  # once closing has begun, nothing would close `part`
        self.attached.append(part)
        self._net().on_state.append(part.state_changed)

    def detach(self, part: Attached) -> None:
        """Undo `attach`."""
        if part in self.attached:
            self.attached.remove(part)
            if self._network is not None:
                self._network.on_state.remove(part.state_changed)

    @property
    def state(self) -> str:
        """The membership state: member, joining, starting_over (full resync), leaving, left or superseded."""
        return self._net().state

    # -- asyncio and closing

    @property
    def aio(self) -> AioNode:
        """Async variants of the blocking calls."""
        if self._aio is None:
            from crdtsync.node.aio import AioNode

            self._aio = AioNode(self)
        return self._aio

    def close(self) -> None:
        """Push unsent writes for up to `close_timeout` seconds, flush everything to disk, and release the directory.

        A warning is logged if writes remain unsent. A process that exits normally sends them without this call too.

        It can be called repeatedly and from any thread. Watchers end, and later calls on the node raise Closed.

        In a signal handler or `__del__` that interrupted work it must wait for, such as a write or a backup, it returns
        immediately and the node closes after that work. During interpreter shutdown it does nothing; the next open
        recovers every write from the write-ahead log.
        """
        if sys.is_finalizing():
            return  # the threads that it would wait for have been frozen
        notice_fork()
        if self._store.lock._is_owned() or _close_would_deadlock():
            threading.Thread(target=self.close, name="crdtsync-close", daemon=False).start()
            return
        with self._closing:
            if self._closed:
                return
            self._closed = True
            if self.local.refusal is not None:
                return  # a forked child does not own the parent's files, threads and sockets
            with ExitStack() as steps:  # every step runs even if an earlier one raises, including on ^C
                steps.callback(_OPEN.discard, self)
                steps.callback(self._resources.close)
                steps.callback(self.backups.close)
                steps.callback(setattr, self.local, "refusal", _closed)
                steps.callback(self.notifier.close)
                if self.tls is not None:
                    steps.callback(self.tls.stop)
                if self._network is not None:
                    steps.callback(self._network.stop)
                steps.callback(self._maintenance.stop)
                steps.callback(self.queries.close)
                for part in list(self.attached):
                    steps.callback(part.close)
                self.local.refuse_writes(_closed)
                with self._store.lock:  # waits for a fast-path write in progress; see Writer
                    pass

    def __enter__(self) -> Node:
        self.local.check()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class Attached(Protocol):
    """A server that exposes a node, as the node sees it."""

    def status(self) -> dict[str, Any]:
        """Return its entry in `Node.status()`."""

    def state_changed(self, state: str) -> None:
        """Handle a change of the node's state. Must not block."""

    def close(self) -> None:
        """Stop, because the node is closing."""


# Closing a node waits for these threads, and for calls in progress in these packages, such as a sync or a backup.
AWAITED_THREADS = (
    "crdtsync-engine", "crdtsync-flusher", "crdtsync-checkpointer", "crdtsync-transport", MAINTENANCE_THREAD,
    "crdtsync-query",
)  # fmt: skip
AWAITED_PACKAGES = ("crdtsync.storage.", "crdtsync.backup.", "crdtsync.query.")
TransportFactory = Callable[[Config], "Transport"]
_OPEN: weakref.WeakSet[Node] = weakref.WeakSet()


def _close_would_deadlock() -> bool:
    """Return whether this thread is in the middle of work that closing a node waits for."""
    if threading.current_thread().name.startswith(AWAITED_THREADS):
        return True
    frame: FrameType | None = sys._getframe()
    while frame is not None and not frame.f_globals.get("__name__", "").startswith(AWAITED_PACKAGES):
        frame = frame.f_back
    return frame is not None


def _closed() -> CrdtsyncError:
    return Closed("The node has been closed.")


def _forked() -> CrdtsyncError:
    return Forked("This process was forked after the node was opened; only the parent may use it.")


def _mark_forked() -> None:
    """Make every call on the open nodes raise Forked. Runs in a forked child."""
    for node in list(_OPEN):
        node.local.refusal = _forked
        node.local.refuse_writes(_forked)
        node._closing = threading.RLock()  # a thread of the parent may have held the old locks
        node._store.replace_lock(node._closing)


after_fork_in_child(_mark_forked)
