"""Decodes a key or a value with the schema that it names.

Each message is read with the schema that it was written with, so no change of a schema needs the hub's attention.
A ValueError is the fault of one message.  Whatever may be the registry's fault is Unavailable.
"""

from __future__ import annotations

import time
from functools import lru_cache
from pathlib import Path
from typing import Any

from crdtsync.hub.connectors.kafka.avro import HEADER, schema_id
from crdtsync.hub.connectors.kafka.avro.schemas import Schema
from crdtsync.hub.connectors.kafka.client import ClientSettings
from crdtsync.hub.connectors.kafka.registry import Registry
from crdtsync.hub.kit import jsontext

SCHEMAS_MAX = 1000  # in the cache


class Deserializer:
    def __init__(self, settings: ClientSettings, folder: Path, *, keeps_connect_types: bool = False) -> None:
        self.registry, self._timeout = Registry(settings, folder), settings.timeout
        self._keeps_connect_types = keeps_connect_types
        self._schema = lru_cache(SCHEMAS_MAX)(self._fetch)
        self._unknown = (0, 0.0)  # the last id that the registry lacked, and until when that is not asked again

    def decode(self, data: bytes, written_at: float | None) -> tuple[Any, Schema | None]:
        """The value and its schema, which is None for JSON.  `written_at` is the message's timestamp."""
        id, content = schema_id(data), data[HEADER.size :]
        schema = self._look_up(id, written_at)
        if isinstance(schema, str):
            raise ValueError(f"The message's schema {id} cannot be used: {schema}")
        try:
            return schema.decode(content) if schema else jsontext.loads(content), schema
        except ValueError as error:
            raise ValueError(f"The message does not match its schema {id} ({error})") from None

    def _look_up(self, id: int, written_at: float | None) -> Schema | str | None:
        is_new = written_at is not None and abs(time.time() - written_at) < self._timeout
        if is_new or id != self._unknown[0] or time.monotonic() > self._unknown[1]:
            try:
                return self._schema(id)
            except LookupError:
                self._rule_out_the_registry(id, is_new)
                self._unknown = (id, time.monotonic() + self._timeout)
        raise ValueError(f"The message names the schema {id}, which the registry does not have")

    def _fetch(self, id: int) -> Schema | str | None:
        """None for a JSON Schema, and the reason for one that is of no use.  A LookupError is not cached."""
        if (found := self.registry.by_id(id)) is None:
            raise LookupError(id)
        if found.schema_type == "JSON":
            return None
        if found.schema_type not in (None, "AVRO"):
            return f"its type is {found.schema_type}. Publish Avro or JSON"
        try:
            return Schema(found.schema, self.registry.referenced(found), keeps_connect_types=self._keeps_connect_types)
        except ValueError as error:
            return str(error)

    def _rule_out_the_registry(self, id: int, is_new: bool) -> None:
        """Raises Unavailable if the registry may have lost a schema, or may be a replica that has yet to get it."""
        if self.registry.is_empty():
            raise self.registry.failure(f"it has no schemas, and a message needs {id}. Restore it, or check the URL")
        if is_new:
            raise self.registry.failure(f"it does not have the schema {id} of a new message yet")
