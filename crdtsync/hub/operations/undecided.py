"""Makes the alerts about the conflicts of single records that need a person."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.operations import incidents
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.letter_causes import shown_key
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.recovery.undated import UNDATED
from crdtsync.hub.stages.merge import level_conflicts, starts
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert

SUBJECTS = {
    "overdue": "Conflicts past their deadline",
    "levels": "Unexplained stock levels that wait for a person",
    "starts": "Counters that wait for a person, since they had different values at the start",
    "order": "Edits that the hub cannot order",
}


class Undecided:
    def __init__(self, hub: Description) -> None:
        self._hub = hub
        self._records: dict[str, list[str]] = defaultdict(list)  # by subject
        self._incidents: list[str] = []  # for each part of one, the id that covers it

    def add(self, conflict: Row, *, is_overdue: bool) -> None:
        entity, key = conflict["entity"], conflict.get("key")
        self._incidents += [incidents.id_of(conflict)] if incidents.KIND in conflict else []
        applies = {
            "overdue": is_overdue,
            "levels": conflict["kind"] == level_conflicts.KIND,
            "starts": conflict["kind"] == starts.KIND,
            "order": conflict.get("reason") == UNDATED or (conflict["kind"] == "manual" and incidents.KIND in conflict),
        }
        for subject in filter(applies.get, SUBJECTS):
            self._records[subject].append(f"{entity}:{shown_key(self._hub, entity, key)}" if key else entity)

    def warnings(self) -> Iterator[Alert]:
        for subject in filter(self._records.get, SUBJECTS):
            records = self._records[subject]
            text = f"{SUBJECTS[subject]}: {len(records):,}."
            advice = "" if subject == "overdue" else " See: crdtsync hub conflicts list"
            outward = f"{text} They are about {listed(list(dict.fromkeys(records)), 3)}."
            yield alerts.QUESTION.alert(text + advice, subject=subject, outward=outward)
        if len(self._incidents) > 1:
            text = "One answer can decide what a gap or a restore has left open. See: crdtsync hub conflicts show"
            yield alerts.QUESTION.alert(f"{text} {max(self._incidents)}", subject=incidents.KIND)
