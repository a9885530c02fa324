"""Parses the keys and values of Kafka's messages, which are JSON or name a schema in a registry."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from crdtsync.hub.connector import Event
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.kafka.avro import schema_id
from crdtsync.hub.connectors.kafka.client import ClientSettings
from crdtsync.hub.connectors.kafka.reader import Record
from crdtsync.hub.kit import trace_context as context

if TYPE_CHECKING:
    from crdtsync.hub.connectors.kafka.avro.reading import Deserializer
    from crdtsync.hub.connectors.kafka.avro.schemas import Schema


class Parsed(NamedTuple):
    value: Any
    schema: Schema | None = None  # of Avro


class Parser:
    """Its methods raise ValueError for a bad message, and Unavailable while the registry fails."""

    def __init__(self, settings: ClientSettings, folder: Path, *, keeps_connect_types: bool = False) -> None:
        self._deserializer: Deserializer | None = None
        if settings.registry_url:
            from crdtsync.hub.connectors.kafka.avro import reading

            self._deserializer = reading.Deserializer(settings, folder, keeps_connect_types=keeps_connect_types)

    def value(self, record: Record) -> Parsed:
        if not (record.value and schema_id(record.value)):
            return Parsed(messages.parse(record.value))
        if self._deserializer is None:
            raise ValueError("The message is not JSON. If it is Avro, set `registry_url`")
        return Parsed(*self._deserializer.decode(record.value, record.time))

    def key(self, record: Record) -> Parsed:
        if self._deserializer is None or not (record.key and schema_id(record.key)):
            return Parsed(record.parsed_key())
        try:
            return Parsed(*self._deserializer.decode(record.key, record.time))
        except ValueError as error:
            raise ValueError(f"The key cannot be read. {error}") from None

    def check(self) -> None:
        """Raises Unavailable if there is a registry that cannot be used."""
        if self._deserializer is not None:
            self._deserializer.registry.is_empty()

    def close(self) -> None:
        if self._deserializer is not None:
            self._deserializer.registry.close()


def unreadable(record: Record, error: ValueError) -> Event:
    """An event for the quarantine.  What is in a registry's format is kept in base64, so that it can be sent again."""
    event = messages.unreadable(record.topic, record.value, str(error))
    if schema_id(record.value) or schema_id(record.key):
        parts = {"key_base64": record.key, "body_base64": record.value}
        event.data = {name: base64.b64encode(part).decode() for name, part in parts.items() if part is not None}
    context.extract(event, record.headers)
    return event
