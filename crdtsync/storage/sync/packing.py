"""Packing of rows into chunks for the wire and for backups, each with its own table of actors."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.config import Config
from crdtsync.kernels import (
    CELL,
    keys_pack,
    listing_gather,
    listing_reach,
    listing_rows,
    listing_split,
    records_pack,
    rows_actors,
    rows_pack,
    rows_size,
)
from crdtsync.rows.keys import is_extension, parse
from crdtsync.rows.packed import NO_ROWS, PackedRows, Row
from crdtsync.storage.actors import Actors

GROUP = 500  # rows whose sizes are summed in one call
COUNTER_TYPES = b"gp"  # type bytes of the core types whose rows are counter cells


class Packer:
    """Needs no lock, because an actor index is never reassigned."""

    def __init__(self, actors: Actors, config: Config) -> None:
        self._actors, self._config = actors, config

    def pack(self, rows: list[Row]) -> PackedRows:
        """Pack rows into one chunk."""
        if not rows:
            return NO_ROWS
        ids = self._actors.ids
        order = sorted(rows_actors(rows), key=ids.__getitem__)
        keys, images = rows_pack(rows, dict(zip(order, range(len(order)), strict=True)))
        return PackedRows(tuple(map(ids.__getitem__, order)), len(rows), keys, images)

    def pack_listing(self, listing: list[Row]) -> PackedRows:
        """Pack sorted rows and packed records into one chunk, with as many maps as possible as packed records."""
        limit = self._config.cluster.part_bytes_max
        rows, records, writers = listing_split(listing_gather(listing))
        if not records:
            return self.pack(rows)
        ids = self._actors.ids
        order = sorted(rows_actors(rows) | writers, key=ids.__getitem__)
        positions, actors = {index: at for at, index in enumerate(order)}, tuple(ids[index] for index in order)
        chunk = PackedRows(actors, len(rows), *rows_pack(rows, positions), *records_pack(records, positions))
        if chunk.size() > limit or listing_reach(records, limit)[1] >= limit:  # only rows can be sent in fragments
            return self.pack(listing_rows(listing))
        return chunk

    def fit_one_chunk(self, rows: list[Row], part_bytes: int) -> bool:
        """Return whether `split` would leave these rows together."""
        most = self._config.actors_per_part_max
        return rows_size(rows) < part_bytes and (len(self._actors.ids) <= most or len(rows_actors(rows)) <= most)

    def pack_all(self, rows: list[Row]) -> list[PackedRows]:
        """Pack rows into as many chunks as `actors_per_part_max` requires."""
        return [self.pack(chunk) for chunk in self._split_by_actors(rows)] if rows else []

    def pack_keys(self, keys: list[bytes]) -> PackedRows:
        """Pack row keys into a chunk without values."""
        ids = self._actors.ids
        owners = sorted({cell_owner(key) for key in keys} - {None}, key=lambda index: ids[index or 0])
        positions = {index: at for at, index in enumerate(owners) if index is not None}
        return PackedRows(tuple(ids[index] for index in positions), len(keys), keys_pack(keys, positions), b"")

    def split(self, rows: list[Row], part_bytes: int) -> Iterator[list[Row]]:
        """Split rows into chunks of about `part_bytes` that each stay within `actors_per_part_max`."""
        start = size = 0
        for at in range(0, len(rows), GROUP):
            group = rows[at : at + GROUP]
            group_size = size_of(group)
            if size + group_size < part_bytes:
                size += group_size
                continue
            for number, (key, image) in enumerate(group, at + 1):
                size += len(key) + len(image)
                if size >= part_bytes:
                    yield from self._split_by_actors(rows[start:number])
                    start, size = number, 0
        if start < len(rows):
            yield from self._split_by_actors(rows[start:])

    def _split_by_actors(self, rows: list[Row]) -> Iterator[list[Row]]:
        most = self._config.actors_per_part_max
        if len(rows) > 1 and len(self._actors.ids) > most and len(rows_actors(rows)) > most:
            half = len(rows) // 2
            yield from self._split_by_actors(rows[:half])
            yield from self._split_by_actors(rows[half:])
        else:
            yield rows


def size_of(rows: list[Row]) -> int:
    """Return the bytes of all keys and values."""
    return rows_size(rows)


def cell_owner(key: bytes) -> int | None:
    """Return the actor index that ends the key of a counter cell, or None for other rows."""
    parsed = parse(key)
    is_cell = parsed.tail[0] == CELL if is_extension(parsed.code) else parsed.code in COUNTER_TYPES
    return int.from_bytes(key[-4:], "big") if is_cell else None
