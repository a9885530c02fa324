"""Reliable links over Maelstrom messages, which may be delayed, reordered or lost.

The dialling node opens a link under an id of its choice. Each side numbers its frames from 1. The receiver delivers
them in order and acknowledges the last one, either with its own next frame or separately after ACK_DELAY.
Unacknowledged frames are resent after `RESEND_AFTER`. A link ends if nothing is acknowledged for `keepalive_timeout`
seconds or if its queue overflows. A message for an unknown link is answered with "end".
"""

from __future__ import annotations

import base64
import itertools
import secrets
import threading
import time
from collections.abc import Callable
from typing import Any

import msgspec

from crdtsync.config import Config, check_address, split_address
from crdtsync.errors import BadFrame, CrdtsyncError
from crdtsync.replication.messages import Message
from crdtsync.transport.base import NOT_READING, BaseTransport, Traffic, TransportEvents
from crdtsync.transport.field_codecs import Limits
from crdtsync.transport.wire import decode_all

TYPE = "crdtsync"  # the Maelstrom message type used between nodes
TICK = 0.02  # seconds between timer checks
RESEND_AFTER = 0.3  # seconds
ACK_DELAY = 0.05  # seconds that an acknowledgement waits for a frame to piggyback on
AHEAD_MAX = 1024  # out-of-order frames buffered per link
BASE_PORT = 10_000  # node number n of the cluster has the address 127.0.0.1:(BASE_PORT + n)

Send = Callable[[str, dict[str, Any]], None]


class Addresses:
    """Maps Maelstrom node ids to and from the addresses that crdtsync uses."""

    def __init__(self, nodes: list[str]) -> None:
        self._nodes = nodes

    def of(self, node: str) -> str:
        return f"127.0.0.1:{BASE_PORT + self._nodes.index(node)}"

    def __contains__(self, node: str) -> bool:
        return node in self._nodes

    def node(self, address: str) -> str | None:
        number = split_address("The address", address)[1] - BASE_PORT
        return self._nodes[number] if 0 <= number < len(self._nodes) else None


class Packet(msgspec.Struct):
    """The body of a message from another node."""

    line: str
    kind: str
    ack: int
    seq: int = 0
    frame: str = ""


class Line:
    """One end of one link."""

    def __init__(self, name: str, node: str, number: int, address: str, outgoing: bool, now: float) -> None:
        self.name, self.node, self.number, self.address, self.outgoing = name, node, number, address, outgoing
        self.up, self.paused = False, False
        self.opened = self.heard = self.progress = now  # `progress`: when the peer last acknowledged a frame
        self.sent = 0  # frames numbered so far
        self.unacked: dict[int, tuple[str, float]] = {}  # number -> (frame, when last sent)
        self.queued_bytes = 0
        self.delivered = 0  # frames delivered
        self.ahead: dict[int, str] = {}  # frames that arrived out of order or while paused
        self.ack_due: float | None = None
        self.traffic = Traffic()


