"""Walks through an entity's change log in order: one segment after the other, a page at a time."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import zstandard

from crdtsync.hub.logs.change_log import Change, ChangeLog, SegmentEnd
from crdtsync.hub.logs.cursors import Position

Positions = dict[str, Position]  # by segment
START = Position()


class PageMissing(Exception):
    """Retention has removed the next page."""


class Stretch(NamedTuple):
    """A page, of which the first changes may have been read before."""

    segment: str
    first: int  # the number of the page's first change
    changes: list[Change]
    read: int
    size: int  # in bytes, unpacked

    def position_after(self, index: int) -> Position:
        following = self.first + index + 1
        return Position(following if index + 1 == len(self.changes) else self.first, following)


class Walk:
    def __init__(self, log: ChangeLog, entity: str, positions: Positions) -> None:
        self._log, self._entity, self.positions = log, entity, dict(positions)

    def next_segment(self, ends: Mapping[str, SegmentEnd]) -> str:
        """The first that has unread changes; empty if there is none."""
        return next((name for name, end in ends.items() if self.positions.get(name, START).next < end.count), "")

    def next_page(self, ends: Mapping[str, SegmentEnd]) -> Stretch | None:
        """None at the end.  Raises PageMissing."""
        if not (segment := self.next_segment(ends)):
            return None
        position = self.positions.get(segment, START)
        page = self._log.page(self._entity, segment, position.page)
        if page is None:
            raise PageMissing
        end, size = position.page + page.count, zstandard.frame_content_size(page.compressed)
        self.positions[segment] = Position(end, end)
        return Stretch(segment, position.page, _vacating_first(page.changes()), position.next - position.page, size)


def _vacating_first(changes: list[Change]) -> list[Change]:
    """A rename is sent as a deletion and then a creation.  So its `vacate` gets the record too, and goes first."""
    for index, change in enumerate(changes):
        if change.kind == "vacate" and index and (rename := changes[index - 1]).kind == "rename":
            change.values = rename.values
            changes[index - 1 : index + 1] = change, rename
    return changes
