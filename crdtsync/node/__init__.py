"""The node: the shell where store, replication and transport meet, and what a program embeds.

`shell.Node` is the whole.  Its parts: `opening`, `writing` (whether it may write, batches, refusals), `buckets`
(handles, reading, listing), `sessions` (wait_for), `watching` with `reading` (large objects, while others write),
`looping` (the engine's thread), `network` (engine, transport, joining), `status`, `health`, `rescue`, `backups`, `aio`.
"""

from __future__ import annotations

from crdtsync.handles import Change, Item
from crdtsync.handles.batches import DEFAULT_BUCKET
from crdtsync.handles.feed import ChangeBatch, ConsumerInfo
from crdtsync.node.bucket import Bucket
from crdtsync.node.consumers import Consumer
from crdtsync.node.node import Node, open
from crdtsync.node.watcher import Watcher

__all__ = [
    "DEFAULT_BUCKET", "Bucket", "Change", "ChangeBatch", "Consumer", "ConsumerInfo", "Item", "Node", "Watcher", "open",
]  # fmt: skip
