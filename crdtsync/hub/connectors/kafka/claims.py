"""Which hub of a consumer group has taken which messages of a partition.

Each hub stores what it reads in a store of its own, and no write can cover both that and Kafka.  So a hub claims a page
before it stores it, by committing the offset after it.  The broker refuses the commit of a member that has lost its
partitions, so each message gets exactly one hub.  The commit's metadata has each hub's latest range, and every hub
passes on those of the others.  A hub that has stored only a part of its range reads the rest, whoever has the partition
by then.
"""

from __future__ import annotations

import msgspec

HUBS_MAX = 40  # in one commit.  By default, a broker takes 4096 bytes of metadata


class Range(msgspec.Struct, array_like=True, frozen=True):
    start: int
    end: int  # the offset after its last message


class _Metadata(msgspec.Struct):
    topic_id: str
    ranges: dict[str, Range] = msgspec.field(name="crdtsync")


class Claims(msgspec.Struct, frozen=True):
    """The group's commit for one partition."""

    offset: int  # of the first message that no hub has claimed
    ranges: dict[str, Range] = {}  # by the id of the hub

    @classmethod
    def from_commit(cls, offset: int, metadata: str | None, topic_id: str) -> Claims | None:
        """None if the group has no commit for this topic.  An operator's or another program's has no ranges."""
        if offset < 0:
            return None
        try:
            found = msgspec.json.decode(metadata or "", type=_Metadata)
        except msgspec.DecodeError:
            return cls(offset)
        return None if topic_id and found.topic_id not in ("", topic_id) else cls(offset, found.ranges)

    def metadata(self, topic_id: str) -> str:
        return msgspec.json.encode(_Metadata(topic_id, self.ranges)).decode()

    def unstored(self, hub: str, stored: int) -> Range | None:
        """The part of a hub's range that its store lacks.  `stored` is its next offset there."""
        if (own := self.ranges.get(hub)) is None:
            return None
        start = stored if own.start <= stored <= own.end else own.start
        return Range(start, own.end) if start < own.end else None

    def moved_to(self, hub: str, offset: int) -> Claims:
        """With the hub's range ending at `offset`.  That is a new range if another hub has read since its last."""
        own = self.ranges.get(hub)
        start = own.start if own is not None and own.end == self.offset else self.offset
        others = sorted((each for each in self.ranges.items() if each[0] != hub), key=lambda each: -each[1].end)
        return Claims(offset, dict(others[: HUBS_MAX - 1]) | {hub: Range(min(start, offset), offset)})
