"""An in-memory transport that links nodes in one process, without sockets or threads.

A `Schedule` runs each action after a delay, in real or virtual time. The default, `InlineScheduler`, runs actions that
are due in the calling thread, and delayed actions when `advance` is called.

Messages are sent as real frames, through the same encoder, decoder and limits as on the network.
"""

from __future__ import annotations

import heapq
import itertools
import logging
import threading
from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec

from crdtsync.config import Config, check_address, split_address
from crdtsync.errors import BadFrame, Closed, CrdtsyncError, DeadlineExceeded, ListenFailed, Unreachable
from crdtsync.replication.messages import Message
from crdtsync.transport.base import (
    DRAIN_TIMEOUT,
    NOT_READING,
    PREFIX_BYTES,
    SILENT,
    BaseTransport,
    Call,
    Reply,
    Traffic,
    TransportEvents,
)
from crdtsync.transport.field_codecs import Limits
from crdtsync.transport.wire import decode_all

log = logging.getLogger("crdtsync.transport")

Action = Callable[[], None]
Schedule = Callable[[float, Action], None]  # runs the action after a delay in seconds
Delay = Callable[[str, str, int], float | None]  # (from, to, bytes) -> latency in seconds, or None to lose the frame


class InlineScheduler:
    """The default scheduler. Runs actions one at a time, in time order, in the calling thread."""

    def __init__(self) -> None:
        self.now = 0.0
        self._lock = threading.Lock()
        self._due: list[tuple[float, int, Action]] = []
        self._numbers = itertools.count()
        self._busy = False

    def __call__(self, delay: float, action: Action) -> None:
        with self._lock:
            heapq.heappush(self._due, (self.now + delay, next(self._numbers), action))
        self._run()

    def advance(self, seconds: float) -> None:
        """Advance virtual time and run the actions that become due."""
        end = self.now + seconds
        while self._due and self._due[0][0] <= end:
            self.now = self._due[0][0]
            self._run()
        self.now = end

    def _run(self) -> None:
        with self._lock:
            if self._busy:  # the call that is already running will pick up the new action
                return
            self._busy = True
        while True:
            with self._lock:
                if not self._due or self._due[0][0] > self.now:
                    self._busy = False
                    return
                action = heapq.heappop(self._due)[2]
            try:
                action()
            except BaseException:
                self._busy = False
                raise


class MemoryNetwork:
    """An in-memory network: its listeners and its injected faults."""

    def __init__(self, schedule: Schedule | None = None, delay: Delay = lambda sender, receiver, size: 0.0) -> None:
        self.schedule: Schedule = schedule or InlineScheduler()
        self.delay = delay
        self.listening: dict[str, MemoryTransport] = {}
        self.lock = threading.RLock()  # held by every action, so a network's events never run concurrently
        self.ports = itertools.count(40_000)
        self._cut: set[frozenset[str]] = set()

    def after(self, delay: float, action: Action) -> None:
        """Schedule an action to run under the network's lock."""

        def locked() -> None:
            with self.lock:
                action()

        self.schedule(delay, locked)

    def cut(self, one: str, other: str) -> None:
        """Break the links between two addresses and refuse new ones."""
        with self.lock:
            self._cut.add(frozenset((one, other)))
            for end in self._between(one, other):
                end.sever("connection reset")

    def partition(self, groups: list[list[str]]) -> None:
        """Partition the network into groups of addresses, replacing all earlier cuts."""
        with self.lock:
            self._cut.clear()
            for group, others in itertools.combinations(groups, 2):
                for one, other in itertools.product(group, others):
                    self.cut(one, other)

    def heal(self) -> None:
        """Remove all cuts."""
        self._cut.clear()

    def is_cut(self, one: str, other: str) -> bool:
        return frozenset((one, other)) in self._cut

    def _between(self, one: str, other: str) -> list[LinkEnd]:
        here = self.listening.get(one)
        return [end for end in here.ends() if end.far.owner.address == other] if here is not None else []


