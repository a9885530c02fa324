"""Pairs the records that an API with generated ids has in common with the hub, before the first is read or written.

The rule is that for databases: two records are one if their `match` fields are equal, and a null, empty or repeated
value pairs nothing.  The digests are kept in a temporary file, so any size fits.  After a crash it starts again.
"""

from __future__ import annotations

import logging
import math
import sqlite3
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from typing import Any

from crdtsync.hub.connector import Notes, Unavailable
from crdtsync.hub.connectors.directions import is_two_way
from crdtsync.hub.connectors.http.poller import Poller
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import refs, shape
from crdtsync.hub.connectors.http.rest.pairs import WAIT_SECONDS, Pairs
from crdtsync.hub.connectors.http.rest.reader import Reader
from crdtsync.hub.connectors.http.rest.values import digest
from crdtsync.hub.spec import Flow

log = logging.getLogger("crdtsync.hub")

ONLY_ONES = "SELECT min(name) AS name, mark FROM {} WHERE mark IS NOT NULL GROUP BY mark HAVING count(*) = 1"
PAIRS = f"SELECT k.name, i.name FROM ({ONLY_ONES.format('keys')}) k JOIN ({ONLY_ONES.format('ids')}) i USING (mark)"
ASK_AGAIN_SECONDS = 30  # after which a listing that showed no record is tried again as proof of the credentials

HubRecords = Callable[[Flow], Iterable[tuple[str, dict[str, Any]]]]  # see `Connector.existing_records`


class ExistingRecords:
    """Pairs the records of one resource with local ids.  The resources to which it refers have to be paired first."""

    def __init__(self, reader: Reader, flows: Sequence[Flow], notes: Notes, others: Sequence[Poller]) -> None:
        """`others` list the system's other resources."""
        self._resource, self._flow, self._parents = reader.resource, reader.resource.flow, dict(reader.parents)
        self._notes, self._others, self._pairs = notes, others, Pairs(notes, self._flow)
        self._note = f"compared/{self._flow.entity}/{self._flow.resource}"
        is_read = is_two_way(self._flow, flows)
        self._is_two_way = is_read and any(each.outbound and each.link == self._flow.link for each in flows)
        # A flow that only writes looks each record up by `unique` anyway.
        self._paths = shape.match_paths(self._flow) or (shape.unique_path(self._flow) if is_read else {})

    def pair(self, hub_records: HubRecords) -> None:
        """It does nothing once it has succeeded.  Raises Unavailable."""
        if self._notes.get(self._note):
            return
        lock = self._notes.shared(self._note, threading.Lock)
        if not lock.acquire(timeout=WAIT_SECONDS):
            raise Unavailable(f"It waits while the records of {self._flow.resource} are compared with the hub's.")
        try:
            if not self._notes.get(self._note):
                if self.has_records_to_compare():
                    self._compare(hub_records)
                self._notes.put(self._note, True)
        finally:
            lock.release()

    def has_records_to_compare(self) -> bool:
        """Raises Unavailable if the listing is empty, and that may be due to a bad token."""
        flow = self._flow
        could_double = self._paths or (self._is_two_way and flow.backfill)
        if not (flow.options.shares_records and could_double):
            return False
        if self._resource.first_record() is not None:
            return True
        if self._another_lists_records():
            return False
        raise self._empty_listing()

    def _another_lists_records(self) -> bool:
        """That proves the credentials.  The misses are shared, so that many empty resources do not each ask all."""
        missed_at = self._notes.shared("listings without records", dict[str, float])
        for other in self._others:
            if time.monotonic() - missed_at.get(other.url, -math.inf) > ASK_AGAIN_SECONDS:
                with suppress(Unavailable):
                    if next(other.pages(other.url, warns=False))[0].records:
                        return True
                missed_at[other.url] = time.monotonic()
        return False

    def _compare(self, hub_records: HubRecords) -> None:
        flow = self._flow
        with closing(sqlite3.connect("")) as db:
            db.executescript("CREATE TABLE keys (name, mark); CREATE TABLE ids (name PRIMARY KEY, mark);")
            if db.executemany("INSERT INTO keys VALUES (?, ?)", self._hub_marks(hub_records)).rowcount < 1:
                return
            db.executemany("INSERT OR REPLACE INTO ids VALUES (?, ?)", self._api_marks())  # two pages may have one
            if self._resource.first_record() is None:  # the token may have expired between two pages
                raise self._empty_listing()
            if db.execute("SELECT count(*) > 0 AND count(mark) = 0 FROM ids").fetchone()[0]:
                raise self._resource.poller.failure(
                    f"lists no record with `{'` and `'.join(self._paths.values())}`, so none could be paired. Correct "
                    "`match` or `map`. If the hub has none of its records, set shares_records = false"
                )
            count = sum(self._claim(key, ref) for key, ref in db.execute(PAIRS))
        log.info("%s: records that %s has in common with the hub: %d", flow.name, flow.system, count)

    def _empty_listing(self) -> Unavailable:
        return self._resource.poller.failure(
            "lists no records, so the first start waits. Check the credentials, since some APIs answer a bad token "
            "like this, and their records would be doubled. If it really has none, set shares_records = false in "
            f"{self._flow.name}"
        )

    def _hub_marks(self, hub_records: HubRecords) -> Iterator[tuple[str, str | None]]:
        flow = self._flow
        for key, values in hub_records(flow):
            if not self._paths:
                raise Unavailable(
                    f"{flow.system} and the hub both have records of {flow.entity}, and those that they have in common "
                    f"would be doubled. Set `match` in [entities.{flow.entity}] to the fields that identify one, such "
                    "as an email address. If they have none in common, set shares_records = false in the flow."
                )
            yield key, _mark([values.get(name) for name in self._paths])

    def _api_marks(self) -> Iterator[tuple[str, str | None]]:
        resource = self._resource
        for page, _ in resource.poller.pages(resource.poller.url, rechecks=True):
            for record in page.records:
                if (ref := resource.ref_of(record)) is not None and not resource.is_deleted(record):
                    yield ref, _mark([self._value(record, path) for path in self._paths.values()])

    def _value(self, record: Any, path: str) -> Any:
        """As the hub would have it."""
        value = search(path, record)
        return self._parents[path].key_of(str(value)) if path in self._parents and value is not None else value

    def _claim(self, key: str, ref: str) -> bool:
        return self._pairs.id_of(key) in (None, refs.id_in(ref)) and self._pairs.claim(key, ref) == key


def _mark(values: list[Any]) -> str | None:
    return None if any(value in (None, "") for value in values) else digest(values)
