"""Turns Debezium's messages into events.

Events are ordered as Debezium emitted them, not by their position in the database's log: a snapshot row can have a
later position and time than a change that follows it, and positions start again after a failover.  What Debezium emits
a second time after a restart is recognised by its id, which is a digest of the position and the row.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from crdtsync.hub.connector import Event
from crdtsync.hub.connectors import cloudevents, messages
from crdtsync.hub.connectors.debezium import values
from crdtsync.hub.kit import jsontext
from crdtsync.hub.spec import Flow

OPERATIONS = {"r": "snapshot", "c": "create", "u": "update", "d": "delete"}
UNSTABLE = frozenset({"sequence", "version", "snapshot", "xmin"})  # parts of `source` that a replay may change
TRUNCATED = "The table was truncated, and Debezium does not say which rows it had. Delete their records by hand"


@dataclass(slots=True)
class Message:
    value: Any  # parsed JSON or Avro
    topic: str = ""
    key: Any = None
    headers: Mapping[str, str] = field(default_factory=dict)
    version: float | None = None  # the order in Kafka
    schema: Any = None  # Kafka Connect's, of an Avro value.  JSON has it in the value, if at all
    key_schema: Any = None


@dataclass(slots=True)
class Resource:
    """What the flows of one table say about it."""

    types: dict[str, Callable[[Any], Any]] = field(default_factory=dict)
    primary_key: list[str] = field(default_factory=list)
    key_paths: list[str] = field(default_factory=list)


class Decoder:
    def __init__(self, settings: Any, flows: Sequence[Flow]) -> None:
        self.outbox_table, self.rows = settings.outbox_table, values.Rows(settings.unavailable_value_placeholder)
        self.resources: dict[str, Resource] = {}
        for flow in flows:
            resource = self.resources.setdefault(flow.resource, Resource())
            resource.types |= {column: values.converter(name) for column, name in flow.options.types.items()}
            resource.primary_key = resource.primary_key or flow.options.primary_key
            resource.key_paths += [] if flow.movements else flow.key_paths

    def decode(self, message: Message) -> list[Event]:
        """No event for a message without a row, such as a heartbeat.  What is unreadable has `Event.error`."""
        name = self._match(_suffixes(message.topic))
        try:
            value, schema = (message.value, message.schema) if message.schema else _unwrap(message.value)
            if isinstance(value, dict) and "iodebeziumop" in value:
                value, schema = _from_cloudevent(value)
            if isinstance(value, dict) and "op" in value and isinstance(value.get("source"), dict):
                source = value["source"]
                names = [f"{source.get(part)}.{source.get('table')}" for part in ("schema", "db")]
                names.append(str(source.get("table")))
                name = self._match(names)
                event = self._change(name, value, schema, message, outbox=self.outbox_table in names)
            else:
                event = None if _is_notice(value) else self._record(name, value, schema, message)
        except ValueError as error:
            event = messages.unreadable(name, jsontext.dumps(message.value), str(error))
        except (TypeError, LookupError, AttributeError, ArithmeticError):
            reason = "The message does not have the structure of a Debezium event"
            event = messages.unreadable(name, jsontext.dumps(message.value), reason)
        if event and message.version is not None:
            event.version = message.version
        return [event] if event else []

    def _match(self, names: Sequence[str]) -> str:
        """The first name that is a flow's resource, or else the last."""
        return next((name for name in names if name in self.resources), names[-1])

    def _resource(self, name: str) -> Resource:
        return self.resources.get(name) or self.resources.get("") or Resource()

    def _change(self, name: str, envelope: Any, schema: Any, message: Message, *, outbox: bool) -> Event | None:
        operation, source, resource = envelope["op"], envelope["source"], self._resource(name)
        if operation == "m" or (outbox and operation not in ("c", "r")):  # emptying an outbox deletes no record
            return None
        if operation not in OPERATIONS:
            raise ValueError(TRUNCATED if operation == "t" else f"Unknown operation {operation!r}")
        schemas = values.fields_of(schema)
        before, after = (
            self.rows.convert(envelope.get(part) or {}, schemas.get(part), resource.types)
            for part in ("before", "after")
        )
        event = Event(name, before if operation == "d" else after, operation == "d", type=OPERATIONS[operation])
        event.time = _seconds(source)
        event.version = _seconds(envelope) or event.time
        if operation != "r":  # a snapshot row has the id of the transaction that read it
            event.transaction = _transaction(envelope)
        if outbox:
            return self._outbox(event)
        if operation != "r":
            position = sorted(item for item in source.items() if item[0] not in UNSTABLE)
            identity = [position, operation, envelope.get("before"), envelope.get("after")]
            event.id = hashlib.blake2b(jsontext.dumps(identity), digest_size=16).hexdigest()
        if operation == "u" and before:
            event.previous = {column: value for column, value in before.items() if value is not None}
        self._identify(event, resource, self._key(message, resource))
        if not event.data:
            raise ValueError("The change names no row. Give the table a primary key, or REPLICA IDENTITY FULL")
        return event

    def _key(self, message: Message, resource: Resource) -> Any:
        key, schema = (message.key, message.key_schema) if message.key_schema else _unwrap(message.key)
        return self.rows.convert(key, schema, resource.types) if isinstance(key, dict) else key

    def _identify(self, event: Event, resource: Resource, key: Any) -> None:
        """Track the primary key, which may be all that a deletion has, where a flow has another key."""
        if not isinstance(key, dict):
            key = {column: event.data[column] for column in resource.primary_key if column in event.data}
        if not key:
            return
        if not key.keys() >= set(resource.key_paths):
            event.ref = f"{event.resource} {jsontext.dumps(sorted(key.items())).decode()}"
            event.aliases = [event.ref]
        if event.deleted:  # without REPLICA IDENTITY FULL, the other columns hold nulls, zeros or empty text
            event.data = {column: value for column, value in event.data.items() if value} | key

    def _outbox(self, event: Event) -> Event:
        row = event.data
        if missing := [column for column in ("id", "aggregatetype", "aggregateid", "payload") if column not in row]:
            raise ValueError(f"The outbox table lacks the column {missing[0]}")
        event.resource, event.id, event.type = row["aggregatetype"], str(row["id"]), str(row.get("type") or "")
        event.correlation = str(row.get("correlation_id") or "")
        return self._fill(event, row["payload"], row["aggregateid"])

    def _record(self, name: str, value: Any, schema: Any, message: Message) -> Event:
        """A message without an envelope: a tombstone, a routed outbox event, or a flattened row."""
        if not name and "" not in self.resources:
            raise ValueError("The message has no envelope, so it names no table. End the sink's URL with the resource")
        resource, headers = self._resource(name), message.headers
        event = Event(name, {}, id=_header(headers, "id"), type=_header(headers, "type"))
        event.correlation = messages.correlation_of(headers)
        if isinstance(value, dict) and "payload" in value and ("eventId" in value or "eventType" in value):
            event.id, event.type = str(value.get("eventId") or event.id), str(value.get("eventType") or event.type)
            value = value["payload"]
        elif isinstance(value, dict):
            value = self.rows.convert(value, schema, resource.types)
            event.deleted = value.pop("__deleted", None) in ("true", True)
        key = self._key(message, resource)
        self._fill(event, value, None if isinstance(key, dict) else key)
        self._identify(event, resource, key)
        if not event.data:
            raise ValueError("The message has neither a key nor a value")
        return event

    def _fill(self, event: Event, payload: Any, key: Any) -> Event:
        """Set the data from an outbox payload, with the aggregate's id as the key where the payload lacks one."""
        if isinstance(payload, str | bytes):
            payload = messages.parse(payload.encode() if isinstance(payload, str) else payload)
        if not isinstance(payload, dict | None):
            raise ValueError("The payload is not a JSON object")
        event.data = payload or {}
        event.deleted = event.deleted or payload is None or event.type.lower().endswith("deleted")
        paths = set(self._resource(event.resource).key_paths)
        if key is not None and len(paths) == 1 and (path := paths.pop()).isidentifier():
            event.data.setdefault(path, key)
        return event


