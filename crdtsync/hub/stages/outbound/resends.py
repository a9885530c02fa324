"""Sends a record once more to a target whose answer shows that it has ignored a value; see `ignored_values.py`.

It is for a target that the hub cannot read back.  In any other, verification finds such a value and writes it again.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.outbound import ignored_values
from crdtsync.hub.stages.outbound.failures import Failures
from crdtsync.hub.store.logs import queues


class Resends:
    """Resends one flow's records.  After a restart, a record that was waiting may be sent once more than needed."""

    def __init__(self, route: Route, failures: Failures) -> None:
        self._route, self._failures = route, failures
        self._refs: dict[str, Any] = {}  # by key, of the records whose second write is in the flow's queue

    def address(self, keys: Sequence[str], items: list[Item]) -> None:
        """Give second writes the ref of the first, so that a look-up that misses cannot create the record again."""
        if not self._refs:
            return
        for key in set(keys).difference(item.write.key for item in items):
            self._refs.pop(key, None)
        for item in items:
            item.write.ref = self._refs.get(item.write.key)

    def judge(self, work: Work, item: Item, result: Result) -> Result | None:
        """If a value was ignored, deal with the record's dead letter, and return the result that counts instead."""
        key, event = item.write.key, result.event
        if result.status == "retry":
            return None
        is_second = key in self._refs
        self._refs.pop(key, None)
        if result.status != "ok" or event is None or event.deleted or event.error:
            return None
        if not (names := ignored_values.ignored_in_answer(self._route, item.write.data, event.data)):
            return None
        if not is_second:
            self._refs[key] = event.ref
            queues.put(work.state, queues.outbox(self._route.flow.name), {"keys": [key]})
            return Result("stale")
        refusal = Result("rejected", ignored_values.explanation(self._route, names))
        self._failures.note_ignored(work, item, refusal, sorted(names))
        return refusal
