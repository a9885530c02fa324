"""Notices a change of key that reaches the hub as a deletion and a creation, so that no second saga starts for it.

The sign is a new record with all the values of one that was deleted at the same moment.  That is a guess, so the new
record is only held.  The deletions are kept in memory, since the two changes arrive together.
"""

from __future__ import annotations

from crdtsync.hub.records.merged import Merged
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.sagas.known_fields import key_fields
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS

APART_MAX = 60.0  # s between the deletion and the creation
DELETIONS_MAX = 10_000


class Lookalikes:
    def __init__(self, pipeline: Pipeline, entity: str) -> None:
        self._fields = pipeline.mergers[entity].fields
        # A stored digest of personal values would confirm a guess of them.
        self._left_out = key_fields(pipeline.config, entity) | self._fields.personal
        self._deleted: dict[str, tuple[str, float]] = {}  # by fingerprint, the key and the time; the oldest first

    def fingerprint(self, record: Merged) -> str:
        """Return a digest of the values that a change of key leaves as they are."""
        values = {name: record.values[name] for name in sorted(record.values.keys() - self._left_out)}
        return state.digest(self._fields.unseal(values))

    def note_deleted(self, key: str, fingerprint: str, time: float) -> None:
        self._deleted.pop(fingerprint, None)
        self._deleted[fingerprint] = key, time
        if len(self._deleted) > DELETIONS_MAX:
            del self._deleted[next(iter(self._deleted))]

    def reason_to_hold(self, record: Merged) -> str:
        """Return a reason if the record may be a deleted one under another key, and otherwise an empty text."""
        if not self._deleted or (fingerprint := self.fingerprint(record)) not in self._deleted:
            return ""
        key, time = self._deleted[fingerprint]
        if abs(record.time_of(EXISTS) - time) > APART_MAX:
            return ""
        return f"This record has the values of {key}, which was just deleted. It may be that one under another key."