class LineTransport(BaseTransport):
    """A Transport over Maelstrom messages. See `transport.base.Transport` for the methods."""

    events: TransportEvents

    def __init__(self, config: Config, send: Send, addresses: Addresses, node: str) -> None:
        super().__init__(config)
        self._send, self._addresses, self._node = send, addresses, node
        self._limits = Limits.of(config)
        self._lock = threading.RLock()
        self._lines: dict[str, Line] = {}
        self._by_number: dict[int, Line] = {}
        self._numbers = itertools.count(1)
        self._stopping, self._started = threading.Event(), False
        self._ticker = threading.Thread(target=self._run, name="crdtsync-lines", daemon=True)

    @property
    def address(self) -> str:
        return self._addresses.of(self._node)

    # -- Transport

    def start(self, events: TransportEvents) -> None:
        self.events = events
        self._ticker.start()
        self._started = True

    def connect(self, address: str) -> None:
        try:
            check_address("The address", address, self._config.anywhere)
        except CrdtsyncError as error:
            self._failed(address, error.message, error.counter)
            return
        node = self._addresses.node(address)
        if node is None:
            self._failed(address, "UNAVAILABLE: there is no such node", "connects_failed")
            return
        with self._lock:
            line = self._new(f"{self._node}:{secrets.token_hex(8)}", node, address, True)
            self._send_packet(line, "open")

    def send(self, link: int, message: Message) -> bool:
        frame = self.encode_frame(message)
        with self._lock:
            line = self._by_number.get(link)
            if line is None or frame is None:
                return False
            text = base64.b64encode(frame).decode()
            line.sent += 1
            line.queued_bytes += len(text)
            if not line.unacked:
                line.progress = time.monotonic()
            line.unacked[line.sent] = (text, time.monotonic())
            line.traffic.frames_sent += 1
            line.traffic.messages_sent += 1
            line.traffic.bytes_sent += len(frame)
            self.count("frames_sent")
            self.count("bytes_sent", len(frame))
            self._send_packet(line, "frame", seq=line.sent, frame=text)
            if line.queued_bytes > self._config.send_queue_bytes_max:
                self.count("send_queue_overflow")
                self._end(line, NOT_READING)
                return False
            return True

    def pause(self, link: int) -> None:
        with self._lock:
            if line := self._by_number.get(link):
                line.paused = True

    def resume(self, link: int) -> None:
        with self._lock:
            if line := self._by_number.get(link):
                line.paused = False
                self._deliver(line)

    def disconnect(self, link: int, reason: str = "") -> None:
        with self._lock:
            if line := self._by_number.get(link):
                self._end(line, reason or "closed")

    def stats(self) -> dict[str, Any]:
        with self._lock:
            links = {
                line.number: {"address": line.address, "outgoing": line.outgoing, "queued_bytes": line.queued_bytes,
                              **msgspec.structs.asdict(line.traffic)}
                for line in self._by_number.values()
            }  # fmt: skip
        return {"address": self.address, "counters": self.copy_counters(), "links": links}

    def stop(self) -> None:
        self._stopping.set()
        if self._ticker.is_alive():
            self._ticker.join()
        with self._lock:
            for line in list(self._lines.values()):
                self._end(line, "stopped")

    # -- receiving

    def receive(self, source: str, body: dict[str, Any]) -> None:
        """Handle a message from another node. Raises msgspec.ValidationError if it is malformed.

        Messages that arrive before `start` are dropped, and the sender resends them.
        """
        packet = msgspec.convert(body, Packet)
        if source not in self._addresses:
            raise msgspec.ValidationError(f"There is no node {source[:64]!r}")
        if not self._started:
            return
        kind, name = packet.kind, packet.line
        with self._lock:
            line = self._lines.get(name)
            if line is None and kind == "open" and not self._stopping.is_set():
                line = self._new(name, source, self._addresses.of(source), False)
                self._link_up(line)
            if line is None:
                if kind != "end":
                    self._send(source, {"type": TYPE, "line": name, "kind": "end", "ack": 0})
                return
            self._handle(line, kind, packet)

    def _handle(self, line: Line, kind: str, packet: Packet) -> None:
        line.heard = time.monotonic()
        if kind == "end":
            self._down(line, "closed by the other side")
            return
        if kind == "open":
            self._send_packet(line, "opened")
        elif kind == "opened" and not line.up:
            self._link_up(line)
        self._acknowledged(line, packet.ack)
        if kind == "frame":
            self._receive_frame(line, packet.seq, packet.frame)

    def _acknowledged(self, line: Line, ack: int) -> None:
        for number in [number for number in line.unacked if number <= ack]:
            line.queued_bytes -= len(line.unacked.pop(number)[0])
            line.progress = line.heard

    def _receive_frame(self, line: Line, seq: int, frame: str) -> None:
        if line.ack_due is None:
            line.ack_due = line.heard + ACK_DELAY
        if line.delivered < seq <= line.delivered + AHEAD_MAX:
            line.ahead[seq] = frame
            self._deliver(line)

    def _deliver(self, line: Line) -> None:
        """Deliver the buffered frames that are next in sequence."""
        while line.up and not line.paused and (text := line.ahead.pop(line.delivered + 1, None)) is not None:
            line.delivered += 1
            try:
                frame = _decode_base64(text)
                messages = decode_all(frame, self._limits)
            except BadFrame as error:
                self.count(error.counter)
                self._end(line, f"bad frame: {error.message}")
                return
            line.traffic.frames_received += 1
            line.traffic.bytes_received += len(frame)
            line.traffic.messages_received += len(messages)
            for message in messages:
                self.events.message(line.number, message)

    # -- timers

    def _run(self) -> None:
        while not self._stopping.wait(TICK):
            with self._lock:
                for line in list(self._lines.values()):
                    self._check_timers(line, time.monotonic())

    def _check_timers(self, line: Line, now: float) -> None:
        if not line.up:
            if now - line.opened > self._config.connect_timeout:
                self._forget(line)
                self._failed(line.address, "UNAVAILABLE: no answer", "connects_failed")
            elif now - line.heard > RESEND_AFTER:
                line.heard = now
                self._send_packet(line, "open")
            return
        if line.unacked and now - line.progress > self._config.keepalive_timeout:
            self._end(line, "UNAVAILABLE: no acknowledgement within keepalive_timeout")
            return
        for number, (text, last) in list(line.unacked.items()):
            if now - last > RESEND_AFTER:
                line.unacked[number] = (text, now)
                self.count("frames_resent")
                self._send_packet(line, "frame", seq=number, frame=text)
        if line.ack_due is not None and now >= line.ack_due:
            self._send_packet(line, "ack")

    # -- opening and closing links

    def _new(self, name: str, node: str, address: str, outgoing: bool) -> Line:
        line = Line(name, node, next(self._numbers), address, outgoing, time.monotonic())
        self._lines[name] = line
        return line

    def _link_up(self, line: Line) -> None:
        line.up = True
        self._by_number[line.number] = line
        self.count("links_opened")
        self.events.link_up(line.number, line.address, line.outgoing)

    def _send_packet(self, line: Line, kind: str, **rest: Any) -> None:
        line.ack_due = None
        self._send(line.node, {"type": TYPE, "line": line.name, "kind": kind, "ack": line.delivered, **rest})

    def _end(self, line: Line, reason: str) -> None:
        self._send_packet(line, "end")
        self._down(line, reason)

    def _down(self, line: Line, reason: str) -> None:
        self._forget(line)
        if line.up:
            self.events.link_down(line.number, reason)
        else:
            self._failed(line.address, f"UNAVAILABLE: {reason}", "connects_failed")

    def _failed(self, address: str, reason: str, counter: str) -> None:
        self.count(counter)
        self.events.connect_failed(address, reason)

    def _forget(self, line: Line) -> None:
        self._lines.pop(line.name, None)
        self._by_number.pop(line.number, None)


def _decode_base64(text: str) -> bytes:
    try:
        return base64.b64decode(text, validate=True)
    except ValueError as error:
        raise BadFrame(f"A frame is not base64: {error}.") from None
