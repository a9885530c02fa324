"""The ranges in the hub's state: a row for each system, under each label of a sequence."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from crdtsync.hub.rules.ids.ranges.counters import has_ranges, is_local_id, label_of
from crdtsync.hub.rules.ids.ranges.division import MOVE_AT, Claim, Division
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

ALLOTTED = state.ROOT + "ranges-allotted"  # the systems to which the source's node has given their ranges


class Claims:
    def __init__(self, store: State | None, *, is_draft: bool = False) -> None:
        """A draft reads the store, if there is one, and keeps its own changes in memory."""
        self._store = store
        self._draft: dict[str, dict[str, Claim]] | None = {} if is_draft or store is None else None

    def of(self, labels: Iterable[str]) -> dict[str, Claim]:
        """By system.  Where a database has several sequences for these labels, the first counts."""
        found: dict[str, Claim] = {}
        for label in labels:
            rows = self._store.rows.items(_prefix(label)) if self._store else ()
            stored = {system: msgspec.convert(row, Claim) for system, row in rows}
            found = stored | (self._draft or {}).get(label, {}) | found
        return found

    def put(self, labels: Iterable[str], system: str, claim: Claim) -> None:
        for label in labels:
            if self._draft is not None:
                self._draft.setdefault(label, {})[system] = claim
            elif self._store is not None:
                self._store.rows.put(_prefix(label) + system, msgspec.to_builtins(claim))

    def note_allotted(self, systems: list[str]) -> None:
        if self._store is not None and self._store.rows.get(ALLOTTED) != systems:
            self._store.rows.put(ALLOTTED, systems)

    def is_allotted(self, system: str) -> bool:
        return self._store is not None and system in self._store.rows.get(ALLOTTED, ())

    def sync(self) -> None:
        """A range is on disk before a sequence is moved there."""
        if self._draft is None and self._store is not None:
            self._store.node.sync()


def own_ids(config: HubConfig, store: State, flow: Flow, column: str) -> range | None:
    """Those of the system's range, without its end, where an id such as 999999999 is set by hand."""
    claims = Claims(store).of([label_of(flow.entity, column)]) if has_ranges(config, flow) else {}
    if flow.system not in claims or is_local_id(config, flow, column):
        return None
    span = Division(0, claims, config.whole.systems).span(claims[flow.system])
    return range(span.base + 1, span.at(MOVE_AT) + 1)


def _prefix(label: str) -> str:
    return f"{state.RANGES}{state.digest(label)}/"
