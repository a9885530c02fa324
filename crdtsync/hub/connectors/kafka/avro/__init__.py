"""Avro in Confluent's wire format: a zero byte, the id of the schema in a registry, and the binary encoding.

| module    | job                                                           |
|-----------|---------------------------------------------------------------|
| `schemas` | one schema with its references, as `fastavro` takes it        |
| `logical` | Avro's logical types, in both directions                      |
| `reading` | decodes a key or a value with the schema that it names        |
| `fitting` | makes the hub's values those that a schema asks for           |
| `writing` | finds or registers the schema of a topic, and encodes with it |

Those modules need the extra `avro`, so a connector imports them only if its system has a `registry_url`.
"""

from __future__ import annotations

import struct
from importlib.util import find_spec

from crdtsync.hub.connector import Problem
from crdtsync.hub.connectors.kafka.client import ClientSettings
from crdtsync.support.extras import install_advice

HEADER = struct.Struct(">xI")


def schema_id(data: bytes | None) -> int:
    """Return the schema id of a key or a value, or 0 if it is not in the wire format."""
    return HEADER.unpack_from(data)[0] if data and data[0] == 0 and len(data) >= HEADER.size else 0


def installation_problems(settings: ClientSettings) -> list[Problem]:
    if settings.registry_url and find_spec("fastavro") is None:
        return [Problem(f"Avro needs an extra. {install_advice('avro')}", key="registry_url")]
    return []
