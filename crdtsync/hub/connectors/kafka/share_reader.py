"""Reads the partitions that a consumer group gives to one process of a hub with partitions.

The group only divides the work.  The offsets are the main hub's, so a wrong assignment can neither lose nor double a
message.  What the hub has stored is committed too, but only for tools that show a group's lag.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

from crdtsync.hub.connector import Page, Unavailable
from crdtsync.hub.connectors.kafka.client import ClientSettings
from crdtsync.hub.connectors.kafka.member import Commit, Member, Partition
from crdtsync.hub.connectors.kafka.offsets import from_places, from_position, shard_name, to_places, to_position
from crdtsync.hub.connectors.kafka.reader import Decode, Reader
from crdtsync.hub.connectors.shared_streams import Places, SharedStream

log = logging.getLogger("crdtsync.hub")

COMMIT_SECONDS = 5.0
NAMED_MAX = 8  # partitions in a message


class SharedTopics(SharedStream):
    def __init__(
        self, settings: ClientSettings, folder: Path, topics: Sequence[str], decode: Decode, terms: Sequence[Any] = ()
    ) -> None:
        """`terms` are the further settings on which `decode` depends."""
        self._settings, self._folder, self._topics, self._decode = settings, folder, topics, decode
        self.terms = [settings.group, sorted(topics), settings.start, bool(settings.registry_url), *terms]
        self.patience = float(settings.timeout)

    @cached_property
    def _reader(self) -> ShareReader:
        return ShareReader(self._settings, self._folder)

    def places_of(self, position: Any) -> Places:
        return to_places(from_position(position))

    def position_of(self, places: Places) -> Any:
        return to_position(from_places(places))

    def pages(self, places: Places) -> Iterator[Page]:
        return self._reader.pages(self._topics, self.position_of(places), self._decode)

    def shards(self) -> dict[str, bool]:
        return self._reader.shards()

    def note_stored(self, places: Places) -> None:
        self._reader.commit(places)

    def explain_unread(self, shards: list[str]) -> str:
        named = ", ".join(shards[:NAMED_MAX]) + (" and more" if len(shards) > NAMED_MAX else "")
        return (
            f"No process of this hub reads the Kafka partitions {named}, so their messages wait. Check that the group "
            f"{self._settings.group} has no other members: a hub with `partitions` needs a `group` of its own."
        )

    def close(self) -> None:
        if reader := self.__dict__.pop("_reader", None):
            reader.close()


class ShareReader(Reader):
    def __init__(self, settings: ClientSettings, folder: Path) -> None:
        super().__init__(settings, folder)
        self._member = Member(settings, folder)
        self._topic_names: Sequence[str] = ()  # once it has joined
        self._existing: dict[str, list[int]] = {}  # by topic, its partitions as of the last refresh
        self._committed: dict[Partition, Commit] = {}
        self._commit_at = 0.0

    def pages(self, topics: Sequence[str], position: Any, decode: Decode) -> Iterator[Page]:
        if not self._topic_names:
            self._member.join(topics)
        self._topic_names = topics
        for key in list(self._assigned):
            self._unassign(*key)
        return super().pages(topics, position, decode)

    def partitions(self, topic: str) -> list[int]:
        self._existing[topic] = super().partitions(topic)
        return self._existing[topic]

    def shards(self) -> dict[str, bool]:
        keys = ((topic, number) for topic, numbers in self._existing.items() for number in numbers)
        return {shard_name(*key): key in self._assigned for key in keys}

    def _position(self) -> Places:
        return to_places(self.topics)

    def _begin(self, topic: str, partition: int) -> None:
        if (topic, partition) in self._member.owned:
            super()._begin(topic, partition)

    def _page(self, decode: Decode) -> Page:
        """A partition that it gains may have been read further.  Then the main hub refuses the page, and says where."""
        if not self._member.poll():
            return super()._page(decode)
        for key in self._assigned - self._member.owned:
            self._unassign(*key)
        self._committed = {}
        losses = [loss for name in self._topic_names for loss in self._refresh(name)]
        return self._page_of(losses, losses)

    def commit(self, stored: Places) -> None:
        if time.monotonic() < self._commit_at:
            return
        self._commit_at = time.monotonic() + COMMIT_SECONDS
        commits = {
            (name, number): Commit(cursor.offset, None)
            for name, topic in from_places(stored).items()
            for number, cursor in topic.cursors.items()
            if cursor.offset >= 0 and (name, number) in self._assigned
        }
        try:
            if commits and commits != self._committed and self._member.commit(commits):
                self._committed = commits
        except Unavailable:  # nothing depends on it, and reading reports an outage
            log.debug("The offsets of the group %s were not committed", self.settings.group)

    def close(self) -> None:
        try:
            self._member.close()
        finally:
            super().close()
