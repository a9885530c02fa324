"""Debezium: change events from Debezium Server's HTTP sink or from Kafka.  Inbound only."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property, lru_cache
from typing import Annotated, Any

from crdtsync.hub.capabilities import CanReceive, CanStream
from crdtsync.hub.connector import Connector, Event, Page, Problem, Receipt, Request
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.debezium import values
from crdtsync.hub.connectors.debezium.avro_schemas import connect_schema
from crdtsync.hub.connectors.debezium.decoder import Decoder, Message
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.http.gate import Gate
from crdtsync.hub.connectors.kafka import avro, decoding
from crdtsync.hub.connectors.kafka.client import ClientSettings, group_objects
from crdtsync.hub.connectors.kafka.group_reader import new_reader
from crdtsync.hub.connectors.kafka.reader import Reader, Record
from crdtsync.hub.connectors.kafka.share_reader import SharedTopics
from crdtsync.hub.connectors.shared_streams import SharedStream, SharesStream
from crdtsync.hub.kit import trace_context as context
from crdtsync.hub.spec import Table

HEADER_PREFIX = "x-debezium-"
SCHEMAS_MAX = 1000  # whose translation is kept


class Debezium(Connector, SharesStream, CanStream, CanReceive):
    serves_partitions = True

    class Settings(ClientSettings, kw_only=True):
        webhook_secret: Annotated[
            str | list[str],
            about(
                "For the HTTP sink: the secret with which it signs requests (Standard Webhooks). To rotate the "
                "secret, list both the old and the new one."
            ),
        ] = ""
        webhook_token: Annotated[
            str | list[str],
            about(
                "For the HTTP sink: a bearer token that the hub accepts. Use it if a proxy adds such a token to the "
                "requests."
            ),
        ] = ""
        topics: Annotated[list[str], about("For Kafka: the topics to read.")] = []
        outbox_table: Annotated[
            str,
            about("The name of an outbox table. The hub reads each row that is inserted into it as an outbox event."),
        ] = ""
        unavailable_value_placeholder: Annotated[
            str,
            about(
                "The text that Debezium sends in place of a large column that has not changed. It must match "
                "`unavailable.value.placeholder` in Debezium's PostgreSQL source."
            ),
        ] = "__debezium_unavailable_value"

        def __post_init__(self) -> None:
            super().__post_init__()
            if Gate(self.webhook_secret, self.webhook_token).configured == bool(self.bootstrap_servers):
                raise ValueError("Set either webhook_secret, for Debezium Server, or bootstrap_servers, for Kafka")
            if bool(self.topics) != bool(self.bootstrap_servers):
                raise ValueError("`bootstrap_servers` and `topics`, the list of topics to read, go together")
            if self.registry_url and not self.bootstrap_servers:
                raise ValueError("Avro is read only from Kafka. Remove `registry_url`, and use the format json")
            if self.join_group and not self.bootstrap_servers:
                raise ValueError("`join_group` is for Kafka. Remove it")
            if not self.unavailable_value_placeholder:
                raise ValueError("`unavailable_value_placeholder` must not be empty")

    class Options(Table, kw_only=True):
        types: Annotated[
            dict[str, str],
            about(
                'Column types for events without a schema, such as `{ list_price = "decimal(2)" }`.',
                default="from the event's schema",
            ),
        ] = {}
        primary_key: Annotated[
            list[str],
            about(
                "For the HTTP sink: the columns of the table's primary key. Set this if the flow's `key` is not the "
                "primary key.",
                default="the Kafka message key",
            ),
        ] = []

        def __post_init__(self) -> None:
            for name in self.types.values():
                values.converter(name)

    @cached_property
    def decoder(self) -> Decoder:
        return Decoder(self.settings, self.flows)

    @cached_property
    def gate(self) -> Gate:
        return Gate(self.settings.webhook_secret, self.settings.webhook_token)

    @cached_property
    def reader(self) -> Reader:
        return new_reader(self.settings, self.folder, self.stream_position)

    @cached_property
    def parser(self) -> decoding.Parser:
        return decoding.Parser(self.settings, self.folder, keeps_connect_types=True)

    @cached_property
    def connect_schema(self) -> Callable[[Any], Any]:
        return lru_cache(SCHEMAS_MAX)(connect_schema)

    def can(self, method: str) -> bool:
        return super().can(method) and method != ("receive" if self.settings.topics else "stream")

    def validate(self) -> list[Problem]:
        return avro.installation_problems(self.settings)

    def check(self) -> list[Problem]:
        self.parser.check()
        return [problem for topic in self.settings.topics for problem in self.reader.problems(topic)]

    def stream(self, position: Any) -> Iterator[Page]:
        self.stored_inventory.note(*group_objects(self.settings))
        return self.reader.pages(self.settings.topics, position, self._decode)

    def shared_stream(self) -> SharedStream | None:
        settings = self.settings
        if not settings.join_group:
            return None
        terms = [settings.outbox_table, settings.unavailable_value_placeholder]
        return SharedTopics(settings, self.folder, settings.topics, self._decode, terms)

    def _decode(self, record: Record) -> list[Event]:
        try:
            value, key = self.parser.value(record), self.parser.key(record)
        except ValueError as error:
            return [decoding.unreadable(record, error)]
        schemas = self.connect_schema(value.schema), self.connect_schema(key.schema)
        message = Message(value.value, record.topic, key.value, record.headers, record.version, *schemas)
        events = self.decoder.decode(message)
        for event in events:
            context.extract(event, record.headers)
        return events

    def receive(self, request: Request) -> Receipt:
        """An unreadable message is quarantined and answered with 200, because Debezium Server stops on an error."""
        if request.path == "dapr/subscribe":
            return Receipt(status=404)
        if refusal := self.gate.refusal(request):
            return refusal
        if request.method != "POST":
            return Receipt(status=405, body=b"Send events with POST.")
        try:
            value = messages.parse(request.body)
        except ValueError as error:
            return Receipt([messages.unreadable(request.path, request.body, f"{error}. Use the format json")])
        items, headers = (value, {}) if isinstance(value, list) else ([value], _headers(request.headers))
        found = [Message(item, request.path, None, headers) for item in items if item is not None]
        return Receipt([event for message in found for event in self.decoder.decode(message)])

    def close(self) -> None:
        if reader := self.__dict__.pop("reader", None):
            reader.close()
        if parser := self.__dict__.pop("parser", None):
            parser.close()


def _headers(headers: Mapping[str, str]) -> dict[str, str]:
    """The headers of the change event, which the sink sends with a prefix and, by default, in base64."""
    found = {}
    for name, value in headers.items():
        if name.startswith(HEADER_PREFIX):
            try:
                value = base64.b64decode(value, validate=True).decode()
            except ValueError:
                pass
            found[name.removeprefix(HEADER_PREFIX)] = value
    return found
