"""Connects the main hub with the inlets of its partitions, in this process or on other nodes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any

from crdtsync import errors
from crdtsync.hub import codec, state
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.partitions.inlet import WAIT_SECONDS, Inlet, Receiver
from crdtsync.hub.partitions.parcels import Parcel
from crdtsync.hub.spec import HubConfig

if TYPE_CHECKING:
    from crdtsync import Node

PIECE_BYTES = 1 << 20  # a call between nodes is bounded, and a page is not

Address = tuple[int, str]  # the partition and the system


def reachable_holders(node: Node, bucket: str) -> list[str]:
    """The other members that hold a bucket, without those for which a call would only wait in vain."""
    members = node.status()["members"]
    return [name for name in node.holders(bucket) if name != node.name and members.get(name, {}).get("absent") is None]


class Exchange:
    """One for each node and hub file.  Close it."""

    def __init__(self, node: Node, config: HubConfig) -> None:
        self._node, self._bucket = node, config.hub.bucket
        self._name, self._timeout = f"hub/{config.hub.bucket}/stream", config.hub.failover_after + WAIT_SECONDS
        self._inlets: dict[Address, Inlet] = {}
        self._pieces: dict[Address, tuple[str, list[bytes]]] = {}  # of a large parcel, with their session
        self._answering = node.answer(self._name, self._answer)

    def close(self) -> None:
        self._answering.close()

    @contextmanager
    def open_inlet(self, partition: int, system: str, serial: int) -> Iterator[Inlet]:
        with closing(Inlet(serial)) as inlet:
            self._inlets[partition, system] = inlet
            try:
                yield inlet
            finally:
                if self._inlets.get((partition, system)) is inlet:
                    del self._inlets[partition, system]

    def attach(self, partition: int, system: str, session: str) -> tuple[Receiver, int]:
        """The inlet of the node that runs a partition, and the result of its `attach`.  Raises Unavailable."""
        if (inlet := self._inlets.get((partition, system))) is not None:
            return inlet, inlet.attach(session)
        reasons = []
        for member in reachable_holders(self._node, state.partition_bucket(self._bucket, partition)):
            remote = _RemoteInlet(self._node, member, self._name, (partition, system), self._timeout)
            try:
                return remote, remote.attach(session)
            except Unavailable as error:
                reasons.append(f"{member}: {error}")
        raise Unavailable(" ".join(reasons) or "No node runs it.")

    def _answer(self, caller: str, request: bytes) -> bytes:
        partition, system, verb, session, piece = codec.unpack(request)
        try:
            return codec.pack({"result": self._carry_out((partition, system), verb, session, piece)})
        except Unavailable as error:
            return codec.pack({"error": str(error)})

    def _carry_out(self, address: Address, verb: str, session: str, piece: bytes) -> Any:
        if (inlet := self._inlets.get(address)) is None:
            raise Unavailable("It does not run there, or is paused.")
        if verb == "attach":
            return inlet.attach(session)
        if verb == "wait":
            return inlet.wait(session)
        owner, earlier = self._pieces.pop(address, ("", []))
        pieces = [*earlier, piece] if owner == session else [piece]
        if verb == "piece":
            self._pieces[address] = (session, pieces)
            return None
        return inlet.offer(session, Parcel.unpack(b"".join(pieces)))


class _RemoteInlet:
    def __init__(self, node: Node, member: str, name: str, address: Address, timeout: float) -> None:
        self._node, self._member, self._name, self._address, self._timeout = node, member, name, address, timeout

    def attach(self, session: str) -> int:
        return int(self._call("attach", session))

    def offer(self, session: str, parcel: Parcel) -> bool:
        packed = parcel.pack()
        *first, last = [packed[start : start + PIECE_BYTES] for start in range(0, len(packed), PIECE_BYTES)]
        for piece in first:
            self._call("piece", session, piece)
        return bool(self._call("offer", session, last))

    def wait(self, session: str) -> bool:
        return bool(self._call("wait", session))

    def _call(self, verb: str, session: str, piece: bytes = b"") -> Any:
        request = codec.pack([*self._address, verb, session, piece])
        try:
            answer = codec.unpack(self._node.call(self._member, self._name, request, timeout=self._timeout))
        except errors.Closed:
            raise
        except errors.CrdtsyncError as error:
            raise Unavailable(error.message) from None
        if "error" in answer:
            raise Unavailable(answer["error"])
        return answer["result"]
