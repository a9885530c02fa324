"""Decodes and validates an incoming chunk of rows, byte by byte, before any of it is merged."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise, repeat
from typing import Any

import msgspec

from crdtsync.clocks.hybrid import STAMP_LAST
from crdtsync.clocks.vector import Clock
from crdtsync.config import Config
from crdtsync.datatypes import large_strings
from crdtsync.datatypes.expiry import is_plain_row
from crdtsync.datatypes.registry import TYPES
from crdtsync.errors import BadTransfer
from crdtsync.kernels import (
    LATEST,
    PRESENCE,
    VALUES,
    Entries,
    keys_unpack,
    listing_rows,
    part_check,
    part_distinct,
    part_rows,
    records_check,
    records_unpack,
    row_cell,
    row_latest,
    row_payloads,
    rows_beyond,
    rows_unpack,
)
from crdtsync.rows import values
from crdtsync.rows.keys import Parsed, is_extension, map_prefix, parse
from crdtsync.rows.packed import NO_ROWS, PackedRows, Row

NO_BOUND = 2**64 - 1
WRAPPER_BYTES_MAX = 2048  # extra bytes that an extension type may store in a list around a value, such as a rank


class ValidatedChunk(msgspec.Struct, frozen=True):
    """A fully validated chunk. Its keys, `rows`, `entries` and `local` leave out its packed records."""

    part: PackedRows
    last: list[int]  # for each actor in the chunk's table, the highest seq in any row; 0 if none
    first: bytes  # key of the first row, without the actor suffix of a counter cell
    final: bytes  # key of the last row, likewise
    ascending: bool  # whether the keys strictly ascend, which proves that there are no duplicates
    record_bytes: int = 0  # the size of the rows that its packed records stand for

    @property
    def actors(self) -> tuple[int, ...]:
        """The chunk's actor table."""
        return self.part.actors

    @property
    def rows(self) -> list[Row]:
        """The rows, with actors as positions in the chunk's table. Decoded on every access."""
        return rows_unpack(self.part.count, self.part.keys, self.part.images, len(self.part.actors))

    def all_rows(self) -> list[Row]:
        """Return `rows`, followed by the rows that the packed records stand for."""
        return self.rows + listing_rows(_records_of(self.part).items())

    def beyond(self, clock: Clock, bound: int = 0) -> int:
        """Return the index of the first of `all_rows` with an event beyond `clock` ({actor id: seq}), or -1.

        `bound` is the seq assumed for actors that are not in `clock`.
        """
        actors = self.part.actors
        for at, actor in enumerate(actors):
            if self.last[at] > clock.get(actor, bound):
                return rows_beyond(self.all_rows(), {at: clock.get(actor, bound) for at, actor in enumerate(actors)})
        return -1

    def most(self, clock: Clock) -> Clock:
        """Return each actor's highest event in the rows, if it is beyond `clock` ({actor id: seq})."""
        return {actor: seq for actor, seq in zip(self.actors, self.last, strict=True) if seq > clock.get(actor, 0)}

    def entries(self, index: Mapping[int, int]) -> Entries:
        """Return the rows with local actor indexes."""
        part = self.part
        return part_rows(part.count, part.keys, part.images, list(map(index.get, part.actors, repeat(0))))

    def records(self, index: Mapping[int, int]) -> dict[bytes, bytes]:
        """Return the packed records by ascending prefix, with local actor indexes."""
        return records_unpack(self.part.records, [index[actor] for actor in self.actors])

    def local(self, index: Mapping[int, int]) -> list[Row]:
        """Like `entries`, as a list."""
        return list(self.entries(index).pairs())


NOTHING = ValidatedChunk(NO_ROWS, [], b"", b"", ascending=True)


def check_part(part: PackedRows, config: Config) -> ValidatedChunk:
    """Validate every byte of a chunk. Raises BadTransfer."""
    check_table(part.actors, config.actors_per_part_max)
    bounds = config.cluster
    try:
        last, needs_check, first, final, ascending = part_check(
            part.count, part.keys, part.images, len(part.actors),
            STAMP_LAST, bounds.depth_max, bounds.value_bytes_max,
        )  # fmt: skip
        staged = ValidatedChunk(part, last, first, final, ascending)
        if needs_check:
            rows = staged.rows
            for number in needs_check:
                if not is_plain_row(*rows[number]):
                    check_row(*rows[number], config)
        if not ascending and len(set(keys_unpack(part.count, part.keys, len(part.actors)))) != part.count:
            raise ValueError("a row appears twice")
        if part.records or part.record_rows:
            staged = _with_records(staged, config)
    except (ValueError, OverflowError) as error:
        raise BadTransfer(f"A chunk is invalid: {error}.") from error
    return staged


