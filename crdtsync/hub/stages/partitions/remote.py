"""A partition's inlets, seats and outlets, as the main hub uses them from another process."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import fields
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Protocol

from crdtsync import errors
from crdtsync.hub.connector import Result, Unavailable, Write
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.packed import event_from_row, event_row
from crdtsync.hub.stages.partitions.inlet import Inlet
from crdtsync.hub.stages.partitions.parcels import UNPACKABLE, Parcel
from crdtsync.hub.stages.partitions.seat import Outcome, Request, Seat

if TYPE_CHECKING:
    from crdtsync import Node

PIECE_BYTES = 1 << 20  # a call between nodes is bounded, and a page or a batch is not

Address = tuple[str, int, str]  # "inlet", "seat" or "outlet", the partition, and the system or the outlet's name

_write_row = attrgetter(*(each.name for each in fields(Write)))
_result_row = attrgetter(*(each.name for each in fields(Result)))


class Outlet(Protocol):
    """Where the main hub reads a partition's records; see `derived/outlet.py`."""

    def read(self, question: list[Any]) -> list[Any] | None:
        """Raises Unavailable."""


class Line:
    """To one inlet, seat or outlet on another node.  Only one thread at a time may use it."""

    def __init__(self, node: Node, member: str, name: str, address: Address, timeout: float) -> None:
        self._node, self._member, self._name, self._address, self._timeout = node, member, name, address, timeout

    def call(self, *message: Any) -> Any:
        """Raises Unavailable."""
        return self.call_packed(codec.pack(message))

    def call_packed(self, message: bytes) -> Any:
        *first, last = _pieces(message)
        for number, piece in enumerate(first):
            self._send("more", number, piece)
        piece, count = self._send("last", len(first), last)
        rest = [self._send("fetch", number, b"")[0] for number in range(1, count)]
        return codec.unpack(b"".join([piece, *rest]))

    def _send(self, verb: str, number: int, piece: bytes) -> Any:
        request = codec.pack([self._address, verb, number, piece])
        try:
            answer = codec.unpack(self._node.call(self._member, self._name, request, timeout=self._timeout))
        except errors.Closed:
            raise
        except errors.CrdtsyncError as error:
            raise Unavailable(error.message) from None
        if isinstance(answer, str):
            raise Unavailable(answer)
        return answer


def _pieces(packed: bytes) -> list[bytes]:
    return [packed[start : start + PIECE_BYTES] for start in range(0, len(packed), PIECE_BYTES)]


class Terminal:
    """The other end of the lines to one inlet, seat or outlet."""

    def __init__(self, served: Inlet | Seat | Outlet) -> None:
        self.served = served
        self._pieces: dict[str, list[bytes]] = {}  # by caller, of its large message or of the large answer to it

    def answer(self, caller: str, verb: str, number: int, piece: bytes) -> tuple[bytes, int]:
        """(a piece of the answer, their number).  Raises Unavailable."""
        earlier = self._pieces.pop(caller, [])
        if len(earlier) < number + (verb == "fetch"):
            raise Unavailable("It has started again.")
        if verb == "more":
            self._pieces[caller] = [*earlier[:number], piece]
            return b"", 0
        if verb == "last":
            message = codec.unpack(b"".join([*earlier[:number], piece]))
            earlier, number = _pieces(codec.pack(self._use(message))), 0
        if number + 1 < len(earlier):
            self._pieces[caller] = earlier
        return earlier[number], len(earlier)

    def _use(self, message: list[Any]) -> Any:
        if isinstance(self.served, Inlet):
            return _use_inlet(self.served, *message)
        if isinstance(self.served, Seat):
            return _use_seat(self.served, *message)
        return self.served.read(message)


class RemoteOutlet(Line):
    def read(self, question: list[Any]) -> list[Any] | None:
        answer: list[Any] | None = self.call(*question)
        return answer


class RemoteInlet(Line):
    def attach(self, session: str, namings: list[Any]) -> tuple[int, Any]:
        serial, version = self.call("attach", session, namings)
        return serial, version

    def offer(self, session: str, parcel: Parcel) -> bool:
        try:
            message = codec.pack(["offer", session, parcel.as_row()])
        except UNPACKABLE:
            message = codec.pack(["offer", session, parcel.without_unpackable_values().as_row()])
        return bool(self.call_packed(message))

    def wait(self, session: str) -> bool:
        return bool(self.call("wait", session))


def _use_inlet(inlet: Any, verb: str, session: str, argument: Any = None) -> Any:
    if verb == "offer":
        return inlet.offer(session, Parcel.from_row(argument))
    return inlet.attach(session, argument) if verb == "attach" else inlet.wait(session)


class RemoteSeat(Line):
    def ready(self) -> dict[str, bool] | None:
        flows: dict[str, bool] | None = self.call("ready", "", True)  # without True, a seat of 0.7.0 sends no guards
        return flows

    def begin(self, round_id: str, flows: Collection[str]) -> Request:
        return _request(*self.call("begin", round_id, list(flows)))

    def answer(self, round_id: str, results: list[Result] | None) -> Request:
        rows = None if results is None else [_row_of_result(result) for result in results]
        return _request(*self.call("answer", round_id, rows))

    def end(self, round_id: str, outcome: Outcome) -> None:
        self.call("end", round_id, list(outcome))


Receiver = Inlet | RemoteInlet
Participant = Seat | RemoteSeat


def _use_seat(seat: Any, verb: str, round_id: str = "", argument: Any = None) -> Any:
    if verb == "ready":
        return seat.ready()
    if verb == "end":
        return seat.end(round_id, Outcome(*argument))
    if verb == "begin":
        request = seat.begin(round_id, argument)
    else:
        request = seat.answer(round_id, None if argument is None else [_result(*row) for row in argument])
    return request.kind, request.flow, list(map(_write_row, request.writes))


def _request(kind: Any, flow: str, writes: list[list[Any]]) -> Request:
    return Request(kind, flow, [Write(*row) for row in writes])


def _row_of_result(result: Result) -> tuple[Any, ...]:
    status, reason, event, *rest = _result_row(result)
    return (status, reason, event and event_row(event), *rest)


def _result(status: Any, reason: str, event: list[Any] | None, *rest: Any) -> Result:
    return Result(status, reason, None if event is None else event_from_row(event), *rest)
