"""The asyncio client. It mirrors `crdtsync.client.sync`; `import crdtsync.client` does not load it."""

from __future__ import annotations

from crdtsync.client.aio.bucket import AsyncBucket
from crdtsync.client.aio.client import AsyncClient, Connecting, connect
from crdtsync.client.aio.connection import AsyncBatch
from crdtsync.client.aio.consumer import AsyncConsumer
from crdtsync.client.aio.watcher import AsyncWatcher
from crdtsync.client.aio.write_stream import AsyncWriteStream

__all__ = [
    "AsyncBatch",
    "AsyncBucket",
    "AsyncClient",
    "AsyncConsumer",
    "AsyncWatcher",
    "AsyncWriteStream",
    "Connecting",
    "connect",
]