def _with_records(staged: ValidatedChunk, config: Config) -> ValidatedChunk:
    """Validate the packed records of a chunk whose other rows are valid. Raises ValueError."""
    part, bounds = staged.part, config.cluster
    last, unclear, count, size = records_check(part.records, len(part.actors), STAMP_LAST, bounds.value_bytes_max)
    if count != part.record_rows:
        raise ValueError(f"its packed records have {count} fields, not {part.record_rows}")
    if size > 2 * bounds.part_bytes_max:  # the sender counts with its own actor indexes, which may be shorter
        raise ValueError(f"its packed records stand for {size} bytes, over twice cluster.part_bytes_max")
    for payload in unclear:
        most = large_strings.size_of(payload, bounds.value_bytes_max) or bounds.value_bytes_max
        values.decode(payload, bounds.depth_max, most)
    keys = keys_unpack(part.count, part.keys, len(part.actors))
    if keys and not _records_of(part).keys().isdisjoint(map(map_prefix, keys)):
        raise ValueError("a map appears both as a packed record and as rows")
    return msgspec.structs.replace(staged, last=list(map(max, staged.last, last)), record_bytes=size)


def _records_of(part: PackedRows) -> dict[bytes, bytes]:
    """Return validated packed records, with actors as positions in the chunk's table."""
    return records_unpack(part.records, list(range(len(part.actors))))


def check_events(part: PackedRows) -> None:
    """Raise BadTransfer if two rows of a validated chunk share an event. The event log can refer to only one."""
    if not part_distinct(part.count, part.images, part.records):
        raise BadTransfer("Two rows of a chunk share one event.")


def check_no_duplicates(staged: Sequence[ValidatedChunk]) -> None:
    """Raise BadTransfer if a row appears twice in the chunks of a delta."""
    parts = [part for part in staged if part.part.count] if len(staged) > 1 else []
    if len(parts) < 2 or (
        all(part.ascending for part in parts) and all(one.final < other.first for one, other in pairwise(parts))
    ):
        return
    seen: set[bytes] = set()
    index = {actor: at for at, actor in enumerate(sorted({actor for part in parts for actor in part.actors}))}
    for part in parts:
        seen.update(part.entries(index))
    if len(seen) != sum(part.part.count for part in parts):
        raise BadTransfer("A row appears twice in one delta.")


def check_table(actors: Sequence[int], most: int) -> None:
    """Raise BadTransfer if an actor table is too long, is not ascending, or has an invalid id."""
    if len(actors) > most:
        raise BadTransfer(f"A chunk names {len(actors)} actors; the limit is {most}.")
    before = 0
    for actor in actors:
        if not before < actor < 2**64:
            raise BadTransfer("A chunk's actor table is not ascending, or names an impossible actor.")
        before = actor


def check_clock(clock: Clock, what: str) -> None:
    """Raise BadTransfer if a version vector has an entry out of range."""
    for actor, seq in clock.items():
        if not 0 < actor < 2**64 or not 0 < seq < 2**64:
            raise BadTransfer(f"The {what} names event {seq} of actor {actor}, which is out of range.")


def check_row(key: bytes, image: bytes, config: Config) -> None:
    """Check what `part_check` cannot: canonical values, G-counters that only grow, and limits. Raises ValueError."""
    kind, bounds, place = image[0], config.cluster, parse(key)
    payloads: list[bytes] = []
    if kind == LATEST:
        stamp, _, _, payload, _ = row_latest(image)
        if stamp > STAMP_LAST:  # no later write could ever win
            raise ValueError(f"stamp {stamp} is beyond {STAMP_LAST}")
        payloads = [] if payload is None else [payload]
    elif kind == VALUES:
        payloads = row_payloads(image)
    depth, size = bounds.depth_max, bounds.value_bytes_max
    if is_extension(place.code):
        depth, size = depth + 1, size + WRAPPER_BYTES_MAX
    else:
        size = large_strings.size_in(image, size) or size
    decoded = [values.decode(payload, depth, size) for payload in payloads]
    if is_extension(place.code):
        _check_extension(place, decoded)
    elif kind == PRESENCE and place.code != b"f":
        values.decode_element(place.tail, bounds.depth_max, bounds.value_bytes_max)
    elif place.code == b"g" and row_cell(image)[4]:
        raise ValueError("a gcounter has gone down")
    if len(place.fields) > bounds.depth_max:
        raise ValueError(f"row key nests deeper than {bounds.depth_max} maps")


def _check_extension(place: Parsed, payloads: list[Any]) -> None:
    """Check that a row of an extension type has a known type and the shape that the type expects."""
    info = TYPES.get(place.code)
    if info is None or info.system != (not place.name):
        raise ValueError(f"row key has unknown type {place.code[0]}")
    try:
        info.check(place.tail, payloads)
    except (TypeError, LookupError) as error:
        raise ValueError(f"malformed {info.name} row: {error}") from error