class LinkEnd:
    """One end of an in-memory link, with the frames that it has sent but the other end has not received."""

    far: LinkEnd

    def __init__(self, owner: MemoryTransport, number: int, address: str, outgoing: bool) -> None:
        self.owner, self.number, self.address, self.outgoing = owner, number, address, outgoing
        self.traffic = Traffic()
        self.open = True  # accepts messages
        self.ended = False  # link_down has been reported
        self.paused = False
        self.closing = ""  # the reason, while a graceful close drains the queue
        self.queued_bytes = 0
        self._lock = threading.Lock()
        self._in_flight: deque[list[Any]] = deque()  # [frame, has arrived], in send order

    def post(self, frame: bytes, bytes_max: int) -> bool:
        """Send a frame. Return False if the link is closing or its queue overflows, which drops it."""
        network = self.owner.network
        delay = network.delay(self.owner.address, self.far.owner.address, len(frame))
        entry = [frame, False]
        with self._lock:
            if not self.open:
                return False
            self.open = not self.queued_bytes or self.queued_bytes + len(frame) <= bytes_max
            if self.open and delay is not None:
                self.queued_bytes += len(frame)
                self._in_flight.append(entry)
        if not self.open:
            network.after(0.0, self._overflow)
            return False
        self._sent(frame)
        if delay is not None:
            network.after(delay, lambda: self._arrive(entry))
        return True

    def _sent(self, frame: bytes) -> None:
        self.traffic.frames_sent += 1
        self.traffic.messages_sent += 1
        self.traffic.bytes_sent += len(frame) + PREFIX_BYTES
        self.owner.count("frames_sent")
        self.owner.count("bytes_sent", len(frame) + PREFIX_BYTES)

    def _arrive(self, entry: list[Any]) -> None:
        entry[1] = True
        self.flush()

    def flush(self) -> None:
        """Deliver the frames that have arrived, in order, unless the other end is paused."""
        while self._in_flight and self._in_flight[0][1] and not self.far.paused and not self.far.ended:
            frame = self._in_flight.popleft()[0]
            with self._lock:
                self.queued_bytes -= len(frame)
            self.far.receive(frame)
        if self.closing and not self._in_flight and not self.ended:
            self.finish()

    def receive(self, frame: bytes) -> None:
        """Receive a frame from the other end."""
        if not self.open:
            return
        self.traffic.frames_received += 1
        self.traffic.bytes_received += len(frame) + PREFIX_BYTES
        self.owner.count("frames_received")
        self.owner.count("bytes_received", len(frame) + PREFIX_BYTES)
        try:
            messages = decode_all(frame, self.owner.limits)
        except BadFrame as error:
            self.owner.count(error.counter)
            log.warning("Link %d: %s sent a bad frame: %s", self.number, self.address, error.message)
            self.abort(f"bad frame: {error.message}")
            return
        self.traffic.messages_received += len(messages)
        for message in messages:
            self.owner.events.message(self.number, message)

    def close(self, reason: str) -> None:
        """Close gracefully, after the queued frames have been delivered."""
        if self.ended or self.closing:
            return
        self.open, self.closing = False, reason or "closed"
        self.owner.network.after(self.owner.drain, lambda: None if self.ended else self.finish())
        self.flush()

    def finish(self) -> None:
        """Complete a graceful close and report it at both ends."""
        self.down(self.closing)
        self.far.down(self.far.closing or "closed by the other side")

    def abort(self, reason: str) -> None:
        """Drop the link immediately from this end."""
        self.down(reason)
        self.far.down(f"ABORTED: {reason}")

    def sever(self, reason: str) -> None:
        """Break the link as a network failure would. Both ends get the same reason."""
        self.down(reason)
        self.far.down(reason)

    def down(self, reason: str) -> None:
        if not self.ended:
            self.open, self.ended = False, True
            self._in_flight.clear()
            self.owner.forget(self)
            self.owner.events.link_down(self.number, reason)

    def drop_if_silent(self) -> None:
        """Drop the link if nothing has been received. Called once, after `connect_timeout`."""
        if not self.ended and self.traffic.frames_received == 0:
            self.owner.count("silent_links")
            log.warning("Link %d: dropped because %s sent nothing within connect_timeout.", self.number, self.address)
            self.abort(SILENT)

    def _overflow(self) -> None:
        if not self.ended and not self.closing:
            self.owner.count("send_queue_overflow")
            log.warning("Link %d: dropped because %s is not reading; %d bytes were queued (send_queue_bytes_max).",
                        self.number, self.address, self.queued_bytes)  # fmt: skip
            self.abort(NOT_READING)


