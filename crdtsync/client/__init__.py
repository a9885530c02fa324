"""The remote client: the handles of an embedded node, backed by calls to one of several nodes.

    core/       sans-IO logic: RPCs as generators of effects, retries, failover, the session, encoding
    sync/       the blocking client, which `connect` returns
    aio/        the asyncio client
    local       the connections to the node of a directory on this machine, which both use instead of gRPC
    shared      the client that `open(shared=True)` returns
    admin       a client of the Admin service
    objects     untyped reads and paged scans, for the command line and exports
    raw_writes  writes that handles do not offer

`core` does no I/O itself: the drivers in `sync` and `aio` run its generators, and neither imports the other. The client
shares handles, batches and values with the node, and loads neither storage nor replication.
"""

from __future__ import annotations

from crdtsync.support.real_dates import real_dates

with real_dates():  # a test may first connect with its time frozen
    from crdtsync.client.sync.bucket import RemoteBucket
    from crdtsync.client.sync.client import Client, connect
    from crdtsync.client.sync.consumer import RemoteConsumer
    from crdtsync.client.sync.watcher import RemoteWatcher
    from crdtsync.client.sync.write_stream import WriteStream

__all__ = ["Client", "RemoteBucket", "RemoteConsumer", "RemoteWatcher", "WriteStream", "connect"]
