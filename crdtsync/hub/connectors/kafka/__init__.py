"""Kafka: consumes topics from offsets that the hub stores, and produces keyed messages."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from functools import cached_property, partial
from typing import Annotated, Any, ClassVar

from confluent_kafka import KafkaError, KafkaException, Producer

from crdtsync.hub.capabilities import CanStream, CanWrite
from crdtsync.hub.connector import IDLE_SECONDS, Connector, Event, Page, Problem, Result, Write
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.kafka import avro, decoding, encoding
from crdtsync.hub.connectors.kafka.client import ClientSettings, Connection, group_objects
from crdtsync.hub.connectors.kafka.group_reader import new_reader
from crdtsync.hub.connectors.kafka.reader import Reader, Record
from crdtsync.hub.connectors.kafka.share_reader import SharedTopics
from crdtsync.hub.connectors.shared_streams import SharedStream, SharesStream
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Flow, Table

# Errors that are the fault of one message.
REJECTIONS = {KafkaError.MSG_SIZE_TOO_LARGE, KafkaError.RECORD_LIST_TOO_LARGE, KafkaError.INVALID_RECORD}


class Kafka(Connector, SharesStream, CanStream, CanWrite):
    serves_partitions = True

    class Settings(ClientSettings, kw_only=True):
        bootstrap_servers: Annotated[
            str, about("The brokers as `host:port`, separated by commas.", default="required")
        ] = ""

        def __post_init__(self) -> None:
            if not self.bootstrap_servers.strip():
                raise ValueError('Add `bootstrap_servers`, such as "127.0.0.1:9092"')
            super().__post_init__()

    class Options(Table, kw_only=True):
        format: messages.FormatOption = "json"
        value_schema: Annotated[
            str,
            about(
                'Outbound: makes the hub write values in Avro. Give the path of a schema file, or `"latest"` for the '
                "latest schema in the registry. See [Avro](#avro)."
            ),
        ] = ""
        key_schema: Annotated[str, about("Outbound: like `value_schema`, but for the keys of the messages.")] = ""

        later_keys: ClassVar[tuple[str, ...]] = ("value_schema", "key_schema")

        def __post_init__(self) -> None:
            if self.value_schema and self.format == "cloudevents":
                raise ValueError("A CloudEvent is JSON. Remove `format` or `value_schema`")

    @cached_property
    def reader(self) -> Reader:
        return new_reader(self.settings, self.folder, self.stream_position)

    @cached_property
    def parser(self) -> decoding.Parser:
        return decoding.Parser(self.settings, self.folder)

    @cached_property
    def encoders(self) -> dict[str, encoding.Encoder]:
        """By the name of the flow."""
        return {flow.name: encoding.Encoder(flow, self.settings, self.folder) for flow in self.flows if flow.outbound}

    @cached_property
    def connection(self) -> Connection:
        return Connection(self.settings, self.folder)

    @cached_property
    def producer(self) -> Any:
        defaults = {"partitioner": "murmur2_random", "linger.ms": 1}  # the partitioner of the Java client
        fixed = {"enable.idempotence": True, "delivery.report.only.error": False}
        return self.connection.open(Producer, defaults, fixed)

    def validate(self) -> list[Problem]:
        if problems := messages.broker_problems(self.flows, "topic") + avro.installation_problems(self.settings):
            return problems
        return [problem for flow in self.flows for problem in encoding.mistakes(flow, self.settings, self.folder)]

    def check(self) -> list[Problem]:
        self.parser.check()
        problems = [problem for flow in self.flows for problem in self.reader.problems(flow.resource, flow)]
        return problems + [problem for encoder in self.encoders.values() for problem in encoder.problems()]

    def stream(self, position: Any) -> Iterator[Page]:
        self.stored_inventory.note(*group_objects(self.settings))
        return self.reader.pages(self._topics(), position, self._decode)

    def shared_stream(self) -> SharedStream | None:
        if not self.settings.join_group:
            return None
        return SharedTopics(self.settings, self.folder, self._topics(), self._decode)

    def _topics(self) -> list[str]:
        return sorted({flow.resource for flow in self.flows if flow.inbound})

    def _decode(self, record: Record) -> list[Event]:
        try:
            value = self.parser.value(record).value
            key = self._key(record) if value is None else None
        except ValueError as error:
            return [decoding.unreadable(record, error)]
        return messages.from_value(
            record.topic, value, record.headers, time=record.time, version=record.version, key=key
        )

    def _key(self, record: Record) -> dict[str, Any]:
        """The key of a tombstone in the shape of a record."""
        key = self.parser.key(record).value
        data: dict[str, Any] = {}
        for flow in self.flows:
            if key not in (None, "") and flow.inbound and flow.resource == record.topic and len(flow.key_paths) == 1:
                expressions.put(data, expressions.plain_path(flow.key_paths[0]) or ("key",), key)
        return key if isinstance(key, dict) else data

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        errors: dict[int, Any] = {}
        encoder = self.encoders[flow.name]
        encoder.prepare()

        def report(index: int, error: Any, _: object = None) -> None:
            errors[index] = errors.get(index) or error

        self.producer.poll(0)
        self.connection.down = False  # what happened while idle is over, or will be reported again
        for index, write in enumerate(writes):
            try:
                for key, value, headers in encoder.encode(write):
                    self.producer.produce(
                        flow.resource, value, key, headers=headers, on_delivery=partial(report, index)
                    )
            except KafkaException as error:
                report(index, error.args[0])
            except ValueError as misfit:
                report(index, misfit)
        deadline = time.monotonic() + self.settings.timeout
        while self.producer.flush(IDLE_SECONDS):
            if self.connection.down:
                raise self.connection.failure()
            if time.monotonic() > deadline:
                raise self.connection.failure(f"no acknowledgement for {flow.resource}. Check that the topic exists")
        return [self._result(flow, errors[index]) for index in range(len(writes))]

    def _result(self, flow: Flow, error: Any) -> Result:
        if error is None:
            return Result()
        if isinstance(error, ValueError):
            return Result("rejected", str(error))
        if error.code() in REJECTIONS:
            return Result("rejected", f"Kafka refused the message: {error.str()}.")
        raise self.connection.failure(f"cannot write to the topic {flow.resource}: {error.str()}")

    def close(self) -> None:
        if reader := self.__dict__.pop("reader", None):
            reader.close()
        if parser := self.__dict__.pop("parser", None):
            parser.close()
        for encoder in self.__dict__.pop("encoders", {}).values():
            encoder.close()
        if (producer := self.__dict__.pop("producer", None)) is not None:
            producer.purge()  # the hub repeats whatever was not acknowledged
            producer.close()
