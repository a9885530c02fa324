"""Records as cache keys: their names, the commands that store them, and reading them back."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any

from crdtsync.hub import compiled, jsontext
from crdtsync.hub.connector import Page, Write
from crdtsync.hub.connectors.documents import stored_event
from crdtsync.hub.connectors.messages import record_of
from crdtsync.hub.connectors.redis.client import PAGE, Client, Command, pack, pairs
from crdtsync.hub.spec import Flow


def _around_key(flow: Flow) -> tuple[str, str]:
    """The text before and after the record's key in the name of its cache key."""
    prefix, _, suffix = (flow.resource or f"{flow.entity}:").partition("{key}")
    return prefix, suffix


def remove(flow: Flow, writes: Sequence[Write]) -> Command:
    prefix, suffix = _around_key(flow)
    return ("UNLINK", *[prefix + write.key + suffix for write in writes])


def store(flow: Flow, writes: Sequence[Write]) -> list[Command]:
    """The commands that replace the cached values of records.  They are few, because each costs both sides time."""
    (prefix, suffix), ttl = _around_key(flow), math.ceil(flow.options.ttl * 1000)
    records = {prefix + write.key + suffix: record_of(write) for write in writes if not write.deleted}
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
    if compiled.AVAILABLE and uses_mset(flow):
        live = [write for write in writes if not write.deleted]
        if live and (mset := compiled.native.packed_mset(live, *_around_key(flow), jsontext.dumps)):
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


def scan(client: Client, flow: Flow, cursor: int) -> Iterator[Page]:
    """All keys that match the flow's template and have its type."""
    prefix, suffix = _around_key(flow)
    pattern = "*".join(re.sub(r"[][*?\\]", r"\\\g<0>", part) for part in (prefix, suffix))
    kind, read = ("hash", "HGETALL") if flow.options.store_as == "hash" else ("string", "GET")
    while True:
        ((after, names),) = client.call(("SCAN", cursor, "MATCH", pattern, "COUNT", PAGE, "TYPE", kind))
        cursor, values = int(after), client.call(*[(read, name) for name in names])
        keys = [name.decode(errors="replace").removeprefix(prefix).removesuffix(suffix) for name in names]
        found = [(key, value) for key, value in zip(keys, values, strict=True) if value]  # others expired meanwhile
        yield Page([stored_event(flow, key, _parsed(value)) for key, value in found], cursor or None)
        if not cursor:
            return


def _parsed(value: bytes | list[bytes]) -> Any:
    """Of a hash only lists and objects are parsed, because it does not say what type the other values had."""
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
