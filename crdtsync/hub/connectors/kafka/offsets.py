"""Where the hub stands in each partition, and how it recognises the log that those offsets belong to.

A topic that is created again starts at offset 0, and a restored or truncated partition reuses offsets too.  So offsets
are stored with the topic's id, where the server reports one, and with a checksum of the last message that was read.

A position is {topic: {partition: [next offset, version]}}.  Under `IDENTITIES` it has
{topic: {"id": id, "last": {partition: [offset, checksum]}}}, which a position of an earlier release lacks.  In a
consumer group, it also has the hub's id there, under `HUB`.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass, field
from typing import Any

IDENTITIES = "#identities"  # no topic can have this name
HUB = "#hub"


@dataclass(slots=True)
class Cursor:
    """The hub's place in one partition."""

    offset: int  # of the next message; negative for the oldest that there is
    version: float = 0  # of the last message.  It is never below that message's timestamp
    checksum: int | None = None  # of the message before `offset`

    def follows(self, message: Any) -> bool:
        """Whether the message just before `offset` can be the one that the hub read there."""
        if self.checksum is not None:
            return checksum_of(message) == self.checksum
        return bool(message.timestamp()[1] / 1000 <= self.version)


@dataclass(slots=True)
class Topic:
    id: str = ""  # empty until a server has reported one
    cursors: dict[int, Cursor] = field(default_factory=dict)  # by partition


def checksum_of(message: Any) -> int:
    """Return a checksum of a message's timestamp, key and value.  Compaction removes messages, but changes none."""
    return zlib.crc32(b"%d %s" % (message.timestamp()[1], message.key() or b""), zlib.crc32(message.value() or b""))


def from_position(position: Any) -> dict[str, Topic]:
    stored = dict(position or {})
    identities, topics = stored.pop(IDENTITIES, {}), {}
    for name, partitions in stored.items():
        identity = identities.get(name, {"id": "", "last": {}})
        topic = topics[name] = Topic(identity["id"])
        for partition, (offset, version) in partitions.items():
            last_offset, checksum = identity["last"].get(partition, (None, None))
            topic.cursors[partition] = Cursor(offset, version, checksum if last_offset == offset - 1 else None)
    return topics


def to_position(topics: dict[str, Topic]) -> dict[str, Any]:
    position: dict[str, Any] = {IDENTITIES: {}}
    for name, topic in topics.items():
        cursors = topic.cursors.items()
        position[name] = {partition: [cursor.offset, cursor.version] for partition, cursor in cursors}
        last = {partition: [cursor.offset - 1, cursor.checksum] for partition, cursor in cursors}
        position[IDENTITIES][name] = {"id": topic.id, "last": last}
    return position


def shard_name(topic: str, partition: int) -> str:
    return f"{topic}/{partition}"  # no topic has a slash


def to_places(topics: dict[str, Topic]) -> dict[str, Any]:
    """A position as `shared_streams.Places`.  With the topic's id, none fits a topic that is created again."""
    return {
        shard_name(name, partition): [topic.id, cursor.offset, cursor.version, cursor.checksum]
        for name, topic in topics.items()
        for partition, cursor in topic.cursors.items()
    }


def from_places(places: dict[str, Any]) -> dict[str, Topic]:
    topics: dict[str, Topic] = {}
    for shard, (id, *cursor) in places.items():
        name, _, partition = shard.rpartition("/")
        topics.setdefault(name, Topic(id)).cursors[int(partition)] = Cursor(*cursor)
    return topics
