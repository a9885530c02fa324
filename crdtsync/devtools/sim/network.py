"""The simulated network: links that delay, lose, duplicate and reorder messages, break, or are partitioned.

Without faults, a link is an ordered stream like gRPC's. Every message is encoded by the sender and decoded by the
receiver in the real wire format.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sized
from typing import TYPE_CHECKING

import msgspec

from crdtsync.devtools.sim.world import World
from crdtsync.replication.messages import Message
from crdtsync.transport.wire import decode, encode

if TYPE_CHECKING:
    from crdtsync.transport.base import TransportEvents

SILENCE = (0.2, 5.0)  # seconds until a link to a node that lost power times out
DIAL_TIMEOUT = 0.5  # seconds until a dial across a partition fails
STALE_MAX = 200  # most messages held back for hours in one run
BREAK_DELAY = (0.05, 1.5)  # seconds until each end notices a broken link


class NetworkConditions(msgspec.Struct):
    """Network conditions: fault probabilities per message, and the delay range in seconds."""

    delay: tuple[float, float] = (0.001, 0.02)
    loss: float = 0.0
    doubled: float = 0.0
    reordered: float = 0.0
    breaks: float = 0.0  # share of losses that break the link, as on a real stream; the others only drop a message
    late: float = 0.0  # probability that a copy arrives seconds later, possibly on another link
    stale: float = 0.0  # probability that a copy arrives hours later

    def without_faults(self) -> NetworkConditions:
        """Return conditions with the same delays and no faults."""
        return NetworkConditions(delay=self.delay)


class Traffic(msgspec.Struct):
    """What a node has sent and received. Frames are counted before compression."""

    messages: float = 0
    bytes: float = 0

    def add(self, frame: Sized) -> None:
        self.messages += 1
        self.bytes += len(frame)


class Link:
    """One end of a connection. Its owner identifies it by number."""

    __slots__ = ("far", "number", "open", "owner", "ready")

    def __init__(self, number: int, owner: SimTransport) -> None:
        self.number, self.owner = number, owner
        self.far: Link | None = None  # the other end
        self.open = True
        self.ready = 0.0  # arrival time of the last in-order frame


class Network:
    """All links, listening addresses and partitions of a run."""

    def __init__(self, world: World, weather: NetworkConditions) -> None:
        self.world, self.weather = world, weather
        self.listening: dict[str, SimTransport] = {}
        self.links: dict[int, Link] = {}
        self.cut: Counter[tuple[str, str]] = Counter()  # (from, to) -> active cuts; frames wait or are lost
        self.stale: list[tuple[SimTransport, SimTransport, bytes]] = []  # copies to deliver hours later
        self.offline: set[str] = set()  # nodes that are cut off from all others
        self.frames = self.bytes = 0
        self.traffic: defaultdict[str, Traffic] = defaultdict(Traffic)  # by node
        self._numbers = 0

    # -- partitions
    def separate(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Block traffic from the first to the second node of each pair."""
        self.cut.update(pairs)

    def rejoin(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Undo one call of `separate`."""
        for pair in pairs:
            self.cut[pair] -= 1

    def heal(self) -> None:
        """Remove all partitions."""
        self.cut.clear()
        self.offline.clear()

    def passes(self, sender: SimTransport, receiver: SimTransport) -> bool:
        pair = sender.name, receiver.name
        return self.cut[pair] <= 0 and self.offline.isdisjoint(pair)

    # -- links
    def dial(self, caller: SimTransport, address: str) -> None:
        """Open a link, or report a failed connection to the caller, after a delay."""
        self.world.after(self._delay(), lambda: self._answer(caller, address))

    def _answer(self, caller: SimTransport, address: str) -> None:
        callee = self.listening.get(address)
        if not caller.up:
            return
        if callee is None or callee is caller:
            caller.failed(address, "connection refused")
        elif not self.passes(caller, callee) or not self.passes(callee, caller):
            self.world.after(DIAL_TIMEOUT, lambda: caller.failed(address, "no answer"))
        else:
            near, far = self._end(caller), self._end(callee)
            near.far, far.far = far, near
            self.world.note(caller.name, f"link {near.number} to {callee.name} (there {far.number})")
            callee.linked(far, caller.address, False, caller.certificate)
            caller.linked(near, address, True)

    def _end(self, owner: SimTransport) -> Link:
        self._numbers += 1
        link = self.links[self._numbers] = Link(self._numbers, owner)
        return link

    def break_link(self, link: Link, reason: str) -> None:
        """Break a link. Frames in flight are lost, and each end notices after its own delay."""
        self.world.count("link broken")
        for end in (link, link.far):
            if end is not None and end.open:
                self.world.after(self.world.rng.uniform(*BREAK_DELAY), self._closing(end, reason))
        self._sever(link)

    def close(self, link: Link, reason: str) -> None:
        """Close one end. It receives nothing more, and the other end notices after the frames in flight arrive."""
        far = link.far
        self.links.pop(link.number, None)
        link.open = False
        if far is not None and far.open:
            self.world.at(link.ready + self._delay(), self._closing(far, reason))

    def lose(self, link: Link) -> None:
        """Drop one end silently, as in a power cut. The other end eventually times out."""
        far = link.far
        self.links.pop(link.number, None)
        link.open = False
        if far is not None and far.open:
            self.world.after(self.world.rng.uniform(*SILENCE), self._closing(far, "timed out"))
        self._sever(link)

    def _closing(self, end: Link, reason: str) -> Callable[[], None]:
        def closed() -> None:
            if end.open:
                end.open = False
                self.links.pop(end.number, None)
                end.owner.unlinked(end, reason)

        return closed

    def _sever(self, link: Link) -> None:
        if link.far is not None:
            link.far.far = None
        link.far = None

    def _delay(self) -> float:
        return self.world.rng.uniform(*self.weather.delay)

    # -- frames
    def send(self, link: Link, message: Message) -> None:
        """Send a frame, subject to the current network conditions."""
        frame = encode(message)
        self.frames += 1
        self.bytes += len(frame)
        self.traffic[link.owner.name].add(frame)
        rng, weather = self.world.rng, self.weather
        if weather.loss and rng.random() < weather.loss:
            self.world.count("message lost")
            if rng.random() < weather.breaks:
                self.break_link(link, "reset by peer")
            return
        arrival = self.world.now + self._delay()
        if weather.reordered and rng.random() < weather.reordered:
            self.world.count("message reordered")
            arrival += rng.uniform(0.0, 0.3)
        else:
            arrival = link.ready = max(arrival, link.ready + 1e-6)
        self._deliver_at(arrival, link, frame)
        if weather.doubled and rng.random() < weather.doubled:
            self.world.count("message doubled")
            self._deliver_at(arrival + rng.uniform(0.0, 1.0), link, frame)
        if weather.late and link.far is not None and rng.random() < weather.late:
            self._replay_at(self.world.now + rng.expovariate(0.5), link.owner, link.far.owner, frame)
        if weather.stale and link.far is not None and rng.random() < weather.stale and len(self.stale) < STALE_MAX:
            self.stale.append((link.owner, link.far.owner, frame))

    def _deliver_at(self, time: float, link: Link, frame: bytes) -> None:
        def arrive() -> None:
            far = link.far
            if far is None or not far.open:
                return
            if not self.passes(link.owner, far.owner):
                self._hold(link, frame)
                return
            far.owner.arrived(far, frame)

        self.world.at(time, arrive)

    def _hold(self, link: Link, frame: bytes) -> None:
        """Hold a frame at a partition, as a socket would, until the partition heals or the link breaks."""
        if self.world.rng.random() < 0.1:
            self.break_link(link, "timed out")
        else:
            link.ready = max(link.ready, self.world.now + 0.1)
            self._deliver_at(link.ready, link, frame)
            link.ready += 1e-6

    def deliver_stale(self) -> None:
        """Deliver the messages that were held back for hours."""
        stale, self.stale = self.stale, []
        for sender, receiver, frame in stale:
            self._replay_at(self.world.now + self.world.rng.uniform(0.0, 1.0), sender, receiver, frame, "hours late")

    def _replay_at(
        self, time: float, sender: SimTransport, receiver: SimTransport, frame: bytes, how: str = "replayed late"
    ) -> None:
        """Deliver a copy of a frame on any link that the two nodes have at `time`, even after a restart."""
        name, address = sender.name, receiver.address

        def arrive() -> None:
            there = self.listening.get(address, receiver)  # possibly a later incarnation
            for link in there.links.values():
                if link.far is not None and link.far.owner.name == name:
                    self.world.count(f"message {how}")
                    there.arrived(link, frame)
                    return

        self.world.at(time, arrive)


class SimTransport:
    """The `Transport` through which one node's production driver uses the simulated network."""

    def __init__(self, network: Network, name: str, address: str) -> None:
        self.network, self.name, self.address = network, name, address
        self.links: dict[int, Link] = {}
        self.certificate: tuple[str, str] | None = None  # an edge node's name and role
        self.up = False
        self._events: TransportEvents | None = None

    def start(self, events: TransportEvents) -> None:
        """Listen at the address."""
        self._events, self.up = events, True
        self.network.listening[self.address] = self

    def connect(self, address: str) -> None:
        self.network.dial(self, address)

    def resolve(self, address: str) -> None:
        """Do nothing: the simulated network has no DNS names."""

    def send(self, link: int, message: Message) -> bool:
        end = self.links.get(link)
        if end is None or not end.open:
            return False
        self.network.send(end, message)
        return True

    def disconnect(self, link: int, reason: str = "") -> None:
        end = self.links.get(link)
        if end is not None:
            self.network.close(end, reason)
            self.network.world.after(0.0, lambda: self.unlinked(end, reason))

    def stop(self, silent: bool = False) -> None:
        """Stop with the process. The kernel resets its connections, unless the machine is down too (`silent`)."""
        self.up, self._events = False, None
        if self.network.listening.get(self.address) is self:
            del self.network.listening[self.address]
        for end in list(self.links.values()):
            if silent:
                self.network.lose(end)
            elif end.open:
                self.network.close(end, "connection reset")
        self.links.clear()

    # -- called by the network
    def linked(self, link: Link, address: str, outgoing: bool, certificate: tuple[str, str] | None = None) -> None:
        self.links[link.number] = link
        if self._events is not None:
            self._events.link_up(link.number, address, outgoing, *(certificate or ()))

    def unlinked(self, link: Link, reason: str) -> None:
        if self.links.pop(link.number, None) is not None and self._events is not None:
            self._events.link_down(link.number, reason)

    def arrived(self, link: Link, frame: bytes) -> None:
        if self._events is not None:
            self.network.traffic[self.name].add(frame)
            self._events.message(link.number, decode(frame))

    def failed(self, address: str, reason: str) -> None:
        if self._events is not None:
            self._events.connect_failed(address, reason)
