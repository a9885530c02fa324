"""A node in a child process, controlled by a benchmark."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import islice, repeat
from multiprocessing.connection import Connection
from pathlib import Path
from random import Random
from typing import Any

import crdtsync
from crdtsync.devtools.bench import datasets
from crdtsync.devtools.bench.adapters.embedded import put, put_records
from crdtsync.devtools.bench.processes import ChildProcess, requests_of, serve_requests
from crdtsync.node import Node

LISTEN = "127.0.0.1:0"
BATCH = 1000  # registers per batch
VALUE_BYTES = 20
VALUES: dict[str, Callable[[Random], str | bytes]] = {  # generators of distinct values of VALUE_BYTES
    "digits": lambda rng: f"{rng.randrange(10**VALUE_BYTES):0{VALUE_BYTES}}",  # like prices, times and ids
    "bytes": lambda rng: rng.randbytes(VALUE_BYTES),  # incompressible
}


class NodeRequests:
    """The requests that the child process accepts."""

    def __init__(self, node: Node) -> None:
        self.node = node

    def address(self) -> str:
        return self.node.address

    def fill(self, first: int, last: int, kind: str, seed: int) -> None:
        """Set registers `first` to `last` (exclusive) in batches, to random values of one kind from VALUES."""
        rng = Random(seed)
        fill_each(self.node, first, (VALUES[kind](rng) for _ in range(first, last)))

    def fill_records(self, count: int, seed: int) -> None:
        """Write short records in batches."""
        for page in datasets.in_pages(datasets.short_records(Random(seed), count), BATCH):
            put_records(self.node, page)

    def wait_for(self, token: str, timeout: float) -> None:
        self.node.wait_for(token, timeout)

    def token(self) -> str:
        return self.node.token()

    def digest(self) -> str:
        return self.node.digest()

    def counters(self) -> dict[str, int]:
        """Return the node's counters."""
        counters: dict[str, int] = self.node.status()["counters"]
        return counters


def host(pipe: Connection, directory: str, settings: dict[str, Any]) -> None:
    """Open a node and serve requests. This runs in the child process."""
    with crdtsync.open(directory, **settings) as node:
        serve_requests(pipe, requests_of(NodeRequests(node)))


def hosted(directory: Path, **settings: Any) -> ChildProcess:
    """Start a node in a child process, listening on loopback."""
    return ChildProcess(host, str(directory), {"listen": LISTEN, **settings})


def key_of(number: int) -> str:
    """Return the key of a register."""
    return f"object:{number:09}"


def fill(node: Node, first: int, last: int, value: str) -> None:
    """Set registers `first` to `last` (exclusive) to one value, in batches."""
    fill_each(node, first, repeat(value, last - first))


def fill_each(node: Node, first: int, values: Iterable[str | bytes]) -> None:
    """Set consecutive registers from `first` to `values`, in batches."""
    numbered = enumerate(values, first)
    while batch := list(islice(numbered, BATCH)):
        put(node, [key_of(number) for number, _ in batch], [value for _, value in batch])