def _suffixes(topic: str) -> list[str]:
    parts = topic.split(".")
    return [".".join(parts[index:]) for index in range(len(parts))]


def _header(headers: Mapping[str, str], name: str) -> str:
    """A header as text.  Depending on the header converter, it is plain, JSON, or JSON with a schema."""
    text = headers.get(name, "")
    return str(_unwrap(jsontext.loads(text))[0]) if text.startswith(('"', "{")) else text


def _unwrap(value: Any) -> tuple[Any, Any]:
    """The payload and the schema, which is there if the converter has schemas.enable."""
    if isinstance(value, dict) and len(value) == 2 and "schema" in value and "payload" in value:
        return value["payload"], value["schema"]
    return value, None


def _from_cloudevent(event: dict[str, Any]) -> tuple[Any, Any]:
    data, schema = _unwrap(cloudevents.data_of(event))
    source = {name.removeprefix("iodebezium"): value for name, value in event.items() if name.startswith("iodebezium")}
    emitted = messages.seconds(event["time"]) * 1000
    return {**data, "op": source.pop("op"), "source": {**source, "ts_ms": source.get("tsms")}, "ts_ms": emitted}, schema


def _is_notice(value: Any) -> bool:
    """Whether a message is a heartbeat, a transaction marker or a schema change."""
    if not isinstance(value, dict):
        return False
    names = value.keys()
    return names == {"ts_ms"} or names >= {"status", "data_collections"} or names >= {"source", "ddl"}


def _transaction(envelope: Mapping[str, Any]) -> str:
    """The database's own id comes first: Debezium's id can end in a position that differs within one transaction."""
    source, metadata = envelope["source"], envelope.get("transaction")
    found = source.get("txId") or source.get("txid") or source.get("gtid")  # a CloudEvent has lower-case names
    return str(found or (metadata.get("id") if isinstance(metadata, dict) else None) or "")


def _seconds(part: Mapping[str, Any]) -> float | None:
    for name, unit in (("ts_us", 1e6), ("ts_usec", 1e6), ("ts_ms", 1e3)):
        if part.get(name):
            return messages.number(part[name]) / unit
    return None
