"""Bulk indexing with external versions.

A deletion removes the document, so that no search finds it.  The server forgets a deleted document's version after
a minute or a restart, and would then accept a late write.  So each deletion also leaves a tombstone in a hidden index,
and a batch is compared with the tombstones before it is sent.

An edit or a deletion by hand raises a document's version too.  A write that must overrule it is sent again with that
version.
"""

from __future__ import annotations

import hashlib
import re
import time
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, NamedTuple

import msgspec
from opensearchpy import RequestError, TransportError

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.connectors.opensearch.server import INDEX_ERRORS, PAGE, Server, reason_of
from crdtsync.hub.connectors.opensearch.settings import index_of
from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit.batching import chunks, within_size
from crdtsync.hub.kit.trace_context import batch_headers
from crdtsync.hub.spec import Flow

OK = Result()
ID_BYTES_MAX = 512  # a longer id fails the entire request
TOMBSTONE_MAPPINGS = {"properties": {"deleted_at": {"type": "date", "format": "epoch_second"}}}
# The first that the server accepts.  Serverless offerings refuse settings about shards.
TOMBSTONE_SETTINGS: tuple[dict[str, Any], ...] = (
    {"hidden": True, "number_of_shards": 1, "auto_expand_replicas": "0-1"},
    {"hidden": True},
    {},
)
CURRENT_VERSION = re.compile(r"current version \[(\d+)\] is higher")
FUTURE_SECONDS = 86_400  # the hub's versions are times in microseconds, so one further ahead is not the hub's


class Item(NamedTuple):
    place: int  # of its write in the batch
    actions: list[bytes]

    def size(self) -> int:
        return sum(map(len, self.actions))


class Tombstones:
    def __init__(self, server: Server) -> None:
        self._server, self.index, self._exists = server, server.settings.tombstone_index, False

    def versions(self, ids: list[str]) -> dict[str, int]:
        """Return the versions of those tombstones that exist, by id."""
        versions = {}
        for some in chunks(ids, PAGE):
            response = self._server.client.mget(
                index=self.index,
                body={"ids": some},
                _source="false",
                filter_path="docs._id,docs._version,docs.error.type,docs.error.reason",
            )
            for found in response["docs"]:
                if "_version" in found:
                    versions[found["_id"]] = found["_version"]
                elif "error" in found and found["error"]["type"] == "index_not_found_exception":
                    self._exists = False
                elif "error" in found:
                    raise self._server.item_failure(found["error"])
        return versions

    def create_index(self) -> None:
        if not self._exists and not self._server.client.indices.exists(index=self.index):
            self._create()
        self._exists = True

    def _create(self) -> None:
        for settings in TOMBSTONE_SETTINGS:
            body = {"settings": {"index": settings}, "mappings": TOMBSTONE_MAPPINGS}
            try:
                self._server.client.indices.create(index=self.index, body=body)
                return
            except RequestError as error:
                if error.error == "resource_already_exists_exception":
                    return
                if not settings:
                    raise


