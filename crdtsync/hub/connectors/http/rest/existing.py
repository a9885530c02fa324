"""Pairs the records that an API with generated ids has in common with the hub, before the first is read or written.

The rule is that for databases: two records are one if their `match` fields are equal, and a null, empty or repeated
value pairs nothing.  The digests are kept in a temporary file, so any size fits.  After a crash it starts again.
"""

from __future__ import annotations

import logging
import sqlite3
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from typing import Any

from crdtsync.hub.connector import Notes, Unavailable
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import shape
from crdtsync.hub.connectors.http.rest.pairs import WAIT_SECONDS, Pairs
from crdtsync.hub.connectors.http.rest.reader import Reader
from crdtsync.hub.connectors.http.rest.values import digest
from crdtsync.hub.spec import Flow

log = logging.getLogger("crdtsync.hub")

ONLY_ONES = "SELECT min(name) AS name, mark FROM {} WHERE mark IS NOT NULL GROUP BY mark HAVING count(*) = 1"
PAIRS = f"SELECT k.name, i.name FROM ({ONLY_ONES.format('keys')}) k JOIN ({ONLY_ONES.format('ids')}) i USING (mark)"

HubRecords = Callable[[Flow], Iterable[tuple[str, dict[str, Any]]]]  # see `Connector.existing_records`


class ExistingRecords:
    """Of one resource with local ids.  The resources to which it refers have to be paired first."""

    def __init__(self, reader: Reader, flows: Sequence[Flow], notes: Notes, hub_records: HubRecords) -> None:
        self._resource, self._flow, self._parents = reader.resource, reader.resource.flow, dict(reader.parents)
        self._notes, self._hub_records, self._pairs = notes, hub_records, Pairs(notes, self._flow)
        self._note = f"compared/{self._flow.entity}/{self._flow.resource}"
        is_read = shape.is_read(self._flow, flows)
        self._is_two_way = is_read and any(each.outbound and each.link == self._flow.link for each in flows)
        # A flow that only writes looks each record up by `unique` anyway.
        self._paths = shape.match_paths(self._flow) or (shape.unique_path(self._flow) if is_read else {})

    def pair(self) -> None:
        """It does nothing once it has succeeded.  Raises Unavailable."""
        if self._notes.get(self._note):
            return
        lock = self._notes.shared(self._note, threading.Lock)
        if not lock.acquire(timeout=WAIT_SECONDS):
            raise Unavailable(f"It waits while the records of {self._flow.resource} are compared with the hub's.")
        try:
            if not self._notes.get(self._note):
                self._compare()
                self._notes.put(self._note, True)
        finally:
            lock.release()

    def _compare(self) -> None:
        flow = self._flow
        could_double = self._paths or (self._is_two_way and flow.backfill)
        if not (flow.options.shares_records and could_double):
            return
        self._require_records()
        with closing(sqlite3.connect("")) as db:
            db.executescript("CREATE TABLE keys (name, mark); CREATE TABLE ids (name PRIMARY KEY, mark);")
            if db.executemany("INSERT INTO keys VALUES (?, ?)", self._hub_marks()).rowcount < 1:
                return
            db.executemany("INSERT OR REPLACE INTO ids VALUES (?, ?)", self._api_marks())  # two pages may have one
            self._require_records()  # the token may have expired between two pages
            if db.execute("SELECT count(*) > 0 AND count(mark) = 0 FROM ids").fetchone()[0]:
                raise self._resource.poller.failure(
                    f"lists no record with `{'` and `'.join(self._paths.values())}`, so none could be paired. Correct "
                    "`match` or `map`. If the hub has none of its records, set shares_records = false"
                )
            count = sum(self._claim(key, id) for key, id in db.execute(PAIRS))
        log.info("%s: records that %s has in common with the hub: %d", flow.name, flow.system, count)

    def _require_records(self) -> None:
        if self._resource.first_record() is None:
            raise self._resource.poller.failure(
                "lists no records. Check the credentials, since some APIs answer a bad token like this, and their "
                f"records would be doubled. If it really has none, set shares_records = false in {self._flow.name}"
            )

    def _hub_marks(self) -> Iterator[tuple[str, str | None]]:
        flow = self._flow
        for key, values in self._hub_records(flow):
            if not self._paths:
                raise Unavailable(
                    f"{flow.system} and the hub both have records of {flow.entity}, and those that they have in common "
                    f"would be doubled. Set `match` in [entities.{flow.entity}] to the fields that identify one, such "
                    "as an email address. If they have none in common, set shares_records = false in the flow."
                )
            yield key, _mark([values.get(name) for name in self._paths])

    def _api_marks(self) -> Iterator[tuple[str, str | None]]:
        resource = self._resource
        for page, _ in resource.poller.pages(resource.poller.url):
            for record in page.records:
                if (id := resource.id_of(record)) is not None and not resource.is_deleted(record):
                    yield id, _mark([self._value(record, path) for path in self._paths.values()])

    def _value(self, record: Any, path: str) -> Any:
        """As the hub would have it."""
        value = search(path, record)
        return self._parents[path].key_of(str(value)) if path in self._parents and value is not None else value

    def _claim(self, key: str, id: str) -> bool:
        return self._pairs.id_of(key) in (None, id) and self._pairs.claim(key, id) == key


def _mark(values: list[Any]) -> str | None:
    return None if any(value in (None, "") for value in values) else digest(values)