class MemoryTransport(BaseTransport):
    """The Transport within one process. See `base.Transport` for the methods."""

    events: TransportEvents

    def __init__(self, config: Config, network: MemoryNetwork) -> None:
        super().__init__(config)
        self.network, self.limits, self.drain = network, Limits.of(config), DRAIN_TIMEOUT
        self._address = ""
        self._ends: dict[int, LinkEnd] = {}
        self._numbers = itertools.count(1)
        self._state = "new"  # new -> running -> stopped

    @property
    def address(self) -> str:
        return self._address

    def ends(self) -> list[LinkEnd]:
        return list(self._ends.values())

    def start(self, events: TransportEvents) -> None:
        only_dials = self._config.is_edge or self._config.is_spoke
        listen = "127.0.0.1:0" if only_dials else self._config.listen  # `cut` needs an address for every node
        check_address("listen", listen, self._config.anywhere)
        host, port = split_address("listen", listen)
        with self.network.lock:
            if self._state != "new":
                raise Closed("The transport has already been started.")
            address = f"{host}:{port or next(self.network.ports)}"
            if address in self.network.listening:
                raise ListenFailed(f"Cannot listen on {address}: it is in use.")
            self.events, self._address, self._state = events, address, "running"
            self.network.listening[address] = self

    def connect(self, address: str) -> None:
        self.network.after(0.0, lambda: self._dial(address))

    def send(self, link: int, message: Message) -> bool:
        end = self._ends.get(link)
        if end is None:
            return False
        frame = self.encode_frame(message)
        return frame is not None and end.post(frame, self._config.send_queue_bytes_max)

    def call(self, address: str, call: Call, timeout: float) -> Reply:
        """See `base.CallTransport`. A call takes real time, whatever the scheduler."""
        callee = self.network.listening.get(address)
        if callee is None or callee.answerer is None or self.network.is_cut(self._address, address):
            raise Unreachable("connection refused")
        try:
            return callee.answerer(call, "").result(timeout)
        except TimeoutError:
            raise DeadlineExceeded("no answer") from None

    def pause(self, link: int) -> None:
        end = self._ends.get(link)
        if end is not None:
            end.paused = True

    def resume(self, link: int) -> None:
        end = self._ends.get(link)
        if end is not None:
            end.paused = False
            self.network.after(0.0, end.far.flush)

    def disconnect(self, link: int, reason: str = "") -> None:
        end = self._ends.get(link)
        if end is not None:
            end.open = False
            self.network.after(0.0, lambda: end.close(reason))

    def stats(self) -> dict[str, Any]:
        links = {
            end.number: {"address": end.address, "outgoing": end.outgoing, "queued_bytes": end.queued_bytes,
                         **msgspec.structs.asdict(end.traffic)}
            for end in self.ends()
        }  # fmt: skip
        return {"address": self._address, "counters": self.copy_counters(), "links": links}

    def stop(self) -> None:
        with self.network.lock:
            if self._state == "running":
                for end in self.ends():
                    end.close("stopped")
                for end in self.ends():
                    end.finish()
                self.network.listening.pop(self._address, None)
            self._state = "stopped"

    def forget(self, end: LinkEnd) -> None:
        """Remove a link that has ended."""
        self._ends.pop(end.number, None)

    def _dial(self, address: str) -> None:
        if self._state != "running":
            return
        try:
            check_address("The address", address, self._config.anywhere)
        except CrdtsyncError as error:
            self._failed(address, error.message, error.counter)
            return
        callee = self.network.listening.get(address)
        if callee is None or callee._config.is_edge or self.network.is_cut(self._address, address):
            self._failed(address, "UNAVAILABLE: connection refused", "connects_failed")
        else:
            self._link(callee, address)

    def _link(self, callee: MemoryTransport, address: str) -> None:
        near, far = self._end(address, True), callee._end(self._address, False)
        near.far, far.far = far, near
        for end in (far, near):
            end.owner.events.link_up(end.number, end.address, end.outgoing)
            self.network.after(end.owner._config.connect_timeout, end.drop_if_silent)

    def _end(self, address: str, outgoing: bool) -> LinkEnd:
        self.count("links_opened")
        end = LinkEnd(self, next(self._numbers), address, outgoing)
        self._ends[end.number] = end
        return end

    def _failed(self, address: str, reason: str, counter: str) -> None:
        self.count(counter)
        self.events.connect_failed(address, reason)
