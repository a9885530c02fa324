"""Records as cache keys: their names, the commands that store them, and reading them back."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any

from crdtsync.hub._native import packed_mset
from crdtsync.hub.connector import Page, Write
from crdtsync.hub.connectors.documents import PageSize, stored_event
from crdtsync.hub.connectors.redis.client import PAGE, Client, Command, pack, pairs, refused
from crdtsync.hub.kit import jsontext
from crdtsync.hub.spec import Flow


def _around_key(flow: Flow) -> tuple[str, str]:
    """The text before and after the record's key in the name of its cache key."""
    prefix, _, suffix = (flow.resource or f"{flow.entity}:").partition("{key}")
    return prefix, suffix


def names_of(flow: Flow, writes: Sequence[Write]) -> list[str]:
    prefix, suffix = _around_key(flow)
    return [prefix + write.key + suffix for write in writes]


def remove(flow: Flow, writes: Sequence[Write]) -> Command:
    return ("UNLINK", *names_of(flow, writes))


def store(flow: Flow, writes: Sequence[Write]) -> list[Command]:
    """The commands that replace the cached values of records.  They are few, because each costs both sides time."""
    (prefix, suffix), ttl = _around_key(flow), math.ceil(flow.options.ttl * 1000)
    records = {prefix + write.key + suffix: write.record for write in writes if not write.deleted}
    as_hash = flow.options.store_as == "hash"
    removed = writes if as_hash else [write for write in writes if write.deleted]
    commands = [remove(flow, removed)] if removed else []
    if as_hash:
        commands += [("HSET", key, *_hash_fields(record)) for key, record in records.items()]
        commands += [("PEXPIRE", key, ttl) for key in records if ttl]
    elif ttl:
        commands += [("SET", key, jsontext.dumps(record), "PX", ttl) for key, record in records.items()]
    elif records:
        entries: Iterator[Command] = zip(records, map(jsontext.dumps, records.values()), strict=True)
        commands.append(("MSET", *chain.from_iterable(entries)))
    return commands


def uses_mset(flow: Flow) -> bool:
    return flow.options.store_as != "hash" and not flow.options.ttl


def packed_store(flow: Flow, writes: Sequence[Write]) -> list[bytes]:
    """The commands of `store`, packed.  A compiled pass packs the MSET, which spares copies of every record."""
    if uses_mset(flow):
        live = [write for write in writes if not write.deleted]
        if live and (mset := packed_mset(live, *_around_key(flow), jsontext.dumps)):
            if len(live) == len(writes):
                return [mset]
            return [pack(remove(flow, [write for write in writes if write.deleted])), mset]
    return list(map(pack, store(flow, writes)))


def _hash_fields(record: dict[str, Any]) -> list[str | bytes]:
    """Names and values in turn.  A value is JSON, without the quotes around text, decimals and dates."""
    fields: list[str | bytes] = []
    for name, value in record.items():
        if value is not None:
            fields += name, value if isinstance(value, str) else jsontext.dumps(value).strip(b'"')
    return fields


def scan_step(flow: Flow, cursor: int) -> Command:
    pattern = "*".join(re.sub(r"[][*?\\]", r"\\\g<0>", part) for part in _around_key(flow))
    return ("SCAN", cursor, "MATCH", pattern, "COUNT", PAGE)


def names_after(client: Client, flow: Flow, cursor: int) -> tuple[int, list[bytes]]:
    """One step of SCAN over the flow's template: the next cursor, which is 0 at the end, and some names."""
    ((after, names),) = client.call(scan_step(flow, cursor))
    return int(after), names


def scan(client: Client, flow: Flow, cursor: int) -> Iterator[Page]:
    """All keys that match the flow's template.  One of another type is a record without fields."""
    (prefix, suffix), size = _around_key(flow), PageSize()
    while True:
        cursor, names = names_after(client, flow, cursor)
        while True:
            some, names = names[: size.count], names[size.count :]
            found = _values(client, flow, some)
            size.adapt(sum(map(len, value)) if isinstance(value, list) else len(value) for value in found.values())
            keys = [name.decode(errors="replace").removeprefix(prefix).removesuffix(suffix) for name in found]
            events = [stored_event(flow, key, parsed(value)) for key, value in zip(keys, found.values(), strict=True)]
            yield Page(events, None if names else cursor or None)
            if not names:
                break
        if not cursor:
            return


def _values(client: Client, flow: Flow, names: list[bytes]) -> dict[bytes, Any]:
    """By name, without the keys that have gone meanwhile."""
    read, found = "HGETALL" if flow.options.store_as == "hash" else "GET", {}
    for name, reply in zip(names, client.attempt(*[(read, name) for name in names]), strict=True):
        if refused(reply) and not str(reply).startswith("WRONGTYPE"):
            raise client.failure(reply)
        if reply not in (None, []):
            found[name] = b"" if refused(reply) else reply
    return found


def parsed(value: bytes | list[bytes]) -> Any:
    """Parse a cached value.  A hash does not keep types, so only its lists and objects are parsed."""
    if isinstance(value, list):
        return {name: _field(text.decode(errors="replace")) for name, text in pairs(value).items()}
    with suppress(ValueError):
        return jsontext.loads(value)
    return None


def _field(text: str) -> Any:
    if text.startswith(("[", "{")):
        with suppress(ValueError):
            return jsontext.loads(text)
    return text
