"""Keeps a poll or a scan that a write of the hub has overtaken from undoing that write.

A write's response normally has a version, which puts an earlier read in its place.  Without one, as from a plain HTTP
endpoint, the read would follow the write, and the value that the write has replaced would pass for an edit.  So each
read under way is told what such writes replace.  If somebody has entered the old value again, the next read shows it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from crdtsync.hub.mapping.pages import Replaced
from crdtsync.hub.store.links.edit import EXISTS, Snapshot
from crdtsync.hub.store.links.intent import Intent

_current: ContextVar[Replaced | None] = ContextVar("slow_read", default=None)  # of the running task


class SlowReads:
    """The reads of one system that are under way.  Each is made and applied by one task."""

    def __init__(self) -> None:
        self._open: dict[int, Replaced] = {}

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Enter it before the first request, and leave it once the last page is applied."""
        replaced: Replaced = {}
        self._open[id(replaced)] = replaced
        _current.set(replaced)
        try:
            yield
        finally:
            _current.set(None)
            del self._open[id(replaced)]

    def replaced(self) -> Replaced | None:
        """Since this task's read began.  Use it under the pipeline's lock."""
        return _current.get()

    def note_write(self, link_key: str, intent: Intent) -> None:
        """It was applied, in an unknown version.  Call it under the pipeline's lock, with the key of the link's row."""
        for replaced in list(self._open.values()):
            for name, value in intent.values.items():
                old = not value if name == EXISTS else intent.known.get(name)
                replaced.setdefault(link_key, {}).setdefault(name, []).append(old)


def after_writes(snapshot: Snapshot, replaced: dict[str, list[Any]], known: Mapping[str, Any]) -> Snapshot | None:
    """The snapshot with `known` values in place of the replaced ones.  None if it precedes a creation or a deletion."""
    if snapshot[EXISTS] in replaced.get(EXISTS, ()):
        return None
    outdated = {name for name, value in snapshot.items() if value in replaced.get(name, ())}
    return snapshot | {name: known[name] for name in outdated & known.keys()}
