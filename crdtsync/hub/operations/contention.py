"""Gives the status its figures and warnings about the columns that several systems change at once."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.records.counter_forms import FORMS, Forms
from crdtsync.hub.stages.merge import counter_questions, oversold, repeats
from crdtsync.hub.stages.merge.lost_updates import COUNTS
from crdtsync.hub.store.logs.counter_log import NOTED
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert

KINDS = (counter_questions.KIND, oversold.KIND, repeats.KIND)  # of the conflicts that `warnings` takes
NOTE_SECONDS = 7 * 24 * 3600  # for which the status mentions equal updates that have raised no question


def counts(store: State, hub: Description) -> list[Row]:
    """Return the entity, field and count of each column that has had concurrent edits, the highest count first."""
    stored = ((entity, row) for entity, row in store.rows.items(COUNTS) if entity in hub.entities)
    return _rows(Counter({(entity, name): count for entity, row in stored for name, count in row.items()}))


def added_up(statuses: list[Row]) -> list[Row]:
    """Return the `counts` of several partitions together."""
    totals = Counter[tuple[str, str]]()
    for row in (row for status in statuses for row in status["concurrent_edits"]):
        totals[row["entity"], row["field"]] += row["count"]
    return _rows(totals)


def _rows(totals: Counter[tuple[str, str]]) -> list[Row]:
    return [{"entity": entity, "field": name, "count": count} for (entity, name), count in totals.most_common()]


def warnings(conflicts: list[Row]) -> Iterator[Alert]:
    if refused := [row for row in conflicts if row["kind"] == oversold.KIND]:
        text = f"{refused[0]['cause']} Refused totals: {len(refused):,}. See: crdtsync hub conflicts list"
        yield alerts.QUESTION.alert(text, subject=oversold.KIND)
    if repeated := [row for row in conflicts if row["kind"] == repeats.KIND]:
        columns = listed(sorted({repeats.column_of(row) for row in repeated}), 3)
        text = (
            f"Changes of {columns} that two sites have both made, and that may have counted twice: {len(repeated):,}."
        )
        yield alerts.QUESTION.alert(f"{text} See: crdtsync hub conflicts list", subject=repeats.KIND)
    for row in (row for row in conflicts if row["kind"] == counter_questions.KIND):
        yield alerts.QUESTION.alert(f"{row['cause']} See: crdtsync hub conflicts show {row['id']}", subject=row["id"])


def notes(store: State, hub: Description) -> list[str]:
    since = store.clock.time() - NOTE_SECONDS
    equal_updates = [
        f"{row['cause']} For all such changes, see: crdtsync hub conflicts list --status merged"
        for _, row in store.rows.items(NOTED)
        if row["time"] > since
    ]
    return equal_updates + [
        f"The records of {entity} are being converted to the new `merge` of {name}."
        for entity, row in store.rows.items(FORMS)
        if entity in hub.entities
        for name in sorted(Forms(set(row["sums"]), set(row["mixed"])).differences(hub.entities[entity]))
    ]
