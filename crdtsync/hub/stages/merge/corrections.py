"""Corrects a counter's total.  The systems' shares stay as they are, and an edit of the store has the difference."""

from __future__ import annotations

from typing import Any

from crdtsync.hub.records.record import Record
from crdtsync.hub.store.links.edit import NEVER, Time, next_edit


def correct(record: Record, name: str, old: Any, new: Any, time: Time, seen: Time = NEVER, policy: str = "sum") -> None:
    """Move a sum by `new - old`, or a union likewise.  The edit is dated after `seen`.  Merge the record afterwards."""
    edits = record.merged.store_edits
    edits[name], record.merged_changed = next_edit(policy, edits.get(name), old, new, time, seen), True
    record.touch([name])
