"""Keeps a commit from overwriting what a program has written to a map since the unit of work read it.

The program's value then stays in the map, where the map's follower finds it.  So it counts as an edit after the unit's.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.commit.rows import Part, Updates, field_names
from crdtsync.hub.stages.merge.write_checks import comparable

_decode_fields = codec.decoder(dict[str, msgspec.Raw])


class LateWrites(Exception):
    """The batch has changed nothing, and no longer has the fields that a program has written.  Write it again."""


def leave_out_late_writes(work: Work, parts: Sequence[Part]) -> None:
    """Call it under the store's lock, before the batch is applied.  Raises LateWrites."""
    found = [(part, name, fields) for part in parts for name, fields in _late_writes(work, part) if fields]
    for part, name, fields in found:
        part.removed = set(part.removed) - fields
        if name in part.updates:
            part.updates[name] = _without(part.updates[name], fields)
    if found:
        raise LateWrites


def require_no_maps(work: Work, records: bytes) -> None:
    """Like `leave_out_late_writes`, for a page of new records in encoded form.  Write its `part_of` instead."""
    if any(work.state.maps(list(_decode_fields(records)))):
        raise LateWrites


def part_of(entity: str, registers: bytes, records: bytes) -> Part:
    """Return what the arguments of `write_encoded` would write."""
    updates: dict[str, Updates] = {name: bytes(fields) for name, fields in _decode_fields(records).items()}
    return Part(msgspec.msgpack.decode(registers), entity, [name.partition(":")[2] for name in updates], updates)


def _late_writes(work: Work, part: Part) -> Iterator[tuple[str, set[str]]]:
    """Yield each map's name, with the updated fields that are neither as the hub wrote them nor as it read them."""
    names = list(part.updates) or [f"{part.entity}:{part.keys[0]}"]
    keys = [name.partition(":")[2] for name in names]
    before = zip(work.state.maps(names), load_published(work.state, part.entity, keys), strict=True)
    for name, key, (stored, published) in zip(names, keys, before, strict=True):
        read = work.entity(part.entity).read_maps.get(key)
        present, expected = (comparable(stored, published.values), published.values) if read is None else (stored, read)
        fields = {*field_names(part.updates.get(name, {})), *part.removed}
        if expected and not present:  # it is deleted.  A map with only these fields would say that the others are empty
            yield name, fields
        else:
            yield name, {each for each in fields if not equal(present.get(each), expected.get(each))}


def _without(updates: Updates, fields: set[str]) -> Updates:
    if isinstance(updates, bytes):
        return msgspec.msgpack.encode({k: v for k, v in _decode_fields(updates).items() if k not in fields})
    return {name: value for name, value in updates.items() if name not in fields}
