"""Carries out a person's answer to the question which key a record is to have; see `recovery/undated_keys.py`."""

from __future__ import annotations

from typing import Any

from crdtsync.hub.connector import Event
from crdtsync.hub.mapping.pages import Arrival, Origin
from crdtsync.hub.records.merged import WHOLE_RECORD
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.undated_keys import KEY
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.merge.renaming import Renamer


def choose_key(pipeline: Pipeline, work: Work, question: dict[str, Any], key: str, by: str, reason: str) -> None:
    """Give the question's record this key in all systems, or note why that is refused.  It commits the unit of work."""
    entity, conflicts = question["entity"], pipeline.mergers[question["entity"]].conflicts
    for each in work.records(entity, [question["key"], key]):
        each.touch(())  # a service may have edited, deleted or created either
    work.flush()
    record = work.record(entity, question["key"])
    if not record.merged.open_conflict(KEY):
        return
    if key != record.key:
        if obstacle := _obstacle(work, record, key):
            conflicts.refuse(record, KEY, f"The resolution by {by} was refused: {obstacle}")
            return
        routes = [each for each in pipeline.routes.values() if each.flow.entity == entity and not each.flow.movements]
        now = work.clock.time()
        arrival = Arrival(Event("", {}), Origin("inbox", now), now, None, f"conflict-{question['id']}")
        Renamer(routes[0], routes, is_answer=True).move(work, record, key, arrival)
    conflicts.close(work.record(entity, key), KEY, "resolved", key, by=by, reason=reason)
    work.flush(atomic=True)


def _obstacle(work: Work, record: Record, key: str) -> str:
    holder = work.record(record.entity, key).merged
    if holder.exists or holder.erased:
        return f"Another record has the key {key!r} now. Choose another side, or free that key first."
    if not record.merged.exists or record.merged.open_conflict(WHOLE_RECORD):
        return "Another row has this record's present key too. Give one of the two another key first."
    if not work.entity(record.entity).layout.moves_records:
        return f"The hub cannot rename records of {record.entity} at present. Change the key in one of the systems."
    return ""
