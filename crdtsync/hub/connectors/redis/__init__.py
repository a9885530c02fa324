"""Redis: invalidates or fills a cache, and reads and writes streams."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from crdtsync.hub.capabilities import CanIdentify, CanLookUp, CanScan, CanStream, CanWrite
from crdtsync.hub.connector import Connector, Page, Problem, Result, Write
from crdtsync.hub.connectors.redis import cache, identity, losses, streams, whole_rows
from crdtsync.hub.connectors.redis.client import Client, pack, pairs
from crdtsync.hub.connectors.redis.settings import RedisOptions, RedisSettings
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.spec import Flow, System

OK = Result()
CACHE_BATCH_SIZE = 2000  # more than a page of a database's log, so that the stream need not wait for a second batch
MODE_OF = {"store_as": "write-through", "ttl": "write-through"}
MODE_OF |= dict.fromkeys(("format", "body_field", "max_length", "start"), "stream")


class Redis(Connector, CanStream, CanScan, CanWrite, CanIdentify, CanLookUp):
    Settings = RedisSettings
    Options = RedisOptions
    serves_partitions = True
    scans_cheaply = True
    keeps_only_copies = True

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        super().__init__(system, flows, folder)
        self.client = Client(self.settings, folder)
        self._witnesses: dict[str, losses.Witnesses] = {}

    @classmethod
    def defaults(cls, flow: Mapping[str, Any]) -> dict[str, Any]:
        if flow.get("direction") != "out":
            return {"mode": "stream", "backfill": False}
        return {} if flow.get("mode") == "stream" else {"batch_size": CACHE_BATCH_SIZE}

    @classmethod
    def takes_packed_writes(cls, flow: Flow) -> bool:
        return flow.options.mode == "invalidate" or (flow.options.mode == "write-through" and cache.uses_mset(flow))

    def validate(self) -> list[Problem]:
        return [Problem(message, flow, key) for flow in self.flows for key, message in self._mistakes(flow)]

    def _mistakes(self, flow: Flow) -> Iterator[tuple[str, str]]:
        mode, plain = flow.options.mode, RedisOptions()
        for key, needed in MODE_OF.items():
            if mode != needed and getattr(flow.options, key) != getattr(plain, key):
                yield key, f'`{key}` needs mode = "{needed}".'
        if mode == "write-through" and not flow.creates:
            yield "creates", 'Write-through always creates keys. Remove `creates`, or use mode = "invalidate".'
        if mode != "stream" and flow.inbound:
            yield "mode", 'A cache cannot be a source. Use direction = "out", or mode = "stream".'
        elif mode != "stream" and flow.resource and flow.resource.count("{key}") != 1:
            yield "resource", '`resource` is the template of the keys. Put {key} in it once, as in "product:{key}".'
        elif mode == "stream" and not flow.resource:
            yield "resource", "Name the stream with `resource`."
        elif flow.outbound and any(other.inbound and other.resource == flow.resource for other in self.flows):
            yield "direction", "The hub would read its own entries. Use one stream for each direction."

    def check(self) -> list[Problem]:
        server = pairs(self.client.call(("HELLO", 2))[0])
        problems = []
        if server["mode"] != b"standalone" or server["role"] != b"master":
            what = "replica" if server["mode"] == b"standalone" else f"{server['mode'].decode()} node"
            problems.append(Problem(f"This server is a {what}. Point `url` at a standalone primary.", key="url"))
        for flow in self.flows if not problems else ():
            if flow.options.mode == "stream":
                kind = self.client.call(("TYPE", flow.resource))[0].decode()
                if kind not in ("stream", "none"):
                    problems.append(Problem(f"{flow.resource} is a {kind}. Name a stream.", flow, "resource"))
        return problems

    def can(self, method: str) -> bool:
        if method in ("scan", "data_epoch", "look_up", "put_back"):
            return any(flow.options.mode == "write-through" for flow in self.flows)
        if method == "identity":  # appending destroys nothing
            return any(flow.inbound or flow.options.mode != "stream" for flow in self.flows)
        return super().can(method)

    def stream(self, position: Any) -> Iterator[Page]:
        inbound = [flow for flow in self.flows if flow.inbound]
        group = self.settings.group or f"crdtsync-{self.system.name}"
        self.stored_inventory.note(*(streams.group_object(flow.resource, group) for flow in inbound))
        return streams.Reader(self.client, inbound, group, self.settings.claim_after).pages(position)

    def lists_records(self, flow: Flow) -> bool:
        return bool(flow.options.mode == "write-through")

    def records_expire(self, flow: Flow) -> bool:
        return bool(flow.options.ttl) or losses.may_evict(self.client)

    def data_epoch(self, flow: Flow) -> str:
        if not self.lists_records(flow):
            raise NotImplementedError(f'{flow.name} cannot be read back: it does not have mode = "write-through".')
        lost = 0 if self.records_expire(flow) else self._witnesses_of(flow).losses()
        return f"{losses.server_epoch(self.client)}:{lost}"

    def identity(self) -> Identity:
        return identity.identity(self.client, self.flows)

    def _witnesses_of(self, flow: Flow) -> losses.Witnesses:
        if flow.name not in self._witnesses:
            self._witnesses[flow.name] = losses.Witnesses(self.client, flow, self.stored_notes)
        return self._witnesses[flow.name]

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        if flow.options.mode == "write-through":
            yield from cache.scan(self.client, flow, position or 0)
        elif flow.outbound:
            raise NotImplementedError(f'{flow.name} cannot be read back: it does not have mode = "write-through".')

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        mode, results = flow.options.mode, [OK] * len(writes)
        if mode == "invalidate":
            self.client.call(*[cache.remove(flow, writes)] if writes else ())
            return results
        if mode == "stream" and (erased := {write.key.encode() for write in writes if write.erase}):
            streams.erase(self.client, flow.resource, erased)
        if mode == "write-through" and (deletions := [write for write in writes if write.deleted]):
            self._witnesses_of(flow).release(deletions)
        commands = streams.append if mode == "stream" else cache.packed_store
        try:
            packed = commands(flow, writes)
        except (TypeError, ValueError):  # find the records at fault, and send the others
            packed = []
            for index, write in enumerate(writes):
                try:
                    packed += commands(flow, [write])
                except (TypeError, ValueError) as error:
                    results[index] = Result("rejected", f"The record cannot be encoded: {error}")
        if mode == "stream" and packed:
            streams.send(self.client, flow, packed)
        else:
            self.client.transaction(packed)
        return results

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        if flow.options.mode != "write-through":
            raise NotImplementedError(f"{flow.name} only appends or invalidates.")
        return whole_rows.look_up(self.client, flow, writes)

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        self.client.transaction([pack(command) for content in contents for command in whole_rows.restoring(content)])
        return [OK] * len(contents)

    def close(self) -> None:
        self.client.close()
