"""`Client`: the blocking client, with the same handles as an embedded node."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any, Unpack

from crdtsync.client.core import feed, rpcs, spanning, sync_state
from crdtsync.client.core.nodes import Addresses, Nodes
from crdtsync.client.core.retry import Caller
from crdtsync.client.local import DirectoryConnections
from crdtsync.client.sync.bucket import RemoteBucket
from crdtsync.client.sync.connection import Connection
from crdtsync.client.sync.consumer import RemoteConsumer
from crdtsync.client.sync.local_driver import LocalDriver
from crdtsync.client.sync.watcher import RemoteWatcher
from crdtsync.client.sync.write_stream import WriteStream
from crdtsync.config import ConnectConfig, make_connect_config
from crdtsync.errors import CrdtsyncError
from crdtsync.handles import Item, TypedAccessors
from crdtsync.handles.batches import DEFAULT_BUCKET, BatchScope
from crdtsync.handles.bulk import BulkCalls
from crdtsync.handles.feed import BATCH_SIZE, ConsumerInfo, ConsumerOptions
from crdtsync.handles.progress import SyncProgress
from crdtsync.query.live import Live
from crdtsync.query.request import Parameters
from crdtsync.query.results import Rows
from crdtsync.rows import keys
from crdtsync.settings.keywords import ConnectSettings


def connect(addresses: Addresses, **settings: Unpack[ConnectSettings]) -> Client:
    """Connect to a node's data address, "host:port" or "unix:path", or to the first reachable one of several.

    The data directory of a node that is running on this machine can stand for its address, and is much faster.

    `settings` are the fields of crdtsync.ConnectConfig. Each address gets one attempt of `connect_timeout` seconds.
    Raises ConfigError, InsecureAddress, Unreachable or Denied.
    """
    return Client(addresses, make_connect_config(settings))


class Client(TypedAccessors, BulkCalls):
    """A thread-safe connection to one of several nodes. As a context manager, it closes on exit.

    Its handles and listings use the default bucket; `bucket(name)` offers the same methods for another bucket. Where
    members hold different buckets, each call goes to a holder of its bucket; see docs/guide/cluster.md#place-buckets.
    """

    def __init__(self, addresses: Addresses, config: ConnectConfig) -> None:
        rng = random.Random()
        self.config = config
        self._caller = Caller(Nodes(addresses, config, rng), config, rng)
        self._conn = self._connection(self._caller)
        try:
            self._conn.run(self._caller.connect())
        except BaseException:
            self._conn.close()
            raise
        self._buckets: dict[str, RemoteBucket] = {}
        self._default = self.bucket(DEFAULT_BUCKET)
        self._object = self._default._object

    def _connection(self, caller: Caller) -> Connection:
        if caller.nodes.directory:
            return LocalDriver(caller, DirectoryConnections(caller.nodes.directory, self.config))
        from crdtsync.client.sync.driver import SyncDriver  # which loads gRPC

        return SyncDriver(caller)

    # -- the current node

    @property
    def name(self) -> str:
        """The name of the current node."""
        return self._caller.nodes.current.name

    @property
    def address(self) -> str:
        """The address of the current node."""
        return self._caller.nodes.current.address

    @property
    def closed(self) -> bool:
        """Whether the client has been closed."""
        return self._caller.closed

    def __repr__(self) -> str:
        return f"<crdtsync client of {self._caller.nodes.current}{' closed' if self.closed else ''}>"

    # -- data

    def bucket(self, name: str) -> RemoteBucket:
        """Return the bucket `name`, a group of keys with the same data methods as the client. Raises InvalidKey."""
        bucket = self._buckets.get(name)
        if bucket is None:
            try:
                bucket = RemoteBucket(self._conn, keys.check_bucket(name))
            except CrdtsyncError as error:
                raise self._conn.refused(error) from None
            bucket = self._buckets.setdefault(name, bucket)
        return bucket

    def buckets(self) -> list[str]:
        """Return the sorted names of the buckets that have been written to."""
        return self._conn.run(spanning.buckets(self._caller))

    @property
    def _bulk(self) -> RemoteBucket:
        return self._default

    def keys(self, prefix: str = "") -> Iterator[str]:
        """Iterate over the non-empty keys that start with `prefix`, once each, in UTF-8 byte order.

        Keys are fetched in pages, so concurrent changes may or may not be seen.
        """
        return self._default.keys(prefix)

    def items(self, prefix: str = "", *, start: str = "", stop: str = "", reverse: bool = False) -> Iterator[Item]:
        """Iterate over (key, type, value) of the objects whose key starts with `prefix`, by key and then type.

        `start`, `stop` and `reverse` are as in Node.items. Raises ValueTooLarge at an object that is too large for one
        response.
        """
        return self._default.items(prefix, start=start, stop=stop, reverse=reverse)

    def sql(self, query: str, parameters: Parameters = (), *, timeout: float | None = None) -> Rows:
        """Run a `select` on the node, over the records that this client may read. See Node.sql.

        `timeout` cannot exceed the node's `query_timeout`, and the result must fit into one response.
        """
        return self._default.sql(query, parameters, timeout=timeout)

    def index(self, table: str, *fields: str, drop: bool = False) -> None:
        """Create or drop an index on the node in use, and on no other. See Node.index."""
        self._default.index(table, *fields, drop=drop)

    def live(self, query: str, parameters: Parameters = (), *, timeout: float | None = None) -> Live:
        """Return an iterator that yields the result of a query now, and again whenever it has changed.

        It continues at another node if this one fails. See Node.live.
        """
        return self._default.live(query, parameters, timeout=timeout)

    def delete(self, key: str, type: str | None = None) -> None:
        """Delete the objects that the node has under a key, or only the one of `type` (such as "orset")."""
        self._default.delete(key, type)

    def batch(self, *, sync: bool = False, request_id: str | None = None) -> BatchScope:
        """Return a context manager whose writes are applied atomically, on the node and its peers, when it exits.

        The rules of Node.batch apply, and nothing is sent before the exit. `sync` waits for the node's disk.
        `request_id` is an idempotency key: any program can safely resend the batch with it. By default the client
        generates one.
        """
        self._caller.check()
        return BatchScope(self._conn, None, sync, request_id)

    def stream(self, bucket: str = DEFAULT_BUCKET) -> WriteStream:
        """Return a context manager for bulk writes. Its handles batch operations and do not wait for each response.

        See `WriteStream` and docs/guide/client.md.
        """
        self._caller.check()
        return WriteStream(self._conn, self.bucket(bucket).name)

    def deadline(self, seconds: float) -> AbstractContextManager[None]:
        """Return a context manager that limits the total time of the calls inside it to `seconds`.

        It applies to this thread, or to this task and the tasks that it starts. Each call's own timeout still applies.
        A call that starts after the deadline raises DeadlineExceeded and is not sent.
        """
        return self._caller.deadline(seconds)

    # -- position and changes

    def clock(self) -> dict[int, int]:
        """Return the node's version vector for the default bucket: {actor id: number of events}."""
        return self._default.clock()

    def digest(self) -> str:
        """Return a hash of all of the node's buckets as 32 hex digits. Equal replicas have equal digests."""
        return rpcs.digest_of(self._conn.run(rpcs.position(self._caller)))

    def sync(self) -> None:
        """Wait until all writes that the node has accepted are on its disk. Raises JournalFailed."""
        self._conn.run(spanning.sync(self._caller))

    def token(self) -> str:
        """Return a token for the node's current state of all buckets, for `wait_for` and `watch` on any member."""
        return self._conn.run(spanning.token(self._caller))

    def wait_for(self, token: str, timeout: float | None = None) -> None:
        """Wait until the node has everything that `token` covers. `timeout` is in seconds; None waits forever.

        The token joins the session, so after a failover the client waits for it again. Raises WaitTimeout,
        InvalidToken, or TokenLost if it is known that no node has those writes any more.
        """
        self._conn.run(rpcs.wait_for(self._caller, token, timeout))

    def watch(
        self,
        prefix: str = "",
        *,
        after: str | None = None,
        bucket: str | None = DEFAULT_BUCKET,
        values: bool = True,
        records: bool = False,
    ) -> RemoteWatcher:
        """Iterate over the changes of objects whose key starts with `prefix`, as Change(bucket, key, type, path, ...).

        The arguments are those of Node.watch. If the node fails, the watch resumes at the next node from the last
        token, so delivery is at least once. Raises TokenTooOld or InvalidToken; a reader that falls too far behind gets
        SlowConsumer.
        """
        return RemoteWatcher(self._conn, bucket, prefix, after, values, records)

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
    ) -> RemoteConsumer:
        """As Node.consumer. If the node fails, the consumer resumes at the next node from its current position."""
        options = ConsumerOptions(bucket, name, prefix, records, values, snapshot, batch_size)
        return RemoteConsumer(self._conn, self.bucket(bucket), options)

    def consumers(self, *, bucket: str | None = None) -> list[ConsumerInfo]:
        """List the consumers of one bucket or of all buckets, with their lag on the current node."""
        name = None if bucket is None else self.bucket(bucket).name
        return self._conn.run(spanning.consumers(self._caller, name))

    def delete_consumer(self, name: str, *, bucket: str = DEFAULT_BUCKET) -> None:
        """As Node.delete_consumer."""
        self.bucket(bucket).write(*feed.deletion(self._caller, name))

    # -- offline use

    @property
    def online(self) -> bool:
        """As Node.online, for the node in use."""
        return self._conn.run(sync_state.online(self._caller))

    def pending(self, bucket: str | None = None) -> int:
        """As Node.pending, for the node in use."""
        return self._conn.run(sync_state.pending(self._caller, "" if bucket is None else self.bucket(bucket).name))

    def unsent(self, bucket: str = DEFAULT_BUCKET) -> list[str]:
        """As Node.unsent, for the node in use and the keys that this client may read."""
        return self._conn.run(sync_state.unsent(self._caller, self.bucket(bucket).name))

    def staleness(self, bucket: str = DEFAULT_BUCKET) -> float | None:
        """As Node.staleness, for the node in use."""
        return self._conn.run(sync_state.staleness(self._caller, self.bucket(bucket).name))

    def sync_now(
        self, timeout: float | None = None, *, progress: Callable[[SyncProgress], object] | None = None
    ) -> SyncProgress:
        """As Node.sync_now, for the node in use. `progress` is called about four times a second at most."""
        return self._conn.run(sync_state.sync_now(self._caller, timeout, progress))

    # -- the session

    def session(self) -> str:
        """Return a token that covers this client's writes, and its reads with session="reads"; "" if there are none."""
        return self._caller.session.token()[0]

    def forget(self) -> None:
        """Start a new session: nodes no longer need to have this client's earlier writes and reads."""
        self._caller.session.forget()

    def status(self) -> dict[str, Any]:
        """Return a snapshot as plain values: `node`, `address`, `nodes`, `unsettled` and `counters`."""
        return self._caller.status()

    def close(self) -> None:
        """Close all connections, ending pending calls and watchers. Later calls raise Closed."""
        self._conn.close()

    def __enter__(self) -> Client:
        self._caller.check()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
