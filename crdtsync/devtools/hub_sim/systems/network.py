"""The servers of one simulation by their addresses, and the faults that any server can have.

A connector is given nothing but its settings and the folder of the hub file.  So it finds its network by that folder,
and simulations in different folders share nothing.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar, NamedTuple, Self

from crdtsync.hub.connector import IDLE_SECONDS, Connector, Unavailable
from crdtsync.support.clock import SYSTEM_CLOCK, Clock

_open_networks: dict[Path, Network] = {}


class Call(NamedTuple):
    """A call of a connector, or the reading of one page."""

    connector: Connector
    server: Server
    method: str  # also "commit" at the end of a transaction, and "query" for the catalogue and the pair table
    commits: bool  # it changes the system for good
    in_transaction: bool  # the connector has one open at the moment of the hook


class Server:
    """Its faults concern only the hub.  The application always reaches it."""

    TYPE: ClassVar[str]  # the `type` of its connector in a hub file

    def __init__(self, network: Network) -> None:
        self.network = network
        self.is_up = True
        self.process = network.next_number()  # a connection lasts only as long as this stays the same
        self.idle_seconds = IDLE_SECONDS  # for which a stream rests when it has nothing to read
        self.page_rows = 1000  # at most, in a page of a stream or a scan
        self.methods_called: set[str] = set()  # by connectors that it has answered
        self._commits_to_fail = self._responses_to_lose = self._writes_to_defer = 0

    def go_down(self) -> None:
        self.is_up = False
        self.restart()

    def come_up(self) -> None:
        self.is_up = True

    def restart(self) -> None:
        """Break all connections."""
        self.process = self.network.next_number()

    def take_address(self) -> None:
        """The network calls it when the server is put at an address."""

    def fail_next_commit(self) -> None:
        self._commits_to_fail += 1

    def lose_next_response(self) -> None:
        """The next call that commits takes effect, and then raises Unavailable."""
        self._responses_to_lose += 1

    def defer_writes(self, count: int) -> None:
        """So many of the next records are not written, and get the result `retry`."""
        self._writes_to_defer += count

    def take_deferrals(self, writes: int) -> int:
        """How many of a call's first writes are deferred."""
        count = min(self._writes_to_defer, writes)
        self._writes_to_defer -= count
        return count

    def clear_faults(self) -> None:
        """Come up, and drop the faults that have not struck yet."""
        self._commits_to_fail = self._responses_to_lose = self._writes_to_defer = 0
        self.come_up()

    def before_commit(self) -> None:
        if self._commits_to_fail:
            self._commits_to_fail -= 1
            raise Unavailable("The commit has failed.")

    def after_commit(self) -> None:
        if self._responses_to_lose:
            self._responses_to_lose -= 1
            raise Unavailable("The connection was lost before the response came.")


class Network:
    """Within `with`, it serves the hub files in a folder and below it.

    The hooks may raise any exception, and may let other tasks or the application work.  `after_call` is left out if the
    call fails.
    """

    def __init__(self, folder: Path, clock: Clock = SYSTEM_CLOCK) -> None:
        self.folder, self.clock = folder.absolute(), clock
        self.servers: dict[str, Server] = {}  # by address
        self.before_call: Callable[[Call], None] = lambda call: None
        self.after_call: Callable[[Call], None] = lambda call: None
        self._numbers = itertools.count(1)

    def __enter__(self) -> Self:
        if _open_networks.setdefault(self.folder, self) is not self:
            raise ValueError(f"Another simulation runs in {self.folder}. Give each a folder of its own.")
        return self

    def __exit__(self, *error: object) -> None:
        del _open_networks[self.folder]

    @staticmethod
    def of_folder(folder: Path) -> Network:
        """Raises Unavailable if there is none."""
        for candidate in (folder.absolute(), *folder.absolute().parents):
            if candidate in _open_networks:
                return _open_networks[candidate]
        raise Unavailable(f"No simulation runs in {folder}. Open a Network for the folder of the hub file.")

    def __getitem__(self, address: str) -> Server:
        return self.servers[address]

    def __setitem__(self, address: str, server: Server) -> None:
        """The connections to a server that had the address break."""
        if address in self.servers:
            self.servers[address].restart()
        server.take_address()
        self.servers[address] = server

    def next_number(self) -> int:
        """They ascend, and are the same in every replay."""
        return next(self._numbers)
