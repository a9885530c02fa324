"""Counts the equal rows of a table without a key by adding the changes in the log to the hub's numbers."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from typing import TypeVar

from crdtsync.hub.connector import Event
from crdtsync.hub.kit.known_rows import Row, known_rows
from crdtsync.hub.spec import Flow

Key = TypeVar("Key")


def logged_counts(
    flow: Flow, changes: Sequence[Event], sides: Sequence[Mapping[Key, tuple[Row, bool]]], refused: Container[Key]
) -> list[dict[Key, int]]:
    """Return for each change the numbers of its rows after it.  The caller has to query those that are left out.

    `sides` has the rows of each change, each with whether the change has taken it away.  The hub's numbers lack
    changes of the `refused` rows.
    """
    hub, pairs = known_rows.get(), list(zip(changes, sides, strict=True))
    rows = {key: row for change, of_change in pairs if not change.own for key, (row, _) in of_change.items()}
    before = {key: each for key, each in zip(rows, hub.copies(flow, list(rows.values())), strict=True) if each}
    numbers = {key: each.number for key, each in before.items() if key not in refused}
    counts: list[dict[Key, int]] = []
    for change, of_change in pairs:
        for key in of_change.keys() & numbers.keys():
            # The last changes of a very large transaction share a version, which then cannot tell a repeat.
            if change.own or (change.current and change.version == before[key].version):
                del numbers[key]
            elif change.version > before[key].version and (change.type != "update" or len(of_change) > 1):
                numbers[key] += -1 if of_change[key][1] else 1
        counts.append({key: numbers[key] for key in of_change if key in numbers})
    if any(number < 0 for of_change in counts for number in of_change.values()):
        numbers = {}  # the change may have given its other row a copy too many
    for key in rows.keys() - numbers.keys():
        hub.note_query(flow, rows[key])
    return [{key: number for key, number in of_change.items() if key in numbers} for of_change in counts]
