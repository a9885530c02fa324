"""Protects the records of a hub, whose removal would delete rows in outside databases.

DEL and HDEL name what they remove, and are allowed as for any client. What would remove a record as a side effect is
refused. `rows/hub_keys.py` says how a node knows the records.
"""

from __future__ import annotations

from datetime import date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

from crdtsync.datatypes import lwwregister
from crdtsync.errors import Misuse
from crdtsync.query import descriptions
from crdtsync.redis.keyspace import HASH, Keyspace
from crdtsync.redis.names import HUB_STATE
from crdtsync.rows.hub_keys import HUB_ENTITIES
from crdtsync.rows.keys import name_of
from crdtsync.rows.txn import first_live

ENTITIES = HUB_ENTITIES.encode()
OPAQUE = ("pii:1:", "large:1:")  # the prefixes of the texts that replace encrypted or large values
USE_ANOTHER = "Give caches and sessions a database of their own, such as redis://HOST:PORT/1."
COLUMN_TYPES: dict[str, tuple[type, ...]] = {
    "integer": (int,),
    "float": (float,),
    "decimal": (Decimal,),
    "boolean": (bool,),
    "text": (str,),
    "bytes": (bytes,),
    "date": (date,),
    "time": (time,),
    "duration": (timedelta,),
    "datetime": (datetime,),
    "uuid": (UUID,),
    "json": (dict, str),
    "any": (int, float, str),
}


def entity_of(space: Keyspace, head: bytes) -> bytes | None:
    """Return the hub's entity whose name is this key's prefix, or None."""
    entity, colon, _ = head.partition(b":")
    return entity if colon and space.has(ENTITIES + entity + b"\0" + lwwregister.CODE) else None


def prefixes(space: Keyspace) -> list[str]:
    """Return how the keys of each entity begin."""
    return [name_of(rowkey)[len(ENTITIES) :].decode() + ":" for rowkey, _ in space.rows(ENTITIES)]


def check_expiry(space: Keyspace, head: bytes) -> None:
    """Raise Misuse if the key is a record, or may become one: a deadline covers all that a key will hold."""
    if (entity := entity_of(space, head)) is not None:
        raise Misuse(
            f"Keys that begin with '{entity.decode()}:' are the hub's records, and cannot expire: the hub would delete "
            "them in every system.",
            hint=USE_ANOTHER,
        )


def check_replacement(space: Keyspace, head: bytes) -> None:
    """Raise Misuse if the key holds a record, which the command would remove."""
    if entity_of(space, head) is not None and space.first(head + HASH) is not None:
        raise Misuse(
            f"{head[:-1].decode()!r} is a record of the hub, which this command would delete in every system.",
            hint="Change its fields with HSET, or delete it with DEL.",
        )


def check_flush(space: Keyspace) -> None:
    """Raise Misuse if a hub keeps its records in the bucket."""
    if first_live(space, HUB_STATE) is not None:
        raise Misuse(
            f"Database {space.database.number} is the bucket {space.database.name!r}, which has a hub's records. "
            "Flushing it would delete them in every system.",
            hint=USE_ANOTHER,
        )


def column_types(space: Keyspace, entity: bytes, field: bytes) -> tuple[type, ...]:
    """Return the types that a field may have by its column in a database, the preferred first; or ()."""
    rowkey = descriptions.DESCRIPTIONS.encode() + entity + b"\0" + lwwregister.CODE
    image = space.get(rowkey)
    description = descriptions.decode(None if image is None else lwwregister.value([(rowkey, image)], 0))
    columns = () if description is None else description.columns
    return next((COLUMN_TYPES.get(each.kind, ()) for each in columns if each.name.encode() == field), ())
