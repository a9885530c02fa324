"""After an erasure, has a target delete the old files of a derived entity, which may have the person's values.

Nothing says which derived records have ever had them, so the erasure is passed on as a mark for the whole entity.  The
entity stores the marks of its sources once it is computed again, and a flow stores that mark once it has delivered the
result and purged.  A step is due while its mark differs from the one before it, so a kill loses none.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.outbound.failures import Failures
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State


def mark_of_sources(store: State, sources: Iterable[str]) -> list[Any] | None:
    """For the entities that a query reads.  None until one of them has had an erasure."""
    marks = (store.rows.get(prefix + name) for name in sorted(sources) for prefix in (state.ERASED, state.RECOMPUTED))
    return list(filter(None, marks)) or None


class OldFiles:
    def __init__(self, flow: Flow, worker: Worker, failures: Failures) -> None:
        self._flow, self._worker, self._failures, self._rows = flow, worker, failures, worker.context.store.rows
        self._mark: Any = None

    def begin_turn(self) -> None:
        self._mark = self._rows.get(state.RECOMPUTED + self._flow.entity)

    def purge_if_due(self) -> None:
        """The turn has delivered all changes.  The row of a dead letter has stayed as it was, so it waits for those."""
        name = state.PURGED + self._flow.name
        if self._mark != self._rows.get(name) and not self._failures.has_letters():
            self._worker.connector.delete_old_files(self._flow)
            self._rows.put(name, self._mark)
