"""The server and client ends of a gRPC stream, adapted to `link.Stream`, and the text of stream errors."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import grpc
import grpc.aio

from crdtsync.transport import history, pieces
from crdtsync.transport.link import StreamLost

aio: Any = grpc.aio
Offers = tuple[tuple[str, str], ...]


def offers(compresses: bool) -> Offers:
    """Return the metadata by which one end says what it can do."""
    return (pieces.OFFER, history.OFFER) if compresses else (pieces.OFFER,)


def _agreed(ours: Offers, metadata: Any) -> tuple[bool, bool]:
    """Return whether both ends have offered pieces, and whether both have offered a history."""
    both = [offer for offer in ours if offer in tuple(metadata or ())]
    return pieces.OFFER in both, history.OFFER in both


class Incoming:
    """The server end of a stream. The stream ends when its handler returns."""

    def __init__(self, context: Any, ours: Offers) -> None:
        self._context = context
        self.takes_pieces, self.keeps_history = _agreed(ours, context.invocation_metadata())

    async def read(self) -> bytes | None:
        try:
            frame = await self._context.read()
        except Exception as error:  # grpc raises its internal errors here, a different set in every release
            raise StreamLost(describe_error(error)) from error
        return None if frame is aio.EOF else frame

    async def write(self, frame: bytes) -> None:
        try:
            await self._context.write(frame)
        except Exception as error:
            raise StreamLost(describe_error(error)) from error

    async def finish(self) -> None:
        return

    def abandon(self, reason: str, orderly: bool) -> None:
        if not orderly:
            self._context.set_code(grpc.StatusCode.ABORTED)
            self._context.set_details(ascii_text(reason))


class Outgoing:
    """The client end of a stream."""

    def __init__(self, call: Any, ours: Offers, metadata: Any) -> None:
        """`metadata` is that of the server's response."""
        self._call = call
        self.takes_pieces, self.keeps_history = _agreed(ours, metadata)

    async def read(self) -> bytes | None:
        try:
            frame = await self._call.read()
        except Exception as error:
            raise StreamLost(describe_error(error)) from error
        return None if frame is aio.EOF else frame

    async def write(self, frame: bytes) -> None:
        try:
            await self._call.write(frame)
        except Exception as error:
            raise StreamLost(describe_error(error)) from error

    async def finish(self) -> None:
        with contextlib.suppress(asyncio.InvalidStateError):  # the peer finished first
            await self._call.done_writing()

    def abandon(self, reason: str, orderly: bool) -> None:
        self._call.cancel()


# ---- formatting


def plain_address(peer: str) -> str:
    """Convert gRPC's "ipv4:127.0.0.1:1234" or "ipv6:%5B::1%5D:1234" to host:port."""
    return peer.partition(":")[2].replace("%5B", "[").replace("%5D", "]")


def describe_error(error: Exception) -> str:
    """Describe a stream error in one line."""
    if isinstance(error, aio.AioRpcError):
        return f"{error.code().name}: {error.details()}"
    return f"lost: {error or type(error).__name__}"


def ascii_text(text: str) -> str:
    """Truncate text and convert it to ASCII, for an HTTP/2 trailer."""
    return text[:200].encode("ascii", "replace").decode()
