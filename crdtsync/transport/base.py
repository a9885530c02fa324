"""The Transport interface, the events that a transport reports, and the base class of its implementations."""

from __future__ import annotations

import logging
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Protocol, runtime_checkable

import msgspec

from crdtsync.config import Config
from crdtsync.replication.messages import Message
from crdtsync.transport.wire import encode

log = logging.getLogger("crdtsync.transport")

# The `link_down` reasons for a peer that is dropped.
NOT_READING = "dropped: the peer is not reading"
SILENT = "dropped: the peer sent nothing"

# The only call that the holder of an invitation can make, and what stands for its certificate. No node has that name.
ENROL, INVITED = "~enrol", "\0invited"
DRAIN_TIMEOUT = 1.0  # seconds that a link may take to send its queue when it closes gracefully


class TransportEvents(Protocol):
    """Callbacks from a transport. They may run on any thread, so they must enqueue, return quickly and not raise."""

    def link_up(self, link: int, address: str, outgoing: bool, node: str = "", edge_role: str | None = None) -> None:
        """Report a new link.

        `address` is the dialled address, or the remote end of an incoming connection. `node` is the peer's name from
        its verified certificate, or "" without TLS. `edge_role` is passed only if that is an edge node's certificate.
        """

    def message(self, link: int, message: Message) -> None:
        """Deliver a message. The messages of one link arrive in the order in which they were sent."""

    def link_moved(self, link: int) -> None:
        """Report that a large message, in either direction, is making progress on a slow link.

        The peer is alive, and the messages behind that one are late. A transport need not report this.
        """

    def link_down(self, link: int, reason: str) -> None:
        """Report that either side ended the link. Called once per `link_up`, as the link's last event."""

    def connect_failed(self, address: str, reason: str) -> None:
        """Report that a `connect` failed."""

    def resolved(self, name: str, addresses: tuple[str, ...]) -> None:
        """Report the "ip:port" addresses of a DNS name, or none if the lookup failed. Precedes a dial's outcome."""


class Transport(Protocol):
    """Links to other nodes. Every method may be called from any thread, including from an event callback."""

    counters: Counter[str]  # error counts by name, and traffic totals such as `bytes_sent` over all links

    @property
    def address(self) -> str:
        """The host:port that this transport listens on. Available after `start`. An edge node's only dials."""

    def start(self, events: TransportEvents) -> None:
        """Start listening. Raises ListenFailed if the address is in use or not local, ConfigError if it is invalid."""

    def connect(self, address: str) -> None:
        """Dial an address. The result is reported as `link_up` with outgoing=True, or as `connect_failed`."""

    def resolve(self, address: str) -> None:
        """Look up a name again. Called only for a name that this transport has reported as `resolved`."""

    def send(self, link: int, message: Message) -> bool:
        """Queue a message without blocking. Return False if the link is closing or closed, or the message too large.

        A link whose queue exceeds `send_queue_bytes_max` is dropped, because the peer is not reading.
        """

    def pause(self, link: int) -> None:
        """Stop reading from a link until `resume`, which applies backpressure. A few messages may still arrive."""

    def resume(self, link: int) -> None:
        """Resume reading from a paused link."""

    def disconnect(self, link: int, reason: str = "") -> None:
        """Close a link. Stop receiving, and send the queued messages for at most `DRAIN_TIMEOUT`."""

    def stats(self) -> dict[str, Any]:
        """Return `address`, `counters` and `links`: {link: {address, outgoing, queued_bytes, bytes_sent, ...}}."""

    def stop(self) -> None:
        """Disconnect all links and close the port. No event is reported after this returns. Idempotent."""


class Call(msgspec.Struct, frozen=True):
    """A request of one member to a named handler of another."""

    cluster: int
    caller: str
    epoch: int  # of the caller's member record
    callee: str
    name: str
    body: bytes


class Reply(msgspec.Struct, frozen=True):
    """The answer to a Call: a body, or the name of an error class and a message."""

    body: bytes = b""
    error: str = ""
    message: str = ""


# Starts to answer a call, without blocking or raising. The text is the name in the caller's certificate, or "".
Answerer = Callable[[Call, str], Future[Reply]]


@runtime_checkable
class CallTransport(Protocol):
    """A transport that also carries calls between members."""

    answerer: Answerer | None  # None until the node has started

    def call(self, address: str, call: Call, timeout: float) -> Reply:
        """Send a call, at most once, and wait for the reply.

        Raises Unreachable, DeadlineExceeded and Denied.
        """


class Traffic(msgspec.Struct):
    """Traffic totals of one link. Byte counts include gRPC's message prefix but not HTTP/2 or TCP overhead."""

    bytes_sent: int = 0
    bytes_received: int = 0
    frames_sent: int = 0
    frames_received: int = 0
    messages_sent: int = 0
    messages_received: int = 0


PREFIX_BYTES = 5  # gRPC's compression flag and length, which precede every message


class BaseTransport:
    """Base class of transports: thread-safe counters and the frame size check."""

    def __init__(self, config: Config) -> None:
        self.counters: Counter[str] = Counter()
        self.answerer: Answerer | None = None
        self._config = config
        self._count_lock = threading.RLock()  # reentrant: a signal handler may read the status while the lock is held

    def count(self, name: str, amount: int = 1) -> None:
        """Add `amount` to a counter."""
        with self._count_lock:
            self.counters[name] += amount

    def resolve(self, address: str) -> None:
        """Do nothing. A transport that reports DNS names overrides this."""

    def encode_frame(self, message: Message) -> bytes | None:
        """Encode a message as a frame. If it is too large to send, log and count that, and return None."""
        frame = encode(message)
        if len(frame) <= self._config.message_bytes_max:
            return frame
        self.count("frame_too_large")
        log.error("Cannot send a %s of %d bytes: it exceeds message_bytes_max.", type(message).__name__, len(frame))
        return None

    def copy_counters(self) -> dict[str, int]:
        """Return a copy of the counters."""
        with self._count_lock:
            return dict(self.counters)
