"""States what must hold after a gap, for the checks of `checks.py`.  Each function yields the rules that are broken.

1. A table gets no write between a known gap and its comparison.
2. The hub ends a row's findings by itself only as `recovery/rule.py` allows.
3. Only an answer releases a held row, unless all its sides have come to agree.
   Until then its record stays as it is, and no two-way system is written.
4. An answer gives what one of its previews has shown, unless a log has shown a change since.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.flow_conflicts import Row, result
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.observer import is_observed
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State

RACE_SECONDS = 30.0  # for which another thread may go on with a write that it began before the gap was known


def broken_by_writes(config: HubConfig, store: State, route: Route, keys: Sequence[str]) -> Iterator[str]:
    """Check the writes that a two-way flow is about to send."""
    has_threads = threading.current_thread() is not threading.main_thread()
    for gap in (open_gap(store, flow.name) for flow in config.flows_on(route.flow.link) if flow.inbound):
        if gap and is_observed(route, gap) and store.clock.time() >= gap.since + RACE_SECONDS * has_threads:
            yield "a table gets no write between a gap and its comparison, but this one does"
    for key, row in zip(keys, store.rows.packed(state.merged_prefix(route.flow.entity), keys), strict=True):
        is_held = row is not None and read_merged(row).is_held
        conflict = store.rows.get(held_rows.ROWS + held_rows.id_of(route.flow.entity, key)) if is_held else None
        if conflict and store.clock.time() >= conflict["time"] + RACE_SECONDS * has_threads:
            yield f"a held row gets no write, but {key} does"


def present_preview(store: State, entity: str, key: str) -> Row | None:
    """Return the conflict of a held row, unless its previews are about to be renewed."""
    id = held_rows.id_of(entity, key)
    return None if store.rows.get(held_rows.FOUND + id) else store.rows.get(held_rows.ROWS + id)


def broken_by_step(before: Merged, merged: Merged, counters: Iterable[str], links: Sequence[Link]) -> Iterator[str]:
    """Check a record that has been merged with these links."""
    if merged.erased:
        return
    if before.is_held and merged.is_held and (before.exists, before.values) != (merged.exists, merged.values):
        yield "a held record stays as it is, but this one changes"
    is_released = before.is_held and not merged.is_held
    is_answer = merged.correlation == before.correlation or merged.correlation.startswith("conflict-")
    if is_released and not (is_answer or all(_has_record(link, merged) for link in links if link.known)):
        yield "only an answer releases a held record, but this one is changed without any"
    ended = [each for each in merged.inputs.values() if each not in before.inputs.values()]
    found = [link for link in links if link.found and link.found.id in ended]
    if found and not before.is_held:
        if any(link.exists for link in found) and not merged.exists:
            yield "a row that a comparison has found is deleted only after an answer, but this one is deleted without"
        if before.exists and merged.exists and any(before.values.get(n) != merged.values.get(n) for n in counters):
            yield "a counter without a base changes only after an answer, but this one changes without"


def _has_record(link: Link, merged: Merged) -> bool:
    found = link.found.base.keys() & link.known.keys() & merged.values.keys() if link.found else set()
    return link.exists == merged.exists and all(link.has(name, merged.values[name]) for name in found)


def broken_by_answer(conflict: Row, merged: Merged) -> Iterator[str]:
    def has_come_true(side: Row) -> bool:
        fields = [each for each in side["results"] if each["field"]] if merged.exists else []
        shown = (result("", each["field"], {}, merged.values.get(each["field"]))["value"] for each in fields)
        return merged.exists == (side["value"] == "kept") and list(shown) == [each["value"] for each in fields]

    if not (merged.erased or any(map(has_come_true, conflict["sides"]))):
        yield "an answer gives what its preview has shown, but this one does not"
