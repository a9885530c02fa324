"""The asyncio entry points: `open` a node in this process, or `connect` to remote nodes.

Both import their dependencies when called, because asyncio alone adds a third to the import time.
"""

from __future__ import annotations

import os
from importlib import import_module
from typing import TYPE_CHECKING, Literal, Unpack, overload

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
    from crdtsync.client.core.nodes import Addresses
    from crdtsync.node.aio_open import PendingNode
    from crdtsync.node.node import TransportFactory
    from crdtsync.settings.keywords import ConnectSettings, OpenSettings


@overload
def open(
    path: str | os.PathLike[str] | None, *, shared: Literal[False] = False, transport: TransportFactory | None = None,
    **settings: Unpack[OpenSettings],
) -> PendingNode: ...  # fmt: skip
@overload
def open(path: str | os.PathLike[str], *, shared: Literal[True], **settings: Unpack[OpenSettings]) -> Connecting: ...
def open(
    path: str | os.PathLike[str] | None, *, shared: bool = False, transport: TransportFactory | None = None,
    **settings: Unpack[OpenSettings],
) -> PendingNode | Connecting:  # fmt: skip
    """Open a node like crdtsync.open, without blocking the event loop. Await the result, or use `async with`.

    With `shared=True` the result is an AsyncClient, as `SharedStore.aio` is.
    """
    if shared is False:
        from crdtsync.node.aio_open import PendingNode

        return PendingNode(path, {"transport": transport, **settings})
    from crdtsync.client.aio.client import Connecting
    from crdtsync.client.shared import open_async
    from crdtsync.opening import check_sharing

    check_sharing(shared, transport)
    return Connecting(lambda: open_async(path, settings))


def connect(addresses: Addresses, **settings: Unpack[ConnectSettings]) -> Connecting:
    """Connect like crdtsync.connect and get an AsyncClient. Await the result, or use `async with`."""
    from crdtsync.client.aio.client import connect

    return connect(addresses, **settings)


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
