"""Finds or registers the schema of a topic's keys or values, and encodes with it."""

from __future__ import annotations

import math
import time
from collections.abc import Collection
from pathlib import Path
from typing import Any

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.kafka.avro import HEADER
from crdtsync.hub.connectors.kafka.avro.fitting import Fitter
from crdtsync.hub.connectors.kafka.avro.schemas import MALFORMED, Schema
from crdtsync.hub.connectors.kafka.registry import Registry
from crdtsync.support import utf8

LATEST = "latest"


def read_schema(path: Path) -> tuple[str, Schema]:
    """Raises ValueError."""
    try:
        text = utf8.decode(path.read_bytes())
        return text, Schema(text)
    except OSError as error:
        raise ValueError(f'{path} cannot be read ({error.strerror}). Name a schema file, or write "latest".') from None
    except ValueError as error:
        raise ValueError(f"{path} cannot be used: {error}.") from None


class Serializer:
    def __init__(self, registry: Registry, subject: str, source: str, folder: Path, refresh: float) -> None:
        """`source` is a file in `folder`, or LATEST for the subject's newest version.  It is read every `refresh` s."""
        self._registry, self._subject, self._refresh = registry, subject, refresh
        self._path = None if source == LATEST else folder / source
        self._current: tuple[int, Schema]  # from `prepare`
        self._fetched_at = -math.inf
        self._registered = ("", 0)  # the text of the file, and its id

    def problem(self) -> str:
        """Why nothing could be written, if that is so.  It registers nothing."""
        if self._path is None:
            is_missing = self._registry.latest(self._subject) is None
            return f"The registry has no subject {self._subject}. Register a schema for it." if is_missing else ""
        if self._registry.accepts(self._subject, read_schema(self._path)[0]):
            return ""
        return f"{self._path.name} is not compatible with the latest version of {self._subject}. Change one of them."

    def prepare(self) -> None:
        """Call it before each batch.  Raises Unavailable."""
        if time.monotonic() > self._fetched_at + self._refresh:
            try:
                self._current = self._register(self._path) if self._path else self._latest()
            except ValueError as error:
                raise Unavailable(f"The schema for {self._subject}: {str(error).rstrip('.')}.") from None
            self._fetched_at = time.monotonic()

    def encode(self, value: Any, envelopes: Collection[str] = ()) -> bytes:
        """Raises ValueError with a message for the dead letter."""
        id, schema = self._current
        try:
            return HEADER.pack(id) + schema.encode(Fitter(schema, envelopes).fit(value, schema.root))
        except MALFORMED as error:
            raise ValueError(f"The record does not fit the schema {id} of {self._subject}: {error}.") from None

    def is_record(self) -> bool:
        schema = self._current[1]
        branches = schema.root if isinstance(schema.root, list) else [schema.root]
        return any("fields" in schema.node(branch) for branch in branches)

    def _register(self, path: Path) -> tuple[int, Schema]:
        text, schema = read_schema(path)
        if text != self._registered[0]:
            self._registered = (text, self._registry.register(self._subject, text))
        return self._registered[1], schema

    def _latest(self) -> tuple[int, Schema]:
        found = self._registry.latest(self._subject)
        if found is None or found.schema_type not in (None, "AVRO"):
            raise self._registry.failure(f"the subject {self._subject} has no Avro schema. Register one")
        return found.id, Schema(found.schema, self._registry.referenced(found))
