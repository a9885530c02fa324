"""One gRPC link: its write loop, its read loop and its shutdown.

A link ends exactly once, with the first of these reasons: the peer finishes or disconnects; `close` drains the send
queue; or `end` drops the link immediately (bad frame, full queue, silent peer).

Frames are decoded on the event loop. Row columns are copied as a block, so the largest frames take a few milliseconds.
Passing them on undecoded would do the same work under the same GIL and let bad frames reach the engine.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable
from typing import Protocol

from msgspec.structs import replace

from crdtsync.config import Config
from crdtsync.errors import BadFrame
from crdtsync.replication.messages import PROTOCOL_OUTDATED, Hello
from crdtsync.transport.base import DRAIN_TIMEOUT, NOT_READING, PREFIX_BYTES, SILENT, Traffic, TransportEvents
from crdtsync.transport.field_codecs import Limits
from crdtsync.transport.loop import shared_mailbox
from crdtsync.transport.outbox import Outbox
from crdtsync.transport.pieces import FORGET, MARK, PIECE_BYTES_MIN, RECEIPT, Joiner, Splitter
from crdtsync.transport.wire import decode_all

log = logging.getLogger("crdtsync.transport")

Count = Callable[[str, int], None]
MOVED_INTERVAL = 0.1  # seconds between two `link_moved` of one link, at least

# Substrings of the stream errors, gRPC's and ours, that indicate an oversized frame.
SENT_TOO_LARGE = ("SERVER: Received message larger than max", "message_bytes_max")
RECEIVED_TOO_LARGE = "CLIENT: Received message larger than max"
FRAME_BATCH_BYTES = 64 * 1024  # small queued messages are combined into frames up to this size


class StreamLost(Exception):
    """A stream broke. The message gives the reason."""


class Stream(Protocol):
    """Either end of a gRPC stream. `read` and `write` raise StreamLost if it breaks."""

    takes_pieces: bool  # whether the peer has offered to send large frames in pieces, as every release from 0.7.0 does
    keeps_history: bool  # whether both have also offered to compress the pieces on a slow line

    async def read(self) -> bytes | None: ...  # None: the peer has finished sending
    async def write(self, frame: bytes) -> None: ...
    async def finish(self) -> None: ...  # signal the end of writing; a no-op on the server, whose handler returns
    def abandon(self, reason: str, orderly: bool) -> None: ...  # release the stream


class Link:
    """One link. Only its first three methods and the statistics may be used outside the loop thread."""

    def __init__(
        self, number: int, address: str, outgoing: bool, stream: Stream, config: Config, events: TransportEvents,
        count: Count, node: str = "", edge_role: str | None = None, refusal: Callable[[], str] = str,
    ) -> None:  # fmt: skip
        """`node` is the peer's name from its certificate, or "" without TLS; `edge_role` is an edge node's role.

        `refusal` returns why that certificate is no longer accepted, if so. It is asked for each frame, both ways.
        """
        self.edge_role, self._refusal = edge_role, refusal
        self.number, self.address, self.outgoing, self.node = number, address, outgoing, node
        self.traffic = Traffic()
        self.accepts_zstd = False  # whether the peer's Hello advertised compression
        self.outbox = Outbox(config.send_queue_bytes_max, FRAME_BATCH_BYTES)
        self._stream, self._config, self._events, self._count = stream, config, events, count
        self._limits = Limits.of(config)
        self._splitter = Splitter(stream.keeps_history)
        self._joiner = Joiner(config.message_bytes_max, stream.keeps_history)
        self._moved_at = float("-inf")
        self._loop = asyncio.get_running_loop()
        self._loop_thread, self._mailbox = threading.get_ident(), shared_mailbox()
        self._ended: asyncio.Future[str] = self._loop.create_future()
        self._wake = asyncio.Event()
        self._reading = asyncio.Event()
        self._reading.set()
        self._closing = ""  # the reason, once a graceful close has begun
        self._orderly = False  # whether the stream finished normally

    # -- from any thread
    @property
    def is_compressing(self) -> bool:
        """Whether the link now compresses all large frames itself."""
        return self._splitter.is_compressing

    def post(self, frame: bytes, expanded: int = 0) -> bool:
        """Queue a frame. Return False if the link is closing. A full queue ends the link.

        `expanded` is the uncompressed size; see `Outbox.put`.
        """
        wake = self.outbox.put(frame, expanded)
        if wake and threading.get_ident() == self._loop_thread:
            self._wake.set()
        elif wake:
            self._mailbox.call_soon(self._wake.set)
        elif wake is None and not self._closing:
            self._loop.call_soon_threadsafe(self._overflow)
        return wake is not None

    def request_close(self, reason: str) -> None:
        """Schedule a graceful close."""
        self.outbox.close()
        self._loop.call_soon_threadsafe(self.close, reason)

    # -- on the loop
    async def run(self) -> None:
        """Run the link until it ends. Report `link_up` first and `link_down` last."""
        silence = self._loop.call_later(self._config.connect_timeout, self._drop_if_silent)
        tasks: list[asyncio.Task[None]] = []
        reason = "dropped by the other side"
        try:
            role = () if self.edge_role is None else (self.edge_role,)
            self._events.link_up(self.number, self.address, self.outgoing, self.node, *role)
            tasks = [self._loop.create_task(self._guard(work)) for work in (self._read, self._write)]
            reason = await self._ended
        finally:
            if self._ended.cancelled():  # gRPC cancels the handler if the stream breaks or a frame exceeds its limit
                self._count("streams_lost", 1)
            silence.cancel()
            self.outbox.close()
            for task in tasks:
                task.cancel()
            self._stream.abandon(reason, self._orderly)
            self._events.link_down(self.number, reason)

    def end(self, reason: str) -> None:
        """End the link immediately. The first reason given is the one reported."""
        if not self._ended.done():
            self._ended.set_result(reason)

    def close(self, reason: str) -> None:
        """Send the queued frames, then end the link. Give up after `DRAIN_TIMEOUT`."""
        self.outbox.close()
        if not self._closing:
            self._closing = reason or "closed"
            self._reading.set()
            self._wake.set()
            self._loop.call_later(DRAIN_TIMEOUT, self.end, self._closing)

    def pause(self) -> None:
        if not self._closing:
            self._reading.clear()

    def resume(self) -> None:
        self._reading.set()

    async def _guard(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run the read or write loop. An error ends this link only."""
        try:
            await work()
        except StreamLost as error:
            if not self._closing and not self._ended.done():
                self._count("streams_lost", 1)
                self._report_oversized(str(error))
            self.end(self._closing or str(error))
        except BadFrame as error:
            self._count(error.counter, 1)
            log.warning("Link %d: %s sent a bad frame: %s", self.number, self.address, error.message)
            self.end(f"bad frame: {error.message}")
        except Exception as error:
            self._count("link_failures", 1)
            log.exception("Link %d to %s failed.", self.number, self.address)
            self.end(f"failed: {error!r}")

    def _report_oversized(self, text: str) -> None:
        """Log and count a stream error that was caused by an oversized frame in either direction."""
        if RECEIVED_TOO_LARGE in text:
            self._count("oversized_frame", 1)  # the counter that OversizedFrame uses for smaller ones
            log.warning("Link %d: %s sent an oversized frame: %s", self.number, self.address, text)
        elif any(marker in text for marker in SENT_TOO_LARGE):
            self._count("frames_refused", 1)
            log.warning("Link %d: %s rejected an oversized frame. Use the same message_bytes_max on both nodes: %s",
                        self.number, self.address, text)  # fmt: skip

    async def _write(self) -> None:
        while True:
            while self._joiner.receipts_owed:
                await self._stream.write(self._joiner.take_receipts())
            if self._splitter.stop_compressing(self._loop.time()):  # heartbeats bring an idle link here too
                await self._stream.write(FORGET)
            frame, messages = self.outbox.take()
            self._check_accepted()
            if messages:
                in_pieces = len(frame) > PIECE_BYTES_MIN and self._stream.takes_pieces
                await (self._write_pieces(frame) if in_pieces else self._stream.write(frame))
                self._sent(frame, messages, self._splitter.frame_bytes if in_pieces else len(frame))
            # A receipt that is written to a finished call fails, and gRPC then discards what its sender has not read.
            elif self._closing and not self._splitter.unconfirmed_bytes:
                await self._stream.finish()
                self._orderly = True
                if not self.outgoing:  # the server closes by ending the RPC; the client waits for that
                    self.end(self._closing)
                return
            else:
                await self._wake.wait()
                self._wake.clear()

    async def _write_pieces(self, frame: bytes) -> None:
        """Write a frame as the window allows. Receipts go in between, or two busy ends would wait for each other."""
        splitter, now = self._splitter, self._loop.time
        splitter.begin(frame, now())
        while splitter.has_more:
            if self._joiner.receipts_owed:
                await self._stream.write(self._joiner.take_receipts())
            elif self._closing or splitter.has_room(now()):
                await self._stream.write(splitter.take(now()))
            else:
                await self._wake.wait()
                self._wake.clear()
        if splitter.is_compressing:
            self._count("bytes_before_compression", len(frame))
            self._count("bytes_after_compression", splitter.frame_bytes)

    async def _read(self) -> None:
        while True:
            if not self._reading.is_set():
                await self._reading.wait()
            frame = await self._stream.read()
            if frame is None:
                self._orderly = True
                self.end(self._closing or "closed by the other side")
                return
            size = len(frame)
            if frame.startswith(MARK):
                frame, size = self._receive_piece(frame), self._joiner.frame_bytes
            if frame is not None and not self._closing:
                self._check_accepted()
                self._received(frame, size)

    def _receive_piece(self, data: bytes) -> bytes | None:
        """Handle a piece or receipts, and return the frame that is now complete, if any."""
        now, frame = self._loop.time(), None
        if data.startswith(RECEIPT):
            is_slow = self._splitter.confirm(data, now)
        else:
            is_slow = self._joiner.is_slow(now)
            frame = self._joiner.add(data, now)
        self._wake.set()
        if is_slow and not self._closing and now - self._moved_at >= MOVED_INTERVAL:
            self._moved_at = now
            self._events.link_moved(self.number)
        return frame

    def _check_accepted(self) -> None:
        if reason := self._refusal():
            raise StreamLost(reason)

    def _received(self, frame: bytes, bytes_on_line: int) -> None:
        size, traffic = bytes_on_line + PREFIX_BYTES, self.traffic
        traffic.bytes_received += size
        traffic.frames_received += 1
        self._count("bytes_received", size)
        self._count("frames_received", 1)
        messages = decode_all(frame, self._limits)
        traffic.messages_received += len(messages)
        for message in messages:
            if isinstance(message, Hello):
                self.accepts_zstd = message.zstd
                if not self._stream.takes_pieces:  # the handshake refuses it
                    message = replace(message, protocol_min=PROTOCOL_OUTDATED, protocol_max=PROTOCOL_OUTDATED)
            self._events.message(self.number, message)

    def _sent(self, frame: bytes, messages: int, bytes_on_line: int) -> None:
        size, traffic = bytes_on_line + PREFIX_BYTES, self.traffic
        traffic.bytes_sent += size
        traffic.frames_sent += 1
        traffic.messages_sent += messages
        self._count("bytes_sent", size)
        self._count("frames_sent", 1)
        self.outbox.written(len(frame))  # last, so that an empty queue implies up-to-date counters

    def _overflow(self) -> None:
        if not self._ended.done() and not self._closing:
            self._count("send_queue_overflow", 1)
            log.warning("Link %d: dropped because %s is not reading; %d bytes were queued (send_queue_bytes_max).",
                        self.number, self.address, self.outbox.queued_bytes)  # fmt: skip
            self.end(NOT_READING)

    def _drop_if_silent(self) -> None:
        if self.traffic.frames_received == 0 and not self._ended.done():
            self._count("silent_links", 1)
            log.warning("Link %d: dropped because %s sent nothing within connect_timeout.", self.number, self.address)
            self.end(SILENT)
