"""The embedded node, which ties together the store, the replication engine and the transport.

`node.Node` is the entry point, and `aio` is its asyncio interface. It is built from:
- `machine`: the clock, the disk and the threads, which the hub's simulator replaces.
- `resources`: the store, its background threads and the TLS identity.
- `local` and `operations`: the write path, and the checks of whether the node may be read or written.
  `receipts` replicates request ids with their writes. `locks` and `watches` decide the conditions of a batch.
  `validators` lets a hub refuse a write to its records, and `call_notes` lets a hub on another node take one back.
- `bucket`: the backend of the handles. `listings`, `large_reads`, `chunked_read` and `bulk_reads` read without blocking
  writers.
- `notifier`, `sessions`, `watcher`, `consumers`, `consumer_lags`, `changes`: notifications, tokens and the change feed.
- `queries` and `query_source`: SQL queries, which the package `crdtsync.query` runs.
- `network` and `engine_thread`: replication and membership; `start_gate` holds clients back after a start.
  `event_log` words the engine's events. `handover` sends the last writes, at `close()` or from `exit_hooks`.
  `late_writes` merges the writes of a full resync, and those that a `superseded` node passes on.
- `role`, `rounds` and `exchange`: whether a directory is an edge node's, and `sync_now` with its figures.
- `maintenance`, with the jobs `reaper` and `escrow`: key expiry and bounded counters.
- `light`: uploads and subscriptions of light clients.
- `backups`, `confirming`, `purging`, `rescue`, `revoked`, `status`, `health`, `warnings`, `refusals`: administration.

The modules import each other in one direction only: a part that calls back into `local` does so through `replica`.

Any thread may call a node. The store lock guards the data; the engine runs only on its own thread. Errors that reach
the caller pass through `LocalReplica.refused`, which counts and logs them.
"""

from __future__ import annotations

from crdtsync.support.real_dates import real_dates

with real_dates():  # the package is imported at the first `open`, which a test may call with its time frozen
    from crdtsync.handles import Change, Item
    from crdtsync.handles.feed import ChangeBatch, ConsumerInfo
    from crdtsync.node.bucket import Bucket
    from crdtsync.node.consumers import Consumer
    from crdtsync.node.node import Node, open
    from crdtsync.node.watcher import Watcher

__all__ = ["Bucket", "Change", "ChangeBatch", "Consumer", "ConsumerInfo", "Item", "Node", "Watcher", "open"]
