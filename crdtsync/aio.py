"""The asyncio entry points: `open` a node in this process, or `connect` to remote nodes.

Both import their dependencies when called, because asyncio alone adds a third to the import time.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from importlib import import_module
from typing import TYPE_CHECKING, Unpack

if TYPE_CHECKING:
    from crdtsync.client.aio.bucket import AsyncBucket as AsyncBucket
    from crdtsync.client.aio.client import AsyncClient as AsyncClient
    from crdtsync.client.aio.client import Connecting
    from crdtsync.client.aio.extension_handles import AsyncBoundedCounter as AsyncBoundedCounter
    from crdtsync.client.aio.extension_handles import AsyncDecimalCounter as AsyncDecimalCounter
    from crdtsync.client.aio.extension_handles import AsyncFWWRegister as AsyncFWWRegister
    from crdtsync.client.aio.extension_handles import AsyncLedger as AsyncLedger
    from crdtsync.client.aio.extension_handles import AsyncMaxRegister as AsyncMaxRegister
    from crdtsync.client.aio.extension_handles import AsyncMinRegister as AsyncMinRegister
    from crdtsync.client.aio.extension_handles import AsyncRankedRegister as AsyncRankedRegister
    from crdtsync.client.aio.extension_handles import AsyncReservation as AsyncReservation
    from crdtsync.client.aio.extension_handles import AsyncSortedSet as AsyncSortedSet
    from crdtsync.client.aio.handles import AsyncFlag as AsyncFlag
    from crdtsync.client.aio.handles import AsyncGCounter as AsyncGCounter
    from crdtsync.client.aio.handles import AsyncGSet as AsyncGSet
    from crdtsync.client.aio.handles import AsyncLWWRegister as AsyncLWWRegister
    from crdtsync.client.aio.handles import AsyncMap as AsyncMap
    from crdtsync.client.aio.handles import AsyncMVRegister as AsyncMVRegister
    from crdtsync.client.aio.handles import AsyncORSet as AsyncORSet
    from crdtsync.client.aio.handles import AsyncPNCounter as AsyncPNCounter
    from crdtsync.node.aio_open import PendingNode
    from crdtsync.node.node import TransportFactory
    from crdtsync.settings.keywords import ConnectSettings, OpenSettings


def open(
    path: str | os.PathLike[str] | None, *, transport: TransportFactory | None = None, **settings: Unpack[OpenSettings]
) -> PendingNode:
    """Open a node like crdtsync.open, without blocking the event loop. Await the result, or use `async with`."""
    from crdtsync.node.aio_open import PendingNode

    return PendingNode(path, {"transport": transport, **settings})


def connect(addresses: str | Iterable[str], **settings: Unpack[ConnectSettings]) -> Connecting:
    """Connect like crdtsync.connect and get an AsyncClient. Await the result, or use `async with`."""
    from crdtsync.client.aio.client import Connecting

    return Connecting(addresses, dict(settings))


def _load(name: str) -> object:
    """Import AsyncClient, AsyncBucket or an async handle class on first use, for type annotations."""
    if name.startswith("Async"):
        for module in (
            "crdtsync.client.aio.client",
            "crdtsync.client.aio.handles",
            "crdtsync.client.aio.extension_handles",
        ):
            if (found := getattr(import_module(module), name, None)) is not None:
                return found
    raise AttributeError(f"module 'crdtsync.aio' has no attribute {name!r}")


if not TYPE_CHECKING:
    __getattr__ = _load
