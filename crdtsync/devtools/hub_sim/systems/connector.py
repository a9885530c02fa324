"""The base of the simulator's connectors.  It passes each call through the network's hooks and the server's faults."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any, Generic, TypeVar, cast

from crdtsync.devtools.hub_sim.systems.network import Call, Network, Server
from crdtsync.hub.connector import Connector, Page, Result, Unavailable, Write
from crdtsync.hub.spec import Flow, System, Table

S = TypeVar("S", bound=Server)

READING = ("check", "count", "data_epoch", "fetch", "identity", "look_up", "read_range")
WRITING = ("leave_mark", "put_back", "write")
PAGED = ("poll", "scan", "stream")


class Address(Table, kw_only=True):
    address: str = ""  # of the server in its network.  Default: the system's name


class MemoryConnector(Connector, Generic[S]):
    """A subclass writes its methods against `self.server`.  A method that another one calls is no further call."""

    Settings = Address

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        Connector.__init__(self, system, flows, folder)  # and not that of a real connector among the bases
        self.address: str = getattr(self.settings, "address", "") or system.name
        self._connection: tuple[Server, int] | None = None  # with the server's process
        self._is_in_call = False

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        for name in (*READING, *WRITING, *PAGED):
            if (method := getattr(cls, name)) is not getattr(Connector, name):  # or else `can` would change its answer
                method = _deferring(method) if name == "write" else method
                setattr(cls, name, _as_call_per_page(name, method) if name in PAGED else _as_call(name, method))

    @cached_property
    def network(self) -> Network:
        return Network.of_folder(self.folder)

    @property
    def server(self) -> S:
        """It connects on first use."""
        if self._connection is None:
            if (server := self.network.servers.get(self.address)) is None:
                raise Unavailable(f"No server has the address {self.address}.")
            self._connection = (server, server.process)
        return cast(S, self._connection[0])

    @property
    def in_transaction(self) -> bool:
        return False

    @contextmanager
    def call(self, method: str, *, commits: bool = False) -> Iterator[None]:
        """The work of one call.  Raises Unavailable, and whatever a hook raises."""
        if self._is_in_call:
            yield
            return
        if method == "identity":  # it asks whoever answers now, and later calls have to reach the same
            self._connection = None
        server = self.server
        self.network.before_call(Call(self, server, method, commits, self.in_transaction))
        if not server.is_up:
            raise Unavailable(f"The server {self.address} is down.")
        if self._connection != (server, server.process):
            raise Unavailable(f"The connection to {self.address} was lost.")
        server.methods_called.add(method)
        if commits:
            server.before_commit()
        self._is_in_call = True
        try:
            yield
        finally:
            self._is_in_call = False
        self.network.after_call(Call(self, server, method, commits, self.in_transaction))
        if commits:
            server.after_commit()


def _deferring(method: Callable[..., list[Result]]) -> Callable[..., Any]:
    def write(connector: MemoryConnector[Any], flow: Flow, writes: Sequence[Write]) -> list[Result]:
        if not (count := connector.server.take_deferrals(len(writes))):
            return method(connector, flow, writes)
        deferred = [Result("retry", "The server is busy.") for _ in range(count)]
        return deferred + (method(connector, flow, writes[count:]) if writes[count:] else [])

    return write


def _as_call(name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    def call(connector: MemoryConnector[Any], *arguments: Any, **named: Any) -> Any:
        with connector.call(name, commits=name in WRITING and not connector.in_transaction):
            return method(connector, *arguments, **named)

    return call


def _as_call_per_page(name: str, method: Callable[..., Iterator[Page]]) -> Callable[..., Iterator[Page]]:
    def calls(connector: MemoryConnector[Any], *arguments: Any) -> Iterator[Page]:
        pages = None
        while True:
            with connector.call(name):
                pages = pages or method(connector, *arguments)
                page = next(pages, None)
            if page is None:
                return
            yield page

    return calls
