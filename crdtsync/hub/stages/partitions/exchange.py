"""Connects the main hub with the inlets, seats and outlets of its partitions, in this process or on other nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit import codec
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.partitions import remote
from crdtsync.hub.stages.partitions.cuts import Cuts
from crdtsync.hub.stages.partitions.fetchers import Fetchers
from crdtsync.hub.stages.partitions.inlet import WAIT_SECONDS, Inlet
from crdtsync.hub.stages.partitions.seat import Seat
from crdtsync.hub.store import state

if TYPE_CHECKING:
    from crdtsync import Node

T = TypeVar("T")


def reachable_holders(node: Node, bucket: str) -> list[str]:
    """The other members that hold a bucket, without those for which a call would only wait in vain."""
    members = node.status(count_lag=False)["members"]
    return [name for name in node.holders(bucket) if name != node.name and members.get(name, {}).get("absent") is None]


class Exchange:
    """One for each node and hub.  Close it."""

    def __init__(self, node: Node, config: HubConfig) -> None:
        self._node, self._bucket, self.cuts = node, config.hub.bucket, Cuts()
        self._name = f"hub/{config.hub.bucket}/exchange"
        self.configure(config)
        self._terminals: dict[remote.Address, remote.Terminal] = {}
        self.fetchers = Fetchers()
        self._answering = node.answer(self._name, self._answer)

    def configure(self, config: HubConfig) -> None:
        self._timeout = config.hub.failover_after + WAIT_SECONDS

    def close(self) -> None:
        self._answering.close()

    # -- for partitions

    @contextmanager
    def serving(self, partition: int, system: str, served: Inlet | Seat) -> Iterator[None]:
        """It is closed at the end."""
        address = ("inlet" if isinstance(served, Inlet) else "seat", partition, system)
        with self._reachable(address, served), closing(served):
            yield

    def serving_outlet(self, partition: int, name: str, outlet: remote.Outlet) -> AbstractContextManager[None]:
        """Each thread that reads needs a `name` of its own."""
        return self._reachable(("outlet", partition, name), outlet)

    @contextmanager
    def _reachable(self, address: remote.Address, served: Inlet | Seat | remote.Outlet) -> Iterator[None]:
        terminal = self._terminals[address] = remote.Terminal(served)
        try:
            yield
        finally:
            if self._terminals.get(address) is terminal:
                del self._terminals[address]

    def _answer(self, caller: str, request: bytes) -> bytes:
        (kind, partition, system), verb, number, piece = codec.unpack(request)
        if (terminal := self._terminals.get((kind, partition, system))) is None:
            return codec.pack("It does not run there, or is paused.")
        try:
            return codec.pack(terminal.answer(caller, verb, number, piece))
        except Unavailable as error:
            return codec.pack(str(error))

    # -- for the main hub

    def attach(
        self, partition: int, system: str, session: str, namings: list[Any]
    ) -> tuple[remote.Receiver, tuple[int, Any]]:
        """The inlet of the node that runs a partition, and the result of its `attach`.  Raises Unavailable."""
        address = ("inlet", partition, system)
        return self._find(address, remote.RemoteInlet, lambda inlet: inlet.attach(session, namings))

    def find_seat(self, partition: int, system: str) -> tuple[remote.Participant, dict[str, bool] | None]:
        """Likewise its seat, and the result of `ready`."""
        return self._find(("seat", partition, system), remote.RemoteSeat, lambda seat: seat.ready())

    def find_outlet(self, partition: int, name: str, question: list[Any]) -> tuple[remote.Outlet, list[Any] | None]:
        """Likewise an outlet, and its answer."""
        return self._find(("outlet", partition, name), remote.RemoteOutlet, lambda outlet: outlet.read(question))

    def _find(self, address: remote.Address, line: type[remote.Line], greet: Callable[[Any], T]) -> tuple[Any, T]:
        if (terminal := self._terminals.get(address)) is not None:
            return terminal.served, greet(terminal.served)
        reasons = []
        for member in reachable_holders(self._node, state.partition_bucket(self._bucket, address[1])):
            found = line(self._node, member, self._name, address, self._timeout)
            try:
                return found, greet(found)
            except Unavailable as error:
                reasons.append(f"{member}: {error}")
        raise Unavailable(" ".join(reasons) or "No node runs it.")