class Batch:
    """The writes of one call."""

    def __init__(self, server: Server, tombstones: Tombstones, flow: Flow, writes: Sequence[Write]) -> None:
        self._server, self._tombstones, self._flow, self._writes = server, tombstones, flow, writes
        self._index = index_of(flow)
        self._ids = [hashlib.sha256(f"{self._index}/{write.key}".encode()).hexdigest()[:32] for write in writes]
        self._results = [OK] * len(writes)
        self._overruled: dict[int, int] = {}  # by place, the higher version that the index has
        self.began_a_shard = False  # so the server may have created the index for this batch
        self.indexed = 0  # the documents that it has written

    def send(self) -> list[Result]:
        writes, ids = self._writes, self._ids
        may_be_late = [id for id, write in zip(ids, writes, strict=True) if not (write.deleted or write.forced)]
        deleted = self._tombstones.versions(may_be_late)
        self._send({n: write.version for n, write in enumerate(writes) if deleted.get(ids[n], -1) <= write.version})
        overruled, self._overruled = self._overruled, {}
        self._send(overruled)
        for place in self._overruled:
            self._results[place] = Result("retry", "Another program keeps changing the document.")
        return self._results

    def _send(self, versions: dict[int, int]) -> None:
        """Send the writes at these places, each with this version."""
        items = []
        for place, version in versions.items():
            try:
                if actions := self._actions(self._writes[place], version, self._ids[place]):
                    items.append(Item(place, actions))
            except (TypeError, ValueError) as error:
                self._results[place] = Result("rejected", f"The record cannot be indexed: {error}")
        for chunk in within_size(items, Item.size, self._server.settings.request_bytes_max):
            self._bulk(chunk)

    def _actions(self, write: Write, version: int, tombstone: str) -> list[bytes]:
        """The actions of a bulk request for one write.  Raises TypeError or ValueError."""
        if not 0 < len(write.key.encode()) <= ID_BYTES_MAX:
            if write.deleted:
                return []
            raise ValueError(f"its key must have 1 to {ID_BYTES_MAX} bytes.")
        # An equal version is accepted, so that a backfill can rewrite a document after the flow's `map` has changed.
        target = {"_index": self._index, "_id": write.key, "version": version, "version_type": "external_gte"}
        if write.deleted:
            self._tombstones.create_index()
            marker = {**target, "_index": self._tombstones.index, "_id": tombstone, "version": write.version}
            return [_lines({"index": marker}, {"deleted_at": int(write.time)}), _lines({"delete": target})]
        action = _lines({"index": target}, _with_numbers(write.record))
        if len(action) > self._server.settings.request_bytes_max:
            raise ValueError(f"it has {len(action):,} bytes. Raise `request_bytes_max`.")
        return [action]

    def _bulk(self, items: list[Item]) -> None:
        body = b"".join(action for item in items for action in item.actions)
        shown = "items.*.status,items.*.error,items.*._seq_no"
        try:
            response = self._server.client.bulk(body=body, headers=batch_headers.get(), filter_path=shown)
        except TransportError as error:
            if error.status_code != 413:
                raise
            if len(items) == 1:
                reason = f"The server refuses a request of {len(body):,} bytes."
                self._results[items[0].place] = Result("rejected", reason)
            else:
                self._bulk(items[: len(items) // 2])
                self._bulk(items[len(items) // 2 :])
            return
        places = [item.place for item in items for _ in item.actions]
        for place, answer in zip(places, response["items"], strict=True):
            ((action, outcome),) = answer.items()
            self.began_a_shard |= outcome.get("_seq_no") == 0
            if "error" in outcome:
                self._note_error(place, action, outcome["status"], outcome["error"])
            elif not self._writes[place].deleted:
                self.indexed += 1

    def _note_error(self, place: int, action: str, status: int, error: dict[str, Any]) -> None:
        write = self._writes[place]
        if status == 409:  # the index has a higher version
            found, is_tombstone = CURRENT_VERSION.search(error.get("reason", "")), write.deleted and action == "index"
            if found and not is_tombstone and (write.forced or int(found[1]) / 1e6 > time.time() + FUTURE_SECONDS):
                self._overruled[place] = int(found[1])
        elif error.get("type") in INDEX_ERRORS:
            raise self._server.item_failure(error)
        else:
            reason = error.get("type", "") if self._flow.pii else reason_of(error)  # a reason quotes the value
            self._results[place] = Result("retry" if status == 429 or status >= 500 else "rejected", reason)


def _lines(*values: Any) -> bytes:
    return b"".join([jsontext.dumps(value) + b"\n" for value in values])


def _with_numbers(value: Any) -> Any:
    """Decimals as JSON numbers.  Each has a fraction, or a first price of 25 would make the field an integer."""
    if isinstance(value, dict):
        return {name: _with_numbers(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_with_numbers(item) for item in value]
    if not isinstance(value, Decimal):
        return value
    if not value.is_finite():
        raise ValueError(f"{value} is not a number that an index can hold.")
    text = str(value)
    return msgspec.Raw(f"{text}.0" if text.lstrip("-").isdigit() else text)
