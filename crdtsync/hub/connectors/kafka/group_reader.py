"""Reads the partitions that a consumer group gives to this hub.

The group's commit decides whose a message is, and the hub's stored offset decides which of its own messages the hub
still has to read; see `claims.py`.  The group is served only between pages, when all that was claimed is on disk.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from crdtsync.hub.connector import IDLE_SECONDS, Event, Page
from crdtsync.hub.connectors.kafka.claims import Claims
from crdtsync.hub.connectors.kafka.client import ClientSettings
from crdtsync.hub.connectors.kafka.member import Commit, Member, Partition
from crdtsync.hub.connectors.kafka.offsets import HUB, IDENTITIES, Cursor, from_position, to_position
from crdtsync.hub.connectors.kafka.reader import EXPIRED, Decode, Reader


def new_reader(settings: ClientSettings, folder: Path, stored_position: Callable[[], Any]) -> Reader:
    return GroupReader(settings, folder, stored_position) if settings.join_group else Reader(settings, folder)


class GroupReader(Reader):
    def __init__(self, settings: ClientSettings, folder: Path, stored_position: Callable[[], Any]) -> None:
        super().__init__(settings, folder)
        self._stored_position, self._member = stored_position, Member(settings, folder)
        self._topic_names: Sequence[str] = ()
        self._hub = ""  # its id in the group, which a standby and a restored hub find in the position
        self._claims: dict[Partition, Claims] = {}  # of the partitions in which it reads new messages
        self._arrears: dict[Partition, int] = {}  # of those in which it reads what it has claimed before: up to where
        self._needs_plan = True
        self._has_seen_metadata = False

    def pages(self, topics: Sequence[str], position: Any, decode: Decode) -> Iterator[Page]:
        """The first page has the hub's id, which is thus on disk before any claim names it."""
        self._hub = (position or {}).get(IDENTITIES, {}).get(HUB) or uuid.uuid4().hex[:16]
        self._topic_names = topics
        self._member.join(topics)
        return super().pages(topics, position, decode)

    def _position(self) -> dict[str, Any]:
        position = super()._position()
        position[IDENTITIES][HUB] = self._hub
        return position

    def _begin(self, topic: str, partition: int) -> None:
        """Only `_plan` starts on a partition."""

    def _refresh(self, name: str) -> list[Event]:
        if losses := super()._refresh(name):  # the topic was created again
            self._stop_reading([name])
        return losses

    def _page(self, decode: Decode) -> Page:
        if self._member.poll():
            self._needs_plan = True
            for key in list(self._claims):  # even one that it has again may have been another hub's meanwhile
                self._drop(key)
        before = to_position(self.topics)
        page = self._plan() if self._needs_plan else super()._page(decode)
        if self._claim({key: self._cursor(key).offset for key in self._claims}):
            return page
        self._stop_reading(self._topic_names)
        self.topics = from_position(before)
        time.sleep(IDLE_SECONDS)
        return Page()

    def _plan(self) -> Page:
        """Start on the partitions that are the hub's now, and on those of which it has claimed more than it stored."""
        losses = [loss for name in self._topic_names for loss in self._refresh(name)]
        self._needs_plan = False
        keys = {(name, number) for name in self._topic_names for number in self.topics[name].cursors}
        idle = keys - self._claims.keys() - self._arrears.keys()
        for key, commit in self._member.committed(idle).items() if idle else ():
            self._plan_partition(key, Claims.from_commit(*commit, self.topics[key[0]].id))
        return self._page_of(losses, losses)

    def _plan_partition(self, key: Partition, claims: Claims | None) -> None:
        cursor, is_owned = self._cursor(key), key in self._member.owned
        unstored = claims and claims.unstored(self._hub, cursor.offset)
        if claims and unstored and not (is_owned and unstored.end == claims.offset):
            self._arrears[key] = unstored.end
            self._read_from(key, unstored.start)
        elif is_owned:
            claims = claims or Claims(cursor.offset if cursor.offset >= 0 else self._range(*key)[0])
            self._claims[key] = claims
            self._read_from(key, unstored.start if unstored else claims.offset)

    def _read_from(self, key: Partition, offset: int) -> None:
        cursor = self._cursor(key)
        if cursor.offset != offset:
            cursor.offset, cursor.checksum = offset, None
        self._assign(*key, verify=cursor.checksum is not None)

    def _take(self, message: Any, cursor: Cursor, decode: Decode) -> list[Event]:
        key = message.topic(), message.partition()
        if (end := self._arrears.get(key)) is None:
            return super()._take(message, cursor, decode)
        events = super()._take(message, cursor, decode) if message.offset() < end else []
        if message.offset() >= end:  # compaction has removed the last of the range
            cursor.offset, cursor.checksum = end, None
        if cursor.offset == end:
            self._drop(key)
        return events

    def _start_over(self, topic: str, partition: int, reason: str) -> Event:
        loss, key = super()._start_over(topic, partition, reason), (topic, partition)
        oldest = self._range(topic, partition)[0]
        if (end := self._arrears.get(key)) is not None:
            self._cursor(key).offset = min(oldest, end) if reason == EXPIRED else end
            self._drop(key)
        else:
            self._cursor(key).offset = oldest
            if reason != EXPIRED:  # the ranges are those of a log that is gone
                self._claims[key] = Claims(oldest)
        return loss

    def _claim(self, offsets: Mapping[Partition, int]) -> bool:
        """Make these the ends of the hub's ranges.  False if the group refuses that."""
        moved = {key: self._claims[key].moved_to(self._hub, offset) for key, offset in offsets.items()}
        commits = {
            key: Commit(claims.offset, claims.metadata(self.topics[key[0]].id))
            for key, claims in moved.items()
            if claims != self._claims[key]
        }
        if not commits:
            return True
        if not self._member.commit(commits):
            return False
        self._claims |= moved
        if not self._has_seen_metadata:
            self._check_metadata(next(iter(commits)))
        return True

    def _check_metadata(self, key: Partition) -> None:
        """The first commit of a reader claims no message yet, so nothing is lost if this fails."""
        if not self._member.committed([key])[key].metadata:
            raise self.connection.failure(
                "it does not keep the metadata of commits, so a hub that is killed could lose messages. "
                "Remove `join_group`"
            )
        self._has_seen_metadata = True

    def _cursor(self, key: Partition) -> Cursor:
        return self.topics[key[0]].cursors[key[1]]

    def _drop(self, key: Partition) -> None:
        self._unassign(*key)
        self._claims.pop(key, None)
        self._arrears.pop(key, None)
        self._needs_plan = True

    def _stop_reading(self, topics: Sequence[str]) -> None:
        for key in [*self._claims, *self._arrears]:
            if key[0] in topics:
                self._drop(key)
        self._needs_plan = True

    def _give_back(self) -> None:
        """Undo the claim of a page that the hub has not stored because it is stopping, perhaps for good."""
        stored, offsets = from_position(self._stored_position()), {}
        for (name, number), claims in self._claims.items():
            cursor = stored[name].cursors.get(number) if name in stored else None
            if cursor and (unstored := claims.unstored(self._hub, cursor.offset)) and unstored.end == claims.offset:
                offsets[name, number] = unstored.start
        self._claim(offsets)

    def close(self) -> None:
        try:
            if self._claims:
                self._give_back()
        finally:
            self._member.close()
            super().close()
