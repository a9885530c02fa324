"""Reads all partitions of some topics from offsets that the hub stores.

A message's version is its timestamp, raised where needed to exceed that of the message before it, so that the order of
a partition holds whatever its producers' clocks say.  Where the offsets no longer fit the log, the reader reports that
and reads the log from its beginning.  `offsets.py` has the stored position.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicCollection, TopicPartition
from confluent_kafka.admin import AdminClient

from crdtsync.hub.connector import IDLE_SECONDS, Backlog, Event, Gap, Page, Problem
from crdtsync.hub.connectors.kafka.client import MANUAL_CONSUMER, ClientSettings, Connection
from crdtsync.hub.connectors.kafka.offsets import Cursor, Topic, checksum_of, from_position, to_position
from crdtsync.hub.connectors.messages import TICK
from crdtsync.hub.kit import jsontext

PAGE_SIZE = 1000
FIXED = MANUAL_CONSUMER | {"auto.offset.reset": "error"}  # skipping ahead would hide a loss
RECREATED = (
    "The topic {topic} was deleted and created again, so any messages that the hub had not read are lost. It reads the "
    "new topic from its beginning. Publish the records again, unless the new topic has them all."
)
EXPIRED = (
    "Partition {partition} of {topic} no longer has offset {offset}, so messages were lost before the hub read them. "
    "It continues with the oldest one. Publish the records again, and raise the topic's retention."
)
_STARTS_OVER = (
    ", so it was created again, restored or truncated, and messages may be lost. The hub reads it from its beginning. "
    "Publish the records again, unless the topic has them all."
)
SHORTER = "Partition {partition} of {topic} no longer has offset {offset}" + _STARTS_OVER
REPLACED = "Partition {partition} of {topic} has other messages before offset {offset} than the hub read" + _STARTS_OVER


class MissingTopic(LookupError):
    """A topic does not exist, or the hub may not read it."""


@dataclass(slots=True)
class Record:
    topic: str
    key: bytes | None
    value: bytes | None
    headers: dict[str, str]
    time: float | None
    version: float

    def parsed_key(self) -> Any:
        """The key as a JSON object or string if it is one, else as text.  None if it is absent or binary."""
        try:
            text = (self.key or b"").decode()
        except UnicodeDecodeError:
            return None
        try:
            return jsontext.loads(text) if text.startswith(("{", '"')) else text or None
        except ValueError:
            return text


Decode = Callable[[Record], list[Event]]


class Reader:
    def __init__(self, settings: ClientSettings, folder: Path) -> None:
        self.settings, self.connection = settings, Connection(settings, folder)
        defaults = {"group.id": settings.group, "fetch.wait.max.ms": 100, "fetch.queue.backoff.ms": 50}
        self.consumer: Any = self.connection.open(Consumer, defaults, FIXED)
        self.topics: dict[str, Topic] = {}
        self._admin: Any = None  # only it reports topic ids
        self._assigned: set[tuple[str, int]] = set()
        self._outdated: set[tuple[str, int]] = set()  # reassigned since the current page was fetched

    def partitions(self, topic: str) -> list[int]:
        """Raises MissingTopic if the topic cannot be read."""
        try:
            found = self.consumer.list_topics(topic, timeout=self.settings.timeout).topics.get(topic)
        except KafkaException as error:
            self.consumer.poll(0)  # runs the error callback, which has the cause
            raise self.connection.failure(error.args[0].str()) from None
        if found is None or found.error or not found.partitions:
            reason = found.error.str() if found and found.error else "it does not exist"
            raise MissingTopic(f"The topic {topic} cannot be used ({reason}). Create it, and grant access to it")
        return list(found.partitions)

    def problems(self, topic: str, flow: Any = None) -> list[Problem]:
        try:
            self.partitions(topic)
        except MissingTopic as error:
            return [Problem(f"{error}.", flow, "resource" if flow else "topics")]
        return []

    def _topic_id(self, topic: str) -> str:
        """Empty if the server reports none, as Kafka before 2.8 does."""
        timeout = self.settings.timeout
        cluster = self.consumer.list_topics(topic, timeout=timeout)
        if cluster.controller_id not in cluster.brokers:  # the admin client would wait for one
            return ""
        if self._admin is None:
            self._admin = Connection(self.settings, self.connection.folder).open(AdminClient, {}, {})
        found = self._admin.describe_topics(TopicCollection([topic]), request_timeout=timeout)[topic].result()
        self._admin.poll(0)  # its error callbacks would pile up
        id = found.topic_id
        return str(id) if id.get_most_significant_bits() or id.get_least_significant_bits() else ""

    def pages(self, topics: Sequence[str], position: Any, decode: Decode) -> Iterator[Page]:
        self.topics = from_position(position)
        try:
            while True:
                losses = [loss for topic in topics for loss in self._refresh(topic)]
                yield self._page_of(losses, losses)
                refresh_at = time.monotonic() + max(self.settings.refresh, IDLE_SECONDS)
                while time.monotonic() < refresh_at:
                    yield self._page(decode)
        except (MissingTopic, KafkaException) as error:
            raise self.connection.failure(str(error)) from None

    def _refresh(self, name: str) -> list[Event]:
        """Start on the new partitions of a topic.  Returns the report if it is no longer the topic that was read."""
        partitions, id = self.partitions(name), self._topic_id(name)
        skips = self.settings.start == "latest" and name not in self.topics
        topic, losses = self.topics.setdefault(name, Topic(id)), []
        if id and topic.id and id != topic.id:
            version = max((cursor.version for cursor in topic.cursors.values()), default=0)
            for partition in topic.cursors:
                self._unassign(name, partition)
            topic.cursors = {partition: Cursor(OFFSET_BEGINNING, version) for partition in partitions}
            losses.append(Event(name, {"topic": name, "id": topic.id}, error=RECREATED.format(topic=name)))
        topic.id = id or topic.id
        for partition in partitions:
            if partition not in topic.cursors:  # one that is added to a known topic is read from its beginning
                topic.cursors[partition] = Cursor(self._range(name, partition)[1] if skips else OFFSET_BEGINNING)
            if (name, partition) not in self._assigned:
                self._begin(name, partition)
        return losses

    def _begin(self, topic: str, partition: int) -> None:
        cursor = self.topics[topic].cursors[partition]
        self._assign(topic, partition, verify=cursor.offset > 0 and cursor.version > 0)

    def _range(self, topic: str, partition: int) -> tuple[int, int]:
        """The offsets of the oldest message and of the next one to be written."""
        found = self.consumer.get_watermark_offsets(TopicPartition(topic, partition), timeout=self.settings.timeout)
        if found is None:
            raise self.connection.failure(f"no answer about the offsets of {topic}")
        return found[0], found[1]

    def _assign(self, topic: str, partition: int, *, verify: bool = False) -> None:
        """Read on at the cursor, or with `verify` at the message before it, which `_page` then compares."""
        self._unassign(topic, partition)
        offset = self.topics[topic].cursors[partition].offset
        self.consumer.incremental_assign([TopicPartition(topic, partition, offset - 1 if verify else offset)])
        self._assigned.add((topic, partition))

    def _unassign(self, topic: str, partition: int) -> None:
        if (topic, partition) in self._assigned:
            self.consumer.incremental_unassign([TopicPartition(topic, partition)])
            self._assigned.remove((topic, partition))
            self._outdated.add((topic, partition))

    def _page(self, decode: Decode) -> Page:
        first = self.consumer.poll(IDLE_SECONDS)
        if first is None:
            if self.connection.down:
                raise self.connection.failure()
            return Page(backlog=Backlog(0, "messages"))
        self.connection.down = False
        self._outdated.clear()
        events: list[Event] = []
        losses: list[Event] = []
        for message in (first, *self.consumer.consume(PAGE_SIZE - 1, 0)):
            name, partition = message.topic(), message.partition()
            if (name, partition) in self._outdated:
                continue
            if message.error():
                losses += self._recover(message)
                continue
            cursor = self.topics[name].cursors[partition]
            if message.offset() >= cursor.offset:
                events += self._take(message, cursor, decode)
            elif message.offset() == cursor.offset - 1 and not cursor.follows(message):
                losses.append(self._start_over(name, partition, REPLACED))
        return self._page_of([*losses, *events], losses)

    def _take(self, message: Any, cursor: Cursor, decode: Decode) -> list[Event]:
        return decode(_record(message, cursor))

    def _position(self) -> dict[str, Any]:
        return to_position(self.topics)

    def _page_of(self, events: list[Event], losses: list[Event]) -> Page:
        """A gap names no resource, because Debezium's resources are tables and not topics."""
        gaps = [Gap(loss.error) for loss in losses]
        return Page(events, self._position(), gaps=gaps, backlog=self._backlog() if events else None)

    def _backlog(self) -> Backlog:
        """As of the last fetch.  It is an upper bound, since compaction and transactions leave offsets unused."""
        size = 0
        for topic, partition in self._assigned:
            oldest, end = self.consumer.get_watermark_offsets(TopicPartition(topic, partition), cached=True)
            size += max(end - max(self.topics[topic].cursors[partition].offset, oldest, 0), 0)
        return Backlog(size, "messages")

    def _recover(self, message: Any) -> list[Event]:
        """Go on after the broker has refused an offset, and report what was lost.  Any other error is raised."""
        topic, partition = message.topic(), message.partition()
        if message.error().code() != KafkaError._AUTO_OFFSET_RESET:
            raise self.connection.failure(f"cannot read {topic or 'the topics'}: {message.error().str()}")
        if recreated := self._refresh(topic):
            return recreated
        offset, (oldest, _) = self.topics[topic].cursors[partition].offset, self._range(topic, partition)
        if offset == oldest:  # retention has taken only the message that was to be compared
            self._assign(topic, partition)
            return []
        return [self._start_over(topic, partition, EXPIRED if offset < oldest else SHORTER)]

    def _start_over(self, topic: str, partition: int, reason: str) -> Event:
        """Continue with the oldest message of a partition.  Returns the report, for the quarantine."""
        cursor = self.topics[topic].cursors[partition]
        place = {"topic": topic, "partition": partition, "offset": cursor.offset}
        cursor.offset, cursor.checksum = OFFSET_BEGINNING, None
        self._assign(topic, partition)
        return Event(topic, place, error=reason.format(**place))

    def close(self) -> None:
        self._admin = None  # it has no `close`
        self.consumer.close()


def _record(message: Any, cursor: Cursor) -> Record:
    """Move the cursor past a message."""
    milliseconds = message.timestamp()[1]
    timestamp = milliseconds / 1000 if milliseconds > 0 else None
    cursor.version = max(timestamp or time.time(), cursor.version + TICK)
    cursor.offset, cursor.checksum = message.offset() + 1, checksum_of(message)
    headers = {name.lower(): value.decode(errors="replace") for name, value in message.headers() or () if value}
    return Record(message.topic(), message.key(), message.value(), headers, timestamp, cursor.version)
