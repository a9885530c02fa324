"""Finds the migrations that change a table's data without row events, from what they leave in the catalog.

The queries take no lock on the tables, so a long migration does not hold up the stream.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec
from msgspec import Struct

from crdtsync.hub.connector import Gap
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.reader import aspects
from crdtsync.hub.connectors.postgres.rows import Source


class Part(Struct, array_like=True):
    """A table itself, or one of its partitions."""

    oid: int
    joined: str  # the transaction that attached it
    file: int


class Attribute(Struct, array_like=True):
    number: int
    name: str
    type: int
    altered: str  # the transaction that last changed its definition
    labels: str | None  # of an enum, where renaming one changes rows

    @property
    def digest(self) -> int:
        return _digest([self.name, self.type, self.labels])


class Entry(Struct, array_like=True):
    """What the catalog says about a table."""

    oid: int
    parts: list[Part]
    attributes: list[Attribute]  # also those that were dropped
    memberships: list[int]  # in publications
    schema: str
    name: str


class Shape(Struct, array_like=True):
    """Digests of an `Entry`, small enough to be stored with every position."""

    oid: int
    columns: list[int]  # by their number
    altered: int
    newest: int  # the highest OID among the parts.  The next two leave out later ones, which are often still empty
    parts: int
    files: int


_decode_shapes = msgspec.msgpack.Decoder(dict[str, Shape]).decode


def _digest(values: list[Any]) -> int:
    return zlib.crc32(msgspec.json.encode(values))


def read_catalog(db: Database, oids: Iterable[int]) -> dict[int, Entry]:
    """By OID.  A table that has been dropped is left out."""
    found = [row for rows in db.catalog.about_each(list(oids), aspects.SHAPE) for row in rows]
    return {entry.oid: entry for entry in msgspec.convert(found, list[Entry])}


def pack(shapes: dict[str, Shape]) -> bytes:
    return msgspec.msgpack.encode(shapes)


def unpack(packed: bytes) -> dict[str, Shape]:
    return _decode_shapes(packed) if packed else {}


def shape_of(entry: Entry, newest: int | None = None) -> Shape:
    newest = newest or entry.parts[-1].oid
    parts = [part for part in entry.parts if part.oid <= newest]
    return Shape(
        entry.oid,
        [attribute.digest for attribute in entry.attributes],
        _digest([attribute.altered for attribute in entry.attributes]),
        newest,
        _digest([(part.oid, part.joined) for part in parts]),
        _digest([part.file for part in parts]),
    )


def migration(db: Database, source: Source, before: Shape, entry: Entry, *, streams_truncate: bool) -> Gap | None:
    """What has happened to the rows of a table since it had a shape."""
    now, resource = shape_of(entry, before.newest), source.resource
    if name := _changed_column(source, before, entry):
        reason = f"A migration has added or changed the column {name} of {resource}."
        return Gap(reason, resource=resource, is_log_whole=now.parts == before.parts)
    if now.parts != before.parts or _have_rows(db, [part for part in entry.parts if part.oid > before.newest]):
        return Gap(f"A partition of {resource} was attached, detached or dropped.", resource=resource)
    if now.files == before.files:
        return None
    if now.altered != before.altered:
        return Gap(f"A migration has rewritten the table {resource}.", resource=resource, is_log_whole=True)
    if streams_truncate and not source.table.partitioned:  # the stream does not report it for a single partition
        return None  # otherwise it was VACUUM FULL or the like, which keeps the rows
    return Gap(f"The table {resource}, or a partition of it, was truncated or rewritten.", "emptied", resource)


def _changed_column(source: Source, before: Shape, entry: Entry) -> str:
    digests = dict(enumerate(before.columns, 1))
    changed = (each.name for each in entry.attributes if digests.get(each.number) != each.digest)
    return next((name for name in changed if name in source.used), "")


def _have_rows(db: Database, parts: Sequence[Part]) -> bool:
    query = "SELECT bool_or(pg_relation_size(oid) > 0) FROM unnest(%s::oid[]) oid"
    return bool(parts and db.one(query, [part.oid for part in parts]))
