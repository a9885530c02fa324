"""Lists a system's records for a comparison, and skips the ranges of keys that cannot differ.

A range cannot differ if it agreed in an earlier listing, and neither the system's checksum of it nor the store's rows
of its records have changed since.  While the change log shows that no record has changed, the rows need not be read.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import xxhash
from msgspec.structs import replace

from crdtsync.hub.connector import Connector, Event, Range
from crdtsync.hub.kit.connector_faults import check_page, check_range
from crdtsync.hub.kit.data_versions import data_version
from crdtsync.hub.kit.turns import in_turn
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations.sides import Side, StoredRows
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.partitions.keys import own_events
from crdtsync.hub.store.logs.change_log import ChangeLog, SegmentEnd
from crdtsync.hub.store.state import State

JOINED_MAX = 500  # neighbouring ranges with no more records than this become one


@dataclass(slots=True)
class KnownRange:
    """A range of a system's keys, which begins where the one before it ends.  It takes a few bytes for each record."""

    end: Any = None  # see `Range.end`
    size: int = 0
    checksum: str = ""
    agreed: bool = False  # set by the comparison
    packed_keys: bytes = b""
    rows_digest: int = 0  # of the store's rows with which it was compared; set by the comparison
    is_full: bool = False  # the system has cut it short
    data_version: str = ""  # of the system, before the range was last read

    @property
    def keys(self) -> list[str]:
        return unpack_keys(self.packed_keys)


@dataclass
class Known:
    """What earlier comparisons of a flow have learnt."""

    ranges: list[KnownRange] = field(default_factory=list)
    agreed_at: dict[str, SegmentEnd] | None = None  # the ends of the change log before the last one, if all agreed


@dataclass
class Listed:
    """A page of a listing."""

    asked: float  # the records are no older than this
    records: list[tuple[str, Event]] = field(default_factory=list)  # with their keys
    keyless: list[str] = field(default_factory=list)  # for each record without a readable key, the reason
    range: KnownRange | None = None
    is_skipped: bool = False  # its range cannot differ, so its records were not read
    strays: int = 0  # rows that were left out since they belong to no record now, as in the middle of a rename

    @cached_property
    def keys(self) -> list[str]:
        return self.range.keys if self.range and self.is_skipped else [key for key, _ in self.records]


class Listing:
    """It keeps the ranges of `known` up to date.  Without that, everything is read."""

    def __init__(self, store: State, side: Side, connector: Connector, known: Known | None) -> None:
        self._store, self._side, self._connector = store, side, connector
        self._ranges = known.ranges if known else None
        self.log_ends = ChangeLog(store).ends(side.flow.entity)
        # No record has changed since all agreed.  A log that retention has emptied cannot show that.
        self.is_store_unchanged = known is not None and bool(self.log_ends) and known.agreed_at == self.log_ends
        self.total: int | None = None  # roughly, if the system says

    def pages(self) -> Iterator[Listed]:
        """Raises NotImplementedError if the system cannot list the flow's records."""
        if not self._connector.lists_records(self._side.flow):
            raise NotImplementedError
        if self._ranges is not None and self._connector.can("read_range"):
            try:
                yield from self._by_ranges(self._ranges)
                return
            except NotImplementedError:
                self._ranges.clear()
        yield from self._by_scan(self._side.flow)

    def second_look(self) -> Iterator[Listed]:
        """Like `pages`.  A partition picks its records from all, so that no deletion rests on a system's filter."""
        flow = self._side.flow
        return self.pages() if flow.own_keys is None else self._by_scan(replace(flow, own_keys=None))

    def _by_scan(self, flow: Flow) -> Iterator[Listed]:
        asked = self._store.clock.time()  # a scan may read all its pages from one snapshot
        for page in self._connector.scan(flow, None):
            check_page(page, "scan")
            self.total = self.total if page.total is None else page.total
            yield self._keyed(page.events, asked)

    def _by_ranges(self, ranges: list[KnownRange]) -> Iterator[Listed]:
        ranges[:] = _joined(ranges) or [KnownRange()]
        index, after, began = 0, None, self._store.clock.time()
        has_catalogue = self._connector.can("catalogue")
        version = data_version(self._connector.catalogue(), self._store.clock) if has_catalogue else ""
        while index < len(ranges):
            known, asked = ranges[index], self._store.clock.time()
            may_skip = known.agreed and (self.is_store_unchanged or self._has_same_rows(known))
            checksum = known.checksum if may_skip else ""
            # A record that is new to the hub is never taken for missing without a read.
            if checksum and self.is_store_unchanged and version and version == known.data_version:
                found, asked = Range(known.end, checksum, None), began
            else:
                found = self._connector.read_range(self._side.flow, after, known.end, checksum)
                check_range(found, after, known.end, checksum)
            if found.events is None:
                known.data_version = version
                yield Listed(asked, range=known, is_skipped=True)
            else:
                page = self._keyed(found.events, asked)
                page.range = self._known_range(page, found.end, found.checksum)
                page.range.data_version = version
                page.range.is_full = found.end != known.end
                rest = [KnownRange(known.end)] if page.range.is_full else []
                ranges[index : index + 1] = [page.range, *rest]
                yield page
            index, after = index + 1, ranges[index].end

    def _known_range(self, page: Listed, end: Any, checksum: str) -> KnownRange:
        return KnownRange(end, len(page.records) + len(page.keyless), checksum, False, pack_keys(page.keys))

    @in_turn()
    def _has_same_rows(self, known: KnownRange) -> bool:
        return digest_of(self._side.stored_rows(self._store, known.keys)) == known.rows_digest

    @in_turn()
    def _keyed(self, events: list[Event], asked: float) -> Listed:
        page = Listed(asked)
        events = list(own_events(self._side.route, events))
        for key, event in zip(self._side.packed_keys(events), events, strict=True):
            if event.deleted:
                continue
            try:
                page.records.append((key or self._side.key(event), event))
            except Invalid as error:
                if not self._side.leaves_out(event):
                    page.keyless.append(str(error))
            if event.time is None:
                event.time = asked
        located = self._side.located(self._store, page.records)
        page.records, page.strays = located, len(page.records) - len(located)
        return page


def pack_keys(keys: list[str]) -> bytes:
    return zlib.compress("\0".join(keys).encode(), 1) if keys else b""


def unpack_keys(packed: bytes) -> list[str]:
    return zlib.decompress(packed).decode().split("\0") if packed else []


def digest_of(rows: StoredRows) -> int:
    return xxhash.xxh3_64_intdigest(b"\0".join([row or b"" for row in rows]))


def _joined(ranges: list[KnownRange]) -> list[KnownRange]:
    """Inserts split ranges and deletions empty them, so small ones are put together again."""
    joined: list[KnownRange] = []
    for each in ranges:
        if joined and not (joined[-1].is_full or each.is_full) and joined[-1].size + each.size <= JOINED_MAX:
            joined[-1] = KnownRange(each.end, joined[-1].size + each.size)
        else:
            joined.append(each)
    return joined
