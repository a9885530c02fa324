"""Reads a record's rows, in whichever form and format they are.

Format 1 has no settled records.  It has a short form for a record that only mirrors one system, which is still read.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgspec import Raw, Struct
from msgspec.structs import replace

from crdtsync.hub import _native
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.trace_context import TraceMark
from crdtsync.hub.records import settled
from crdtsync.hub.records.merged import Merged, Provenance, Published, Winner
from crdtsync.hub.records.settling import expand, system_of
from crdtsync.hub.store.links.edit import EXISTS, NEVER, Edit, Time, Version
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State, link_prefix, merged_prefix

MIRROR_LINK = b"\x94"  # how the row of a `_MirrorLink` starts: a list of four items


class _MirrorTimes(Struct, array_like=True):
    """In place of the `Provenance` of a mirrored record."""

    system: str
    created: Time
    times: dict[str, Time]  # of the fields that are not as old as the record


class _MirrorLink(Struct, array_like=True):
    version: Version
    ref: Any
    synced: Time
    correlation: str


class _MergedRow(Published, kw_only=True):
    provenance: bytes | _MirrorTimes
    traces: list[TraceMark] = []


class _VersionOnly(Struct, array_like=True):
    version: int


class _Existence(Struct, array_like=True, gc=False):
    version: int
    time: Raw
    correlation: Raw
    exists: bool


_decode_existence = codec.decoder(_Existence)
_decode_published = codec.decoder(Published)
_decode_version = codec.decoder(_VersionOnly)
_decode_merged_row = codec.decoder(_MergedRow)
_decode_provenance = codec.decoder(Provenance)
_decode_mirror_link = codec.decoder(_MirrorLink)


def is_settled(row: bytes) -> bool:
    return row.startswith(settled.MARK)


def read_published(row: bytes | None) -> Published:
    """Quicker than `read_merged`."""
    return Published() if row is None else _decode_published(row.removeprefix(settled.MARK))


def load_published(store: State, entity: str, keys: Iterable[str]) -> list[Published]:
    return list(map(read_published, store.rows.packed(merged_prefix(entity), keys)))


def renamed_to(store: State, entity: str, key: str) -> str:
    """Return the present key of the record that has last left this key, or "" if there is no such record."""
    left: list[str] = []
    while key not in left:
        (merged,) = map(read_merged, store.rows.packed(merged_prefix(entity), [key]))
        if merged.exists or merged.moved is None:
            return key if merged.exists and left else ""
        left.append(key)
        key = merged.moved.key
    return ""


def has_values(store: State, entity: str, field: str) -> bool:
    rows = store.bucket.items(merged_prefix(entity))
    return any(field in read_published(row.value).values for row in rows)


def read_version(row: bytes | None) -> int:
    return 0 if row is None else _decode_version(row.removeprefix(settled.MARK)).version


def changed_since(keys: Iterable[str], rows: list[bytes | None], versions: dict[str, int]) -> set[str]:
    """The keys whose rows have a later version than the given one, or have any if none is given."""
    return _native.changed_since(keys, rows, versions, read_version)


def is_shown(row: bytes) -> bool:
    """Whether the record exists and is not withdrawn."""
    return _decode_existence(row.removeprefix(settled.MARK)).exists


def read_traces(row: bytes | None) -> list[TraceMark]:
    if row is None:
        return []
    return settled.Settled.unpack(row).traces if is_settled(row) else _decode_merged_row(row).traces


def read_creator(row: bytes) -> str:
    """Return the system in which the record was created."""
    if is_settled(row):
        return system_of(settled.Settled.unpack(row).links[0].name)
    winner = _expanded(_decode_merged_row(row)).winners.get(EXISTS)
    return winner.system if winner else ""


def read_merged(row: bytes | None) -> Merged:
    return read_record(row)[0]


def read_record(row: bytes | None) -> tuple[Merged, dict[str, Link]]:
    """The merged state, and by name the links that the row holds.  A link may have its own row as well."""
    if row is None:
        return Merged(), {}
    if is_settled(row):
        merged, links = expand(settled.Settled.unpack(row))
        merged.last_settled = row
        return merged, links
    merged = _expanded(_decode_merged_row(row))
    if merged.last_settled is None:
        return merged, {}
    return merged, expand(settled.Settled.unpack(merged.last_settled))[1]


def _expanded(row: _MergedRow) -> Merged:
    merged = Merged(row.version, row.time, row.correlation, row.exists, row.erased, row.values, traces=row.traces)
    if isinstance(row.provenance, _MirrorTimes):
        mirror, values = row.provenance, {**row.values, EXISTS: True}
        times = {name: mirror.times.get(name, mirror.created) for name in values}
        merged.mirrored = {name: Edit(times[name], value, None, NEVER) for name, value in values.items()}
        merged.winners = {name: Winner(mirror.system, time) for name, time in times.items()}
        return merged
    provenance = _decode_provenance(row.provenance)
    for name in Provenance.__struct_fields__:
        setattr(merged, name, getattr(provenance, name))
    merged.exists |= merged.withdrawn
    return merged


def read_link(row: bytes, merged: Merged) -> Link:
    if not row.startswith(MIRROR_LINK):
        return Link.unpack(row)
    short, edits = _decode_mirror_link(row), {name: replace(edit) for name, edit in (merged.mirrored or {}).items()}
    known = {EXISTS: True} | {name: edit.value for name, edit in edits.items()}
    return Link(short.version, known, edits, short.ref, short.synced, short.correlation)


def load_link(store: State, entity: str, key: str, name: str) -> Link:
    """Return the link with that name, from its own row or else from the record's.  It ignores `Merged.stand_ins`."""
    (own,) = store.rows.packed(link_prefix(entity, name), [key])
    if own is not None and not own.startswith(MIRROR_LINK):
        return Link.unpack(own)
    merged, links = read_record(store.rows.packed(merged_prefix(entity), [key])[0])
    return links.get(name, Link()) if own is None else read_link(own, merged)
