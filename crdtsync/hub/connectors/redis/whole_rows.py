"""Cache keys as they are before the hub overwrites or removes them, and the commands that put them back."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypedDict

from redis.exceptions import NoPermissionError

from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.documents import stored_event
from crdtsync.hub.connectors.redis import cache
from crdtsync.hub.connectors.redis.client import Client, Command, refused
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.spec import Flow

READS = {"string": "GET", "hash": "HGETALL"}  # other types need DUMP and RESTORE, which many servers deny


class Content(TypedDict):
    name: str
    type: str
    value: Any  # the reply to the command that reads its type
    expires_in: int  # milliseconds; negative if it does not


def look_up(client: Client, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
    names = cache.names_of(flow, writes)
    if not names or _read(client, [("EXISTS", *names)]) == [0]:  # all that a first copy usually needs
        return [None] * len(writes)
    types = [reply.decode() for reply in _read(client, [("TYPE", name) for name in names])]
    values = _read(client, [(READS.get(type, "DUMP"), name) for name, type in zip(names, types, strict=True)])
    expiries = _read(client, [("PTTL", name) for name in names])
    own_type = "hash" if flow.options.store_as == "hash" else "string"
    rows: list[WholeRow | None] = []
    for write, name, type, value, expiry in zip(writes, names, types, values, expiries, strict=True):
        if type == "none" or value in (None, []):
            rows.append(None)
        else:
            data = stored_event(flow, write.key, cache.parsed(value) if type == own_type else None).data
            rows.append(WholeRow(data, Content(name=name, type=type, value=value, expires_in=expiry)))
    return rows


def _read(client: Client, commands: list[Command]) -> list[Any]:
    replies = client.attempt(*commands)
    for reply in filter(refused, replies):
        if isinstance(reply, NoPermissionError):
            raise NotImplementedError("The user may not read the keys of the cache.")
        raise client.failure(reply)
    return replies


def restoring(content: Content) -> list[Command]:
    name, value, expires_in = content["name"], content["value"], content["expires_in"]
    commands: list[Command]
    if content["type"] == "string":
        commands = [("SET", name, value)]
    elif content["type"] == "hash":
        commands = [("UNLINK", name), ("HSET", name, *value)]
    else:
        commands = [("RESTORE", name, 0, value, "REPLACE")]
    return commands if expires_in < 0 else [*commands, ("PEXPIRE", name, expires_in)]
