"""Makes the alerts about the conflicts of single records that need a person.  Each counts in only one of them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Set
from operator import itemgetter

from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.operations import incidents
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.letter_causes import shown_key
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.records import duplicates
from crdtsync.hub.recovery.undated import UNDATED
from crdtsync.hub.stages.merge import creations, level_conflicts, starts
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert

SUBJECTS = {  # what the conflicts are, and what they mean for the data
    "keys": ("Keys that two databases have given to different rows", "Each database keeps its own row"),
    "levels": ("Unexplained stock levels that wait for a person", "The levels differ"),
    "starts": (
        "Counters that wait for a person, since they had different values at the start",
        "Each system keeps its own value",
    ),
    "order": ("Edits that the hub cannot order", "Each system keeps its own value"),
    "urgent": ("Rows that wait for a decision", "The systems differ in them"),
    "overdue": ("Conflicts past their deadline", "The systems may differ in their records"),
}
KIND_SUBJECTS = {creations.KIND: "keys", level_conflicts.KIND: "levels", starts.KIND: "starts"}


class Undecided:
    def __init__(self, hub: Description) -> None:
        self._hub = hub
        self._records: dict[str, dict[str, str]] = defaultdict(dict)  # by subject and conflict
        self._incidents: dict[str, str] = {}  # for each part of one, the id that covers it
        self._affected: set[str] = set()  # the flows of those parts, or their entities
        self._duplicates: dict[str, list[Row]] = defaultdict(list)  # by entity, the questions about its unique values
        self.disputed: set[tuple[str, str]] = set()  # the entity and key of the records whose rows wait

    def add(self, conflict: Row, *, is_overdue: bool) -> None:
        entity, key, subject = conflict["entity"], conflict.get("key"), _subject_of(conflict, is_overdue=is_overdue)
        if conflict["kind"] == duplicates.KIND:
            self._duplicates[entity].append(conflict)
            self.disputed.update((entity, each) for each in conflict["keys"])
            return
        if incidents.KIND in conflict:
            self._incidents[conflict["id"]] = incidents.id_of(conflict)
            self._affected.add(conflict.get("flow") or entity)
        if subject:
            self._records[subject][conflict["id"]] = f"{entity}:{shown_key(self._hub, entity, key)}" if key else entity
        if key and subject in ("keys", "urgent"):
            self.disputed.add((entity, key))

    @property
    def covered(self) -> Set[str]:
        """The ids of the conflicts that the warning about an incident stands for."""
        return self._incidents.keys() if len(self._incidents) > 1 else set()

    def warnings(self, named: Set[str]) -> Iterator[Alert]:
        """`named` are the ids of the conflicts that other alerts are about."""
        left_out = named | self.covered
        for subject, (title, effect) in SUBJECTS.items():
            if records := [record for id, record in self._records[subject].items() if id not in left_out]:
                text = f"{title}: {len(records):,}."
                outward = f"{text} They are about {listed(list(dict.fromkeys(records)), 3)}."
                text += f" {effect} until a person decides. See: crdtsync hub conflicts list"
                yield alerts.QUESTION.alert(text, subject=subject, outward=outward)
        for entity, rows in self._duplicates.items():
            first = min(rows, key=itemgetter("time", "id"))
            further = f" Further conflicts of this kind: {len(rows) - 1:,}." if len(rows) > 1 else ""
            text = f"{first['cause']}{further} See: crdtsync hub conflicts show {first['id']}"
            yield alerts.QUESTION.alert(text, subject=f"{duplicates.KIND}/{entity}")
        if self.covered:
            text = (
                f"A lost log or a restore has left {len(self.covered):,} conflicts about "
                f"{listed(sorted(self._affected), 3)}, whose rows stay as they are. One answer can decide them all. "
                f"See: crdtsync hub conflicts show {max(self._incidents.values())}"
            )
            yield alerts.QUESTION.alert(text, subject=incidents.KIND)


def _subject_of(conflict: Row, *, is_overdue: bool) -> str:
    """Return an empty string for a conflict that needs no warning yet."""
    if conflict["kind"] in KIND_SUBJECTS:
        return KIND_SUBJECTS[conflict["kind"]]
    if conflict.get("reason") == UNDATED or (conflict["kind"] == "manual" and incidents.KIND in conflict):
        return "order"
    if not is_overdue:
        return ""
    return "urgent" if conflict["deadline"] <= conflict["time"] else "overdue"  # nobody had time to miss the first
