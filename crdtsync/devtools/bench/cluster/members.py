"""The process of one member: it embeds a node, or it is a client of a node that is already running."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Connection
from typing import Any

import crdtsync
from crdtsync.client.admin import AdminClient
from crdtsync.devtools.bench.cluster.writes import Load
from crdtsync.devtools.bench.processes import requests_of, serve_requests
from crdtsync.errors import CrdtsyncError, Overloaded, WaitTimeout

LISTEN = "127.0.0.1:0"
CONVERGE_TIMEOUT = 600.0  # seconds for a member to receive the writes of another
PROBE_TIMEOUT = 30.0  # seconds for a single write to arrive
LINK_TIMEOUT = 60.0  # seconds for new nodes to reach each other
POLL_SECONDS = 0.02


class Member:
    """The requests that a member's process accepts. `bucket` is a bucket of a node or of a client."""

    def __init__(self, store: Any, bucket: Any, load: Load) -> None:
        self._store, self._bucket, self._load = store, bucket, load
        self._handles = [getattr(bucket, load.type)(name) for name in load.names()]
        self._calls: list[tuple[Callable[[Any], object], int | str]] = []
        self._watcher: Any = None

    def prepare(self, member: int) -> None:
        """Build the list of this member's calls, so that the timed loop only makes them."""
        self._calls = [(getattr(self._handles[key], method), value) for key, method, value in self._load.of(member)]
        gc.collect()
        gc.freeze()  # the collector stays on, but does not traverse the prepared calls

    def write(self) -> str:
        """Make each write with a call of its own, and return a token that covers them."""
        for call, argument in self._calls:
            while True:
                try:
                    call(argument)
                    break
                except Overloaded:  # the call has already waited, and changed nothing
                    continue
        return str(self._bucket.token())

    def wait_for(self, tokens: list[str]) -> None:
        """Wait until the node has all writes that the tokens cover."""
        for token in tokens:
            self._store.wait_for(token, CONVERGE_TIMEOUT)

    def values(self) -> list[Any]:
        """Return the value under each key. A set is read in pages, since it may not fit into one response."""
        return [set(handle) if self._load.type == "orset" else handle.value for handle in self._handles]

    def watch(self) -> None:
        """Start to watch for probes. A watcher makes merging dearer, so this follows the timed writes."""
        self._watcher = self._bucket.watch(self._probe_key(""))

    def probe(self, number: int) -> int:
        """Write to a new key, and return when the write began, in ns of the monotonic clock."""
        handle = getattr(self._bucket, self._load.type)(self._probe_key(number))
        _, method, argument = next(self._load._replace(writes=1, keys=1).of(0))
        began = time.monotonic_ns()
        getattr(handle, method)(argument)
        return began

    def see(self, number: int) -> int | None:
        """Wait for a probe, and return when it became visible, or None if it did not."""
        while (change := self._watcher.next(PROBE_TIMEOUT)) is not None:
            if change.key == self._probe_key(number):
                return time.monotonic_ns()
        return None

    def _probe_key(self, number: int | str) -> str:
        return f"{self._load.prefix}probe:{number}"


class NodeMember(Member):
    """A member that embeds its node."""

    def address(self) -> str:
        """Return the address that other nodes join."""
        return str(self._store.address)

    def await_peers(self, count: int) -> None:
        """Wait until the node reaches `count` other members. Raises WaitTimeout."""
        deadline = time.monotonic() + LINK_TIMEOUT
        while len(set((status := self._store.status())["reachable"]) - {status["node"]}) < count:
            if time.monotonic() > deadline:
                raise WaitTimeout(f"A node did not reach its {count} peers in {LINK_TIMEOUT:g} s.")
            time.sleep(POLL_SECONDS)

    def cpu_seconds(self) -> float:
        """Return the processor time of all threads of the node."""
        return time.process_time()

    def bytes_sent(self) -> int:
        """Return the bytes that the node has sent to its peers."""
        return int(self._store.status()["counters"].get("bytes_sent", 0))


class ClientMember(Member):
    """A member that calls a running node."""

    def cpu_seconds(self) -> None:
        """Return None, because a node does not tell its clients how much processor time it uses."""

    def bytes_sent(self) -> int | None:
        """Return the bytes that the node has sent to its peers, or None if it does not show its status here."""
        with suppress(CrdtsyncError):
            return int(AdminClient(self._store).status()["counters"].get("bytes_sent", 0))
        return None


def host_node(pipe: Connection, directory: str, join: list[str], load: Load) -> None:
    """Open a node with the default settings and serve requests. This runs in the child process."""
    with crdtsync.open(directory, listen=LISTEN, join=join) as node:
        serve_requests(pipe, requests_of(NodeMember(node, node.bucket("default"), load)))


def host_client(pipe: Connection, address: str, settings: dict[str, Any], bucket: str, load: Load) -> None:
    """Connect to one node and serve requests. This runs in the child process."""
    with crdtsync.connect(address, **settings) as client:
        serve_requests(pipe, requests_of(ClientMember(client, client.bucket(bucket), load)))
