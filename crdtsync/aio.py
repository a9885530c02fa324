"""asyncio: `open` a node in this process, or `connect` to nodes elsewhere.

Each loads what it needs when it is called: asyncio alone is a third of what `import crdtsync` takes.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from importlib import import_module
from typing import TYPE_CHECKING, Unpack

if TYPE_CHECKING:
    from crdtsync.client.aio.client import AsyncBucket as AsyncBucket
    from crdtsync.client.aio.client import AsyncClient as AsyncClient
    from crdtsync.client.aio.client import Connecting
    from crdtsync.client.aio.extension_handles import AsyncBoundedCounter as AsyncBoundedCounter
    from crdtsync.client.aio.extension_handles import AsyncFWWRegister as AsyncFWWRegister
    from crdtsync.client.aio.extension_handles import AsyncLedger as AsyncLedger
    from crdtsync.client.aio.extension_handles import AsyncMaxRegister as AsyncMaxRegister
    from crdtsync.client.aio.extension_handles import AsyncMinRegister as AsyncMinRegister
    from crdtsync.client.aio.extension_handles import AsyncRankedRegister as AsyncRankedRegister
    from crdtsync.client.aio.extension_handles import AsyncReservation as AsyncReservation
    from crdtsync.client.aio.handles import AsyncFlag as AsyncFlag
    from crdtsync.client.aio.handles import AsyncGCounter as AsyncGCounter
    from crdtsync.client.aio.handles import AsyncGSet as AsyncGSet
    from crdtsync.client.aio.handles import AsyncLWWRegister as AsyncLWWRegister
    from crdtsync.client.aio.handles import AsyncMap as AsyncMap
    from crdtsync.client.aio.handles import AsyncMVRegister as AsyncMVRegister
    from crdtsync.client.aio.handles import AsyncORSet as AsyncORSet
    from crdtsync.client.aio.handles import AsyncPNCounter as AsyncPNCounter
    from crdtsync.keywords import ConnectSettings, OpenSettings
    from crdtsync.node.aio_open import PendingNode
    from crdtsync.node.node import TransportFactory


def open(
    path: str | os.PathLike[str] | None, *, transport: TransportFactory | None = None, **settings: Unpack[OpenSettings]
) -> PendingNode:
    """As crdtsync.open; the event loop goes on while a store recovers or a sponsor is waited for."""
    from crdtsync.node.aio_open import PendingNode

    return PendingNode(path, {"transport": transport, **settings})


def connect(addresses: str | Iterable[str], **settings: Unpack[ConnectSettings]) -> Connecting:
    """As crdtsync.connect, for asyncio: await it, or use it with `async with`."""
    from crdtsync.client.aio.client import Connecting

    return Connecting(addresses, dict(settings))


def _load(name: str) -> object:
    """AsyncClient, AsyncBucket and the classes of their handles, for annotations."""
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
