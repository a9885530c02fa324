"""A cache that the hub fills and reads back.  A flow's `resource` names a space of keys."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from copy import deepcopy
from typing import Any

from crdtsync.devtools.hub_sim.systems.connector import MemoryConnector
from crdtsync.devtools.hub_sim.systems.journal import Author, Cause, Change, Row
from crdtsync.devtools.hub_sim.systems.network import Network, Server
from crdtsync.hub.connector import Page, Problem, Result, Write
from crdtsync.hub.connectors.documents import stored_event
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.spec import Flow


class Cache(Server):
    TYPE = "crdtsync.devtools.hub_sim.systems.cache:CacheConnector"

    def __init__(self, network: Network, *, checks_versions: bool = True) -> None:
        """`checks_versions`: like an index, and unlike Redis, it ignores a write that is older than one it has had."""
        super().__init__(network)
        self.checks_versions = checks_versions
        self.journal: list[Change] = []
        self.epoch = network.next_number()
        self.spaces: dict[str, dict[str, Row]] = defaultdict(dict)  # by resource and key
        self.versions: dict[tuple[str, str], int] = {}  # likewise.  That of a deletion stays

    def records(self, resource: str) -> dict[str, Row]:
        """By key.  Each has its key's columns too."""
        return dict(self.spaces[resource])

    def put(self, resource: str, key: str, record: Row | None, by: Author, cause: Cause = "write") -> None:
        """None removes the key."""
        before, record = self.spaces[resource].pop(key, None), deepcopy(record)
        if record is not None:
            self.spaces[resource][key] = record
        if before or record:
            time, transaction = self.network.clock.time(), str(self.network.next_number())
            self.journal.append(Change(resource, before, record, by, cause, time, transaction))

    def flush(self) -> None:
        for resource, records in list(self.spaces.items()):
            for key in list(records):
                self.put(resource, key, None, "accident", "flush")
        self.versions.clear()
        self.epoch = self.network.next_number()


class CacheConnector(MemoryConnector[Cache]):
    scans_cheaply = True
    keeps_only_copies = True

    def validate(self) -> list[Problem]:
        message = 'A cache cannot be a source. Use direction = "out".'
        return [Problem(message, flow, "direction") for flow in self.flows if flow.inbound]

    def identity(self) -> Identity:
        is_empty = not any(self.server.spaces[flow.resource] for flow in self.flows)
        return Identity({}, self.address, is_empty=is_empty, instance=str(self.server.process))

    def data_epoch(self, flow: Flow) -> str:
        return str(self.server.epoch)

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        while True:
            records = self.server.records(flow.resource)
            keys = sorted(key for key in records if position is None or key > position)[: self.server.page_rows]
            if not keys:
                return
            position = keys[-1]
            yield Page([stored_event(flow, key, deepcopy(records[key])) for key in keys], position)

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        cache = self.server
        for write in writes:
            place = (flow.resource, write.key)
            if write.forced or not cache.checks_versions or write.version >= cache.versions.get(place, 0):
                cache.versions[place] = write.version
                cache.put(flow.resource, write.key, None if write.deleted else write.record, "hub")
        return [Result() for _ in writes]

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        return [self._whole_row(flow, write.key) for write in writes]

    def _whole_row(self, flow: Flow, key: str) -> WholeRow | None:
        if (record := self.server.spaces[flow.resource].get(key)) is None:
            return None
        return WholeRow(stored_event(flow, key, deepcopy(record)).data, [key, deepcopy(record)])

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        for key, record in contents:
            self.server.put(flow.resource, key, record, "hub", "put_back")
        return [Result() for _ in contents]
