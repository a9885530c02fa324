"""The process of one Loro document, which writes in rounds and imports the updates of the other documents."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable
from importlib import import_module
from multiprocessing.connection import Connection
from typing import Any

from crdtsync.devtools.bench.cluster.writes import Load, Write
from crdtsync.devtools.bench.processes import requests_of, serve_requests

Call = tuple[Callable[..., object], tuple[Any, ...]]


class Document:
    """The requests that the process accepts. A set is a map of its elements, and all registers are one map."""

    def __init__(self, load: Load) -> None:
        self._loro: Any = import_module("loro")
        self._document = self._loro.LoroDoc()
        self._load, self._names = load, load.names()
        self._registers = self._document.get_map("registers")
        container = self._document.get_map if load.type == "orset" else self._document.get_counter
        self._containers = [] if load.type == "lwwregister" else [container(name) for name in self._names]
        self._calls: list[Call] = []

    def prepare(self, member: int) -> None:
        """Build the list of this document's calls, so that the timed loop only makes them."""
        self._calls = [self._call_of(write) for write in self._load.of(member)]
        gc.collect()
        gc.freeze()

    def _call_of(self, write: Write) -> Call:
        if write.method == "set":
            return self._registers.insert, (self._names[write.key], write.argument)
        if write.method == "add":
            return self._containers[write.key].insert, (write.argument, True)
        return getattr(self._containers[write.key], write.method), (write.argument,)

    def merge(self, updates: list[bytes]) -> None:
        """Import the updates of other documents."""
        for update in updates:
            self._document.import_(update)

    def write(self, updates: list[bytes], first: int, last: int) -> bytes:
        """Import updates, make the writes `first` to `last` (exclusive), and return them as one update."""
        self.merge(updates)
        before = self._document.oplog_vv
        for call, arguments in self._calls[first:last]:
            call(*arguments)
        self._document.commit()
        return bytes(self._document.export(self._loro.ExportMode.Updates(before)))

    def cpu_seconds(self) -> float:
        """Return the processor time of the process."""
        return time.process_time()

    def values(self) -> list[Any]:
        """Return the value under each key, in the form that a node gives it."""
        if self._load.type == "lwwregister":
            found = self._registers.get_value()
            return [found.get(name) for name in self._names]
        return [set(each.keys()) if self._load.type == "orset" else each.value for each in self._containers]


def host_document(pipe: Connection, load: Load) -> None:
    """Create a document and serve requests. This runs in the child process."""
    serve_requests(pipe, requests_of(Document(load)))
