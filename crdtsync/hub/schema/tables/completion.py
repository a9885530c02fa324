"""Publishes which tables still lack their rows, keys or indexes."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.retries import RETRY_SECONDS_MAX
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store.first_copies import INCOMPLETE, REFUSED_KEYS, has_had_first_copy
from crdtsync.hub.store.state import State

WARNINGS_MAX = 50


class Completion:
    def __init__(self, store: State, worker: Worker, flows: Sequence[Flow]) -> None:
        self._store, self._worker = store, worker
        self.unfilled = [flow for flow in flows if flow.schema == "whole"]  # before their first copy
        worker.details[INCOMPLETE] = [flow.name for flow in self.unfilled if self._is_incomplete(flow)]

    @property
    def is_waiting(self) -> bool:
        return bool(self.unfilled or self._worker.details[INCOMPLETE] or self._worker.details.get(REFUSED_KEYS))

    def still_unfilled(self) -> list[Flow]:
        return [flow for flow in self.unfilled if not has_had_first_copy(self._store, flow)]

    def note_complete(self, present: list[Flow], incomplete: set[str]) -> None:
        """Until a look has given its table all keys and indexes, the status shows a flow as copying."""
        complete = set()
        for flow in present:
            if (known := Known.load(self._store, flow)).lacks_keys and flow.name not in incomplete:
                msgspec.structs.replace(known, lacks_keys=False).save(self._store, flow)
            if flow.name not in incomplete or not known.is_ours:
                complete.add(flow.name)
        self._worker.details[INCOMPLETE] = [name for name in self._worker.details[INCOMPLETE] if name not in complete]

    def note_refused_keys(self, lacking: dict[str, list[str]]) -> None:
        """Publish the first warning about the keys of each flow's table, which `hub remove` shows."""
        retry = f"A running hub tries again within {RETRY_SECONDS_MAX / 60:.0f} minutes."
        refused = [(name, f"{texts[0]} {retry}") for name, texts in lacking.items() if any(texts)]
        self._worker.details[REFUSED_KEYS] = dict(refused[:WARNINGS_MAX])

    def _is_incomplete(self, flow: Flow) -> bool:
        """Return whether the flow's table may still lack keys.  One without a model gets none from the hub."""
        return bool(flow.table_like) and (
            Known.load(self._store, flow).lacks_keys or not has_had_first_copy(self._store, flow)
        )
