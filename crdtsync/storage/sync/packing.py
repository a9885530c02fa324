"""Packing of rows into chunks for the wire and for backups, each with its own table of actors."""

from __future__ import annotations

import sys
from collections.abc import Iterator

from crdtsync.config import Config
from crdtsync.kernels import (
    CELL,
    Entries,
    keys_pack,
    listing_gather,
    listing_reach,
    listing_rows,
    listing_split,
    records_pack,
    rows_actors,
    rows_pack,
)
from crdtsync.rows.keys import is_extension, parse
from crdtsync.rows.packed import NO_ROWS, PackedRows, Row
from crdtsync.storage.actors import Actors

COUNTER_TYPES = b"gp"  # type bytes of the core types whose rows are counter cells


class Packer:
    """Needs no lock, because an actor index is never reassigned."""

    def __init__(self, actors: Actors, config: Config) -> None:
        self._actors, self._config = actors, config

    def pack(self, rows: Entries | list[Row], start: int = 0, stop: int = sys.maxsize) -> PackedRows:
        """Pack the rows at indexes range(start, stop) into one chunk."""
        stop = min(stop, len(rows))
        if start >= stop:
            return NO_ROWS
        actors, positions = self._table(rows_actors(rows, start, stop))
        return PackedRows(actors, stop - start, *rows_pack(rows, positions, start, stop))

    def pack_listing(self, listing: Entries) -> PackedRows:
        """Pack sorted rows and packed records into one chunk, with as many maps as possible as packed records."""
        limit = self._config.cluster.part_bytes_max
        rows, records, writers = listing_split(listing_gather(listing))
        if not records:
            return self.pack(rows)
        actors, positions = self._table(rows_actors(rows) | writers)
        chunk = PackedRows(actors, len(rows), *rows_pack(rows, positions), *records_pack(records, positions))
        if chunk.size() > limit or listing_reach(records, limit)[1] >= limit:  # only rows can be sent in fragments
            return self.pack(listing_rows(listing.pairs()))
        return chunk

    def chunks(self, rows: Entries, part_bytes: int = sys.maxsize) -> Iterator[PackedRows]:
        """Pack rows into chunks of about `part_bytes` that each stay within `actors_per_part_max`."""
        start = 0
        while start < len(rows):
            stop = max(rows.reach(start, len(rows), part_bytes), start + 1)
            yield from self._within_actor_limit(rows, start, stop)
            start = stop

    def pack_keys(self, keys: list[bytes]) -> PackedRows:
        """Pack row keys into a chunk without values."""
        actors, positions = self._table({owner for owner in map(cell_owner, keys) if owner is not None})
        return PackedRows(actors, len(keys), keys_pack(keys, positions), b"")

    def _within_actor_limit(self, rows: Entries, start: int, stop: int) -> Iterator[PackedRows]:
        most = self._config.actors_per_part_max
        if stop - start > 1 and len(self._actors.ids) > most and len(rows_actors(rows, start, stop)) > most:
            middle = (start + stop) // 2
            yield from self._within_actor_limit(rows, start, middle)
            yield from self._within_actor_limit(rows, middle, stop)
        else:
            yield self.pack(rows, start, stop)

    def _table(self, indexes: set[int]) -> tuple[tuple[int, ...], dict[int, int]]:
        """Return a chunk's actor table, and the position of each actor index in it."""
        id_of = self._actors.ids.__getitem__
        order = sorted(indexes, key=id_of)
        return tuple(map(id_of, order)), dict(zip(order, range(len(order)), strict=True))


def cell_owner(key: bytes) -> int | None:
    """Return the actor index that ends the key of a counter cell, or None for other rows."""
    parsed = parse(key)
    is_cell = parsed.tail[0] == CELL if is_extension(parsed.code) else parsed.code in COUNTER_TYPES
    return int.from_bytes(key[-4:], "big") if is_cell else None
